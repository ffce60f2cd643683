# A firing and a non-firing case for every alert. Run with `promtool test rules alerts_test.yaml`.
rule_files: [alerts.yaml]
evaluation_interval: 1m
tests:
  - name: GatewayDown fires without any gateway
    interval: 1m
    input_series: []
    alert_rule_test:
      - {eval_time: 1m, alertname: GatewayDown, exp_alerts: []}
      - {eval_time: 3m, alertname: GatewayDown, exp_alerts: [{exp_labels: {severity: page}, exp_annotations: {
          summary: No gateway is up,
          runbook_url: "docs/deployment/runbooks/gateway.md#gatewaydown"}}]}
  - name: GatewayDown fires only for the failed one of two gateways
    interval: 1m
    input_series:
      - {series: 'up{job="edge",instance="g"}', values: '1x4 0x60'}
      - {series: 'fastcore_build_info{job="edge",instance="g",version="1"}', values: '2x4 stale'}
      - {series: 'up{job="edge",instance="h"}', values: '1x65'}
      - {series: 'fastcore_build_info{job="edge",instance="h",version="1"}', values: '2x65'}
      - {series: 'up{job="other-service",instance="i"}', values: '0x65'}
    alert_rule_test:
      - {eval_time: 6m, alertname: GatewayDown, exp_alerts: []}
      - eval_time: 8m
        alertname: GatewayDown
        exp_alerts: &one_down
          - exp_labels: {job: edge, instance: g, severity: page}
            exp_annotations:
              summary: Gateway g is down
              runbook_url: "docs/deployment/runbooks/gateway.md#gatewaydown"
      - {eval_time: 1h, alertname: GatewayDown, exp_alerts: *one_down}
  - name: GatewayDown does not fire while the only gateway is up
    interval: 1m
    input_series: [{series: 'fastcore_build_info{version="1"}', values: '2x20'}]
    alert_rule_test:
      - {eval_time: 3m, alertname: GatewayDown, exp_alerts: []}
  - name: GatewayErrors
    interval: 1m
    input_series:
      - {series: 'fastcore_gateway_requests_total{instance="g",route="a",code="502"}', values: '0+6x20'}
      - {series: 'fastcore_gateway_requests_total{instance="g",route="a",code="200"}', values: '0+54x20'}
      - {series: 'fastcore_gateway_requests_total{instance="g",route="b",code="502"}', values: '0+1x20'}
      - {series: 'fastcore_gateway_requests_total{instance="g",route="b",code="200"}', values: '0+99x20'}
    promql_expr_test:
      - expr: ALERTS{alertname="GatewayErrors",alertstate="firing"}
        eval_time: 8m
        exp_samples: [{labels: 'ALERTS{alertname="GatewayErrors", alertstate="firing", instance="g", route="a", severity="page"}', value: 1}]
  - name: GatewayGrpcErrors
    interval: 1m
    input_series:
      - {series: 'fastcore_gateway_grpc_calls_total{instance="g",upstream="a",code="UNAVAILABLE"}', values: '0+6x20'}
      - {series: 'fastcore_gateway_grpc_calls_total{instance="g",upstream="a",code="OK"}', values: '0+54x20'}
      - {series: 'fastcore_gateway_grpc_calls_total{instance="g",upstream="b",code="NOT_FOUND"}', values: '0+60x20'}
    promql_expr_test:
      - expr: ALERTS{alertname="GatewayGrpcErrors",alertstate="firing"}
        eval_time: 8m
        exp_samples: [{labels: 'ALERTS{alertname="GatewayGrpcErrors", alertstate="firing", instance="g", upstream="a", severity="page"}', value: 1}]
  - name: GatewaySlow
    interval: 1m
    input_series:
      - {series: 'fastcore_gateway_request_duration_seconds_bucket{instance="g",route="a",le="1"}', values: '0+0x30'}
      - {series: 'fastcore_gateway_request_duration_seconds_bucket{instance="g",route="a",le="4"}', values: '0+100x30'}
      - {series: 'fastcore_gateway_request_duration_seconds_bucket{instance="g",route="a",le="+Inf"}', values: '0+100x30'}
      - {series: 'fastcore_gateway_request_duration_seconds_bucket{instance="g",route="b",le="1"}', values: '0+100x30'}
      - {series: 'fastcore_gateway_request_duration_seconds_bucket{instance="g",route="b",le="+Inf"}', values: '0+100x30'}
    promql_expr_test:
      - expr: ALERTS{alertname="GatewaySlow",alertstate="firing"}
        eval_time: 20m
        exp_samples: [{labels: 'ALERTS{alertname="GatewaySlow", alertstate="firing", instance="g", route="a", severity="ticket"}', value: 1}]
  - name: GatewayEndpointDown
    interval: 1m
    input_series:
      - {series: 'fastcore_gateway_endpoint_up{instance="g",upstream="u",endpoint="10.0.0.1:80"}', values: '0x20'}
      - {series: 'fastcore_gateway_endpoint_up{instance="g",upstream="u",endpoint="10.0.0.2:80"}', values: '2x20'}
    promql_expr_test:
      - expr: ALERTS{alertname="GatewayEndpointDown",alertstate="firing"}
        eval_time: 4m
        exp_samples: [{labels: 'ALERTS{alertname="GatewayEndpointDown", alertstate="firing", endpoint="10.0.0.1:80", instance="g", severity="ticket", upstream="u"}', value: 1}]
  - name: GatewayEndpointUnhealthy
    interval: 1m
    input_series:
      - {series: 'fastcore_gateway_endpoint_unhealthy{instance="g",upstream="u",endpoint="10.0.0.1:80"}', values: '1x20'}
      - {series: 'fastcore_gateway_endpoint_unhealthy{instance="g",upstream="u",endpoint="10.0.0.2:80"}', values: '0x20'}
    promql_expr_test:
      - expr: ALERTS{alertname="GatewayEndpointUnhealthy",alertstate="firing"}
        eval_time: 4m
        exp_samples: [{labels: 'ALERTS{alertname="GatewayEndpointUnhealthy", alertstate="firing", endpoint="10.0.0.1:80", instance="g", severity="ticket", upstream="u"}', value: 1}]
  - name: GatewayMetricsNearlyFull
    interval: 1m
    input_series:
      - {series: 'fastcore_gateway_metrics_used_percent{instance="g"}', values: '95x20'}
      - {series: 'fastcore_gateway_metrics_used_percent{instance="h"}', values: '50x20'}
    promql_expr_test:
      - expr: ALERTS{alertname="GatewayMetricsNearlyFull",alertstate="firing"}
        eval_time: 20m
        exp_samples: [{labels: 'ALERTS{alertname="GatewayMetricsNearlyFull", alertstate="firing", instance="g", severity="ticket"}', value: 1}]

  - name: GatewayBreakerOpen
    interval: 1m
    input_series:
      - {series: 'fastcore_gateway_upstream_breaker_open{instance="g",upstream="u"}', values: '1x20'}
      - {series: 'fastcore_gateway_upstream_breaker_open{instance="g",upstream="v"}', values: '0x20'}
    promql_expr_test:
      - expr: ALERTS{alertname="GatewayBreakerOpen",alertstate="firing"}
        eval_time: 3m
        exp_samples: [{labels: 'ALERTS{alertname="GatewayBreakerOpen", alertstate="firing", instance="g", severity="page", upstream="u"}', value: 1}]
  - name: GatewayEndpointEjected
    interval: 1m
    input_series:
      - {series: 'fastcore_gateway_endpoint_ejections_total{instance="g",upstream="u",endpoint="10.0.0.1:80"}', values: '0+1x30'}
      - {series: 'fastcore_gateway_endpoint_ejections_total{instance="g",upstream="u",endpoint="10.0.0.2:80"}', values: '7x30'}
    promql_expr_test:
      - expr: ALERTS{alertname="GatewayEndpointEjected",alertstate="firing"}
        eval_time: 15m
        exp_samples: [{labels: 'ALERTS{alertname="GatewayEndpointEjected", alertstate="firing", endpoint="10.0.0.1:80", instance="g", severity="ticket", upstream="u"}', value: 1}]
  - name: GatewayRetryBudgetExhausted
    interval: 1m
    input_series:
      - {series: 'fastcore_gateway_upstream_retry_budget_exhausted_total{instance="g",upstream="u"}', values: '0+120x30'}
      - {series: 'fastcore_gateway_upstream_retry_budget_exhausted_total{instance="g",upstream="v"}', values: '0+6x30'}
    promql_expr_test:
      - expr: ALERTS{alertname="GatewayRetryBudgetExhausted",alertstate="firing"}
        eval_time: 12m
        exp_samples: [{labels: 'ALERTS{alertname="GatewayRetryBudgetExhausted", alertstate="firing", instance="g", severity="ticket", upstream="u"}', value: 1}]
  - name: GatewayConfigRejected
    interval: 1m
    input_series:
      - {series: 'fastcore_gateway_config_rejected_total{instance="g"}', values: '0 0 1 1x20'}
      - {series: 'fastcore_gateway_config_rejected_total{instance="h"}', values: '4x20'}
    promql_expr_test:
      - expr: ALERTS{alertname="GatewayConfigRejected",alertstate="firing"}
        eval_time: 5m
        exp_samples: [{labels: 'ALERTS{alertname="GatewayConfigRejected", alertstate="firing", instance="g", severity="ticket"}', value: 1}]
  - name: GatewayConfigApplyFailed
    interval: 1m
    input_series:
      - {series: 'fastcore_gateway_config_failures_total{instance="g"}', values: '0 0 1 1x20'}
      - {series: 'fastcore_gateway_config_failures_total{instance="h"}', values: '4x20'}
    promql_expr_test:
      - expr: ALERTS{alertname="GatewayConfigApplyFailed",alertstate="firing"}
        eval_time: 5m
        exp_samples: [{labels: 'ALERTS{alertname="GatewayConfigApplyFailed", alertstate="firing", instance="g", severity="page"}', value: 1}]
  - name: GatewayConfigsDiffer fires for a gateway that stays behind, but not for a rollout or another fleet
    interval: 1m
    input_series:
      - {series: 'fastcore_gateway_config_hash{job="stuck",instance="a"}', values: '7x5 9x20'}
      - {series: 'fastcore_gateway_config_hash{job="stuck",instance="b"}', values: '7x26'}
      - {series: 'fastcore_gateway_config_hash{job="rollout",instance="c"}', values: '3x12 4x13'}
      - {series: 'fastcore_gateway_config_hash{job="rollout",instance="d"}', values: '3x20 4x5'}
      - {series: 'fastcore_gateway_config_hash{job="rollout",namespace="staging",instance="e"}', values: '5x26'}
    promql_expr_test:
      - expr: ALERTS{alertname="GatewayConfigsDiffer",alertstate="firing"}
        eval_time: 20m
        exp_samples: [{labels: 'ALERTS{alertname="GatewayConfigsDiffer", alertstate="firing", job="stuck", severity="page"}', value: 1}]
  - name: GatewayStoreUnavailable
    interval: 1m
    input_series:
      - {series: 'fastcore_gateway_store_unavailable{instance="g"}', values: '0x5 1x10'}
      - {series: 'fastcore_gateway_store_unavailable{instance="h"}', values: '0x15'}
    promql_expr_test:
      - expr: ALERTS{alertname="GatewayStoreUnavailable",alertstate="firing"}
        eval_time: 10m
        exp_samples: [{labels: 'ALERTS{alertname="GatewayStoreUnavailable", alertstate="firing", instance="g", severity="page"}', value: 1}]
  - name: GatewayMeterNearlyFull
    interval: 1m
    input_series:
      - {series: 'fastcore_gateway_meter_used_percent{instance="g"}', values: '81x30'}
      - {series: 'fastcore_gateway_meter_used_percent{instance="h"}', values: '80x30'}
    promql_expr_test:
      - expr: ALERTS{alertname="GatewayMeterNearlyFull",alertstate="firing"}
        eval_time: 20m
        exp_samples: [{labels: 'ALERTS{alertname="GatewayMeterNearlyFull", alertstate="firing", instance="g", severity="ticket"}', value: 1}]
  - name: GatewayCertificateExpiring
    interval: 1m
    input_series:
      - {series: 'fastcore_gateway_tls_certificate_not_after_seconds{instance="g",file="/soon.pem"}', values: '1209600x200'}
      - {series: 'fastcore_gateway_tls_certificate_not_after_seconds{instance="g",file="/later.pem"}', values: '1300000x200'}
      - {series: 'fastcore_gateway_tls_certificate_not_after_seconds{instance="g",file="/removed.pem"}', values: '0x200'}
    promql_expr_test:
      - expr: ALERTS{alertname="GatewayCertificateExpiring",alertstate="firing"}
        eval_time: 2h
        exp_samples: [{labels: 'ALERTS{alertname="GatewayCertificateExpiring", alertstate="firing", file="/soon.pem", instance="g", severity="ticket"}', value: 1}]
  - name: GatewayAcmeFailing
    interval: 1m
    input_series:
      - {series: 'fastcore_gateway_acme_certificate_due{instance="g",domain="a.test"}', values: '1x200'}
      - {series: 'fastcore_gateway_acme_certificate_due{instance="g",domain="b.test"}', values: '0x110 1x20'}
    promql_expr_test:
      - expr: ALERTS{alertname="GatewayAcmeFailing",alertstate="firing"}
        eval_time: 2h
        exp_samples: [{labels: 'ALERTS{alertname="GatewayAcmeFailing", alertstate="firing", domain="a.test", instance="g", severity="ticket"}', value: 1}]
  - name: GatewayCertificateUnreadable
    interval: 1m
    input_series:
      - {series: 'fastcore_gateway_tls_reload_failing{instance="g"}', values: '1x20'}
      - {series: 'fastcore_gateway_tls_reload_failing{instance="h"}', values: '0x20'}
    promql_expr_test:
      - expr: ALERTS{alertname="GatewayCertificateUnreadable",alertstate="firing"}
        eval_time: 7m
        exp_samples: [{labels: 'ALERTS{alertname="GatewayCertificateUnreadable", alertstate="firing", instance="g", severity="ticket"}', value: 1}]
  - name: GatewayOutOfFileDescriptors
    interval: 1m
    input_series:
      - {series: 'fastcore_gateway_accept_failing{instance="g"}', values: '2x20'}
      - {series: 'fastcore_gateway_accept_failing{instance="h"}', values: '0x20'}
    promql_expr_test:
      - expr: ALERTS{alertname="GatewayOutOfFileDescriptors",alertstate="firing"}
        eval_time: 3m
        exp_samples: [{labels: 'ALERTS{alertname="GatewayOutOfFileDescriptors", alertstate="firing", instance="g", severity="page"}', value: 1}]
  - name: GatewayAccessLogLinesLost
    interval: 1m
    input_series:
      - {series: 'fastcore_gateway_log_lost_total{instance="g"}', values: '0x30'}
      - {series: 'fastcore_gateway_log_dropped_lines_total{instance="g"}', values: '0+9x30'}
      - {series: 'fastcore_gateway_log_lost_total{instance="h"}', values: '5x30'}
      - {series: 'fastcore_gateway_log_dropped_lines_total{instance="h"}', values: '5x30'}
    promql_expr_test:
      - expr: ALERTS{alertname="GatewayAccessLogLinesLost",alertstate="firing"}
        eval_time: 12m
        exp_samples: [{labels: 'ALERTS{alertname="GatewayAccessLogLinesLost", alertstate="firing", instance="g", severity="ticket"}', value: 1}]
  - name: GatewayLimitTableFull
    interval: 1m
    input_series:
      - {series: 'fastcore_gateway_limit_table_full_total{instance="g"}', values: '0+1x30'}
      - {series: 'fastcore_gateway_limit_table_full_total{instance="h"}', values: '5x30'}
    promql_expr_test:
      - expr: ALERTS{alertname="GatewayLimitTableFull",alertstate="firing"}
        eval_time: 12m
        exp_samples: [{labels: 'ALERTS{alertname="GatewayLimitTableFull", alertstate="firing", instance="g", severity="ticket"}', value: 1}]
  - name: GatewayRateLimitRedisUnreachable
    interval: 1m
    input_series:
      - {series: 'fastcore_gateway_limit_redis_unreachable{instance="g"}', values: '0x5 2x10'}
      - {series: 'fastcore_gateway_limit_redis_unreachable{instance="h"}', values: '0x15'}
    promql_expr_test:
      - expr: ALERTS{alertname="GatewayRateLimitRedisUnreachable",alertstate="firing"}
        eval_time: 10m
        exp_samples: [{labels: 'ALERTS{alertname="GatewayRateLimitRedisUnreachable", alertstate="firing", instance="g", severity="page"}', value: 1}]
  - name: GatewayRedisUnavailable
    interval: 1m
    input_series:
      - {series: 'fastcore_gateway_redis_unavailable{instance="g",feature="purges"}', values: '0x5 2x10'}
      - {series: 'fastcore_gateway_redis_unavailable{instance="h",feature="purges"}', values: '0x15'}
    promql_expr_test:
      - expr: ALERTS{alertname="GatewayRedisUnavailable",alertstate="firing"}
        eval_time: 10m
        exp_samples: [{labels: 'ALERTS{alertname="GatewayRedisUnavailable", alertstate="firing", instance="g", severity="page"}', value: 1}]
  - name: GatewaySpansLost
    interval: 1m
    input_series:
      - {series: 'fastcore_gateway_spans_lost_total{instance="g"}', values: '0+1x30'}
      - {series: 'fastcore_gateway_spans_dropped_total{instance="g"}', values: '0x30'}
      - {series: 'fastcore_gateway_spans_lost_total{instance="h"}', values: '5x30'}
      - {series: 'fastcore_gateway_spans_dropped_total{instance="h"}', values: '5x30'}
    promql_expr_test:
      - expr: ALERTS{alertname="GatewaySpansLost",alertstate="firing"}
        eval_time: 17m
        exp_samples: [{labels: 'ALERTS{alertname="GatewaySpansLost", alertstate="firing", instance="g", severity="ticket"}', value: 1}]
  - name: GatewayHooksFailing
    interval: 1m
    input_series:
      - {series: 'fastcore_gateway_hook_failures_total{instance="g", reason="timeout"}', values: '0+3x30'}
      - {series: 'fastcore_gateway_hook_failures_total{instance="g", reason="raised"}', values: '7x30'}
    promql_expr_test:
      - expr: ALERTS{alertname="GatewayHooksFailing",alertstate="firing"}
        eval_time: 12m
        exp_samples: [{labels: 'ALERTS{alertname="GatewayHooksFailing", alertstate="firing", instance="g", reason="timeout", severity="ticket"}', value: 1}]
  - name: GatewayHttp2Floods
    interval: 1m
    input_series:
      - {series: 'fastcore_gateway_http2_failures_total{instance="g"}', values: '0+90x30'}
      - {series: 'fastcore_gateway_http2_failures_total{instance="h"}', values: '0+30x30'}
    promql_expr_test:
      - expr: ALERTS{alertname="GatewayHttp2Floods",alertstate="firing"}
        eval_time: 12m
        exp_samples: [{labels: 'ALERTS{alertname="GatewayHttp2Floods", alertstate="firing", instance="g", severity="ticket"}', value: 1}]
  - name: GatewayLogLinesDropped
    interval: 1m
    input_series:
      - {series: 'fastcore_log_lines_dropped_total{instance="b"}', values: '0x10 50x20'}
      - {series: 'fastcore_build_info{instance="b"}', values: '1x30'}
      - {series: 'fastcore_log_lines_dropped_total{instance="c"}', values: '7x30'}
      - {series: 'fastcore_build_info{instance="c"}', values: '1x30'}
      - {series: 'fastcore_log_lines_dropped_total{instance="other-service"}', values: '0+5x30'}
    promql_expr_test:
      - expr: ALERTS{alertname="GatewayLogLinesDropped",alertstate="firing"}
        eval_time: 15m
        exp_samples: [{labels: 'ALERTS{alertname="GatewayLogLinesDropped", alertstate="firing", instance="b", severity="ticket"}', value: 1}]
