"""The data plane's WSGI app, which routes requests to the client endpoints and the server API."""

from collections.abc import Callable, Iterable, Mapping
from typing import Any
from urllib.parse import parse_qs

from fastcore_client._shared import stream_grants
from fastcore_services.realtime.api import ServerApi
from fastcore_services.realtime.api.tracing import ApiTracer
from fastcore_services.realtime.collab.backoff import client_key
from fastcore_services.realtime.collab.editor import FORBIDDEN
from fastcore_services.realtime.collab.room_manager import RoomManager
from fastcore_services.realtime.core.client_address import client_address
from fastcore_services.realtime.core.codes import FORBIDDEN_ORIGIN
from fastcore_services.realtime.core.origins import is_origin_allowed
from fastcore_services.realtime.core.wire_formats import WEBSOCKET_JSON, WEBSOCKET_PROTOBUF, WireFormat
from fastcore_services.realtime.data import http_streams
from fastcore_services.realtime.data.node import Node
from fastcore_services.realtime.data.session import Session
from fastcore_services.realtime.data.upgrade import RejectedSession, UpgradeHandler, UpgradeRejectedError
from fastcore_services.realtime.streams.endpoint import StreamEndpoint

WEBSOCKET_PATH = "/connection/websocket"
COLLAB_PREFIX = "/collab/"
CLIENT_PATHS = {WEBSOCKET_PATH, stream_grants.PATH, *http_streams.METHODS}
SUBPROTOCOLS = {"centrifuge-json": WEBSOCKET_JSON, "centrifuge-protobuf": WEBSOCKET_PROTOBUF}


