# Prometheus alerting rules for the gateway. Add this file to `rule_files`.
# Test them with `promtool test rules alerts_test.yaml`.
groups:
  - name: fastcore-gateway
    rules:
      - alert: GatewayDown
        # Fires for each target that was a gateway within the last day and fails its scrape, and if no gateway is scraped.
        expr: (up == 0 and on (job, instance) last_over_time(fastcore_build_info[1d])) or absent(fastcore_build_info)
        for: 2m
        labels: {severity: page}
        annotations:
          summary: "{{ with $labels.instance }}Gateway {{ . }} is down{{ else }}No gateway is up{{ end }}"
          runbook_url: docs/deployment/runbooks/gateway.md#gatewaydown

      - alert: GatewayErrors
        expr: |
          sum by (instance, route) (rate(fastcore_gateway_requests_total{code=~"5.."}[5m]))
            / sum by (instance, route) (rate(fastcore_gateway_requests_total[5m])) > 0.05
        for: 5m
        labels: {severity: page}
        annotations:
          summary: "Route {{ $labels.route }}: {{ $value | humanizePercentage }} of responses are 5xx"
          runbook_url: docs/deployment/runbooks/gateway.md#gatewayerrors

      - alert: GatewayGrpcErrors
        expr: |
          sum by (instance, upstream) (rate(fastcore_gateway_grpc_calls_total{code=~"UNKNOWN|DEADLINE_EXCEEDED|INTERNAL|UNAVAILABLE|DATA_LOSS"}[5m]))
            / sum by (instance, upstream) (rate(fastcore_gateway_grpc_calls_total[5m])) > 0.05
        for: 5m
        labels: {severity: page}
        annotations:
          summary: "Upstream {{ $labels.upstream }}: {{ $value | humanizePercentage }} of gRPC calls fail"
          runbook_url: docs/deployment/runbooks/gateway.md#gatewaygrpcerrors

      - alert: GatewaySlow
        expr: |
          histogram_quantile(0.99, sum by (instance, route, le) (rate(fastcore_gateway_request_duration_seconds_bucket[5m]))) > 2
        for: 10m
        labels: {severity: ticket}
        annotations:
          summary: "Route {{ $labels.route }}: p99 latency is {{ $value | humanizeDuration }}"
          runbook_url: docs/deployment/runbooks/gateway.md#gatewayslow

      - alert: GatewayEndpointDown
        expr: sum by (instance, upstream, endpoint) (fastcore_gateway_endpoint_up) == 0
        for: 2m
        labels: {severity: ticket}
        annotations:
          summary: "{{ $labels.endpoint }} of upstream {{ $labels.upstream }} cannot be reached by any worker"
          runbook_url: docs/deployment/runbooks/gateway.md#gatewayendpointdown

      - alert: GatewayEndpointUnhealthy
        expr: sum by (instance, upstream, endpoint) (fastcore_gateway_endpoint_unhealthy) > 0
        for: 2m
        labels: {severity: ticket}
        annotations:
          summary: "{{ $labels.endpoint }} of upstream {{ $labels.upstream }} fails its health checks"
          runbook_url: docs/deployment/runbooks/gateway.md#gatewayendpointunhealthy

      - alert: GatewayBreakerOpen
        expr: sum by (instance, upstream) (fastcore_gateway_upstream_breaker_open) > 0
        for: 1m
        labels: {severity: page}
        annotations:
          summary: "Upstream {{ $labels.upstream }}: the circuit breaker is open and requests receive 503"
          runbook_url: docs/deployment/runbooks/gateway.md#gatewaybreakeropen

      - alert: GatewayEndpointEjected
        expr: increase(fastcore_gateway_endpoint_ejections_total[15m]) > 3
        labels: {severity: ticket}
        annotations:
          summary: "{{ $labels.endpoint }} of upstream {{ $labels.upstream }} was ejected repeatedly"
          runbook_url: docs/deployment/runbooks/gateway.md#gatewayendpointejected

      - alert: GatewayRetryBudgetExhausted
        expr: rate(fastcore_gateway_upstream_retry_budget_exhausted_total[5m]) > 1
        for: 5m
        labels: {severity: ticket}
        annotations:
          summary: "Upstream {{ $labels.upstream }}: the retry budget is exhausted"
          runbook_url: docs/deployment/runbooks/gateway.md#gatewayretrybudgetexhausted

      - alert: GatewayMetricsNearlyFull
        expr: fastcore_gateway_metrics_used_percent > 90
        for: 15m
        labels: {severity: ticket}
        annotations:
          summary: "The metrics registry is {{ $value }}% full, and new routes and targets may get no series"
          runbook_url: docs/deployment/runbooks/gateway.md#gatewaymetricsnearlyfull

      - alert: GatewayConfigRejected
        expr: increase(fastcore_gateway_config_rejected_total[15m]) > 0
        labels: {severity: ticket}
        annotations:
          summary: A configuration change was rejected; the previous configuration is still active
          runbook_url: docs/deployment/runbooks/gateway.md#gatewayconfigrejected

      - alert: GatewayConfigApplyFailed
        expr: increase(fastcore_gateway_config_failures_total[15m]) > 0
        labels: {severity: page}
        annotations:
          summary: A worker failed to apply a configuration change and runs an older configuration
          runbook_url: docs/deployment/runbooks/gateway.md#gatewayconfigapplyfailed

      - alert: GatewayConfigsDiffer
        # Gateways that are meant to differ must be in different jobs or namespaces.
        expr: |
          max by (job, namespace) (fastcore_gateway_config_hash) != min by (job, namespace) (fastcore_gateway_config_hash)
        for: 10m
        labels: {severity: page}
        annotations:
          summary: "The gateways of the job {{ $labels.job }} serve different configurations"
          runbook_url: docs/deployment/runbooks/gateway.md#gatewayconfigsdiffer

      - alert: GatewayStoreUnavailable
        expr: sum by (instance) (fastcore_gateway_store_unavailable) > 0
        for: 1m
        labels: {severity: page}
        annotations:
          summary: The gateway cannot use its store
          runbook_url: docs/deployment/runbooks/gateway.md#gatewaystoreunavailable

      - alert: GatewayMeterNearlyFull
        expr: max by (instance) (fastcore_gateway_meter_used_percent) > 80
        for: 15m
        labels: {severity: ticket}
        annotations:
          summary: The usage meter is nearly full
          runbook_url: docs/deployment/runbooks/gateway.md#gatewaymeternearlyfull

      - alert: GatewayCertificateExpiring
        expr: |
          max by (instance, file) (fastcore_gateway_tls_certificate_not_after_seconds) > 0
            and max by (instance, file) (fastcore_gateway_tls_certificate_not_after_seconds) - time() < 14 * 86400
        for: 1h
        labels: {severity: ticket}
        annotations:
          summary: "The certificate in {{ $labels.file }} expires within two weeks"
          runbook_url: docs/deployment/runbooks/gateway.md#gatewaycertificateexpiring

      - alert: GatewayAcmeFailing
        expr: max by (instance, domain) (fastcore_gateway_acme_certificate_due) > 0
        for: 1h
        labels: {severity: ticket}
        annotations:
          summary: "The gateway cannot obtain or renew the certificate for {{ $labels.domain }}"
          runbook_url: docs/deployment/runbooks/gateway.md#gatewayacmefailing

      - alert: GatewayCertificateUnreadable
        expr: sum by (instance) (fastcore_gateway_tls_reload_failing) > 0
        for: 5m
        labels: {severity: ticket}
        annotations:
          summary: Reloading a certificate failed; the previous one is still in use
          runbook_url: docs/deployment/runbooks/gateway.md#gatewaycertificateunreadable

      - alert: GatewayOutOfFileDescriptors
        expr: sum by (instance) (fastcore_gateway_accept_failing) > 0
        for: 1m
        labels: {severity: page}
        annotations:
          summary: Workers cannot accept connections
          runbook_url: docs/deployment/runbooks/gateway.md#gatewayoutoffiledescriptors

      - alert: GatewayAccessLogLinesLost
        expr: rate(fastcore_gateway_log_lost_total[5m]) + rate(fastcore_gateway_log_dropped_lines_total[5m]) > 0
        for: 5m
        labels: {severity: ticket}
        annotations:
          summary: Access log lines are being lost
          runbook_url: docs/deployment/runbooks/gateway.md#gatewayaccessloglineslost

      - alert: GatewayLimitTableFull
        expr: rate(fastcore_gateway_limit_table_full_total[5m]) > 0
        for: 5m
        labels: {severity: ticket}
        annotations:
          summary: The rate limit key table is full
          runbook_url: docs/deployment/runbooks/gateway.md#gatewaylimittablefull

      - alert: GatewayRateLimitRedisUnreachable
        expr: sum by (instance) (fastcore_gateway_limit_redis_unreachable) > 0
        for: 1m
        labels: {severity: page}
        annotations:
          summary: The Redis server for shared rate limits is unreachable
          runbook_url: docs/deployment/runbooks/gateway.md#gatewayratelimitredisunreachable

      - alert: GatewayRedisUnavailable
        expr: sum by (instance) (fastcore_gateway_redis_unavailable) > 0
        for: 1m
        labels: {severity: page}
        annotations:
          summary: The gateway cannot share purges or cached responses
          runbook_url: docs/deployment/runbooks/gateway.md#gatewayredisunavailable

      - alert: GatewaySpansLost
        expr: rate(fastcore_gateway_spans_lost_total[5m]) + rate(fastcore_gateway_spans_dropped_total[5m]) > 0
        for: 10m
        labels: {severity: ticket}
        annotations:
          summary: Traces are incomplete
          runbook_url: docs/deployment/runbooks/gateway.md#gatewayspanslost

      - alert: GatewayHooksFailing
        expr: sum by (instance, reason) (rate(fastcore_gateway_hook_failures_total[5m])) > 0.01
        for: 5m
        labels: {severity: ticket}
        annotations:
          summary: Python hooks are failing ({{ $labels.reason }})
          runbook_url: docs/deployment/runbooks/gateway.md#gatewayhooksfailing

      - alert: GatewayHttp2Floods
        expr: sum by (instance) (rate(fastcore_gateway_http2_failures_total[5m])) > 1
        for: 5m
        labels: {severity: ticket}
        annotations:
          summary: More than one HTTP/2 client connection per second is closed with an error
          runbook_url: docs/deployment/runbooks/gateway.md#gatewayhttp2floods

      - alert: GatewayLogLinesDropped
        expr: increase(fastcore_log_lines_dropped_total[10m]) > 0 and on (instance) fastcore_build_info
        labels: {severity: ticket}
        annotations:
          summary: "{{ $labels.instance }} has dropped log lines"
          runbook_url: docs/deployment/runbooks/gateway.md#gatewayloglinesdropped
