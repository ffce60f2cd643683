# Alerts of the gateway for Prometheus (rule_files). Each says what happened, and its description what to do next.
# `promtool test rules alerts_test.yaml` shows every one of them fire and be silent.
groups:
  - name: fastcore-gateway
    rules:
      - alert: GatewayGone
        expr: absent(fastcore_build_info)
        for: 2m
        labels: {severity: page}
        annotations:
          summary: No gateway is scraped
          description: Is the process running, and does Prometheus reach its control address with the token?

      - alert: GatewayErrors
        expr: |
          sum by (instance, route) (rate(fastcore_gateway_requests_total{code="5xx"}[5m]))
            / sum by (instance, route) (rate(fastcore_gateway_requests_total[5m])) > 0.05
        for: 5m
        labels: {severity: page}
        annotations:
          summary: "Route {{ $labels.route }}: {{ $value | humanizePercentage }} of answers are 5xx"
          description: The access log's `error` tells ours (connect, no_target, breaker_open ...) from the target's own.

      - alert: GatewaySlow
        expr: |
          histogram_quantile(0.99, sum by (instance, route, le) (rate(fastcore_gateway_request_duration_seconds_bucket[5m]))) > 2
        for: 10m
        labels: {severity: ticket}
        annotations:
          summary: "Route {{ $labels.route }}: one request of a hundred takes longer than {{ $value | humanizeDuration }}"
          description: Compare with fastcore_gateway_upstream_duration_seconds to see whether the target is slow or we are.

      - alert: GatewayEndpointDown
        expr: sum by (instance, upstream, endpoint) (fastcore_gateway_endpoint_up) == 0
        for: 2m
        labels: {severity: ticket}
        annotations:
          summary: "{{ $labels.endpoint }} of upstream {{ $labels.upstream }} cannot be reached by any worker"
          description: Connections to it fail. /upstreams on the control plane shows what each worker sees.

      - alert: GatewayEndpointUnhealthy
        expr: sum by (instance, upstream, endpoint) (fastcore_gateway_endpoint_unhealthy) > 0
        for: 2m
        labels: {severity: ticket}
        annotations:
          summary: "{{ $labels.endpoint }} of upstream {{ $labels.upstream }} fails its health checks"
          description: The gateway's log has the reason of the first failed check.

      - alert: GatewayBreakerOpen
        expr: sum by (instance, upstream) (fastcore_gateway_upstream_breaker_open) > 0
        for: 1m
        labels: {severity: page}
        annotations:
          summary: "Upstream {{ $labels.upstream }}: the breaker is open, requests are answered 503"
          description: It closes by itself once trials succeed. Look at the targets.

      - alert: GatewayEndpointEjected
        expr: increase(fastcore_gateway_endpoint_ejections_total[15m]) > 3
        labels: {severity: ticket}
        annotations:
          summary: "{{ $labels.endpoint }} of upstream {{ $labels.upstream }} was ejected again and again"
          description: It fails real requests while others do not.

      - alert: GatewayRetriesDenied
        expr: rate(fastcore_gateway_upstream_denied_total[5m]) > 1
        for: 5m
        labels: {severity: ticket}
        annotations:
          summary: "Upstream {{ $labels.upstream }}: the retry budget is used up"
          description: More requests fail than retries are to hide; retrying more would make it worse.

      - alert: GatewaySettingsRejected
        expr: increase(fastcore_gateway_config_rejected_total[15m]) > 0
        labels: {severity: ticket}
        annotations:
          summary: Settings were refused, the ones before stay in force
          description: The log, or the answer to PUT /config, names every problem with its line.

      - alert: GatewaySettingsNotFollowed
        expr: increase(fastcore_gateway_config_failures_total[15m]) > 0
        labels: {severity: page}
        annotations:
          summary: A worker could not put settings in force and runs older ones
          description: Its log says why. HUP starts new workers.

      - alert: GatewayCertificateEnds
        expr: |
          max by (instance, file) (fastcore_gateway_tls_certificate_not_after_seconds) > 0
            and max by (instance, file) (fastcore_gateway_tls_certificate_not_after_seconds) - time() < 14 * 86400
        for: 1h
        labels: {severity: ticket}
        annotations:
          summary: "The certificate in {{ $labels.file }} ends within two weeks"
          description: Put a new one into the file; it is used within tls.reload_interval, without a restart.

      - alert: GatewayCertificateUnreadable
        expr: sum by (instance) (fastcore_gateway_tls_reload_failing) > 0
        for: 5m
        labels: {severity: ticket}
        annotations:
          summary: Changed certificates cannot be used; the old ones stay
          description: The log says which file, and what is wrong with it.

      - alert: GatewayNoDescriptors
        expr: sum by (instance) (fastcore_gateway_accept_failing) > 0
        for: 1m
        labels: {severity: page}
        annotations:
          summary: Workers cannot accept connections
          description: They are out of file descriptors. Raise LimitNOFILE, or lower limits.connections.

      - alert: GatewayLogLost
        expr: rate(fastcore_gateway_log_lost_total[5m]) + rate(fastcore_gateway_log_dropped_lines_total[5m]) > 0
        for: 5m
        labels: {severity: ticket}
        annotations:
          summary: Lines of the access log are lost
          description: The disk is full, failing, or slower than the traffic (access_log.sample).

      - alert: GatewayLimitTableFull
        expr: rate(fastcore_gateway_limit_table_full_total[5m]) > 0
        for: 5m
        labels: {severity: ticket}
        annotations:
          summary: The table of rate limits has no room for new keys
          description: New keys are admitted or refused as when_full says. Raise rate_limit_keys.

      - alert: GatewayLimitsWithoutRedis
        expr: sum by (instance) (fastcore_gateway_limit_redis_gone) > 0
        for: 1m
        labels: {severity: page}
        annotations:
          summary: Limits that machines share go on without Redis
          description: Each does what its when_gone says. The log has the reason; is Redis there, and quicker than redis.timeout?

      - alert: GatewaySpansLost
        expr: rate(fastcore_gateway_spans_lost_total[5m]) + rate(fastcore_gateway_spans_dropped_total[5m]) > 0
        for: 10m
        labels: {severity: ticket}
        annotations:
          summary: Traces are incomplete
          description: The collector is away or too slow. Lower tracing.sample, or look at the collector.

      - alert: GatewayFunctionsFail
        expr: sum by (instance, reason) (rate(fastcore_gateway_hook_failures_total[5m])) > 0.01
        for: 5m
        labels: {severity: ticket}
        annotations:
          summary: Python functions on the way of requests fail ({{ $labels.reason }})
          description: The log has a line for each, with its place. Unless on_failure is pass, clients are answered 500.

      - alert: GatewayHttp2Floods
        expr: sum by (instance) (rate(fastcore_gateway_http2_failures_total[5m])) > 1
        for: 5m
        labels: {severity: ticket}
        annotations:
          summary: Clients' HTTP/2 connections are cut off, more than one a second
          description: Somebody floods us, or a client breaks the protocol. Limit by address, or look at http2.control_burst.

      - alert: GatewayLogLinesDropped
        expr: increase(fastcore_log_lines_dropped_total[10m]) > 0 and on (instance) fastcore_build_info
        labels: {severity: ticket}
        annotations:
          summary: "{{ $labels.instance }} has dropped log lines"
          description: Its output is stalled, closed or too slow. Check the log collector, or the disk that holds the log file.
