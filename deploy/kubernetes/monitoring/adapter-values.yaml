# Values for the Helm chart prometheus-community/prometheus-adapter. Add `prometheus.url` for your installation.
rules:
  external:
    - name: {as: fastcore_tasks_queue_depth}
      seriesQuery: fastcore_tasks_queue_jobs{namespace!=""}
      resources: {overrides: {namespace: {resource: namespace}}}
      # Each broker reports the jobs of the whole database, so `max` is required: a sum would count them once per broker.
      # Running jobs count, because busy workers must not be removed. The ready jobs of a paused queue do not.
      metricsQuery: >-
        sum by (queue) (max by (queue, state) (
          fastcore_tasks_queue_jobs{state="leased",<<.LabelMatchers>>}
          or (fastcore_tasks_queue_jobs{state="ready",<<.LabelMatchers>>}
            unless ignoring (state) fastcore_tasks_queue_paused{<<.LabelMatchers>>} > 0)
        ))
