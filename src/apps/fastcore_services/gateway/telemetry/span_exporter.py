"""A helper process that exports spans over OTLP/HTTP with the OpenTelemetry SDK, so that workers never block on it.

The first line of standard input holds the settings as JSON. The process exports spans from shared memory until its
input closes, then flushes the rest and exits. It reports each batch on standard output: {"sent": 512, "lost": 0}.
"""

import json
import os
import select
import signal
import sys
from collections.abc import Iterator
from typing import Any

from opentelemetry.exporter.otlp.proto.http.trace_exporter import OTLPSpanExporter
from opentelemetry.sdk.resources import Resource
from opentelemetry.sdk.trace import ReadableSpan
from opentelemetry.sdk.trace.export import SpanExportResult
from opentelemetry.sdk.util.instrumentation import InstrumentationScope
from opentelemetry.trace import SpanContext, SpanKind, Status, StatusCode, TraceFlags

from fastcore import __version__
from fastcore.proxy.spans import Span, SpanQueue
from fastcore.shm import Region
from fastcore_services.common.runtime.helper_process import configure_helper_logging

BATCH_SIZE = 512
SCOPE = InstrumentationScope("fastcore.gateway", __version__)
# UNKNOWN, DEADLINE_EXCEEDED, UNIMPLEMENTED, INTERNAL, UNAVAILABLE and DATA_LOSS are errors in a server span.
GRPC_SERVER_ERRORS = (2, 4, 12, 13, 14, 15)


def to_otel_spans(span: Span, resource: Resource) -> Iterator[ReadableSpan]:
    """Yield a request's server span and, if it was forwarded, a child client span.

    Attribute names follow OpenTelemetry's semantic conventions for HTTP and gRPC.
    """
    failed = bool(span.error) or span.status >= 500 or span.grpc_status in GRPC_SERVER_ERRORS
    status = str(span.grpc_status or span.status)
    yield ReadableSpan(
        name=f"{span.method} {span.route}".strip() or "HTTP",
        context=_context(span.trace, span.span),
        parent=_context(span.trace, span.parent, remote=True) if span.parent else None,
        resource=resource,
        attributes=_without_empty(
            {
                "http.request.method": span.method,
                "url.scheme": span.scheme,
                "url.path": span.path,
                "server.address": span.host,
                "client.address": span.client_address,
                "network.protocol.version": span.protocol,
                "http.response.status_code": span.status,
                "http.response.size": span.sent_bytes,
                "error.type": span.error or (status if failed else ""),
                "fastcore.route": span.route,
                "fastcore.cached": span.cached,
            }
        )
        | _grpc_attributes(span),
        kind=SpanKind.SERVER,
        instrumentation_scope=SCOPE,
        status=Status(StatusCode.ERROR if failed else StatusCode.UNSET),
        start_time=span.start,
        end_time=span.end,
    )
    if span.client:
        address, _, port = span.endpoint.rpartition(":")
        # OpenTelemetry's HTTP conventions treat a 4xx status as an error in client spans, but not in server spans.
        client_failed = failed or span.status >= 400 or bool(span.grpc_status)
        yield ReadableSpan(
            name=span.method,
            context=_context(span.trace, span.client),
            parent=_context(span.trace, span.span),
            resource=resource,
            attributes=_without_empty(
                {
                    "http.request.method": span.method,
                    "server.address": address.strip("[]") or span.endpoint,
                    "server.port": int(port) if port.isdigit() else 0,
                    "http.response.status_code": span.status if span.upstream_response else 0,
                    "http.request.resend_count": max(0, span.tries - 1),
                    "error.type": span.error or (status if client_failed else ""),
                    "fastcore.upstream": span.upstream,
                }
            )
            | _grpc_attributes(span),
            kind=SpanKind.CLIENT,
            instrumentation_scope=SCOPE,
            status=Status(StatusCode.ERROR if client_failed else StatusCode.UNSET),
            start_time=span.upstream_start or span.start,
            end_time=span.end,
        )


def _grpc_attributes(span: Span) -> dict[str, Any]:
    if span.grpc_status is None:
        return {}
    service, _, method = span.path.removeprefix("/").rpartition("/")
    return {
        "rpc.system": "grpc",
        "rpc.service": service,
        "rpc.method": method,
        "rpc.grpc.status_code": span.grpc_status,
    }


def _context(trace: int, span: int, *, remote: bool = False) -> SpanContext:
    return SpanContext(trace, span, is_remote=remote, trace_flags=TraceFlags(TraceFlags.SAMPLED))


def _without_empty(attributes: dict[str, Any]) -> dict[str, Any]:
    return {name: value for name, value in attributes.items() if value}


def _read_line() -> bytes:
    """Read one line from standard input, unbuffered so that select() works afterwards. Return b"" at EOF."""
    line = b""
    while not line.endswith(b"\n"):
        if not (byte := os.read(0, 1)):
            return b""
        line += byte
    return line


def main() -> None:
    signal.signal(signal.SIGINT, signal.SIG_IGN)  # Ignore Ctrl-C; the worker stops this process by closing stdin.
    configure_helper_logging()
    if not (line := _read_line()):
        return  # The parent worker exited before it sent the settings.
    settings = json.loads(line)
    queue = SpanQueue(Region.attach(settings["region"]))
    exporter = OTLPSpanExporter(endpoint=settings["export"], headers=settings["headers"], timeout=settings["timeout"])
    resource = Resource.create({"service.name": settings["service_name"], "service.version": __version__})
    input_closed = False
    while True:
        batch = queue.take(BATCH_SIZE)
        if batch:
            sent = exporter.export([each for span in batch for each in to_otel_spans(span, resource)])
            lost = 0 if sent is SpanExportResult.SUCCESS else len(batch)
            try:
                os.write(1, json.dumps({"sent": len(batch) - lost, "lost": lost}).encode() + b"\n")
            except BrokenPipeError:
                # The parent worker has exited. Another worker will start a new exporter, which sends the remaining
                # spans.
                return
        if len(batch) == BATCH_SIZE:
            continue
        # The parent worker is stopping. Do not wait for an empty queue, because other workers may keep adding spans.
        if input_closed:
            return
        if select.select([sys.stdin], [], [], settings["interval"])[0]:
            input_closed = not os.read(0, 1)


if __name__ == "__main__":
    main()
