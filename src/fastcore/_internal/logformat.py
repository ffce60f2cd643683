"""Applies the log format of `fastcore_client._shared.logformat` to the lines of both Python and C code."""

from fastcore._internal import logstream
from fastcore_client._shared import logformat
from fastcore_client._shared.logformat import FORMAT_VARIABLE, FORMATTER, LogFormat, LogLevel, resolve_format

__all__ = ["FORMATTER", "FORMAT_VARIABLE", "LogFormat", "LogLevel", "configure", "resolve_format", "set_format"]


def set_format(log_format: LogFormat) -> None:
    """Select JSON or console format. Raises ValueError if it is "auto" and FASTCORE_LOG_FORMAT is invalid."""
    logformat.set_format(log_format)
    logstream.use_json(FORMATTER.is_json)


def configure(level: LogLevel = "info", log_format: LogFormat = "auto") -> None:
    """Send log records and Python warnings to standard error. Call this again to change the level or the format."""
    logformat.configure(level, log_format)
    set_format(log_format)
