listen: [":8000"]
control: ":8001"
control_token: ${CONTROL_TOKEN}
metrics_token: ${METRICS_TOKEN}
workers: 2  # Without a CPU limit, the default would be one for each CPU of the Kubernetes node.
# Webhooks and logs get the gateway's address in place of the client's, unless `trusted_proxies` lists the pod network.
api_key: ${REALTIME_API_KEY}
tokens: {keys: [{alg: HS256, key: "${REALTIME_TOKEN_SECRET}"}]}
# The server asks the task queue how a job has ended, to end the job's stream.
tasks: tcp://:${TASKS_PASSWORD}@tasks:7419

# The servers share channels, their history and streams through the key-value store.
redis:
  url:
    - redis://:${KV_PASSWORD}@kv-1.kv-nodes:6380
    - redis://:${KV_PASSWORD}@kv-2.kv-nodes:6380
    - redis://:${KV_PASSWORD}@kv-3.kv-nodes:6380
  sentinel: {master: mymaster, password: "${KV_PASSWORD}"}

# A client needs a subscription token for each channel. The history lets it recover what it missed during an update.
channels: {allow_recovery: true, history_size: 100, history_ttl: 10m}
