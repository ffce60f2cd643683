"""The real-time server's exporter process, which converts server API requests to OpenTelemetry spans."""

from fastcore._internal.proxy.spans import Span
from fastcore_services.common.tracing.exporter import export_spans, server_span


def encode_spans(span: Span) -> bytes:
    return server_span(span, span.error, {"http.route": span.route, "fastcore.channel": span.upstream})


if __name__ == "__main__":
    export_spans("fastcore.realtime", encode_spans)
