"""A sans-I/O WebSocket implementation (RFC 6455) with permessage-deflate compression (RFC 7692).

`server_handshake` and `client_handshake` negotiate a connection. `FrameParser` turns received bytes into events,
`Encoder` turns outgoing messages into frames, and `build_frame` builds a single frame. See
cext/include/fc/proto/websocket.h for the validation rules.

Invalid input from the peer raises RemoteProtocolError, which carries the close code to send. An attempt to send an
invalid frame raises LocalProtocolError.
"""

from fastcore.websocket._websocket import (
    Binary,
    Close,
    Encoder,
    Event,
    FrameParser,
    LocalProtocolError,
    Message,
    Opcode,
    Ping,
    Pong,
    PreparedMessage,
    ProtocolError,
    RemoteProtocolError,
    Text,
    apply_mask,
    build_close,
    build_frame,
)
from fastcore.websocket.handshake import (
    Deflate,
    Handshake,
    HandshakeError,
    accept_key,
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
