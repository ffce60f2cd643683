"""From a request to a WebSocket client: who may come in, and how many at a time."""

from collections.abc import Sequence
from typing import Any

from fastcore.fanout import Client, Fanout, Manner
from fastcore.limiter import RateLimiter
from fastcore.websocket.handshake import Deflate, HandshakeError, server_handshake
from fastcore_services.realtime.config.settings import Realtime

FIELDS = {
    "HTTP_CONNECTION": "Connection",
    "HTTP_UPGRADE": "Upgrade",
    "HTTP_SEC_WEBSOCKET_KEY": "Sec-WebSocket-Key",
    "HTTP_SEC_WEBSOCKET_VERSION": "Sec-WebSocket-Version",
    "HTTP_SEC_WEBSOCKET_PROTOCOL": "Sec-WebSocket-Protocol",
    "HTTP_SEC_WEBSOCKET_EXTENSIONS": "Sec-WebSocket-Extensions",
}


class TurnedAway(Exception):
    """No WebSocket for him; the text says why."""

    def __init__(self, status: str, reason: str, headers: Sequence[tuple[str, str]] = ()):
        super().__init__(reason)
        self.status, self.headers = status, headers


class Door:
    def __init__(self, settings: Realtime, fanout: Fanout):
        self._settings, self._fanout = settings, fanout
        rate = settings.limits.accept_rate
        self._pace = RateLimiter(rate, 1.0, rate) if rate else None
        # One compressed message is for all: no client's may lean on what was sent to him before.
        self._deflate = Deflate(server_no_context_takeover=True, client_no_context_takeover=True)

    def let_in(
        self,
        environ: dict[str, Any],
        session: Any,
        manner: Manner,
        *,
        protocols: Sequence[str] = (),
        message_max: int = 0,
    ) -> Client:
        """The request's connection, which speaks WebSocket from now on. message_max: 0 is `limits.message_bytes`.
        Raises TurnedAway."""
        self._check_origin(environ)
        try:
            handshake = server_handshake(
                environ["REQUEST_METHOD"],
                [(name, environ[key]) for key, name in FIELDS.items() if key in environ],
                http_version=environ["SERVER_PROTOCOL"].removeprefix("HTTP/"),
                protocols=protocols,
                deflate=self._deflate if self._settings.compress is not None else None,
            )
        except HandshakeError as error:
            headers = [(name.decode(), value.decode()) for name, value in error.headers]
            raise TurnedAway(f"{error.status} No WebSocket", str(error), headers) from None
        self._check_room()
        try:
            sock, rest, tls = environ["fastcore.take_connection"]()
        except OSError:
            raise TurnedAway("400 Bad Request", "a WebSocket begins with a request without a body") from None
        fields = b"".join(b"%s: %s\r\n" % field for field in handshake.headers)
        return Client(
            self._fanout,
            sock,
            session,
            manner,
            message_max=message_max or self._settings.limits.message_bytes,
            deflate=handshake.deflate,
            rest=rest,
            response=b"HTTP/1.1 101 Switching Protocols\r\n%s\r\n" % fields,
            tls=tls,
        )

    def _check_room(self) -> None:
        """Clients take 503 as "a little later"."""
        if self._fanout.stats()["clients"] >= self._settings.limits.connections:
            raise TurnedAway("503 Service Unavailable", "limits.connections: this worker has no room for more clients")
        if self._pace is not None and not self._pace.hit("door"):
            raise TurnedAway("503 Service Unavailable", "limits.accept_rate: too many clients come at once")

    def _check_origin(self, environ: dict[str, Any]) -> None:
        """A browser sends the cookies of its user along, whatever page asks it to connect (RFC 6455 10.2)."""
        origin = environ.get("HTTP_ORIGIN")
        allowed = self._settings.origins
        if origin is None or "*" in allowed or origin in allowed:
            return
        authority = origin.partition("://")[2].lower()
        if not authority or authority != environ.get("HTTP_HOST", "").lower():
            raise TurnedAway("403 Forbidden", f"pages of {origin} may not connect; see `origins`")
