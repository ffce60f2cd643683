"""The real-time server's exporter process, which converts server API requests to OpenTelemetry spans."""

from collections.abc import Iterator

from opentelemetry.sdk.resources import Resource
from opentelemetry.sdk.trace import ReadableSpan
from opentelemetry.sdk.util.instrumentation import InstrumentationScope

from fastcore import __version__
from fastcore._internal.proxy.spans import Span
from fastcore_services.common.tracing.exporter import export_spans, server_span, without_empty

SCOPE = InstrumentationScope("fastcore.realtime", __version__)


def to_otel_spans(span: Span, resource: Resource) -> Iterator[ReadableSpan]:
    """Yield a request's server span."""
    attributes = without_empty({"http.route": span.route, "fastcore.channel": span.upstream})
    yield server_span(span, resource, SCOPE, span.error, attributes)


if __name__ == "__main__":
    export_spans(to_otel_spans)
