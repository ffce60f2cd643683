"""The parts that every control plane has: access control, health checks, metrics and OpenAPI."""
