listen: ["127.0.0.1:8000"]
control_token: ${file:control.secret}
trusted_proxies: [127.0.0.1]  # the gateway
api_key: ${file:api-key.secret}
tokens: {keys: [{alg: HS256, key: "${file:tokens.secret}"}]}
# The server asks the task queue how a job has ended, to end the job's stream.
tasks: tcp://:${file:tasks.secret}@127.0.0.1:7419

# A client needs a subscription token for each channel. The history lets it recover what it missed during a reload.
channels: {allow_recovery: true, history_size: 100, history_ttl: 10m}
