# Firing and non-firing cases for every alert. Run with `promtool test rules alerts_test.yaml`.
rule_files: [alerts.yaml]
evaluation_interval: 1m
tests:
  - name: TasksDown fires without any broker
    interval: 1m
    input_series: []
    alert_rule_test:
      - {eval_time: 1m, alertname: TasksDown, exp_alerts: []}
      - {eval_time: 3m, alertname: TasksDown, exp_alerts: [{exp_labels: {severity: page}, exp_annotations: {
          summary: No broker is being scraped,
          runbook_url: "docs/deployment/runbooks/tasks.md#tasksdown"}}]}
  - name: TasksDown fires for each broker that is down while another is up
    interval: 1m
    input_series:
      - {series: 'up{job="t",instance="b"}', values: '1 1 0x20'}
      - {series: 'fastcore_tasks_workers{job="t",instance="b"}', values: '0 0 stale'}
      - {series: 'up{job="t",instance="c"}', values: '1x20'}
      - {series: 'fastcore_tasks_workers{job="t",instance="c"}', values: '0x20'}
      - {series: 'up{job="fastcore-tasks",instance="never-started"}', values: '0x20'}
      - {series: 'up{job="other-service",instance="d"}', values: '0x20'}
    promql_expr_test:
      - expr: ALERTS{alertname="TasksDown",alertstate="firing"}
        eval_time: 15m
        exp_samples:
          - {labels: 'ALERTS{alertname="TasksDown", alertstate="firing", instance="b", job="t", severity="page"}', value: 1}
          - {labels: 'ALERTS{alertname="TasksDown", alertstate="firing", instance="never-started", job="fastcore-tasks", severity="page"}', value: 1}
  - name: TasksDown does not fire for a running broker
    interval: 1m
    input_series: [{series: 'fastcore_tasks_workers{instance="b"}', values: '0x20'}]
    alert_rule_test:
      - {eval_time: 3m, alertname: TasksDown, exp_alerts: []}
  - name: TasksReadOnly
    interval: 1m
    input_series:
      - {series: 'fastcore_tasks_store_read_only{instance="b"}', values: '0 0 1x20'}
      - {series: 'fastcore_tasks_store_read_only{instance="c"}', values: '0x20'}
    promql_expr_test:
      - expr: ALERTS{alertname="TasksReadOnly",alertstate="firing"}
        eval_time: 3m
        exp_samples: [{labels: 'ALERTS{alertname="TasksReadOnly", alertstate="firing", instance="b", severity="page"}', value: 1}]
  - name: TasksBacklogOld
    interval: 1m
    input_series:
      - {series: 'fastcore_tasks_queue_oldest_seconds{instance="b",queue="q"}', values: '0+60x30'}
      - {series: 'fastcore_tasks_queue_oldest_seconds{instance="b",queue="quick"}', values: '20x30'}
      - {series: 'fastcore_tasks_queue_oldest_seconds{instance="b",queue="paused"}', values: '0+60x30'}
      - {series: 'fastcore_tasks_queue_paused{instance="b",queue="q"}', values: '0x30'}
      - {series: 'fastcore_tasks_queue_paused{instance="b",queue="paused"}', values: '1x30'}
    promql_expr_test:
      - expr: ALERTS{alertname="TasksBacklogOld",alertstate="firing"}
        eval_time: 15m
        exp_samples: [{labels: 'ALERTS{alertname="TasksBacklogOld", alertstate="firing", instance="b", queue="q", severity="page"}', value: 1}]
  - name: TasksNoWorkers, where two brokers share a database
    interval: 1m
    input_series:
      - {series: 'fastcore_tasks_queue_jobs{job="t",instance="b",queue="q",state="ready"}', values: '5x20'}
      - {series: 'fastcore_tasks_queue_workers{job="t",instance="b",queue="q"}', values: '0x20'}
      - {series: 'fastcore_tasks_queue_jobs{job="t",instance="b",queue="served",state="ready"}', values: '5x20'}
      - {series: 'fastcore_tasks_queue_workers{job="t",instance="b",queue="served"}', values: '0x20'}
      - {series: 'fastcore_tasks_queue_workers{job="t",instance="c",queue="served"}', values: '1x20'}
      - {series: 'fastcore_tasks_queue_jobs{job="t",instance="b",queue="later",state="delayed"}', values: '5x20'}
      - {series: 'fastcore_tasks_queue_jobs{job="t",instance="b",queue="paused",state="ready"}', values: '5x20'}
      - {series: 'fastcore_tasks_queue_paused{job="t",instance="b",queue="paused"}', values: '1x20'}
    promql_expr_test:
      - expr: ALERTS{alertname="TasksNoWorkers",alertstate="firing"}
        eval_time: 4m
        exp_samples: [{labels: 'ALERTS{alertname="TasksNoWorkers", alertstate="firing", job="t", queue="q", severity="page"}', value: 1}]
  - name: TasksDeadJobsIncreasing
    interval: 1m
    input_series:
      - {series: 'fastcore_tasks_jobs{instance="b",state="dead"}', values: '7x10 8x20'}
      - {series: 'fastcore_tasks_jobs{instance="c",state="dead"}', values: '7x30'}
      - {series: 'fastcore_tasks_jobs{instance="d",state="dead"}', values: '7x10 2x20'}
      - {series: 'fastcore_tasks_jobs{instance="e",state="ready"}', values: '0+9x30'}
    promql_expr_test:
      - expr: ALERTS{alertname="TasksDeadJobsIncreasing",alertstate="firing"}
        eval_time: 15m
        exp_samples: [{labels: 'ALERTS{alertname="TasksDeadJobsIncreasing", alertstate="firing", instance="b", severity="ticket"}', value: 1}]
  - name: TasksFailing
    interval: 1m
    input_series:
      - {series: 'fastcore_tasks_failed_jobs_total{instance="b",queue="q"}', values: '0+30x40'}
      - {series: 'fastcore_tasks_done_jobs_total{instance="b",queue="q"}', values: '0+70x40'}
      - {series: 'fastcore_tasks_failed_jobs_total{instance="b",queue="good"}', values: '0+5x40'}
      - {series: 'fastcore_tasks_done_jobs_total{instance="b",queue="good"}', values: '0+95x40'}
    promql_expr_test:
      - expr: ALERTS{alertname="TasksFailing",alertstate="firing"}
        eval_time: 20m
        exp_samples: [{labels: 'ALERTS{alertname="TasksFailing", alertstate="firing", instance="b", queue="q", severity="ticket"}', value: 1}]
  - name: TasksWorkersLost
    interval: 1m
    input_series:
      - {series: 'fastcore_tasks_lost_jobs_total{instance="b",queue="q"}', values: '0+1x30'}
      - {series: 'fastcore_tasks_lost_jobs_total{instance="b",queue="r"}', values: '7x30'}
    promql_expr_test:
      - expr: ALERTS{alertname="TasksWorkersLost",alertstate="firing"}
        eval_time: 15m
        exp_samples: [{labels: 'ALERTS{alertname="TasksWorkersLost", alertstate="firing", instance="b", queue="q", severity="ticket"}', value: 1}]
  - name: TasksQueuePausedTooLong
    interval: 1m
    input_series:
      - {series: 'fastcore_tasks_queue_jobs{instance="b",queue="paused",state="ready"}', values: '4x100'}
      - {series: 'fastcore_tasks_queue_paused{instance="b",queue="paused"}', values: '1x100'}
      - {series: 'fastcore_tasks_queue_jobs{instance="b",queue="empty",state="ready"}', values: '0x100'}
      - {series: 'fastcore_tasks_queue_paused{instance="b",queue="empty"}', values: '1x100'}
      - {series: 'fastcore_tasks_queue_jobs{instance="b",queue="runs",state="ready"}', values: '4x100'}
      - {series: 'fastcore_tasks_queue_paused{instance="b",queue="runs"}', values: '0x100'}
    promql_expr_test:
      - expr: ALERTS{alertname="TasksQueuePausedTooLong",alertstate="firing"}
        eval_time: 70m
        exp_samples: [{labels: 'ALERTS{alertname="TasksQueuePausedTooLong", alertstate="firing", instance="b", queue="paused", severity="ticket"}', value: 1}]
  - name: TasksLogLinesDropped
    interval: 1m
    input_series:
      - {series: 'fastcore_log_lines_dropped_total{instance="b"}', values: '0x10 50x20'}
      - {series: 'fastcore_tasks_workers{instance="b"}', values: '1x30'}
      - {series: 'fastcore_log_lines_dropped_total{instance="c"}', values: '7x30'}
      - {series: 'fastcore_tasks_workers{instance="c"}', values: '1x30'}
      - {series: 'fastcore_log_lines_dropped_total{instance="other-service"}', values: '0+5x30'}
    promql_expr_test:
      - expr: ALERTS{alertname="TasksLogLinesDropped",alertstate="firing"}
        eval_time: 15m
        exp_samples: [{labels: 'ALERTS{alertname="TasksLogLinesDropped", alertstate="firing", instance="b", severity="ticket"}', value: 1}]
