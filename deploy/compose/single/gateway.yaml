listen: [":8080"]
control: ":8081"
control_token: ${CONTROL_TOKEN}
metrics_token: ${METRICS_TOKEN}
workers: 2
access_log: "-"
store: /var/lib/fastcore/gateway.db  # consumers, their usage, revocations and applied configurations

upstreams:
  # A container can get a new address when it restarts, so the names are resolved often.
  app: {targets: ["app:9100"], resolve_interval: 2s}
  realtime: {targets: ["realtime:8000"], resolve_interval: 2s}

routes:
  # The real-time server's /api is only for backends, so it has no route.
  - {name: connection, path: /connection/, upstream: realtime}
  - {name: emulation, exact: /emulation, upstream: realtime}
  # A view that returns stream_response() hands its connection over to this route.
  - {name: stream, exact: /_fastcore/stream, internal: true, upstream: realtime}
  - {name: app, path: /, upstream: app, compress: true}

console:
  - {service: tasks, url: "http://tasks:7420"}
  - {service: realtime, url: "http://realtime:8001"}
  - {service: kv, url: "http://kv:6381"}
