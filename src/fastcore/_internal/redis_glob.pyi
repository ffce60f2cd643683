"""Glob patterns with the syntax of Redis (fc/base/glob.h). `fnmatch` has other rules for character classes."""

__all__ = ["escape", "matches"]

def matches(pattern: bytes, text: bytes) -> bool:
    """Return whether `SCAN MATCH pattern` would list the key `text`."""

def escape(text: str) -> str:
    """Return a pattern that matches only `text`."""
