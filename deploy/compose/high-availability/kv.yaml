# All nodes use this file. compose.yaml gives each its ID in FASTCORE_KV_NODE.
mode: replicated
peers: ["1=kv-1:6382", "2=kv-2:6382", "3=kv-3:6382"]
follower_role: master  # Applications reach any of the nodes under one name.
peer_listen: ":6382"
peer_secret: ${KV_PEER_SECRET}
listen: [":6380"]
password: ${KV_PASSWORD}
control: ":6381"
control_token: ${CONTROL_TOKEN}
metrics_token: ${METRICS_TOKEN}
data_api: {access: token}  # The token can read and change keys. Without this, the console also asks for the password.
data: /var/lib/fastcore/kv
limits: {memory: 1GB}  # Above this, writes are rejected. For a cache, also set `eviction.policy`.
