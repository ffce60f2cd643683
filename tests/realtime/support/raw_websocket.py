"""A WebSocket client that can send any bytes, including invalid frames."""

import socket
import struct

from tests.support.http1 import Wire
from tests.support.waiting import SECONDS

UPGRADE = b"""GET /connection/websocket HTTP/1.1\r
Host: localhost\r
Connection: Upgrade\r
Upgrade: websocket\r
Sec-WebSocket-Version: 13\r
Sec-WebSocket-Key: dGhlIHNhbXBsZSBub25jZQ==\r
"""
CONTINUATION = 0
TEXT = 1
BINARY = 2
CLOSE = 8
PING = 9
PONG = 10


def frame(
    opcode: int,
    payload: bytes = b"",
    *,
    fin: bool = True,
    rsv: int = 0,
    length: bytes | None = None,
    masked: bool = True,
) -> bytes:
    """Encode a frame. In `rsv`, 4 is RSV1. `length` overrides the raw length bytes, starting with the 7-bit field."""
    if length is None:
        n = len(payload)
        length = (
            bytes([n]) if n < 126 else b"\x7e" + struct.pack(">H", n) if n < 65536 else b"\x7f" + struct.pack(">Q", n)
        )
    head = bytes([fin << 7 | rsv << 4 | opcode, masked << 7 | length[0]]) + length[1:]
    if not masked:
        return head + payload
    key = b"\x37\xfa\x21\x3d"
    return head + key + bytes(byte ^ key[at % 4] for at, byte in enumerate(payload))


class RawConnection:
    """A WebSocket connection that sends raw bytes and parses the server's unmasked frames."""

    def __init__(self, port: int, head: bytes):
        self._wire = Wire(socket.create_connection(("127.0.0.1", port), SECONDS))
        self.send = self._wire.send
        self.send(UPGRADE + head + b"\r\n")
        assert self._wire.read_until(b"\r\n\r\n").startswith(b"HTTP/1.1 101 ")

    def next(self) -> tuple[int, bytes]:
        first, n = self._wire.read(2)
        if n > 125:
            n = int.from_bytes(self._wire.read(2 if n == 126 else 8), "big")
        assert not first & 0x40, "short replies must not be compressed"
        return first & 15, self._wire.read(n)

    def close_code(self) -> int:
        """Read until a Close frame and return its code, or 1005 if it has none."""
        while True:
            opcode, payload = self.next()
            if opcode == CLOSE:
                return struct.unpack(">H", payload[:2])[0] if payload else 1005

    def close(self) -> None:
        self._wire.close()
