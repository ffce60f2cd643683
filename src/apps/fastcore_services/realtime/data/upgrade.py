"""Turns an HTTP request into a WebSocket or a stream.

This validates the handshake, and enforces the connection limit. `DataPlaneApp` checks the origin.
"""

from collections.abc import Sequence
from typing import Any

from fastcore._internal.fanout import Client, ConnectionOptions, Fanout
from fastcore.websocket.handshake import Deflate, Handshake, HandshakeError, server_handshake
from fastcore_services.realtime.config.settings import Realtime
from fastcore_services.realtime.core.client_address import client_address
from fastcore_services.realtime.webhooks import caller_key

HANDSHAKE_HEADERS = {
    "HTTP_CONNECTION": "Connection",
    "HTTP_UPGRADE": "Upgrade",
    "HTTP_SEC_WEBSOCKET_KEY": "Sec-WebSocket-Key",
    "HTTP_SEC_WEBSOCKET_VERSION": "Sec-WebSocket-Version",
    "HTTP_SEC_WEBSOCKET_PROTOCOL": "Sec-WebSocket-Protocol",
    "HTTP_SEC_WEBSOCKET_EXTENSIONS": "Sec-WebSocket-Extensions",
}


class UpgradeRejectedError(Exception):
    """A request to a client endpoint was rejected. `status`, `headers` and the message form the HTTP response."""

    def __init__(self, status: str, reason: str, headers: Sequence[tuple[str, str]] = ()):
        super().__init__(reason)
        self.status = status
        self.headers = headers


class RejectedSession:
    """A no-op event handler for a rejected client, whose WebSocket is opened only to send it a close code."""

    client: Client

    def message(self, data: bytes, is_binary: bool) -> None:
        """Ignore messages that the rejected client sends before it sees the close frame."""

    def overrun(self) -> None:
        """Ignore the notification that the client has missed messages. A rejected client has no subscriptions."""

    def closed(self, code: int) -> None:
        """Do nothing: a rejected client has no state to release."""


class UpgradeHandler:
    """Upgrades WSGI requests to WebSocket connections or streams."""

    def __init__(self, settings: Realtime, fanout: Fanout):
        self._settings = settings
        self._fanout = fanout
        # Disable compression context takeover. Each message is compressed once for all recipients, so the result must
        # not depend on any connection's earlier messages.
        self._deflate = Deflate(server_no_context_takeover=True, client_no_context_takeover=True)

    def negotiate(self, environ: dict[str, Any], protocols: Sequence[str] = ()) -> Handshake:
        """Validate a WebSocket handshake without completing it. Raises UpgradeRejectedError if it is invalid."""
        try:
            return server_handshake(
                environ["REQUEST_METHOD"],
                [(name, environ[key]) for key, name in HANDSHAKE_HEADERS.items() if key in environ],
                http_version=environ["SERVER_PROTOCOL"].removeprefix("HTTP/"),
                # The supported names are validated in each call, which is wasted on a client that offers none.
                protocols=protocols if "HTTP_SEC_WEBSOCKET_PROTOCOL" in environ else (),
                deflate=self._deflate if self._settings.compress is not None else None,
            )
        except HandshakeError as error:
            headers = [(name.decode(), value.decode()) for name, value in error.headers]
            raise UpgradeRejectedError(f"{error.status} No WebSocket", str(error), headers) from None

    def accept(
        self,
        environ: dict[str, Any],
        session: Any,
        connection_options: ConnectionOptions,
        *,
        protocols: Sequence[str] = (),
        message_max: int = 0,
        user: str = "",
    ) -> Client:
        """Take over the request's connection and complete the WebSocket handshake.

        Args:
            session: Receives the connection's events.
            protocols: The supported subprotocols.
            message_max: Maximum incoming message size in bytes. 0 selects `limits.message_bytes`.
            user: The client's user ID, if it is already known.

        Raises:
            UpgradeRejectedError: The handshake is invalid, or a connection limit is reached.
        """
        handshake = self.negotiate(environ, protocols)
        header_lines = b"\r\n".join(map(b": ".join, handshake.headers))
        account = self._admit(environ, session, user)
        sock, unread_input, tls = self._take_connection(environ, "a WebSocket handshake must not have a request body")
        return Client(
            self._fanout,
            sock,
            session,
            connection_options,
            message_max=message_max or self._settings.limits.message_bytes,
            deflate=handshake.deflate,
            rest=unread_input,
            response=b"HTTP/1.1 101 Switching Protocols\r\n%s\r\n\r\n" % header_lines,
            tls=tls,
            account=account,
        )

    def stream(
        self, environ: dict[str, Any], session: Any, options: ConnectionOptions, headers: Sequence[tuple[str, str]]
    ) -> Client:
        """Take over the request's connection and start a 200 response whose body ends when the connection closes.

        Raises UpgradeRejectedError if a connection limit is reached.
        """
        header_lines = "".join(f"{name}: {value}\r\n" for name, value in headers).encode("latin-1")
        account = self._admit(environ, session, "")
        sock, _, tls = self._take_connection(environ, "a GET request must not have a body")
        return Client(
            self._fanout,
            sock,
            session,
            options,
            message_max=self._settings.limits.message_bytes,
            response=b"HTTP/1.1 200 OK\r\nConnection: close\r\n%s\r\n" % header_lines,
            tls=tls,
            account=account,
        )

    def _take_connection(self, environ: dict[str, Any], unread_body: str) -> Any:
        """Detach the connection. `unread_body` is the error if the request has a body left."""
        try:
            return environ["fastcore.take_connection"]()
        except OSError:
            raise UpgradeRejectedError("400 Bad Request", unread_body) from None

    def _admit(self, environ: dict[str, Any], session: object, user: str) -> str:
        """Return the client's account. Enforce the connection limit with 503, so that it retries."""
        address = client_address(environ, self._settings.trusted_proxies)
        # A client with neither a user nor an address counts as an account of its own.
        account = caller_key(user, address, str(id(session)))
        if not self._fanout.admits(account):
            raise UpgradeRejectedError(
                "503 Service Unavailable", "too many connections to this worker (limits.connections)"
            )
        return account
