"""Encodes requests as spans that follow OpenTelemetry's semantic conventions for HTTP."""

import os

from fastcore._internal.proxy.spans import Span, encode_span

type Attributes = dict[str, str | int | None]

# A client can invent methods, so the conventions allow only known ones in names, and let this variable list them.
KNOWN_METHODS = frozenset(
    os.environ.get(
        "OTEL_INSTRUMENTATION_HTTP_KNOWN_METHODS", "CONNECT,DELETE,GET,HEAD,OPTIONS,PATCH,POST,PUT,QUERY,TRACE"
    ).split(",")
)
DEFAULT_PORTS = {"http": 80, "https": 443}


def server_span(span: Span, error_type: str, attributes: Attributes) -> bytes:
    """Encode the server span of a request, with `attributes` in addition to those of the conventions.

    Args:
        error_type: How the server failed, or "" if it did not. Refusing a client's mistake is no failure.
    """
    standard: Attributes = {
        **_method_attributes(span),
        **_server_attributes(span.authority.lower(), span.scheme),
        "url.scheme": span.scheme,
        "url.path": span.path,
        "http.route": span.pattern,
        "client.address": span.client_address,
        "network.protocol.version": "2" if span.protocol == "2.0" else span.protocol,
        "http.response.status_code": span.status or None,
        "http.response.size": span.sent_bytes or None,
        "error.type": error_type,
        "fastcore.error": span.error,
    }
    name = f"{_method_name(span)} {span.pattern}".rstrip()
    return encode_span(span, name, standard | attributes, is_client=False, failed=bool(error_type))


def client_span(span: Span, error_type: str, attributes: Attributes) -> bytes:
    """Encode the client span of a request's last upstream attempt. The arguments are those of `server_span`."""
    if span.endpoint.startswith("unix:"):
        authority = "localhost"
        server: Attributes = {"server.address": span.endpoint.removeprefix("unix:")}
    else:
        authority = span.endpoint
        server = _server_attributes(authority, span.upstream_scheme)
    standard: Attributes = {
        **_method_attributes(span),
        **server,
        "url.full": f"{span.upstream_scheme}://{authority}{span.upstream_path}",
        "http.response.status_code": span.upstream_status or None,
        "http.request.resend_count": span.tries - 1 if span.tries > 1 else None,
        "error.type": error_type,
    }
    return encode_span(span, _method_name(span), standard | attributes, is_client=True, failed=bool(error_type))


def _method_name(span: Span) -> str:
    return span.method if span.method in KNOWN_METHODS else "HTTP"


def _method_attributes(span: Span) -> Attributes:
    if span.method in KNOWN_METHODS:
        return {"http.request.method": span.method}
    return {"http.request.method": "_OTHER", "http.request.method_original": span.method}


def _server_attributes(authority: str, scheme: str) -> Attributes:
    if not authority:
        return {}
    host, colon, port = authority.rpartition(":")
    if colon and port.isdecimal() and len(port) <= 5:
        return {"server.address": host.strip("[]"), "server.port": int(port)}
    return {"server.address": authority.strip("[]"), "server.port": DEFAULT_PORTS[scheme]}
