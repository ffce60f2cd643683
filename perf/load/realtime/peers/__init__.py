"""Minimal peer servers that broadcast each message from /publish to all clients at /."""
