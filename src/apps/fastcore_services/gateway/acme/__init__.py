"""Automatic certificates over ACME (RFC 8555)."""
