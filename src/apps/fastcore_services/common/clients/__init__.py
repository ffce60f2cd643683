"""Clients of the servers that the services depend on: HTTP, Redis and PostgreSQL."""
