"""A helper process that exports spans over OTLP/HTTP with the OpenTelemetry SDK, so that workers never block on it.

The first line of standard input holds the settings as JSON. The process exports spans from shared memory until its
input closes, then flushes the rest and exits. It reports each batch on standard output: {"sent": 512, "lost": 0}.
"""

import json
import os
import select
import signal
import sys
from collections.abc import Callable

from opentelemetry.exporter.otlp.proto.common.trace_encoder import encode_spans
from opentelemetry.exporter.otlp.proto.http.trace_exporter import OTLPSpanExporter
from opentelemetry.sdk.resources import Resource
from opentelemetry.sdk.trace import ReadableSpan
from opentelemetry.trace import INVALID_SPAN_CONTEXT

from fastcore import __version__
from fastcore._compat.opentelemetry import export_encoded
from fastcore._internal.proxy.spans import Span, SpanQueue, encode_field
from fastcore.shm import Region
from fastcore_client._shared.auto_instrumentation import hide_exporter_credentials
from fastcore_services.common.process.helper_process import configure_helper_logging

BATCH_SIZE = 512


def encode_request(resource: Resource, scope: str, spans: bytes) -> bytes:
    """Return the ExportTraceServiceRequest for encoded spans. The SDK's objects would cost several times as much."""
    # The SDK encodes a resource only as part of a span, so encode a dummy span and take its resource.
    empty = ReadableSpan("", INVALID_SPAN_CONTEXT, resource=resource)
    encoded_resource = encode_spans([empty]).resource_spans[0].resource.SerializeToString()
    # The numbers are the protobuf field numbers of OTLP, from the innermost message to the outermost.
    encoded_scope = encode_field(1, scope.encode()) + encode_field(2, __version__.encode())
    scope_spans = encode_field(1, encoded_scope) + spans
    resource_spans = encode_field(1, encoded_resource) + encode_field(2, scope_spans)
    return encode_field(1, resource_spans)


def _read_line() -> bytes:
    """Read one line from standard input, unbuffered so that select() works afterwards. Return b"" at EOF."""
    line = b""
    while not line.endswith(b"\n"):
        if not (byte := os.read(0, 1)):
            return b""
        line += byte
    return line


def export_spans(scope: str, encode: Callable[[Span], bytes]) -> None:
    """Run the exporter process for an instrumentation scope. `encode` returns the spans of one queued request."""
    signal.signal(signal.SIGINT, signal.SIG_IGN)  # Ignore Ctrl-C; the worker stops this process by closing stdin.
    configure_helper_logging()
    hide_exporter_credentials()
    line = _read_line()
    if not line:
        return  # The parent worker exited before it sent the settings.
    settings = json.loads(line)
    queue = SpanQueue(Region.attach(settings["region"]))
    exporter = OTLPSpanExporter(endpoint=settings["export"], headers=settings["headers"], timeout=settings["timeout"])
    resource = Resource.create({"service.name": settings["service_name"], "service.version": __version__})
    input_closed = False
    while True:
        batch = queue.take(BATCH_SIZE)
        if batch:
            request = encode_request(resource, scope, b"".join(map(encode, batch)))
            lost = 0 if export_encoded(exporter, request) else len(batch)
            report = json.dumps({"sent": len(batch) - lost, "lost": lost})
            try:
                os.write(1, report.encode() + b"\n")
            except BrokenPipeError:
                # The parent worker has exited. Another worker will start a new exporter, which sends the remaining
                # spans.
                return
        if len(batch) == BATCH_SIZE:
            continue
        # The parent worker is stopping. Do not wait for an empty queue, because other workers may keep adding spans.
        if input_closed:
            return
        readable, _, _ = select.select([sys.stdin], [], [], settings["interval"])
        if readable:
            input_closed = not os.read(0, 1)
