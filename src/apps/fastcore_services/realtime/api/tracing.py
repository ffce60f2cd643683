"""Continues a caller's sampled trace in the server API, with a log line and a span for each request."""

import re
import secrets
import time
from collections.abc import Callable
from typing import TYPE_CHECKING

import falcon
import msgspec

from fastcore.metrics import Metrics
from fastcore.shm import Region
from fastcore_client._shared.trace_log import Parent, log_step, sampled_parent
from fastcore_services.common.control.openapi import Handler
from fastcore_services.realtime.config.settings import Realtime
from fastcore_services.realtime.core.client_address import client_address
from fastcore_services.realtime.metrics import PREFIX

if TYPE_CHECKING:
    from fastcore_services.common.tracing.tracer import Tracer

EXPORTER = "fastcore_services.realtime.api.span_exporter"
CHANNEL_MAX = 255

_API_ERROR = re.compile(rb'{(?:"id":\d+,)?"error":{"code":(\d+)')


class _Request(msgspec.Struct):
    channel: str = ""


class ApiTracer:
    """Traces the requests of one worker. It never starts a trace, so untraced requests stay fast."""

    def __init__(self, settings: Realtime, region: Region, metrics: Metrics):
        self._trusted_proxies = settings.trusted_proxies
        self._tracer: Tracer | None = None
        if settings.tracing is not None:
            from fastcore_services.common.tracing import tracer  # This loads the proxy's extension module.

            self._tracer = tracer.Tracer(settings.tracing, region, metrics, PREFIX, EXPORTER)
            self._queued = metrics.counter(f"{PREFIX}_spans", "Sampled requests queued for the trace exporter")
            self._dropped = metrics.counter(
                f"{PREFIX}_spans_dropped", "Sampled requests dropped because the trace exporter's queue was full"
            )

    def stop(self) -> None:
        """Export the remaining spans."""
        if self._tracer is not None:
            self._tracer.stop()

    def wrap(self, execute: Callable[[falcon.Request], tuple[bytes, bytes]]) -> Handler:
        """Return the traced handler for `execute`, which returns the bodies of the request and of its response."""

        def on_post(req: falcon.Request, resp: falcon.Response) -> None:
            resp.content_type = falcon.MEDIA_JSON
            header = req.env.get("HTTP_TRACEPARENT")
            parent = None if header is None else sampled_parent(header)
            if not parent:
                _, resp.data = execute(req)
                return
            started_ns = time.time_ns()
            status = 500
            request_body = b""
            response_body = b""
            try:
                request_body, response_body = execute(req)
                status = 200
                resp.data = response_body
            except falcon.HTTPError as error:
                status = error.status_code
                raise
            finally:
                self._record(req, parent, started_ns, status, _channel(request_body), response_body)

        return on_post

    def _record(
        self, req: falcon.Request, parent: Parent, start: int, status: int, channel: str, response: bytes
    ) -> None:
        """Log a traced request, and queue its span for the exporter. `start` is Unix time in nanoseconds."""
        end = time.time_ns()
        route = req.uri_template or ""
        error = _error_type(status, response)
        log_step(parent.trace_id, f"handled {route}", channel=channel or None, status=status, error=error or None)
        if self._tracer is None or self._tracer.queue is None:
            return
        from fastcore._internal.proxy.spans import Span

        # This is the gateway's span type. `upstream` carries the channel, and the other proxy fields stay empty.
        span = Span(
            trace=int(parent.trace_id, 16),
            span=secrets.randbits(64) or 1,  # A span ID of 0 is invalid.
            parent=int(parent.span_id, 16),
            start=start,
            end=end,
            sent_bytes=len(response),
            status=status,
            protocol=req.env["SERVER_PROTOCOL"].removeprefix("HTTP/"),
            scheme=req.scheme,
            method=req.method,
            error=error,
            pattern=route,
            upstream=channel,
            authority=req.env.get("HTTP_HOST", ""),
            client_address=client_address(req.env, self._trusted_proxies),
            path=req.path,
        )
        if self._tracer.queue.put(span):
            self._queued.inc()
        else:
            self._dropped.inc()


def _channel(body: bytes) -> str:
    try:
        return msgspec.json.decode(body, type=_Request).channel[:CHANNEL_MAX]
    except ValueError, RecursionError:
        return ""


def _error_type(status: int, response: bytes) -> str:
    """Return the status of a server error or the API's error code, or "" for any other response."""
    if match := _API_ERROR.match(response):  # The API reports errors with status 200.
        return match[1].decode()
    return str(status) if status >= 500 else ""
