"""Cluster management: metadata, replica placement, gossip, and the agent that runs on each node.

`agent` holds the logic and performs no I/O, `runtime` drives it, and `startup` builds both from the settings.
docs/kv/cluster-design.md describes the design.
"""
