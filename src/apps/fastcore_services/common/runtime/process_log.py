"""The logging set-up of every process of a service. `fastcore.logformat` defines the format."""

import logging
import sys
import threading
from collections.abc import Callable
from contextvars import ContextVar
from typing import Any

from gevent.hub import Hub

from fastcore import logformat
from fastcore_services.common.config import masking

REQUEST_ID_LENGTH_MAX = 128

log = logging.getLogger("fastcore")

request_fields: ContextVar[Callable[[], dict[str, object]]] = ContextVar("request_fields", default=dict)
"""Returns the request ID and trace ID of this greenlet's request. It is called only if something is logged."""


def install() -> None:
    """Mask secrets in all log records, add request and trace IDs to them, and log uncaught exceptions."""
    masking.mask_logs()
    logformat.FORMATTER.context = lambda: request_fields.get()()
    logformat.FORMATTER.mask = masking.mask_text
    sys.excepthook = _log_uncaught
    threading.excepthook = lambda raised: _log_uncaught(raised.exc_type, raised.exc_value, raised.exc_traceback)
    # gevent's own report would show each greenlet's arguments, which may contain secrets.
    Hub.print_exception = lambda hub, context, *exc_info: _log_uncaught(*exc_info)  # type: ignore[method-assign]


class RequestLogContext:
    """Falcon middleware that adds a request's `X-Request-ID` and trace ID to the records logged while it is handled."""

    def process_request(self, req: Any, resp: Any) -> None:
        # Each request has its own greenlet, so the context variable needs no reset.
        request_fields.set(lambda: _fields_from_headers(req.get_header))


def _fields_from_headers(header: Callable[[str], str | None]) -> dict[str, object]:
    return {
        "request_id": (header("x-request-id") or "")[:REQUEST_ID_LENGTH_MAX] or None,
        "trace_id": logformat.parse_trace_id(header("traceparent")),
    }


def _log_uncaught(kind: Any, error: Any, trace: Any) -> None:
    if kind is not SystemExit:
        log.error("a thread or greenlet raised an uncaught exception", exc_info=(kind, error, trace))
