"""The endpoints for clients that cannot use WebSocket: server-sent events, HTTP streaming and emulation."""

from collections.abc import Mapping
from typing import Any, NamedTuple
from urllib.parse import parse_qs

from fastcore_services.realtime.core import wire_formats
from fastcore_services.realtime.core.codes import (
    BAD_COMMAND,
    FORBIDDEN_ORIGIN,
    MESSAGE_TOO_LARGE,
    TRANSPORT_FAILURES,
    CloseReason,
    DisconnectError,
)
from fastcore_services.realtime.core.messages import disconnect_push, read_commands, read_emulation_request
from fastcore_services.realtime.core.wire_formats import WireFormat
from fastcore_services.realtime.data.emulation import ForwardingLimitError
from fastcore_services.realtime.data.node import Node
from fastcore_services.realtime.data.session import Session
from fastcore_services.realtime.data.upgrade import UpgradeHandler, UpgradeRejectedError
from fastcore_services.realtime.engine.base import EngineError

SSE_PATH = "/connection/sse"
HTTP_STREAM_PATH = "/connection/http_stream"
EMULATION_PATH = "/emulation"
METHODS = {SSE_PATH: ("GET", "POST"), HTTP_STREAM_PATH: ("POST",), EMULATION_PATH: ("POST",)}
STREAM_PATHS = frozenset({SSE_PATH, HTTP_STREAM_PATH})
PROTOBUF_TYPE = "application/octet-stream"
CONTENT_TYPES = {
    wire_formats.SSE: "text/event-stream; charset=utf-8",
    wire_formats.HTTP_STREAM_JSON: "application/x-ndjson",
    wire_formats.HTTP_STREAM_PROTOBUF: PROTOBUF_TYPE,
}
# These headers keep proxies from caching, compressing or buffering the stream.
STREAM_HEADERS = [("Cache-Control", "no-store, no-transform"), ("X-Accel-Buffering", "no")]
ENVELOPE_BYTES = 1024  # Space for the fields of an emulation request other than `data`.

Headers = list[tuple[str, str]]


class Response(NamedTuple):
    status: str
    headers: Headers
    body: bytes = b""


class HttpStreams:
    """Serves the paths in METHODS. A request that is refused raises UpgradeRejectedError."""

    def __init__(self, node: Node, upgrade_handler: UpgradeHandler):
        self._node = node
        self._upgrade_handler = upgrade_handler
        self._message_max = node.settings.limits.message_bytes

    def cors_headers(self, environ: dict[str, Any]) -> Headers:
        """Return the response headers that let scripts from an allowed origin read the response."""
        origin = environ.get("HTTP_ORIGIN")
        if origin is None:
            # Browsers omit Origin from a GET that another site causes with an image, but they do send cookies.
            if environ.get("HTTP_SEC_FETCH_SITE") in ("cross-site", "same-site"):
                raise UpgradeRejectedError("403 Forbidden", "a request from another site must have an Origin header")
            return []
        headers = [
            ("Access-Control-Allow-Origin", origin),
            ("Access-Control-Allow-Credentials", "true"),
            ("Vary", "Origin"),
        ]
        if environ["REQUEST_METHOD"] == "OPTIONS":
            headers += [
                ("Access-Control-Allow-Methods", ", ".join(METHODS[environ["PATH_INFO"]])),
                ("Access-Control-Allow-Headers", environ.get("HTTP_ACCESS_CONTROL_REQUEST_HEADERS", "Content-Type")),
                ("Access-Control-Max-Age", "3600"),
            ]
        return headers

    def serve(
        self, environ: dict[str, Any], forwarded: Mapping[str, str], address: str, cors: Headers
    ) -> Response | None:
        """Handle a request, and return its response, or None if it became a stream.

        Args:
            forwarded: The request headers to forward to webhooks.
            address: The client's IP address.
            cors: The result of `cors_headers`.
        """
        path = environ["PATH_INFO"]
        method = environ["REQUEST_METHOD"]
        if method == "OPTIONS":
            return Response("204 No Content", cors)
        if method not in METHODS[path]:
            allowed = ", ".join((*METHODS[path], "OPTIONS"))
            raise UpgradeRejectedError("405 Method Not Allowed", f"allowed methods: {allowed}", [("Allow", allowed)])
        if path == EMULATION_PATH:
            self._emulate(environ, _is_binary(environ))
            return Response("204 No Content", cors)
        wire = _stream_format(environ)
        session = Session(self._node, forwarded, self._node.ping, address, wire)
        try:
            commands = self._read_first_commands(environ)
        except DisconnectError as refusal:
            session.log_refusal("connection", refusal.close_reason.code, refusal.detail)
            return _closed_stream(wire, refusal.close_reason, cors)
        try:
            self._node.emulation.listen()
        except EngineError as error:
            raise UpgradeRejectedError("503 Service Unavailable", f"cannot receive commands: {error}") from None
        options = self._node.encodings.connection_options(wire)
        client = self._upgrade_handler.stream(environ, session, options, _stream_headers(wire, cors))
        self._node.await_connect(session)
        client.receive(commands, binary=wire.is_binary)
        return None

    def _read_first_commands(self, environ: dict[str, Any]) -> bytes:
        """Return the commands in the request that opens a stream. Raises DisconnectError if they are invalid."""
        is_get = environ["REQUEST_METHOD"] == "GET"
        if is_get:
            # Latin-1 maps each byte to one character, so the round trip restores the original bytes.
            query: dict[str, list[str]] = parse_qs(environ["QUERY_STRING"], encoding="latin-1")
            data = query.get("cf_connect", [""])[0].encode("latin-1")
        else:
            data = environ["wsgi.input"].read(self._message_max + 1)  # The extra byte reveals an oversized body.
        if not data:
            raise UpgradeRejectedError("400 Bad Request", "the body or `cf_connect` must contain the connect command")
        if len(data) > self._message_max:
            raise DisconnectError(MESSAGE_TOO_LARGE, TRANSPORT_FAILURES[MESSAGE_TOO_LARGE.code])
        if is_get:
            _check_read_only(data)
        return data

    def _check_emulation_size(self, data: bytes, limit: int, body: bytes) -> None:
        """Reject the request if `data` exceeds `limit`, and disconnect the session that `body` names."""
        if len(data) > limit:
            self._node.emulation.close_oversized(body[:ENVELOPE_BYTES])
            raise UpgradeRejectedError(
                "413 Content Too Large", f"a message must have at most {self._message_max} bytes (limits.message_bytes)"
            )

    def _emulate(self, environ: dict[str, Any], is_binary: bool) -> None:
        """Pass the commands in an emulation request to their session. Raises UpgradeRejectedError if that fails."""
        # JSON commands are nested in a string, where escaping can double their size.
        body_max = 2 * self._message_max + ENVELOPE_BYTES
        body: bytes = environ["wsgi.input"].read(body_max + 1)
        self._check_emulation_size(body, body_max, body)
        try:
            if is_binary:
                from fastcore_services.realtime.core import protobuf

                request = protobuf.read_emulation_request(body)
            else:
                request = read_emulation_request(body)
            if not request.data:
                raise ValueError("`data` must contain at least one command")
        except ValueError as error:
            raise UpgradeRejectedError("400 Bad Request", f"invalid emulation request: {error}") from None
        self._check_emulation_size(request.data, self._message_max, body)
        try:
            is_connected = self._node.emulation.deliver(request, is_binary)
        except ForwardingLimitError as error:
            raise UpgradeRejectedError("503 Service Unavailable", str(error)) from None
        except EngineError:
            raise UpgradeRejectedError("503 Service Unavailable", "the session's worker cannot be reached") from None
        # A closed session is not an error, or its client would reconnect before it has read the stream's close code.
        if is_connected is None:
            raise UpgradeRejectedError("404 Not Found", "the session or its worker is unknown; connect again")


