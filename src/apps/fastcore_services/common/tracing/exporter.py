"""A helper process that exports spans over OTLP/HTTP with the OpenTelemetry SDK, so that workers never block on it.

The first line of standard input holds the settings as JSON. The process exports spans from shared memory until its
input closes, then flushes the rest and exits. It reports each batch on standard output: {"sent": 512, "lost": 0}.
"""

import json
import os
import select
import signal
import sys
from collections.abc import Callable, Iterator
from typing import Any

from opentelemetry.exporter.otlp.proto.http.trace_exporter import OTLPSpanExporter
from opentelemetry.sdk.resources import Resource
from opentelemetry.sdk.trace import ReadableSpan
from opentelemetry.sdk.trace.export import SpanExportResult
from opentelemetry.sdk.util.instrumentation import InstrumentationScope
from opentelemetry.trace import SpanContext, SpanKind, Status, StatusCode, TraceFlags

from fastcore import __version__
from fastcore._internal.proxy.spans import Span, SpanQueue
from fastcore.shm import Region
from fastcore_client._shared.auto_instrumentation import hide_exporter_credentials
from fastcore_services.common.process.helper_process import configure_helper_logging

BATCH_SIZE = 512


def server_span(
    span: Span, resource: Resource, scope: InstrumentationScope, error: str, attributes: dict[str, Any]
) -> ReadableSpan:
    """Return the server span of a request, with `attributes` in addition to those of the HTTP semantic conventions.

    Args:
        error: The type of the request's error, or "" if it succeeded.
    """
    standard = {
        "http.request.method": span.method,
        "url.scheme": span.scheme,
        "url.path": span.path,
        "server.address": span.host,
        "client.address": span.client_address,
        "network.protocol.version": span.protocol,
        "http.response.status_code": span.status,
        "http.response.size": span.sent_bytes,
        "error.type": error,
    }
    return ReadableSpan(
        name=f"{span.method} {span.route}".strip() or "HTTP",
        context=span_context(span.trace, span.span),
        parent=span_context(span.trace, span.parent, remote=True) if span.parent else None,
        resource=resource,
        attributes=without_empty(standard) | attributes,
        kind=SpanKind.SERVER,
        instrumentation_scope=scope,
        status=Status(StatusCode.ERROR if error else StatusCode.UNSET),
        start_time=span.start,
        end_time=span.end,
    )


def span_context(trace: int, span: int, *, remote: bool = False) -> SpanContext:
    return SpanContext(trace, span, is_remote=remote, trace_flags=TraceFlags(TraceFlags.SAMPLED))


def without_empty(attributes: dict[str, Any]) -> dict[str, Any]:
    return {name: value for name, value in attributes.items() if value}


def _read_line() -> bytes:
    """Read one line from standard input, unbuffered so that select() works afterwards. Return b"" at EOF."""
    line = b""
    while not line.endswith(b"\n"):
        if not (byte := os.read(0, 1)):
            return b""
        line += byte
    return line


def export_spans(convert: Callable[[Span, Resource], Iterator[ReadableSpan]]) -> None:
    """Run the exporter process. `convert` yields the OpenTelemetry spans of one queued request."""
    signal.signal(signal.SIGINT, signal.SIG_IGN)  # Ignore Ctrl-C; the worker stops this process by closing stdin.
    configure_helper_logging()
    hide_exporter_credentials()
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
            sent = exporter.export([each for span in batch for each in convert(span, resource)])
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
