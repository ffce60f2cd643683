# Prometheus alerting rules for the task queue. Add this file to `rule_files`.
# Test them with `promtool test rules alerts_test.yaml`.
#
# Brokers that share a database must be in one scrape job, and independent brokers in separate jobs.
groups:
  - name: fastcore-tasks
    rules:
      # A target counts as a broker if its job name starts with fastcore-tasks, or if it exported broker metrics within
      # the last day. The last clause covers the case that no broker target is left.
      - alert: TasksDown
        expr: |
          up{job=~"fastcore-tasks.*"} == 0
            or (up == 0 and on (job, instance) max_over_time(fastcore_tasks_workers[1d]))
            or on () absent(fastcore_tasks_workers)
        for: 2m
        labels: {severity: page}
        annotations:
          summary: '{{ if $labels.instance }}Broker {{ $labels.instance }} is down{{ else }}No broker is being scraped{{ end }}'
          runbook_url: docs/deployment/runbooks/tasks.md#tasksdown

      - alert: TasksReadOnly
        expr: max by (instance) (fastcore_tasks_store_read_only) > 0
        labels: {severity: page}
        annotations:
          summary: The store of {{ $labels.instance }} is not writable, so jobs cannot be enqueued or fetched
          runbook_url: docs/deployment/runbooks/tasks.md#tasksreadonly

      - alert: TasksBacklogOld
        expr: |
          max by (instance, queue) (fastcore_tasks_queue_oldest_seconds) > 300
            unless max by (instance, queue) (fastcore_tasks_queue_paused) > 0
        for: 5m
        labels: {severity: page}
        annotations:
          summary: "Queue {{ $labels.queue }}: jobs have waited for {{ $value | humanizeDuration }}"
          runbook_url: docs/deployment/runbooks/tasks.md#tasksbacklogold

      - alert: TasksNoWorkers
        expr: |
          max by (job, queue) (fastcore_tasks_queue_jobs{state="ready"}) > 0
            unless sum by (job, queue) (fastcore_tasks_queue_workers) > 0
            unless max by (job, queue) (fastcore_tasks_queue_paused) > 0
        for: 2m
        labels: {severity: page}
        annotations:
          summary: "Queue {{ $labels.queue }}: {{ $value }} jobs are ready, but no worker is fetching them"
          runbook_url: docs/deployment/runbooks/tasks.md#tasksnoworkers

      - alert: TasksDeadJobsIncreasing
        expr: max by (instance) (delta(fastcore_tasks_jobs{state="dead"}[15m])) > 0.5
        labels: {severity: ticket}
        annotations:
          summary: "{{ $value | humanize }} jobs moved to the dead set in the last 15 minutes"
          runbook_url: docs/deployment/runbooks/tasks.md#tasksdeadjobsincreasing

      - alert: TasksFailing
        expr: |
          sum by (instance, queue) (rate(fastcore_tasks_failed_jobs_total[10m]))
            / (sum by (instance, queue) (rate(fastcore_tasks_failed_jobs_total[10m])) + sum by (instance, queue) (rate(fastcore_tasks_done_jobs_total[10m]))) > 0.2
        for: 10m
        labels: {severity: ticket}
        annotations:
          summary: "Queue {{ $labels.queue }}: {{ $value | humanizePercentage }} of job attempts fail"
          runbook_url: docs/deployment/runbooks/tasks.md#tasksfailing

      - alert: TasksWorkersLost
        expr: sum by (instance, queue) (increase(fastcore_tasks_lost_jobs_total[15m])) > 3
        labels: {severity: ticket}
        annotations:
          summary: "Queue {{ $labels.queue }}: workers were lost while they ran {{ $value | humanize }} jobs"
          runbook_url: docs/deployment/runbooks/tasks.md#tasksworkerslost

      - alert: TasksQueuePausedTooLong
        expr: |
          max by (instance, queue) (fastcore_tasks_queue_jobs{state="ready"}) > 0
            and max by (instance, queue) (fastcore_tasks_queue_paused) > 0
        for: 1h
        labels: {severity: ticket}
        annotations:
          summary: "Queue {{ $labels.queue }} has been paused for an hour, and {{ $value }} jobs wait in it"
          runbook_url: docs/deployment/runbooks/tasks.md#tasksqueuepausedtoolong

      - alert: TasksLogLinesDropped
        expr: increase(fastcore_log_lines_dropped_total[10m]) > 0 and on (instance) fastcore_tasks_workers
        labels: {severity: ticket}
        annotations:
          summary: "{{ $labels.instance }} has dropped log lines"
          runbook_url: docs/deployment/runbooks/tasks.md#tasksloglinesdropped
