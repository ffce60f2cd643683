listen: [":6380"]
password: ${KV_PASSWORD}
control: ":6381"
control_token: ${CONTROL_TOKEN}
metrics_token: ${METRICS_TOKEN}
data_api: {access: token}  # The token can read and change keys. Without this, the console also asks for the password.
data: /var/lib/fastcore/kv
limits: {memory: 1GB}  # Above this, writes are rejected. For a cache, also set `eviction.policy`.
