# Prometheus alert rules for the real-time server. Add this file to rule_files.
# Test them with `promtool test rules alerts_test.yaml`.
groups:
  - name: fastcore-realtime
    rules:
      - alert: RealtimeDown
        # Fires for each unreachable target that was a real-time server within the last day, whatever its job name.
        expr: up == 0 and on (job, instance) last_over_time(fastcore_realtime_clients[1d])
        for: 2m
        labels: {severity: page}
        annotations:
          summary: "Real-time server {{ $labels.instance }} is down"
          runbook_url: docs/deployment/runbooks/realtime.md#realtimedown

      - alert: RealtimeMetricsAbsent
        expr: absent(fastcore_realtime_clients)
        for: 2m
        labels: {severity: page}
        annotations:
          summary: Prometheus has no metrics from any real-time server
          runbook_url: docs/deployment/runbooks/realtime.md#realtimemetricsabsent

      - alert: RealtimeHighDeliveryLatency
        expr: |
          histogram_quantile(0.99, sum by (instance, le) (rate(fastcore_realtime_delivery_seconds_bucket[5m]))) > 0.5
        for: 5m
        labels: {severity: page}
        annotations:
          summary: "{{ $labels.instance }}: p99 delivery latency is {{ $value | humanizeDuration }}"
          runbook_url: docs/deployment/runbooks/realtime.md#realtimehighdeliverylatency

      - alert: RealtimeConnectionsRejected
        expr: sum by (instance) (rate(fastcore_realtime_connections_rejected_total{status="503"}[5m])) > 1
        for: 5m
        labels: {severity: page}
        annotations:
          summary: "{{ $labels.instance }} rejects {{ $value | humanize }} connections per second"
          runbook_url: docs/deployment/runbooks/realtime.md#realtimeconnectionsrejected

      - alert: RealtimeInternalErrors
        expr: sum by (instance) (rate(fastcore_realtime_errors_total{code="100"}[5m])) > 0.1
        for: 5m
        labels: {severity: page}
        annotations:
          summary: "{{ $labels.instance }}: {{ $value | humanize }} commands per second fail with an internal error"
          runbook_url: docs/deployment/runbooks/realtime.md#realtimeinternalerrors

      - alert: RealtimeBackendCallsFailing
        expr: |
          sum by (instance, name, outcome) (rate(fastcore_realtime_backend_calls_total{outcome=~"failed|overloaded"}[5m])) > 0.1
        for: 5m
        labels: {severity: page}
        annotations:
          summary: "{{ $labels.instance }}: {{ $value | humanize }} calls per second of the {{ $labels.name }} webhook end as {{ $labels.outcome }}"
          runbook_url: docs/deployment/runbooks/realtime.md#realtimebackendcallsfailing

      - alert: RealtimeBackboneDown
        expr: sum by (instance) (fastcore_realtime_backbone_workers{state="down"}) > 0
        for: 1m
        labels: {severity: page}
        annotations:
          summary: "{{ $labels.instance }}: {{ $value }} workers cannot use Redis"
          runbook_url: docs/deployment/runbooks/realtime.md#realtimebackbonedown

      - alert: RealtimeBackboneDegraded
        expr: sum by (instance) (fastcore_realtime_backbone_workers{state="degraded"}) > 0
        for: 5m
        labels: {severity: page}
        annotations:
          summary: "{{ $labels.instance }}: {{ $value }} workers can use only a part of Redis"
          runbook_url: docs/deployment/runbooks/realtime.md#realtimebackbonedegraded

      - alert: RealtimeRedisSubscriptionsLost
        expr: sum by (instance) (fastcore_realtime_redis_lost_subscriptions) > 0
        for: 1m
        labels: {severity: page}
        annotations:
          summary: "{{ $labels.instance }} has lost {{ $value }} Redis subscriptions"
          runbook_url: docs/deployment/runbooks/realtime.md#realtimeredissubscriptionslost

      - alert: RealtimeWorkerOverrun
        expr: sum by (instance) (increase(fastcore_realtime_worker_overruns_total[15m])) > 0.5
        labels: {severity: ticket}
        annotations:
          summary: "{{ $labels.instance }}: the ring buffer overwrote messages before a worker read them"
          runbook_url: docs/deployment/runbooks/realtime.md#realtimeworkeroverrun

      - alert: RealtimeRecoveryFailures
        expr: |
          sum by (instance) (rate(fastcore_realtime_recoveries_total{recovered="false"}[30m]))
            / sum by (instance) (rate(fastcore_realtime_recoveries_total[30m])) > 0.1
        for: 10m
        labels: {severity: ticket}
        annotations:
          summary: "{{ $labels.instance }}: {{ $value | humanizePercentage }} of attempts to recover missed publications fail"
          runbook_url: docs/deployment/runbooks/realtime.md#realtimerecoveryfailures

      - alert: RealtimeHistoryFull
        expr: sum by (instance) (increase(fastcore_realtime_history_evictions_total[15m])) > 0.5
        for: 15m
        labels: {severity: ticket}
        annotations:
          summary: "{{ $labels.instance }}: publications are evicted from the history before they expire"
          runbook_url: docs/deployment/runbooks/realtime.md#realtimehistoryfull

      - alert: RealtimeDocumentSyncFailed
        expr: sum by (instance) (fastcore_realtime_document_sync_failures_total) > 0
        labels: {severity: page}
        annotations:
          summary: "{{ $labels.instance }}: documents are read-only because a disk sync failed"
          runbook_url: docs/deployment/runbooks/realtime.md#realtimedocumentsyncfailed

      - alert: RealtimeDocumentStoreUnavailable
        expr: sum by (instance) (rate(fastcore_realtime_document_store_errors_total[2m])) > 0
        for: 3m
        labels: {severity: page}
        annotations:
          summary: "{{ $labels.instance }}: documents cannot be opened or saved because PostgreSQL is unavailable"
          runbook_url: docs/deployment/runbooks/realtime.md#realtimedocumentstoreunavailable

      - alert: RealtimeSlowClients
        expr: |
          sum by (instance) (fastcore_realtime_lagging_clients) > 10
            and sum by (instance) (fastcore_realtime_lagging_clients) / sum by (instance) (fastcore_realtime_clients) > 0.05
        for: 10m
        labels: {severity: ticket}
        annotations:
          summary: "{{ $labels.instance }}: {{ $value }} clients cannot keep up with their messages"
          runbook_url: docs/deployment/runbooks/realtime.md#realtimeslowclients

      - alert: RealtimeLogLinesDropped
        expr: increase(fastcore_log_lines_dropped_total[10m]) > 0 and on (instance) fastcore_realtime_clients
        labels: {severity: ticket}
        annotations:
          summary: "{{ $labels.instance }} has dropped log lines"
          runbook_url: docs/deployment/runbooks/realtime.md#realtimeloglinesdropped
