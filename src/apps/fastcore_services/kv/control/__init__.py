"""The control plane of the key-value store: HTTP API, diagnostics and web console."""
