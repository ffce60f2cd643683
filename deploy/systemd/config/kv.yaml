listen: ["127.0.0.1:6380"]
password: ${file:clients.secret}
control_token: ${file:control.secret}
data: /var/lib/fastcore-kv/data
limits: {memory: 1GB}  # Above this, writes are rejected. For a cache, also set `eviction.policy`.
