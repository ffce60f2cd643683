"""The control plane: admin API and status page."""
