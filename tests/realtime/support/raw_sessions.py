"""Protocol sessions that send any bytes, on each transport and encoding.

Protobuf messages are built and parsed with centrifuge-python's schema, which is independent of the server's.
"""

import contextlib
import json
import socket
import struct
from collections.abc import Iterator
from typing import Any
from urllib.parse import quote_from_bytes

from centrifuge.protocol import client_pb2
from google.protobuf.json_format import MessageToDict

from tests.realtime.support.raw_websocket import BINARY, CLOSE, TEXT, RawConnection, frame
from tests.support.http1 import EndOfStreamError, Wire
from tests.support.waiting import SECONDS

CONTENT_TYPES = {"json": "application/json", "protobuf": "application/octet-stream"}
Reply = dict[str, Any]
_parse_json = json.JSONDecoder(parse_int=float).decode  # Python refuses to convert very long integers.


def varint(value: int) -> bytes:
    return bytes([value]) if value < 0x80 else bytes([value & 0x7F | 0x80]) + varint(value >> 7)


def prefixed(body: bytes) -> bytes:
    return varint(len(body)) + body


def field(number: int, body: bytes) -> bytes:
    """Encode a length-delimited Protobuf field."""
    return varint(number << 3 | 2) + prefixed(body)


def encode_command(encoding: str, number: int, kind: str, **request: Any) -> bytes:
    """Encode a command with its delimiter. `data` is bytes, which are inserted unchanged in both encodings."""
    if encoding == "protobuf":
        return prefixed(client_pb2.Command(id=number, **{kind: request}).SerializeToString())
    marked = request | {"data": "\0"} if "data" in request else request
    return json.dumps({"id": number, kind: marked}).encode().replace(b'"\\u0000"', request.get("data", b'""')) + b"\n"


def http_request(method: str, target: str, encoding: str = "json", body: bytes = b"") -> bytes:
    head = f"{method} {target} HTTP/1.1\r\nHost: localhost\r\nContent-Type: {CONTENT_TYPES[encoding]}\r\n"
    return f"{head}Content-Length: {len(body)}\r\n\r\n".encode() + body


def split_replies(encoding: str, data: bytes) -> tuple[list[Reply], bytes]:
    """Parse the complete replies in `data`, and return them with the remaining bytes."""
    if encoding == "json":
        *lines, rest = data.split(b"\n")
        return [_parse_json(line.removeprefix(b"data: ").decode()) for line in lines if line.strip()], rest
    replies = []
    while last := next((at + 1 for at, byte in enumerate(data) if byte < 0x80), 0):
        end = last + sum((byte & 0x7F) << 7 * at for at, byte in enumerate(data[:last]))
        if end > len(data):
            break
        replies.append(MessageToDict(client_pb2.Reply.FromString(data[last:end])))
        data = data[end:]
    return replies, data


class WebSocketSession:
    """A WebSocket connection whose first message is `opening`."""

    status = 200

    def __init__(self, port: int, encoding: str, opening: bytes):
        self._encoding = encoding
        self._connection = RawConnection(port, b"Sec-WebSocket-Protocol: centrifuge-%s\r\n" % encoding.encode())
        self.close = self._connection.close
        self.replies = self._read()
        """The replies and pushes. A Close frame becomes a `disconnect` push, as on the other transports."""
        self.send(opening)

    def send(self, data: bytes) -> None:
        with contextlib.suppress(ConnectionError):
            self._connection.send(frame(BINARY if self._encoding == "protobuf" else TEXT, data))

    def _read(self) -> Iterator[Reply]:
        while (received := self._connection.next())[0] != CLOSE:
            replies, rest = split_replies(self._encoding, received[1] + b"\n" * (self._encoding == "json"))
            assert not rest, "a frame must contain only complete replies"
            yield from replies
        yield {"push": {"disconnect": {"code": struct.unpack(">H", received[1][:2])[0]}}}


class StreamSession:
    """An SSE or HTTP streaming connection whose request contains `opening`. Later commands go to /emulation."""

    def __init__(self, port: int, transport: str, encoding: str, opening: bytes):
        self._port = port
        self._encoding = encoding
        self._wire = Wire(socket.create_connection(("127.0.0.1", port), SECONDS))
        self.close = self._wire.close
        if transport == "sse":
            self._wire.send(http_request("GET", f"/connection/sse?cf_connect={quote_from_bytes(opening)}"))
        else:
            self._wire.send(http_request("POST", "/connection/http_stream", encoding, opening))
        self.status = self._wire.read_head().status
        self.replies = self._read()
        self._address: dict[str, str] = {}

    def emulation_body(self, data: bytes) -> bytes:
        """Return the body of an emulation request. The connect reply must have been read."""
        if self._encoding == "protobuf":
            return bytes(client_pb2.EmulationRequest(**self._address, data=data).SerializeToString())
        text = json.dumps(self._address | {"data": data.decode(errors="surrogateescape")}, ensure_ascii=False)
        return text.encode(errors="surrogateescape")

    def post(self, body: bytes) -> int:
        """Send a request to /emulation on a new connection, which can reach any worker. Return the status."""
        with Wire(socket.create_connection(("127.0.0.1", self._port), SECONDS)) as wire:
            wire.send(http_request("POST", "/emulation", self._encoding, body))
            return wire.read_head().status

    def send(self, data: bytes) -> None:
        assert self.post(self.emulation_body(data)) in (204, 400, 404, 413)

    def _read(self) -> Iterator[Reply]:
        rest = b""
        with contextlib.suppress(EndOfStreamError):
            while True:
                rest += self._wire.read(1)
                replies, rest = split_replies(self._encoding, rest + self._wire.read(len(self._wire.pending())))
                for reply in replies:
                    if "connect" in reply:
                        self._address = {name: reply["connect"][name] for name in ("node", "session")}
                    yield reply


RawSession = WebSocketSession | StreamSession


def open_session(port: int, transport: str, encoding: str, opening: bytes) -> contextlib.closing[RawSession]:
    if transport == "websocket":
        return contextlib.closing(WebSocketSession(port, encoding, opening))
    return contextlib.closing(StreamSession(port, transport, encoding, opening))
