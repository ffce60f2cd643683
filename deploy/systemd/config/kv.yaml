listen: ["127.0.0.1:6380"]
password_file: clients.secret
control_token_file: control.secret
data: /var/lib/fastcore-kv/data
limits: {memory: 1GB}  # Above this, writes are rejected. For a cache, also set `eviction.policy`.
