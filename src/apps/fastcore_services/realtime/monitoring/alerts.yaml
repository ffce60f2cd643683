# Alerts of the real-time backend for Prometheus (rule_files). Each says what happened, and its description what to do next.
# `promtool test rules alerts_test.yaml` shows every one of them fire and be silent.
groups:
  - name: fastcore-realtime
    rules:
      - alert: RealtimeGone
        expr: absent(fastcore_realtime_clients)
        for: 2m
        labels: {severity: page}
        annotations:
          summary: No real-time backend is scraped
          description: Is the process running, and does Prometheus reach its control address with the token?

      - alert: RealtimeLate
        expr: |
          histogram_quantile(0.99, sum by (instance, le) (rate(fastcore_realtime_delivery_seconds_bucket[5m]))) > 0.5
        for: 5m
        labels: {severity: page}
        annotations:
          summary: "{{ $labels.instance }}: one in a hundred messages takes {{ $value | humanizeDuration }} to its last subscriber"
          description: The processors are busy, most often. More workers, a namespace's batch, or another machine will help.

      - alert: RealtimeTurnsAway
        expr: sum by (instance) (rate(fastcore_realtime_turned_away_total{status="503"}[5m])) > 1
        for: 5m
        labels: {severity: page}
        annotations:
          summary: "{{ $labels.instance }} has no room for {{ $value | humanize }} clients a second"
          description: limits.connections or limits.accept_rate is reached. After a cut that ends by itself, as all come back a little later.

      - alert: RealtimeFailing
        expr: sum by (instance) (rate(fastcore_realtime_errors_total{code="100"}[5m])) > 0.1
        for: 5m
        labels: {severity: page}
        annotations:
          summary: "{{ $labels.instance }} answers {{ $value | humanize }} commands a second with an internal error"
          description: The log says why. Most often a webhook does not answer in time, or Redis does not.

      - alert: RealtimeAlone
        expr: sum by (instance) (fastcore_realtime_redis_unheard_channels) > 0
        for: 1m
        labels: {severity: page}
        annotations:
          summary: "{{ $labels.instance }} does not hear {{ $value }} channels from Redis"
          description: What other machines publish there waits. The log says which Redis does not answer, or what it refuses.

      - alert: RealtimeOvertaken
        expr: sum by (instance) (increase(fastcore_realtime_overtaken_workers_total[15m])) > 0.5
        labels: {severity: ticket}
        annotations:
          summary: "{{ $labels.instance }}: a worker was so late that messages had gone before it saw them"
          description: Clients in channels with a history recover them, others have lost them. Raise memory.ring, or give the workers more processors.

      - alert: RealtimeNotRecovered
        expr: |
          sum by (instance) (rate(fastcore_realtime_recoveries_total{recovered="false"}[30m]))
            / sum by (instance) (rate(fastcore_realtime_recoveries_total[30m])) > 0.1
        for: 10m
        labels: {severity: ticket}
        annotations:
          summary: "{{ $labels.instance }}: {{ $value | humanizePercentage }} of those who come back cannot be given all that they missed"
          description: Raise history_size and history_ttl of their namespace, and see whether memory.history is full.

      - alert: RealtimeHistoryFull
        expr: sum by (instance) (increase(fastcore_realtime_history_evictions_total[15m])) > 0.5
        for: 15m
        labels: {severity: ticket}
        annotations:
          summary: "{{ $labels.instance }}: kept messages go before their time"
          description: Raise memory.history, which needs a restart, or lower history_size of namespaces that carry much.

      - alert: RealtimeDocumentSyncFailed
        expr: sum by (instance) (fastcore_realtime_document_sync_failures_total) > 0
        labels: {severity: page}
        annotations:
          summary: "{{ $labels.instance }}: documents are read-only because a disk sync failed"
          description: See the server log for the error. Fix the disk of collab.folder and restart the server.

      - alert: RealtimeSlowClients
        expr: |
          sum by (instance) (fastcore_realtime_lagging_clients) > 10
            and sum by (instance) (fastcore_realtime_lagging_clients) / sum by (instance) (fastcore_realtime_clients) > 0.05
        for: 10m
        labels: {severity: ticket}
        annotations:
          summary: "{{ $labels.instance }}: {{ $value }} clients read more slowly than they are sent to"
          description: The page of slow connections names them. If they are many, the network is full, or channels carry more than clients can use.

      - alert: RealtimeLogLinesDropped
        expr: increase(fastcore_log_lines_dropped_total[10m]) > 0 and on (instance) fastcore_realtime_clients
        labels: {severity: ticket}
        annotations:
          summary: "{{ $labels.instance }} has dropped log lines"
          description: Its output is stalled, closed or too slow. Check the log collector, or the disk that holds the log file.
