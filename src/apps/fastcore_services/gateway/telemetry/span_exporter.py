"""The gateway's exporter process, which converts proxied requests to OpenTelemetry spans."""

from collections.abc import Iterator
from typing import Any

from opentelemetry.sdk.resources import Resource
from opentelemetry.sdk.trace import ReadableSpan
from opentelemetry.sdk.util.instrumentation import InstrumentationScope
from opentelemetry.trace import SpanKind, Status, StatusCode

from fastcore import __version__
from fastcore._internal.proxy.spans import Span
from fastcore_services.common.tracing.exporter import export_spans, server_span, span_context, without_empty

SCOPE = InstrumentationScope("fastcore.gateway", __version__)
# UNKNOWN, DEADLINE_EXCEEDED, UNIMPLEMENTED, INTERNAL, UNAVAILABLE and DATA_LOSS are errors in a server span.
GRPC_SERVER_ERRORS = (2, 4, 12, 13, 14, 15)


def to_otel_spans(span: Span, resource: Resource) -> Iterator[ReadableSpan]:
    """Yield a request's server span and, if it was forwarded, a child client span.

    Attribute names follow OpenTelemetry's semantic conventions for HTTP and gRPC.
    """
    failed = bool(span.error) or span.status >= 500 or span.grpc_status in GRPC_SERVER_ERRORS
    status = str(span.grpc_status or span.status)
    attributes = without_empty({"fastcore.route": span.route, "fastcore.cached": span.cached}) | _grpc_attributes(span)
    yield server_span(span, resource, SCOPE, span.error or (status if failed else ""), attributes)
    if span.client:
        address, _, port = span.endpoint.rpartition(":")
        # OpenTelemetry's HTTP conventions treat a 4xx status as an error in client spans, but not in server spans.
        client_failed = failed or span.status >= 400 or bool(span.grpc_status)
        yield ReadableSpan(
            name=span.method,
            context=span_context(span.trace, span.client),
            parent=span_context(span.trace, span.span),
            resource=resource,
            attributes=without_empty(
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


if __name__ == "__main__":
    export_spans(to_otel_spans)
