"""Upstream pools: DNS resolution and active health checks."""
