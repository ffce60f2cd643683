# All nodes use this file. The StatefulSet gives each its number in FASTCORE_KV_NODE.
mode: replicated
# Sentinel clients receive these names, so they must also resolve in other namespaces.
peers:
  - 1=kv-1.kv-nodes.${POD_NAMESPACE}.svc:6382
  - 2=kv-2.kv-nodes.${POD_NAMESPACE}.svc:6382
  - 3=kv-3.kv-nodes.${POD_NAMESPACE}.svc:6382
follower_role: master  # Applications reach any of the nodes under one name.
peer_listen: ":6382"
peer_secret: ${KV_PEER_SECRET}
listen: [":6380"]
password: ${KV_PASSWORD}
control: ":6381"
control_token: ${CONTROL_TOKEN}
metrics_token: ${METRICS_TOKEN}
data: /var/lib/fastcore/kv
limits: {memory: 1GB}  # Keep the container's memory limit above twice this value.
