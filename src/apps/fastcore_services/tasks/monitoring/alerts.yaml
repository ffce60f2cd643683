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
          description: Check that the process is running and that Prometheus can reach its control address with the token.

      - alert: TasksReadOnly
        expr: max by (instance) (fastcore_tasks_store_read_only) > 0
        labels: {severity: page}
        annotations:
          summary: The store of {{ $labels.instance }} is not writable, so jobs cannot be enqueued or fetched
          description: See /readyz and the log for the cause. No acknowledged job is lost. Fix the disk and restart the broker.

      - alert: TasksBacklogOld
        expr: |
          max by (instance, queue) (fastcore_tasks_queue_oldest_seconds) > 300
            unless max by (instance, queue) (fastcore_tasks_queue_paused) > 0
        for: 5m
        labels: {severity: page}
        annotations:
          summary: "Queue {{ $labels.queue }}: jobs have waited for {{ $value | humanizeDuration }}"
          description: Jobs arrive faster than they are processed. Add workers, or check in the web UI whether run times have increased.

      - alert: TasksNoWorkers
        expr: |
          max by (job, queue) (fastcore_tasks_queue_jobs{state="ready"}) > 0
            unless sum by (job, queue) (fastcore_tasks_queue_workers) > 0
            unless max by (job, queue) (fastcore_tasks_queue_paused) > 0
        for: 2m
        labels: {severity: page}
        annotations:
          summary: "Queue {{ $labels.queue }}: {{ $value }} jobs are ready, but no worker is fetching them"
          description: Check that workers are running and are configured to fetch from this queue.

      - alert: TasksDeadJobsIncreasing
        expr: max by (instance) (delta(fastcore_tasks_jobs{state="dead"}[15m])) > 0.5
        labels: {severity: ticket}
        annotations:
          summary: "{{ $value | humanize }} jobs moved to the dead set in the last 15 minutes"
          description: The jobs failed permanently or crashed their workers. See their tracebacks on the Dead page, and retry them after fixing the cause.

      - alert: TasksFailing
        expr: |
          sum by (instance, queue) (rate(fastcore_tasks_failed_jobs_total[10m]))
            / (sum by (instance, queue) (rate(fastcore_tasks_failed_jobs_total[10m])) + sum by (instance, queue) (rate(fastcore_tasks_done_jobs_total[10m]))) > 0.2
        for: 10m
        labels: {severity: ticket}
        annotations:
          summary: "Queue {{ $labels.queue }}: {{ $value | humanizePercentage }} of job attempts fail"
          description: See the tracebacks of retrying jobs in the web UI. They are retried automatically.

      - alert: TasksWorkersLost
        expr: sum by (instance, queue) (increase(fastcore_tasks_lost_jobs_total[15m])) > 3
        labels: {severity: ticket}
        annotations:
          summary: "Queue {{ $labels.queue }}: workers were lost while they ran {{ $value | humanize }} jobs"
          description: Check whether workers run out of memory. Their jobs are requeued, and move to the dead set after repeated crashes.

      - alert: TasksQueuePausedTooLong
        expr: |
          max by (instance, queue) (fastcore_tasks_queue_jobs{state="ready"}) > 0
            and max by (instance, queue) (fastcore_tasks_queue_paused) > 0
        for: 1h
        labels: {severity: ticket}
        annotations:
          summary: "Queue {{ $labels.queue }} has been paused for an hour, and {{ $value }} jobs wait in it"
          description: If this is unintended, resume the queue with DELETE /queues/{{ $labels.queue }}/pause.

      - alert: TasksLogLinesDropped
        expr: increase(fastcore_log_lines_dropped_total[10m]) > 0 and on (instance) fastcore_tasks_workers
        labels: {severity: ticket}
        annotations:
          summary: "{{ $labels.instance }} has dropped log lines"
          description: Its output is stalled, closed or too slow. Check the log collector, or the disk that holds the log file.
