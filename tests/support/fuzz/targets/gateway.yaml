# The fuzzer plays the upstreams and the authentication server. Time limits are short where a failure would
# otherwise affect the next input.
workers: 1
control_token: "$${SECRET}"
listen: ["127.0.0.1:$plain", {address: "127.0.0.1:$proxied", proxy_protocol: true}]
tls:
  listen: "127.0.0.1:$secure"
  certificate: $pem
  key: $pem
  ca_file: $ca
  client_certificates: optional
trusted_proxies: [127.0.0.0/8]
forwarded: true
access_log: {path: /dev/null, subject: true}
tracing: {export: "http://127.0.0.1:$closed/v1/traces", sample: 0.01}
buffering: {directory: .}
watch_files: false
store: gateway.db
cache: {memory: 8MB}
hooks: {directory: $hooks}
rate_limits:
  rate: {rate: 2, period: 1h, by: [ip, route, "header:X-Key"], send_headers: always}
  user: {rate: 1000000, by: [user, "claim:scope", "header:X-User"]}
  busy: {concurrent: 1, by: [route]}
plans:
  free: {rate_limits: [user]}
  metered: {quota: [500000000000000/day, 900000000000000/month]}
  tiny: {quota: 1/day}
auth:
  providers:
    jwt:
      jwt: {keys: [{alg: HS256, key: "$${SECRET}"}], issuer: [i], audience: [a], cookie: token, query: token}
      headers: {X-User: sub}
    signed: {jwt: {keys: [{alg: ES256, key: "$${file:$ca}"}], issuer: [], audience: []}}
    rsa: {jwt: {jwks_url: "$jwks_url", issuer: "$issuer", audience: api}, headers: {X-User: sub}}
    consumers: {api_keys: {header: X-Key, consumers: true}, headers: {X-User: sub}}
    key: {api_keys: {header: X-Key, keys: [{subject: user, sha256: "$key_hash"}]}}
    query: {api_keys: {query: key, keys: [{subject: user, sha256: "$key_hash"}]}}
    basic: {basic: {users: {user: "$password_hash"}}}
    certificate: {certificates: {subject: dns}}
    forward: {forward_auth: {url: "http://127.0.0.1:$side/", response_headers: [X-User], login_url: "https://login.test/"}}
    introspect:
      introspection: {url: "http://127.0.0.1:$side/", allow_http: true, client_id: c, client_secret: "$${SECRET}"}
upstreams:
  http1: {targets: ["127.0.0.1:$http1"]}
  guarded: {targets: ["127.0.0.1:$guarded"], keepalive: 0}
  http2: {targets: ["127.0.0.1:$http2"], http2: true}
  grpc: {targets: ["127.0.0.1:$http2"], http2: true, grpc: true, retries: {on: [reset, unavailable]}}
  side: {targets: ["127.0.0.1:$side"], max_connections: 1, max_pending: 1}
  tls: {targets: ["127.0.0.1:$side"], tls: {verify: false}}
  retry:
    targets: ["127.0.0.1:$http1", "0.0.0.0:$http1"]  # A retry needs another target. Both reach one loopback socket.
    retries: {attempts: 2, on: [reset, 503]}
    sticky_cookie: target
  fragile:
    targets: ["127.0.0.1:$http1", "127.0.0.1:$closed"]
    balance: consistent_hash
    hash_on: "cookie:session"
    adaptive: {}
  down: {targets: ["127.0.0.1:$closed"], breaker: {open: 1s}, outlier: {ejection: 1s}}
