listen: [{address: ":8080", proxy_protocol: true}]
trusted_proxies: [172.29.0.10]  # the balancer
control: ":8081"
control_token: ${CONTROL_TOKEN}
metrics_token: ${METRICS_TOKEN}
workers: 2
access_log: "-"

# Consumers, their usage, revocations and applied configurations. The password comes from PGPASSWORD.
store: postgresql://fastcore@postgres/fastcore

# The gateways share rate limits and purges through the key-value store.
redis:
  url: ["redis://:${KV_PASSWORD}@kv-1:6380", "redis://:${KV_PASSWORD}@kv-2:6380", "redis://:${KV_PASSWORD}@kv-3:6380"]
  sentinel: {master: mymaster, password: "${KV_PASSWORD}"}

rate_limits:
  per_client: {rate: 1000, burst: 2000, by: [ip], shared: true, on_redis_error: local}

upstreams:
  # A container can get a new address when it restarts, so the names are resolved often. Connecting to a stopped
  # container times out instead of being refused, so the timeout is short. The health checks use HTTP, because
  # gunicorn accepts connections before its workers have started.
  app:
    targets: ["app-1:9100", "app-2:9100"]
    resolve_interval: 2s
    connect_timeout: 1s
    health_check: {path: /healthz, interval: 2s}
  realtime:
    targets: ["realtime-1:8000", "realtime-2:8000"]
    resolve_interval: 2s
    connect_timeout: 1s
    health_check: {port: 8001, path: /readyz, interval: 2s}

routes:
  # The real-time server's /api is only for backends, so it has no route.
  - {name: connection, path: /connection/, upstream: realtime}
  - {name: emulation, exact: /emulation, upstream: realtime}
  # A view that returns stream_response() hands its connection over to this route.
  - {name: stream, exact: /_fastcore/stream, internal: true, upstream: realtime}
  - {name: app, path: /, upstream: app, compress: true, rate_limits: [per_client], cache: true}

console:
  - {service: gateway, name: "${OTHER_GATEWAY}", url: "http://${OTHER_GATEWAY}:8081"}
  - {service: tasks, url: "http://tasks-1:7420"}
  - {service: tasks, url: "http://tasks-2:7420"}
  - {service: realtime, url: "http://realtime-1:8001"}
  - {service: realtime, url: "http://realtime-2:8001"}
  - {service: kv, url: "http://kv-1:6381"}
  - {service: kv, url: "http://kv-2:6381"}
  - {service: kv, url: "http://kv-3:6381"}
