# Run with `promtool test rules alerts_test.yaml`.
rule_files: [alerts.yaml]
evaluation_interval: 1m
tests:
  - name: FastcoreProblem
    interval: 1m
    input_series:
      - series: 'fastcore_problem{job="b",instance="1",service="tasks",problem="TasksNoWorkers",subject="mail",severity="critical",runbook="tasks.md#tasksnoworkers"}'
        values: 1x10
      - series: 'fastcore_problem{job="b",instance="2",service="tasks",problem="TasksNoWorkers",subject="mail",severity="critical",runbook="tasks.md#tasksnoworkers"}'
        values: 1x10
      - series: 'fastcore_problem{job="b",instance="1",service="tasks",problem="TasksFailing",subject="send",severity="warning",runbook="tasks.md#tasksfailing"}'
        values: 1 0x9
      - series: 'fastcore_problem{job="c",instance="3",service="gateway",problem="InstanceDown",subject="kv-1",severity="warning",runbook="common.md#instancedown"}'
        values: 1x10
    alert_rule_test:
      - eval_time: 5m
        alertname: FastcoreProblem
        exp_alerts:
          - exp_labels: {job: b, service: tasks, problem: TasksNoWorkers, subject: mail, severity: critical, runbook: "tasks.md#tasksnoworkers"}
            exp_annotations: {summary: "TasksNoWorkers: mail", runbook_url: "tasks.md#tasksnoworkers"}

  - name: FastcoreDown
    interval: 1m
    input_series:
      - {series: 'up{job="queue",instance="was-ours"}', values: 1 1 0x10}
      - {series: 'fastcore_problem_checks_total{job="queue",instance="was-ours",service="tasks"}', values: 0 12}
      - {series: 'up{job="fastcore-kv",instance="never-started"}', values: 0x12}
      - {series: 'up{job="fastcore-kv",instance="restarted"}', values: 1x8 0 1 1}
      - {series: 'up{job="node",instance="not-ours"}', values: 0x12}
    promql_expr_test:
      - expr: count by (instance) (ALERTS{alertname="FastcoreDown",alertstate="firing"})
        eval_time: 10m
        exp_samples: [{labels: '{instance="was-ours"}', value: 1}, {labels: '{instance="never-started"}', value: 1}]

  - name: FastcoreNotChecking
    interval: 1m
    input_series:
      - {series: 'fastcore_problem_checks_total{instance="1",service="gateway"}', values: 0+12x20}
      - {series: 'fastcore_problem_checks_total{instance="replaced",service="gateway"}', values: 0 12}
      - {series: 'fastcore_problem_checks_total{instance="vanished",service="kv"}', values: 0 12}
      - {series: 'fastcore_problem_checks_total{instance="stalled",service="tasks"}', values: 12x20}
    promql_expr_test:
      - expr: count by (service) (ALERTS{alertname="FastcoreNotChecking",alertstate="firing"})
        eval_time: 15m
        exp_samples: [{labels: '{service="kv"}', value: 1}, {labels: '{service="tasks"}', value: 1}]
      - expr: count by (service) (ALERTS{alertname="FastcoreNotChecking",alertstate="firing"})
        eval_time: 2h
        exp_samples: [{labels: "{}", value: 1}]

  - name: FastcoreGatewaysDiffer
    interval: 1m
    input_series:
      - {series: 'fastcore_gateway_config_hash{job="differ",instance="1"}', values: 7x20}
      - {series: 'fastcore_gateway_config_hash{job="differ",instance="2"}', values: 8x20}
      - {series: 'fastcore_gateway_config_hash{job="rollout",instance="3"}', values: 7x20}
      - {series: 'fastcore_gateway_config_hash{job="rollout",instance="4"}', values: 8x5 7x15}
      - {series: 'fastcore_gateway_config_hash{job="fleet",instance="5"}', values: 7x20}
      - {series: 'fastcore_gateway_config_hash{job="fleet",instance="6"}', values: 8x20}
      - {series: 'fastcore_problem{job="fleet",instance="5",problem="GatewayConfigsDiffer"}', values: 1x20}
    promql_expr_test:
      - expr: count by (job) (ALERTS{alertname="FastcoreGatewaysDiffer",alertstate="firing"})
        eval_time: 15m
        exp_samples: [{labels: '{job="differ"}', value: 1}]
