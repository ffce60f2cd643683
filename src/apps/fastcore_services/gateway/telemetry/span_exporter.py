"""The gateway's exporter process, which converts proxied requests to OpenTelemetry spans."""

from fastcore._internal.proxy.spans import Span, encode_span
from fastcore_services.common.tracing.exporter import Attributes, export_spans, server_span

# UNKNOWN, DEADLINE_EXCEEDED, UNIMPLEMENTED, INTERNAL, UNAVAILABLE and DATA_LOSS are errors in a server span.
GRPC_SERVER_ERRORS = (2, 4, 12, 13, 14, 15)


def encode_spans(span: Span) -> bytes:
    """Encode a request's server span and, if it was forwarded, a child client span.

    Attribute names follow OpenTelemetry's semantic conventions for HTTP and gRPC.
    """
    failed = bool(span.error) or span.status >= 500 or span.grpc_status in GRPC_SERVER_ERRORS
    status = str(span.grpc_status or span.status)
    grpc = _grpc_attributes(span)
    attributes: Attributes = {"fastcore.route": span.route, "fastcore.cached": span.cached or None, **grpc}
    error_type = span.error or (status if failed else "")
    server = server_span(span, error_type, attributes)
    if not span.client:  # There is no client span, because the request was not forwarded.
        return server
    address, _, port = span.endpoint.rpartition(":")
    # OpenTelemetry's HTTP conventions treat a 4xx status as an error in client spans, but not in server spans.
    failed = failed or span.status >= 400 or bool(span.grpc_status)
    error_type = span.error or (status if failed else "")
    attributes = {
        "http.request.method": span.method,
        "server.address": address.strip("[]") or span.endpoint,
        "server.port": int(port) if port.isdigit() else None,
        "http.response.status_code": span.status if span.status and span.upstream_response else None,
        "http.request.resend_count": span.tries - 1 if span.tries > 1 else None,
        "error.type": error_type,
        "fastcore.upstream": span.upstream,
    }
    return server + encode_span(span, span.method, attributes | grpc, is_client=True, failed=failed)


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
