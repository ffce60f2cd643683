"""The gateway's exporter process, which converts proxied requests to OpenTelemetry spans."""

from fastcore._internal.proxy.spans import Span
from fastcore_services.common.tracing.exporter import export_spans
from fastcore_services.common.tracing.http_spans import Attributes, client_span, server_span

# UNKNOWN, DEADLINE_EXCEEDED, UNIMPLEMENTED, INTERNAL, UNAVAILABLE and DATA_LOSS are errors in a server span.
GRPC_SERVER_ERRORS = (2, 4, 12, 13, 14, 15)
# The errors with which the gateway breaks off a response, whatever its status. If the client leaves, stops reading or
# sends too much, nothing of ours has failed.
BROKEN_RESPONSE_ERRORS = frozenset(
    {"response_truncated", "file_changed", "file_error", "overload", "spool", "shutdown"}
)


def encode_spans(span: Span) -> bytes:
    """Encode a request's server span and, if a target was tried, a child client span."""
    grpc = _grpc_attributes(span)
    # An unnamed route is called after its position, which changes when another route is inserted.
    name = None if span.route.startswith("#") else span.route
    attributes: Attributes = {"fastcore.route": name, "fastcore.cached": span.cached or None, **grpc}
    server = server_span(span, _server_error(span), attributes)
    if not span.client:
        return server
    return server + client_span(span, _client_error(span), {"fastcore.upstream": span.upstream, **grpc})


def _server_error(span: Span) -> str:
    if span.error in BROKEN_RESPONSE_ERRORS:
        return span.error
    if span.status >= 500:
        return span.error or str(span.status)
    return str(span.grpc_status) if span.grpc_status in GRPC_SERVER_ERRORS else ""


def _client_error(span: Span) -> str:
    """Return how the upstream attempt failed, or "". Unlike in a server span, a 4xx counts."""
    if span.upstream_error:
        return span.upstream_error
    if span.error == "response_truncated":
        return span.error
    if span.upstream_status >= 400:
        return str(span.upstream_status)
    return str(span.grpc_status) if span.grpc_status else ""


def _grpc_attributes(span: Span) -> Attributes:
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
    export_spans("fastcore.gateway", encode_spans)
