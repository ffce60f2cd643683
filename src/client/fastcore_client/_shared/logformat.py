"""The log format of the services and of task workers: JSON lines for collectors, or text for a terminal.

    {"time":"2026-01-31T23:59:59.123Z","level":"INFO","logger":"shop","pid":7,"message":"paid","job_id":"a1b2"}
    2026-01-31T23:59:59.123Z [7] INFO paid job_id=a1b2

A record can add fields with `log.info("paid", extra={"fields": {"order": 12}})`.
"""

import json
import logging
import math
import os
import re
import sys
import time
from collections.abc import Callable, Mapping
from typing import Literal, get_args

LogLevel = Literal["debug", "info", "warning", "error", "critical"]
LogFormat = Literal["auto", "json", "console"]

FORMAT_VARIABLE = "FASTCORE_LOG_FORMAT"
FIELD_DEPTH_MAX = 4

_TRACEPARENT = re.compile(r"[0-9a-f]{2}-([0-9a-f]{32})-[0-9a-f]{16}-")
_UNQUOTED_VALUE = re.compile(r"[\w./:@-]+")


class LogFormatter(logging.Formatter):
    """Formats a record with its UTC time, its level, its process ID and the IDs of the current request or job."""

    is_json = False
    context: Callable[[], Mapping[str, object]] = dict
    """Returns the fields of the current request or job. Fields whose value is None are omitted."""
    mask: Callable[[str], str] = str
    """Removes secrets from the strings in fields."""

    def _simplify(self, value: object, depth: int = 0) -> object:
        """Convert a log field's value to JSON-serializable data, removing secrets from its strings.

        Values that JSON cannot represent, and containers nested deeper than FIELD_DEPTH_MAX, are converted with str().
        """
        if value is None or isinstance(value, int) or (isinstance(value, float) and math.isfinite(value)):
            return value
        if isinstance(value, dict) and depth < FIELD_DEPTH_MAX:
            return {str(key): self._simplify(item, depth + 1) for key, item in value.items()}
        if isinstance(value, list | tuple) and depth < FIELD_DEPTH_MAX:
            return [self._simplify(item, depth + 1) for item in value]
        return self.mask(str(value))

    def format(self, record: logging.LogRecord) -> str:
        """Return the record as one JSON object, or as a line of text with `name=value` fields and any tracebacks."""
        seconds = time.strftime("%Y-%m-%dT%H:%M:%S", time.gmtime(record.created))
        timestamp = f"{seconds}.{int(record.msecs):03d}Z"
        extra = getattr(record, "fields", None)
        merged = dict(self.context() or _current_span_fields())
        if isinstance(extra, dict):
            merged.update(extra)
        fields = {str(name): self._simplify(value) for name, value in merged.items() if value is not None}
        exception = record.exc_text or (record.exc_info and self.formatException(record.exc_info))
        stacks = {}
        if exception:
            stacks["exception"] = exception
        if record.stack_info:
            stacks["stack"] = record.stack_info
        if self.is_json:
            standard = {
                "time": timestamp,
                "level": record.levelname,
                "logger": record.name,
                "pid": record.process,
                "message": record.getMessage(),
            }
            # `standard` appears twice so that its keys come first and custom fields cannot override them.
            return _to_json({**standard, **fields, **standard, **stacks})
        pairs = ""
        for name, value in fields.items():
            is_bare = isinstance(value, str) and _UNQUOTED_VALUE.fullmatch(value)
            pairs += f" {name}={value if is_bare else _to_json(value)}"
        line = f"{timestamp} [{record.process}] {record.levelname} {record.getMessage()}{pairs}"
        return "\n".join([line, *stacks.values()])


FORMATTER = LogFormatter()
"""The formatter that all of fastcore's handlers in this process share."""


def resolve_format(log_format: LogFormat = "auto") -> LogFormat:
    """Resolve `log_format` to "json" or "console".

    For "auto", the environment variable FASTCORE_LOG_FORMAT decides. If that is unset or also "auto", the result is
    "console" when standard error is a terminal, and "json" otherwise.

    Raises:
        ValueError: The environment variable has an invalid value.
    """
    name: str = log_format
    if name == "auto":
        name = os.environ.get(FORMAT_VARIABLE) or "auto"
    if name not in get_args(LogFormat):
        raise ValueError(f"{FORMAT_VARIABLE} must be auto, json or console, not {name!r}")
    if name == "auto":
        return "console" if os.isatty(2) else "json"  # Descriptor 2 is standard error.
    return "console" if name == "console" else "json"


def set_format(log_format: LogFormat) -> None:
    """Select JSON or console format for log lines.

    Raises ValueError if the format is "auto" and FASTCORE_LOG_FORMAT has an invalid value.
    """
    FORMATTER.is_json = resolve_format(log_format) == "json"


def configure(level: LogLevel = "info", log_format: LogFormat = "auto") -> None:
    """Send log records and Python warnings to standard error. Call this again to change the level or the format.

    If the application has already added a handler to the root logger, that handler keeps its format and this function
    adds none.
    """
    set_format(log_format)
    handler = logging.StreamHandler()
    handler.setFormatter(FORMATTER)
    if not has_root_handler():
        logging.root.addHandler(handler)
    logging.root.setLevel(level.upper())
    logging.captureWarnings(True)


def has_root_handler() -> bool:
    """Return whether the root logger has a handler, other than the one that OpenTelemetry adds to export records."""
    return any(not type(handler).__module__.startswith("opentelemetry.") for handler in logging.root.handlers)


def enable_own_loggers() -> None:
    """Undo the default of `logging.config.dictConfig`, which disables the loggers that exist already."""
    for name, logger in list(logging.root.manager.loggerDict.items()):
        if name.startswith("fastcore.") and isinstance(logger, logging.Logger):
            logger.disabled = False


def parse_trace_id(traceparent: object) -> str | None:
    """Return the trace ID in a `traceparent` header (W3C Trace Context, section 3.2), or None if it has none."""
    if not isinstance(traceparent, str):
        return None
    match = _TRACEPARENT.match(traceparent)
    return match[1] if match else None


def _current_span_fields() -> dict[str, object]:
    """Return the trace ID of the current span, if the program uses OpenTelemetry."""
    api = sys.modules.get("opentelemetry.trace")
    get_span = getattr(api, "get_current_span", None)
    if get_span is None:
        return {}
    context = get_span().get_span_context()
    return {"trace_id": f"{context.trace_id:032x}"} if context.is_valid else {}


def _to_json(value: object) -> str:
    return json.dumps(value, separators=(",", ":"))
