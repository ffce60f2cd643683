"""Consumers: their API keys and plans, stored in SQLite."""
