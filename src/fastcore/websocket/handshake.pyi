"""Sans-I/O functions for the WebSocket opening handshake (RFC 6455 section 4), re-exported by `fastcore.websocket`.

Input headers are (name, value) pairs of bytes or str, such as `fastcore.http.Headers`. Output headers are pairs of
bytes. The caller is responsible for checking Origin and Host.
"""

from collections.abc import Iterable, Sequence
from typing import final

__all__ = [
    "Deflate",
    "Handshake",
    "HandshakeError",
    "accept_key",
    "client_handshake",
    "client_headers",
    "client_key",
    "server_handshake",
]

_Text = str | bytes
_Headers = Iterable[tuple[_Text, _Text]]

@final
class Deflate:
    """Immutable permessage-deflate parameters (RFC 7692 7.1). Window bits must be from 8 to 15.

    Pass an instance to `server_handshake` as the server's limits, or to `client_headers` as the client's offer.
    `Handshake.deflate` holds the negotiated parameters, which FrameParser and Encoder need.
    """
    def __new__(
        cls,
        *,
        server_no_context_takeover: bool = False,
        client_no_context_takeover: bool = False,
        server_max_window_bits: int = 15,
        client_max_window_bits: int = 15,
    ) -> Deflate: ...
    @property
    def server_no_context_takeover(self) -> bool:
        """Whether the server compresses each message independently of earlier ones."""
    @property
    def client_no_context_takeover(self) -> bool:
        """Whether the client compresses each message independently of earlier ones."""
    @property
    def server_max_window_bits(self) -> int:
        """The base-2 logarithm of the server's compression window size in bytes."""
    @property
    def client_max_window_bits(self) -> int:
        """The base-2 logarithm of the client's compression window size in bytes."""
    def __eq__(self, other: object, /) -> bool: ...
    def __hash__(self) -> int: ...

@final
class Handshake:
    """The result of a successful opening handshake.

    Attributes:
        protocol: The selected subprotocol, or None.
        deflate: The negotiated compression parameters, or None.
        headers: The headers for the server's 101 response. Empty on the client side.
    """
    @property
    def headers(self) -> list[tuple[bytes, bytes]]: ...
    @property
    def protocol(self) -> str | None: ...
    @property
    def deflate(self) -> Deflate | None: ...

class HandshakeError(Exception):
    """The opening handshake failed.

    Attributes:
        name: A short identifier, such as "bad_key".
        status, headers: The HTTP status and headers that a server should respond with.
    """

    name: str
    status: int
    headers: list[tuple[bytes, bytes]]
    def __init__(self, message: str, *, name: str, status: int, headers: list[tuple[bytes, bytes]]) -> None: ...

def accept_key(key: _Text) -> bytes:
    """Return the Sec-WebSocket-Accept value for the client's Sec-WebSocket-Key.

    Raises ValueError unless `key` is the base64 encoding of 16 bytes.
    """

def server_handshake(
    method: str,
    headers: _Headers,
    *,
    http_version: str = "1.1",
    protocols: Sequence[_Text] = (),
    deflate: Deflate | None = None,
) -> Handshake:
    """Validate a client's upgrade request and return a Handshake.

    To accept the request, respond with status 101 and `Handshake.headers`.

    Args:
        headers: The request headers, as (name, value) pairs of bytes or str.
        protocols: Supported subprotocols. The client's first supported choice is selected; no match is not an error.
        deflate: The server's compression limits, or None to disable compression. The client's first valid offer is
            accepted, and other extensions are ignored.

    Raises:
        HandshakeError: The request is invalid. The exception holds the status and headers to respond with.
    """

def client_key() -> bytes:
    """Return a new Sec-WebSocket-Key: 16 random bytes in base64."""

def client_headers(
    key: _Text, *, protocols: Sequence[_Text] = (), deflate: Deflate | None = None
) -> list[tuple[bytes, bytes]]:
    """Return the headers of a client's upgrade request, except Host, as pairs of bytes.

    Args:
        key: A key from `client_key`.
        protocols: Subprotocols to offer, in order of preference.
        deflate: Compression parameters to offer, or None. The offer always lets the server limit the client's window.
    """

def client_handshake(
    key: _Text,
    status: int,
    headers: _Headers,
    *,
    protocols: Sequence[_Text] = (),
    deflate: Deflate | None = None,
) -> Handshake:
    """Validate the server's response to an upgrade request and return a Handshake.

    `key`, `protocols` and `deflate` must be the values that were passed to `client_headers`.

    Raises:
        HandshakeError: The status is not 101, the accept key is wrong, or the server selected an option not offered.
    """
