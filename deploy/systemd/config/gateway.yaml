listen: [":80"]
control_token: ${file:control.secret}
access_log: "-"
# The default `store` is gateway.db in the unit's state directory. Several machines need a postgresql:// URL.

console:
  - {service: tasks, url: "http://127.0.0.1:7420"}
  - {service: realtime, url: "http://127.0.0.1:8001"}
  - {service: kv, url: "http://127.0.0.1:6381"}

upstreams:
  app: {targets: ["127.0.0.1:9100"]}  # your application
  realtime: {targets: ["127.0.0.1:8000"]}

routes:
  # The real-time server's /api is only for backends, so it has no route.
  - {name: connection, path: /connection/, upstream: realtime}
  - {name: emulation, exact: /emulation, upstream: realtime}
  # A view that returns stream_response() hands its connection over to this route.
  - {name: stream, exact: /_fastcore/stream, internal: true, upstream: realtime}
  - {name: app, path: /, upstream: app, compress: true}
