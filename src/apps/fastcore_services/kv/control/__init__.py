"""The control plane of the key-value store: HTTP API and web console."""
