listen: [":8000"]
control: ":8001"
control_token: ${CONTROL_TOKEN}
metrics_token: ${METRICS_TOKEN}
workers: 2
trusted_proxies: [172.29.1.10]  # the gateway
api_key: ${REALTIME_API_KEY}
tokens: {keys: [{alg: HS256, key: "${REALTIME_TOKEN_SECRET}"}]}

# Every client with a valid token may subscribe to the channels that have no namespace, such as `orders`.
channels: {allow_subscribe_for_client: true, allow_recovery: true, history_size: 1000, history_ttl: 10m}
