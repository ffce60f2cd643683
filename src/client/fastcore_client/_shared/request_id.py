"""How the ID that the gateway gives a request appears in the application's jobs and tracebacks."""

FIELD = "request_id"
"""The field of a job's `custom`, and of log records."""
NOTE_PREFIX = "fastcore request ID: "
"""Begins the note of an exception, which is a line of its traceback."""
PATTERN = r"[!#-\[\]-~]{1,64}"
"""The IDs that the gateway passes on: visible ASCII characters other than the quote and the backslash."""
