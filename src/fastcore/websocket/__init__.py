"""WebSocket without sockets: bytes in, events out; messages in, bytes out (RFC 6455, RFC 7692).

`FrameParser.feed` follows one direction of a connection, `Encoder` makes the other, `build_frame` makes a single frame.
`server_handshake` and `client_handshake` open a connection, and say what both go on with. The rules are those of
cext/include/fc/proto/websocket.h: every one of the two RFCs that can be seen in the bytes.

What came from the peer and broke a rule is a RemoteProtocolError with the close code to send; what this side may not
send is a LocalProtocolError.
"""

from fastcore.websocket._websocket import (
    Binary,
    Close,
    Deflate,
    Encoder,
    Event,
    FrameParser,
    Handshake,
    HandshakeError,
    LocalProtocolError,
    Message,
    Opcode,
    Ping,
    Pong,
    PreparedMessage,
    ProtocolError,
    RemoteProtocolError,
    Text,
    accept_key,
    apply_mask,
    build_close,
    build_frame,
    client_handshake,
    client_headers,
    client_key,
    server_handshake,
)

__all__ = [
    "Binary",
    "Close",
    "Deflate",
    "Encoder",
    "Event",
    "FrameParser",
    "Handshake",
    "HandshakeError",
    "LocalProtocolError",
    "Message",
    "Opcode",
    "Ping",
    "Pong",
    "PreparedMessage",
    "ProtocolError",
    "RemoteProtocolError",
    "Text",
    "accept_key",
    "apply_mask",
    "build_close",
    "build_frame",
    "client_handshake",
    "client_headers",
    "client_key",
    "server_handshake",
]