def refuse_origin(environ: dict[str, Any]) -> Response:
    """Return the response to a stream request, or to its preflight request, from a forbidden origin.

    The response is the same for every user. Its CORS headers let any page read it, but only without credentials.
    """
    cors = [("Access-Control-Allow-Origin", "*")]
    if environ["REQUEST_METHOD"] == "OPTIONS":
        return Response("204 No Content", [*cors, ("Access-Control-Allow-Headers", "*")])
    return _closed_stream(_stream_format(environ), FORBIDDEN_ORIGIN, cors)


def _is_binary(environ: Mapping[str, str]) -> bool:
    return environ.get("CONTENT_TYPE", "").partition(";")[0].strip().lower() == PROTOBUF_TYPE


def _stream_format(environ: Mapping[str, str]) -> WireFormat:
    if environ["PATH_INFO"] == SSE_PATH:
        return wire_formats.SSE
    return wire_formats.HTTP_STREAM_PROTOBUF if _is_binary(environ) else wire_formats.HTTP_STREAM_JSON


def _stream_headers(wire: WireFormat, cors: Headers) -> Headers:
    return [("Content-Type", CONTENT_TYPES[wire]), *STREAM_HEADERS, *cors]


def _closed_stream(wire: WireFormat, close_reason: CloseReason, cors: Headers) -> Response:
    """Return a stream that holds only a close code. Clients would reconnect after any HTTP error."""
    body = wire.write(disconnect_push(*close_reason))
    return Response("200 OK", [*_stream_headers(wire, cors), ("Content-Length", str(len(body)))], body)


def _check_read_only(data: bytes) -> None:
    """Reject the commands of a GET request unless they change nothing, because any site can cause such a request."""
    try:
        commands = read_commands(data)
    except ValueError as error:
        # Do not leave this error to the session. Its limit on nesting depends on the depth of the stack, so it might
        # parse and run commands that have not been checked here.
        raise DisconnectError(BAD_COMMAND, f"invalid command: {error}") from None
    if any(command.connect is None and command.subscribe is None for command in commands):
        raise UpgradeRejectedError("400 Bad Request", "`cf_connect` may contain only connect and subscribe commands")