class DataPlaneApp:
    """The WSGI application that serves client traffic on the addresses in the `listen` setting."""

    def __init__(
        self,
        node: Node,
        upgrade_handler: UpgradeHandler,
        tracer: ApiTracer,
        stream_endpoint: StreamEndpoint,
        rooms: RoomManager | None = None,
    ):
        """Create the app. `rooms` is None if collaborative editing is disabled."""
        self._node = node
        self._upgrade_handler = upgrade_handler
        self._stream_endpoint = stream_endpoint
        self._rooms = rooms
        self._origins = node.settings.origins
        self._api = ServerApi(node, tracer, rooms)
        self._streams = http_streams.HttpStreams(node, upgrade_handler)
        self._forwarded_headers = {f"HTTP_{name.upper().replace('-', '_')}": name for name in node.webhooks.headers}

    def __call__(self, environ: dict[str, Any], start_response: Callable[..., Any]) -> Iterable[bytes]:
        """Route a request to the server API, a collaboration room, the WebSocket endpoint or a kind of stream."""
        path = environ["PATH_INFO"]
        is_editor = self._rooms is not None and path.startswith(COLLAB_PREFIX)
        if path not in CLIENT_PATHS and not is_editor:
            return self._api(environ, start_response)
        headers = {name: environ[key] for key, name in self._forwarded_headers.items() if key in environ}
        address = client_address(environ, self._node.settings.trusted_proxies)
        cors: http_streams.Headers = []
        origin = environ.get("HTTP_ORIGIN")
        response = None
        if self._rooms is not None and is_editor:
            self._rooms.backoff.wait(client_key(environ, address))
        try:
            if path == stream_grants.PATH:
                response = self._stream_endpoint.serve(environ, address)
            # Without this check, any website could connect with its visitor's cookies (RFC 6455, section 10.2).
            elif origin is not None and not is_origin_allowed(origin, environ.get("HTTP_HOST", ""), self._origins):
                response = self._refuse_origin(environ, address, is_editor)
            elif self._rooms is not None and is_editor:
                # Validate the handshake first. Any website can cause a plain GET that has cookies but no Origin, and
                # such a request must not reach the webhook.
                self._upgrade_handler.negotiate(environ)
                self._rooms.connect(environ, path.removeprefix(COLLAB_PREFIX), headers)
            elif path == WEBSOCKET_PATH:
                self._connect(environ, headers, address)
            else:
                cors = self._streams.cors_headers(environ)
                response = self._streams.serve(environ, headers, address, cors)
        except UpgradeRejectedError as rejection:
            action = "emulation request" if path == http_streams.EMULATION_PATH else "handshake"
            if action == "handshake":
                self._node.metrics.connections_rejected[rejection.status[:3]].inc()
            self._node.refusals.record(action, int(rejection.status[:3]), str(rejection), address=address)
            start_response(rejection.status, [("Content-Type", "text/plain; charset=utf-8"), *rejection.headers, *cors])
            return [f"{rejection}\n".encode()]
        if response is None:  # The connection has been taken over as a WebSocket or a stream.
            return []
        start_response(response.status, response.headers)
        return [response.body]

    def _refuse_origin(self, environ: dict[str, Any], address: str, is_editor: bool) -> http_streams.Response | None:
        """Send a final close code to a client from a forbidden origin, without creating a session for it.

        Browsers hide the status of a failed handshake from scripts, so clients would retry forever after a 403.

        Returns:
            The response, or None if the request became a WebSocket that is closing.

        Raises:
            UpgradeRejectedError: The request cannot receive a close code.
        """
        reason = f"origin {environ['HTTP_ORIGIN']!r} is not allowed; it must be listed in the `origins` setting"
        code = FORBIDDEN if is_editor else FORBIDDEN_ORIGIN.code
        response = None
        # An emulation request only carries commands, and has no stream on which to send a close code.
        if environ["PATH_INFO"] == http_streams.EMULATION_PATH:
            raise UpgradeRejectedError("403 Forbidden", reason)
        if environ["PATH_INFO"] in http_streams.STREAM_PATHS:
            response = http_streams.refuse_origin(environ)
        else:
            options = self._node.encodings.connection_options(WEBSOCKET_JSON)
            try:
                client = self._upgrade_handler.accept(environ, RejectedSession(), options, protocols=[*SUBPROTOCOLS])
            except UpgradeRejectedError:
                raise UpgradeRejectedError("403 Forbidden", reason) from None
            client.close(code, FORBIDDEN_ORIGIN.reason)
            if self._rooms is not None and is_editor:
                self._rooms.backoff.record(client_key(environ, address))
        self._node.metrics.connections_rejected["403"].inc()
        self._node.refusals.record("handshake", code, reason, address=address)
        return response

    def _connect(self, environ: dict[str, Any], headers: Mapping[str, str], address: str) -> None:
        """Upgrade a request to a WebSocket with a new session, which must then send `connect` in time."""
        node = self._node
        query = parse_qs(environ["QUERY_STRING"]) if environ["QUERY_STRING"] else {}
        wire = _websocket_format(query, environ.get("HTTP_SEC_WEBSOCKET_PROTOCOL", ""))
        uses_ping_frames = query.get("cf_ws_frame_ping_pong") == ["true"]
        ping_seconds = 0 if uses_ping_frames else node.ping  # WebSocket ping frames replace the protocol's own pings.
        session = Session(node, headers, ping_seconds, address, wire)
        options = node.encodings.connection_options(wire, uses_ping_frames)
        self._upgrade_handler.accept(environ, session, options, protocols=(f"centrifuge-{wire.protocol}",))
        node.await_connect(session)


def _websocket_format(query: Mapping[str, list[str]], subprotocols: str) -> WireFormat:
    """Return Protobuf if the query string asks for it, or else the encoding of the first known subprotocol."""
    if not query and not subprotocols:
        return WEBSOCKET_JSON
    if "protobuf" in (*query.get("cf_protocol", ()), *query.get("format", ())):
        return WEBSOCKET_PROTOBUF
    for name in subprotocols.split(","):
        if wire := SUBPROTOCOLS.get(name.strip()):
            return wire
    return WEBSOCKET_JSON
