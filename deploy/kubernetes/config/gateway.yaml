listen: [":8080"]
control: ":8081"
control_token: ${CONTROL_TOKEN}
metrics_token: ${METRICS_TOKEN}
access_log: "-"
workers: 2  # Without a CPU limit, the default would be one for each CPU of the Kubernetes node.
buffering: {total_memory_bytes: 160MB}  # For each worker. Raise it together with the pod's memory limit.
# Behind an ingress controller or a load balancer that sends X-Forwarded-For, list its network in `trusted_proxies`.

# Consumers, their usage, revocations and applied configurations.
store: postgresql://fastcore@postgres/fastcore  # Name your database here. The password comes from PGPASSWORD.

# The gateways share rate limits and purges through the key-value store.
redis:
  url:
    - redis://:${KV_PASSWORD}@kv-1.kv-nodes:6380
    - redis://:${KV_PASSWORD}@kv-2.kv-nodes:6380
    - redis://:${KV_PASSWORD}@kv-3.kv-nodes:6380
  sentinel: {master: mymaster, password: "${KV_PASSWORD}"}

console:
  - {service: tasks, url: "http://tasks-control:7420"}
  - {service: realtime, url: "http://realtime-control:8001"}
  - {service: kv, url: "http://kv-1.kv-nodes:6381"}
  - {service: kv, url: "http://kv-2.kv-nodes:6381"}
  - {service: kv, url: "http://kv-3.kv-nodes:6381"}

upstreams:
  app: {targets: ["app:8000"]}  # the Service of your application
  realtime: {targets: ["realtime:8000"]}

routes:
  # The real-time server's /api is only for backends, so it has no route.
  - {name: connection, path: /connection/, upstream: realtime}
  - {name: emulation, exact: /emulation, upstream: realtime}
  # A view that returns stream_response() hands its connection over to this route.
  - {name: stream, exact: /_fastcore/stream, internal: true, upstream: realtime}
  - {name: app, path: /, upstream: app, compress: true}
