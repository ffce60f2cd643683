# Each alert must fire for instance b and for no other. Run with `promtool test rules alerts_test.yaml`.
rule_files: [alerts.yaml]
evaluation_interval: 1m
tests:
  - name: RealtimeDown
    interval: 1m
    input_series:
      - {series: 'up{instance="b"}', values: '1x5 0x30'}
      - {series: 'fastcore_realtime_clients{instance="b"}', values: '0x5 stale'}
      - {series: 'up{instance="c"}', values: '1x35'}
      - {series: 'fastcore_realtime_clients{instance="c"}', values: '0x35'}
      - {series: 'up{instance="other-service"}', values: '0x35'}
    promql_expr_test:
      - expr: ALERTS{alertname="RealtimeDown",alertstate="firing"}
        eval_time: 30m
        exp_samples: [{labels: 'ALERTS{alertname="RealtimeDown", alertstate="firing", instance="b", severity="page"}', value: 1}]
  - name: RealtimeMetricsAbsent fires without any server
    interval: 1m
    input_series: []
    alert_rule_test:
      - {eval_time: 1m, alertname: RealtimeMetricsAbsent, exp_alerts: []}
      - {eval_time: 3m, alertname: RealtimeMetricsAbsent, exp_alerts: [{exp_labels: {severity: page}, exp_annotations: {
          summary: Prometheus has no metrics from any real-time server,
          runbook_url: "docs/deployment/runbooks/realtime.md#realtimemetricsabsent"}}]}
  - name: RealtimeMetricsAbsent does not fire with one server
    interval: 1m
    input_series: [{series: 'fastcore_realtime_clients{instance="b"}', values: '0x20'}]
    alert_rule_test:
      - {eval_time: 3m, alertname: RealtimeMetricsAbsent, exp_alerts: []}
  - name: RealtimeHighDeliveryLatency
    interval: 1m
    input_series:
      - {series: 'fastcore_realtime_delivery_seconds_bucket{instance="b",le="0.1"}', values: '0+50x30'}
      - {series: 'fastcore_realtime_delivery_seconds_bucket{instance="b",le="2"}', values: '0+100x30'}
      - {series: 'fastcore_realtime_delivery_seconds_bucket{instance="b",le="+Inf"}', values: '0+100x30'}
      - {series: 'fastcore_realtime_delivery_seconds_bucket{instance="c",le="0.1"}', values: '0+100x30'}
      - {series: 'fastcore_realtime_delivery_seconds_bucket{instance="c",le="2"}', values: '0+100x30'}
      - {series: 'fastcore_realtime_delivery_seconds_bucket{instance="c",le="+Inf"}', values: '0+100x30'}
    promql_expr_test:
      - expr: ALERTS{alertname="RealtimeHighDeliveryLatency",alertstate="firing"}
        eval_time: 15m
        exp_samples: [{labels: 'ALERTS{alertname="RealtimeHighDeliveryLatency", alertstate="firing", instance="b", severity="page"}', value: 1}]
  - name: RealtimeConnectionsRejected
    interval: 1m
    input_series:
      - {series: 'fastcore_realtime_connections_rejected_total{instance="b",status="503"}', values: '0+120x30'}
      - {series: 'fastcore_realtime_connections_rejected_total{instance="c",status="503"}', values: '0+30x30'}
      - {series: 'fastcore_realtime_connections_rejected_total{instance="d",status="403"}', values: '0+120x30'}
    promql_expr_test:
      - expr: ALERTS{alertname="RealtimeConnectionsRejected",alertstate="firing"}
        eval_time: 15m
        exp_samples: [{labels: 'ALERTS{alertname="RealtimeConnectionsRejected", alertstate="firing", instance="b", severity="page"}', value: 1}]
  - name: RealtimeInternalErrors
    interval: 1m
    input_series:
      - {series: 'fastcore_realtime_errors_total{instance="b",code="100"}', values: '0+12x30'}
      - {series: 'fastcore_realtime_errors_total{instance="c",code="100"}', values: '0+1x30'}
      - {series: 'fastcore_realtime_errors_total{instance="d",code="103"}', values: '0+500x30'}
    promql_expr_test:
      - expr: ALERTS{alertname="RealtimeInternalErrors",alertstate="firing"}
        eval_time: 15m
        exp_samples: [{labels: 'ALERTS{alertname="RealtimeInternalErrors", alertstate="firing", instance="b", severity="page"}', value: 1}]
  - name: RealtimeBackendCallsFailing
    interval: 1m
    input_series:
      - {series: 'fastcore_realtime_backend_calls_total{instance="b",name="refresh",outcome="overloaded"}', values: '0+12x30'}
      - {series: 'fastcore_realtime_backend_calls_total{instance="c",name="refresh",outcome="failed"}', values: '0+1x30'}
      - {series: 'fastcore_realtime_backend_calls_total{instance="d",name="refresh",outcome="refused"}', values: '0+500x30'}
    promql_expr_test:
      - expr: ALERTS{alertname="RealtimeBackendCallsFailing",alertstate="firing"}
        eval_time: 15m
        exp_samples: [{labels: 'ALERTS{alertname="RealtimeBackendCallsFailing", alertstate="firing", instance="b", name="refresh", outcome="overloaded", severity="page"}', value: 1}]
  - name: RealtimeBackboneDown
    interval: 1m
    input_series:
      - {series: 'fastcore_realtime_backbone_workers{instance="b",state="down"}', values: '0x2 2x20'}
      - {series: 'fastcore_realtime_backbone_workers{instance="c",state="down"}', values: '0x9 2 0x20'}
      - {series: 'fastcore_realtime_backbone_workers{instance="d",state="up"}', values: '2x30'}
    promql_expr_test:
      - expr: ALERTS{alertname="RealtimeBackboneDown",alertstate="firing"}
        eval_time: 10m
        exp_samples: [{labels: 'ALERTS{alertname="RealtimeBackboneDown", alertstate="firing", instance="b", severity="page"}', value: 1}]
  - name: RealtimeBackboneDegraded
    interval: 1m
    input_series:
      - {series: 'fastcore_realtime_backbone_workers{instance="b",state="degraded"}', values: '0x2 2x20'}
      - {series: 'fastcore_realtime_backbone_workers{instance="c",state="degraded"}', values: '0x9 2 0x20'}
      - {series: 'fastcore_realtime_backbone_workers{instance="d",state="up"}', values: '2x30'}
    promql_expr_test:
      - expr: ALERTS{alertname="RealtimeBackboneDegraded",alertstate="firing"}
        eval_time: 10m
        exp_samples: [{labels: 'ALERTS{alertname="RealtimeBackboneDegraded", alertstate="firing", instance="b", severity="page"}', value: 1}]
  - name: RealtimeRedisSubscriptionsLost
    interval: 1m
    input_series:
      - {series: 'fastcore_realtime_redis_lost_subscriptions{instance="b"}', values: '0x5 7x20'}
      - {series: 'fastcore_realtime_redis_lost_subscriptions{instance="c"}', values: '0x9 7 0x20'}
    promql_expr_test:
      - expr: ALERTS{alertname="RealtimeRedisSubscriptionsLost",alertstate="firing"}
        eval_time: 10m
        exp_samples: [{labels: 'ALERTS{alertname="RealtimeRedisSubscriptionsLost", alertstate="firing", instance="b", severity="page"}', value: 1}]
  - name: RealtimeWorkerOverrun
    interval: 1m
    input_series:
      - {series: 'fastcore_realtime_worker_overruns_total{instance="b"}', values: '0x5 1x20'}
      - {series: 'fastcore_realtime_worker_overruns_total{instance="c"}', values: '3x30'}
    promql_expr_test:
      - expr: ALERTS{alertname="RealtimeWorkerOverrun",alertstate="firing"}
        eval_time: 10m
        exp_samples: [{labels: 'ALERTS{alertname="RealtimeWorkerOverrun", alertstate="firing", instance="b", severity="ticket"}', value: 1}]
  - name: RealtimeRecoveryFailures
    interval: 1m
    input_series:
      - {series: 'fastcore_realtime_recoveries_total{instance="b",recovered="false"}', values: '0+20x60'}
      - {series: 'fastcore_realtime_recoveries_total{instance="b",recovered="true"}', values: '0+80x60'}
      - {series: 'fastcore_realtime_recoveries_total{instance="c",recovered="false"}', values: '0+1x60'}
      - {series: 'fastcore_realtime_recoveries_total{instance="c",recovered="true"}', values: '0+99x60'}
    promql_expr_test:
      - expr: ALERTS{alertname="RealtimeRecoveryFailures",alertstate="firing"}
        eval_time: 50m
        exp_samples: [{labels: 'ALERTS{alertname="RealtimeRecoveryFailures", alertstate="firing", instance="b", severity="ticket"}', value: 1}]
  - name: RealtimeHistoryFull
    interval: 1m
    input_series:
      - {series: 'fastcore_realtime_history_evictions_total{instance="b"}', values: '0+5x60'}
      - {series: 'fastcore_realtime_history_evictions_total{instance="c"}', values: '0x5 9x60'}
    promql_expr_test:
      - expr: ALERTS{alertname="RealtimeHistoryFull",alertstate="firing"}
        eval_time: 40m
        exp_samples: [{labels: 'ALERTS{alertname="RealtimeHistoryFull", alertstate="firing", instance="b", severity="ticket"}', value: 1}]
  - name: RealtimeDocumentSyncFailed
    interval: 1m
    input_series:
      - {series: 'fastcore_realtime_document_sync_failures_total{instance="b"}', values: '0x5 1x10'}
      - {series: 'fastcore_realtime_document_sync_failures_total{instance="c"}', values: '0x15'}
    promql_expr_test:
      - expr: ALERTS{alertname="RealtimeDocumentSyncFailed",alertstate="firing"}
        eval_time: 10m
        exp_samples: [{labels: 'ALERTS{alertname="RealtimeDocumentSyncFailed", alertstate="firing", instance="b", severity="page"}', value: 1}]
  - name: RealtimeDocumentStoreUnavailable
    interval: 1m
    input_series:
      - {series: 'fastcore_realtime_document_store_errors_total{instance="b"}', values: '0+60x15'}
      - {series: 'fastcore_realtime_document_store_errors_total{instance="c"}', values: '0x8 5x7'}
    promql_expr_test:
      - expr: ALERTS{alertname="RealtimeDocumentStoreUnavailable",alertstate="firing"}
        eval_time: 10m
        exp_samples: [{labels: 'ALERTS{alertname="RealtimeDocumentStoreUnavailable", alertstate="firing", instance="b", severity="page"}', value: 1}]
  - name: RealtimeSlowClients
    interval: 1m
    input_series:
      - {series: 'fastcore_realtime_lagging_clients{instance="b"}', values: '50x30'}
      - {series: 'fastcore_realtime_clients{instance="b"}', values: '500x30'}
      - {series: 'fastcore_realtime_lagging_clients{instance="c"}', values: '50x30'}
      - {series: 'fastcore_realtime_clients{instance="c"}', values: '50000x30'}
      - {series: 'fastcore_realtime_lagging_clients{instance="d"}', values: '5x30'}
      - {series: 'fastcore_realtime_clients{instance="d"}', values: '10x30'}
    promql_expr_test:
      - expr: ALERTS{alertname="RealtimeSlowClients",alertstate="firing"}
        eval_time: 15m
        exp_samples: [{labels: 'ALERTS{alertname="RealtimeSlowClients", alertstate="firing", instance="b", severity="ticket"}', value: 1}]
  - name: RealtimeLogLinesDropped
    interval: 1m
    input_series:
      - {series: 'fastcore_log_lines_dropped_total{instance="b"}', values: '0x10 50x20'}
      - {series: 'fastcore_realtime_clients{instance="b"}', values: '1x30'}
      - {series: 'fastcore_log_lines_dropped_total{instance="c"}', values: '7x30'}
      - {series: 'fastcore_realtime_clients{instance="c"}', values: '1x30'}
      - {series: 'fastcore_log_lines_dropped_total{instance="other-service"}', values: '0+5x30'}
    promql_expr_test:
      - expr: ALERTS{alertname="RealtimeLogLinesDropped",alertstate="firing"}
        eval_time: 15m
        exp_samples: [{labels: 'ALERTS{alertname="RealtimeLogLinesDropped", alertstate="firing", instance="b", severity="ticket"}', value: 1}]
