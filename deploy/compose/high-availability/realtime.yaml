listen: [":8000"]
control: ":8001"
control_token: ${CONTROL_TOKEN}
metrics_token: ${METRICS_TOKEN}
workers: 2
trusted_proxies: [172.29.0.11, 172.29.0.12]  # the gateways
api_key: ${REALTIME_API_KEY}
tokens: {keys: [{alg: HS256, key: "${REALTIME_TOKEN_SECRET}"}]}

# The servers share channels, their history and streams through the key-value store.
redis:
  url: ["redis://:${KV_PASSWORD}@kv-1:6380", "redis://:${KV_PASSWORD}@kv-2:6380", "redis://:${KV_PASSWORD}@kv-3:6380"]
  sentinel: {master: mymaster, password: "${KV_PASSWORD}"}

# Every client with a valid token may subscribe to the channels that have no namespace, such as `orders`.
channels: {allow_subscribe_for_client: true, allow_recovery: true, history_size: 2000, history_ttl: 10m}
