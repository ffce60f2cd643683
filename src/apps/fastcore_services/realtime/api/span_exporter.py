"""The real-time server's exporter process, which converts server API requests to OpenTelemetry spans."""

from fastcore._internal.proxy.spans import Span
from fastcore_services.common.tracing.exporter import export_spans
from fastcore_services.common.tracing.http_spans import server_span
from fastcore_services.realtime.core.codes import INTERNAL


def encode_spans(span: Span) -> bytes:
    # The API reports all errors with status 200. The other codes are the caller's mistakes, like a 4xx.
    has_failed = span.status >= 500 or span.error == str(INTERNAL.code)
    return server_span(span, span.error if has_failed else "", {"fastcore.channel": span.upstream})


if __name__ == "__main__":
    export_spans("fastcore.realtime", encode_spans)
