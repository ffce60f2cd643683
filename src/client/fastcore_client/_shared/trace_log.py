"""The log line with which the broker, a task worker or the real-time server marks its part of a sampled trace."""

import logging
import os
import re
import time
from typing import NamedTuple

from fastcore_client._shared import logformat

log = logging.getLogger("fastcore.trace")

VARIABLE = "FASTCORE_UP_TRACE_LOG"  # `fastcore up` sets this for the user's commands if tracing is enabled.
LINES_PER_SECOND = 100  # The limit per process. Callers decide what is sampled, and many sample everything.

# W3C Trace Context, section 3.2. The lowest bit of the flags means "sampled". Only later versions may have more fields.
_SAMPLED = re.compile(
    r"(?!ff|00.{54})[0-9a-f]{2}-(?!0{32})([0-9a-f]{32})-(?!0{16})([0-9a-f]{16})-[0-9a-f][13579bdf](?:-[^,]*)?"
)

_second = 0
_lines = 0
_suppressed = 0


class Parent(NamedTuple):
    """The hexadecimal IDs in a `traceparent`."""

    trace_id: str
    span_id: str


def sampled_parent(traceparent: object) -> Parent | None:
    """Parse a `traceparent`. Return None if it is invalid or its trace is not sampled."""
    if not isinstance(traceparent, str):
        return None
    match = _SAMPLED.fullmatch(traceparent)
    return Parent(*match.group(1, 2)) if match else None


def add_handler_if_requested() -> None:
    """Log the steps in the services' format if VARIABLE is set, because the application's format omits the trace ID."""
    if VARIABLE in os.environ and not log.handlers:
        handler = logging.StreamHandler()
        handler.setFormatter(logformat.FORMATTER)
        log.addHandler(handler)
        log.setLevel(log.level or logging.INFO)
        log.propagate = False
        log.disabled = False  # `logging.config` disables the existing loggers by default.


def log_step(trace_id: str, message: str, **fields: object) -> None:
    """Log `message` at level INFO, unless the limit is reached. The next line then has the field `suppressed`."""
    global _second, _lines, _suppressed  # A race between threads can only make the limit slightly inexact.
    if (second := int(time.monotonic())) != _second:
        _second = second
        _lines = 0
    if _lines >= LINES_PER_SECOND:
        _suppressed += 1
        return
    fields |= {"trace_id": trace_id, "suppressed": _suppressed or None}
    _lines = _lines + 1
    _suppressed = 0
    log.info("%s", message, extra={"fields": fields})
