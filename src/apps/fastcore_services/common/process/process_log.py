"""The logging set-up of every process of a service. `fastcore._internal.logformat` defines the format."""

import logging
import sys
import threading
from contextvars import ContextVar
from typing import Any

from fastcore._compat.gevent import report_uncaught_exceptions
from fastcore._internal import logformat
from fastcore_client._shared.logformat import parse_trace_id
from fastcore_services.common.config import masking

REQUEST_ID_LENGTH_MAX = 128

log = logging.getLogger("fastcore")

request_fields: ContextVar[dict[str, object]] = ContextVar("request_fields")
"""The request ID and trace ID of the proxied request that this greenlet handles."""

# Most requests log nothing, so the IDs of a WSGI request are parsed only when a record is formatted.
_wsgi_environ: ContextVar[dict[str, Any]] = ContextVar("wsgi_environ")


def install() -> None:
    """Mask secrets in all log records, add request and trace IDs to them, and log uncaught exceptions."""
    masking.mask_logs()
    logformat.FORMATTER.context = _current_request_fields
    logformat.FORMATTER.mask = masking.mask_text
    sys.excepthook = _log_uncaught
    threading.excepthook = lambda raised: _log_uncaught(raised.exc_type, raised.exc_value, raised.exc_traceback)
    # gevent's own report would show each greenlet's arguments, which may contain secrets.
    report_uncaught_exceptions(_log_uncaught)


class RequestLogContext:
    """Falcon middleware that adds a request's `X-Request-ID` and trace ID to the records logged while it is handled."""

    def process_request(self, req: Any, resp: Any) -> None:
        # Each request has its own greenlet, so the context variable needs no reset.
        _wsgi_environ.set(req.env)


def _current_request_fields() -> dict[str, object]:
    environ = _wsgi_environ.get(None)
    if environ is None:
        return request_fields.get({})
    return {
        "request_id": environ.get("HTTP_X_REQUEST_ID", "")[:REQUEST_ID_LENGTH_MAX] or None,
        "trace_id": parse_trace_id(environ.get("HTTP_TRACEPARENT")),
    }


def _log_uncaught(kind: Any, error: Any, trace: Any) -> None:
    if kind is not SystemExit:
        log.error("a thread or greenlet raised an uncaught exception", exc_info=(kind, error, trace))
