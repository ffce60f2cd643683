# Alerts of the task queue for Prometheus (rule_files). Each says what happened, and its description what to do next.
# `promtool test rules alerts_test.yaml` shows every one of them fire and be silent.
#
# Brokers on one database share queues and workers: they are to be one scrape job, brokers apart from one another several.
groups:
  - name: fastcore-tasks
    rules:
      - alert: TasksGone
        expr: absent(fastcore_tasks_workers)
        for: 2m
        labels: {severity: page}
        annotations:
          summary: No broker is scraped
          description: Is the process running, and does Prometheus reach its control address with the token?

      - alert: TasksReadOnly
        expr: max by (instance) (fastcore_tasks_store_read_only) > 0
        labels: {severity: page}
        annotations:
          summary: The store of {{ $labels.instance }} cannot be written, no job is taken or given out
          description: /readyz and the log have the reason. No acknowledged job is lost. Fix the disk and restart the broker.

      - alert: TasksBacklogOld
        expr: |
          max by (instance, queue) (fastcore_tasks_queue_oldest_seconds) > 300
            unless max by (instance, queue) (fastcore_tasks_queue_paused) > 0
        for: 5m
        labels: {severity: page}
        annotations:
          summary: "Queue {{ $labels.queue }}: jobs have waited for {{ $value | humanizeDuration }}"
          description: More comes than is worked off. Start more workers, or see on the queue's page whether jobs take longer than they did.

      - alert: TasksNoWorkers
        expr: |
          max by (job, queue) (fastcore_tasks_queue_jobs{state="ready"}) > 0
            unless sum by (job, queue) (fastcore_tasks_queue_workers) > 0
            unless max by (job, queue) (fastcore_tasks_queue_paused) > 0
        for: 2m
        labels: {severity: page}
        annotations:
          summary: "Queue {{ $labels.queue }}: {{ $value }} jobs wait, and no worker fetches them"
          description: Are the workers running, and is the queue among those they are started with?

      - alert: TasksDying
        expr: max by (instance) (delta(fastcore_tasks_jobs{state="dead"}[15m])) > 0.5
        labels: {severity: ticket}
        annotations:
          summary: "{{ $value | humanize }} jobs have died within a quarter of an hour"
          description: They failed for good, or crashed their workers. The page of dead jobs has their traces, and runs them again when the cause is gone.

      - alert: TasksFailing
        expr: |
          sum by (instance, queue) (rate(fastcore_tasks_failed_jobs_total[10m]))
            / (sum by (instance, queue) (rate(fastcore_tasks_failed_jobs_total[10m])) + sum by (instance, queue) (rate(fastcore_tasks_done_jobs_total[10m]))) > 0.2
        for: 10m
        labels: {severity: ticket}
        annotations:
          summary: "Queue {{ $labels.queue }}: {{ $value | humanizePercentage }} of what runs fails"
          description: Jobs that wait after a failure have its trace. They are tried again by themselves.

      - alert: TasksWorkersLost
        expr: sum by (instance, queue) (increase(fastcore_tasks_lost_jobs_total[15m])) > 3
        labels: {severity: ticket}
        annotations:
          summary: "Queue {{ $labels.queue }}: workers were lost while they ran {{ $value | humanize }} jobs"
          description: Out of memory, most often. Their jobs run again, and those that crash workers again and again are dead.

      - alert: TasksPausedForLong
        expr: |
          max by (instance, queue) (fastcore_tasks_queue_jobs{state="ready"}) > 0
            and max by (instance, queue) (fastcore_tasks_queue_paused) > 0
        for: 1h
        labels: {severity: ticket}
        annotations:
          summary: "Queue {{ $labels.queue }} has been paused for an hour, and {{ $value }} jobs wait in it"
          description: Was it forgotten? DELETE /queues/{{ $labels.queue }}/pause lets them run.

      - alert: TasksLogLinesDropped
        expr: increase(fastcore_log_lines_dropped_total[10m]) > 0 and on (instance) fastcore_tasks_workers
        labels: {severity: ticket}
        annotations:
          summary: "{{ $labels.instance }} has dropped log lines"
          description: Its output is stalled, closed or too slow. Check the log collector, or the disk that holds the log file.
