"""Keeps a gateway's memory in step with its store, so that no request waits for the database."""