routes:
  - {path: /, upstream: http1}
  - {path: /http2, upstream: http2}
  - {path: /grpc, upstream: grpc}
  - {path: /tls, upstream: tls}
  - {path: /queue, upstream: side}
  - {path: /retry, upstream: retry, retry_any_method: true}
  - {path: /fragile, upstream: fragile, ignore_client_abort: true}
  - {path: /down, upstream: down}
  - {path: /events, internal: true, upstream: down}
  - {path: /mirror, upstream: http1, mirror: {upstream: side}}
  - {path: /split, split: {by: "cookie:session", shares: [{upstream: http1}, {upstream: retry}]}}
  - {path: /cache, upstream: http1, compress: {min_bytes: 1}, cache: {stale_if_error: 1m, heuristic_max: 1s, session_cookies: s*}}
  - template: "/keyed/{id}/{slug}"
    upstream: http1
    rewrite: {path: "/keyed/{id}"}
    request_query: {remove: [b], rename: {c: e}, default: {d: d}}
    request_headers: {set: {X-L: "{query.l}"}}
    cache: {key_headers: [Accept]}
  - {path: /compress, upstream: http1, compress: {min_bytes: 1}}
  - {path: /cors, upstream: http1, security_headers: {}, cors: {origins: ["https://*.a.test"], credentials: true, expose: [X-A]}}
  - {path: /limit, upstream: http1, rate_limits: [rate, busy], limits: {body_bytes: 8}, ip_filter: {deny: [192.0.2.0/24]}}
  - {path: /static, static: {directory: site, precompressed: true, fallback: index.html}, compress: {}}
  - {regex: "/regex/(?P<id>[0-9]+)", redirect: {to: "https://b.test/{param.id}"}}
  - {exact: /match, methods: [GET], headers: {X-A: {regex: "a+b"}}, query: {q: {regex: "a.*"}}, respond: {body: matched}}
  - {host: "*.a.test", path: /, respond: matched}
  - template: "/edit/{id}/{rest*}"
    upstream: http1
    rewrite: {path: "/edited/{rest}", location: [{from: /edited, to: /edit}]}
    request_headers: {set: {X-Id: "{param.id} {header.X-A}"}, default: {X-D: d}, remove: [X-B], rename: {X-C: X-E}}
    request_query: {set: {id: "{param.id}"}, default: {d: d}, remove: [b], rename: {c: e}}
    response_headers: {add: {X-Id: "{header.X-A}"}, remove: [X-B]}
  - path: /json
    upstream: http1
    request_json: {remove: [/a/b], set: {/added: 1}}
    response_json: {project: [/a/b, /c], rename: {/c: renamed}, max_bytes: 256}
  - {path: /hook, upstream: http1, hooks: {on_request: "hook_functions:noop", on_response: "hook_functions:sign", timeout: 1m}}
  - path: /hook/body
    upstream: http1
    hooks: {on_request: "hook_functions:uppercase_body", on_response: "hook_functions:rewrite", request_body: 32KB, response_body: 32KB, timeout: 1m}
  - {path: /auth, upstream: http1, auth: {providers: [jwt, key, query, basic, certificate]}, cache: {per_user: true}}
  - {path: /usage, upstream: http1, auth: jwt, cost: "header:X-Tokens", cache: {per_user: true}, error_pages: {502: /private/a}}
  - {path: /usage/http2, upstream: http2, auth: jwt, cost: "header:X-Tokens"}
  - {path: /usage/down, upstream: down, auth: jwt, cost: 2}
  - {path: /signed, upstream: http1, auth: signed}
  - {path: /admin/, upstream: http1, auth: {providers: [key]}}
  - {path: /claims, upstream: http1, auth: {providers: [jwt, key], claims: {sub: [user]}}, request_headers: {set: {X-Sub: "{claim.sub}"}}}
  - {path: /forward, upstream: http1, auth: {providers: [forward]}}
  - {path: /private, internal: true, static: {directory: site, try_files: ["{path}", "{path}.txt"]}}
  - {path: /storage, internal: true, upstream: side}
  - path: /pages
    upstream: http1
    error_pages: {4xx: /private/a, 5xx: /storage}
    intercept_errors: true
    limits: {body_bytes: 8}
    response_cookies: {"*": {Secure: true, Path: /}, a*: {Domain: false}}
  - {path: /hosts, static: "site/{host}"}
  - {path: /introspect, upstream: http1, auth: {providers: [introspect], scopes: [read]}}
  # guarded_upstream.py verifies that each request under these prefixes has an identity.
  - path: /app/staff
    upstream: guarded
    auth: [jwt, rsa]
    routes:
      - {path: /users, methods: [GET], rate_limits: [user]}
      - {template: "/keys/{id}", auth: {scopes: [read]}}
      - {exact: /report, redirect: /app/staff/users, hooks: {on_request: "hook_functions:noop", timeout: 1m}}
  - {path: /app/customers, upstream: guarded, auth: [consumers, jwt]}
  - {path: /app/partners, auth: consumers, routes: [{exact: /orders, methods: [GET], upstream: guarded}]}
  - {path: /app/empty, upstream: guarded, auth: rsa, routes: []}
  - {path: /app, upstream: guarded}
