"""A frame-level HTTP/2 client (RFC 9113) that can also send invalid frames."""

import collections
import struct
from collections.abc import Callable, Iterable
from dataclasses import dataclass, field

import hpack

from tests.support.http1 import EndOfStreamError, Wire

PREFACE = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n"
DATA, HEADERS, PRIORITY, RST_STREAM, SETTINGS, PUSH_PROMISE, PING, GOAWAY, WINDOW_UPDATE, CONTINUATION = range(10)
END_STREAM = 0x1
ACK = 0x1
END_HEADERS = 0x4
PADDED = 0x8

NO_ERROR, PROTOCOL_ERROR, INTERNAL_ERROR, FLOW_CONTROL_ERROR, _, STREAM_CLOSED, FRAME_SIZE_ERROR = range(7)
REFUSED_STREAM = 0x7
CANCEL = 0x8
COMPRESSION_ERROR = 0x9
ENHANCE_YOUR_CALM = 0xB

MAX_CONCURRENT_STREAMS = 0x3
INITIAL_WINDOW_SIZE = 0x4

FieldList = Iterable[tuple[str, str]]


def request(path: str = "/", *more: tuple[str, str], method: str = "GET", authority: str = "a.test") -> FieldList:
    return [(":method", method), (":scheme", "http"), (":authority", authority), (":path", path), *more]


@dataclass
class Frame:
    type: int
    flags: int
    stream: int
    payload: bytes
    fields: list[tuple[str, str]] = field(default_factory=list)

    @property
    def ends(self) -> bool:
        return self.type in (DATA, HEADERS) and bool(self.flags & END_STREAM)

    @property
    def code(self) -> int:
        """The error code of an RST_STREAM or GOAWAY frame."""
        start = 4 if self.type == GOAWAY else 0
        return int.from_bytes(self.payload[start : start + 4], "big")

    @property
    def last_stream(self) -> int:
        return int.from_bytes(self.payload[:4], "big")


@dataclass
class Response:
    """Everything received on one stream."""

    heads: list[dict[str, str]] = field(default_factory=list)
    body: bytes = b""
    trailers: dict[str, str] = field(default_factory=dict)
    reset: int | None = None

    @property
    def status(self) -> int:
        return int(self.heads[-1][":status"])

    def __getitem__(self, name: str) -> str | None:
        return self.heads[-1].get(name)


class Client:
    """An HTTP/2 client that acknowledges SETTINGS and PING, and sends WINDOW_UPDATE unless `auto_window` is false."""

    def __init__(self, wire: Wire, *, auto_window: bool = True, settings: dict[int, int] | None = None):
        self.wire = wire
        self.auto_window = auto_window
        self.settings: dict[int, int] = {}  # The server's SETTINGS.
        self._out = hpack.Encoder()
        self._in = hpack.Decoder()
        self._ids = iter(range(1, 1 << 31, 2))
        self._skipped: list[Frame] = []
        self._granted: collections.Counter[int] = collections.Counter()
        self._sent: collections.Counter[int] = collections.Counter()
        payload = b"".join(struct.pack(">HL", *item) for item in (settings or {}).items())
        wire.send(PREFACE + self.bytes_of(SETTINGS, 0, 0, payload))

    @staticmethod
    def bytes_of(kind: int, flags: int, stream: int, payload: bytes = b"") -> bytes:
        return len(payload).to_bytes(3, "big") + bytes((kind, flags)) + stream.to_bytes(4, "big") + payload

    def send(self, kind: int, flags: int = 0, stream: int = 0, payload: bytes = b"") -> None:
        self.wire.send(self.bytes_of(kind, flags, stream, payload))

    def block(self, fields: FieldList) -> bytes:
        """Encode a header block without HPACK indexing, so that blocks can be sent in any order."""
        return bytes(self._out.encode([hpack.NeverIndexedHeaderTuple(*item) for item in fields], huffman=False))

    def head(self, stream: int, fields: FieldList, *, ends: bool = True) -> bytes:
        return self.bytes_of(HEADERS, END_HEADERS | (END_STREAM if ends else 0), stream, self.block(fields))

    def new_stream(self) -> int:
        return next(self._ids)

    def send_request(self, fields: FieldList, *, ends: bool = True) -> int:
        """Send request headers on a new stream, and return its ID."""
        stream = self.new_stream()
        self.wire.send(self.head(stream, fields, ends=ends))
        return stream

    def data(self, stream: int, payload: bytes, *, ends: bool = False) -> None:
        self._sent[0] += len(payload)
        self._sent[stream] += len(payload)
        self.send(DATA, END_STREAM if ends else 0, stream, payload)

    def send_window(self, stream: int) -> int:
        """Return the bytes that flow control allows on `stream`, or on the connection for stream 0."""
        connection = 65_535 + self._granted[0] - self._sent[0]
        own = self.settings.get(INITIAL_WINDOW_SIZE, 65_535) + self._granted[stream] - self._sent[stream]
        return min(connection, own) if stream else connection

    def body(self, stream: int, body: bytes) -> None:
        """Send `body` and end the stream, waiting for flow-control credit as needed."""
        offset = 0
        while offset < len(body):
            if chunk := body[offset : offset + min(self.send_window(stream), 16_384)]:
                offset += len(chunk)
                self.data(stream, chunk, ends=offset == len(body))
            else:
                self.until(lambda frame: frame.type == WINDOW_UPDATE)
        if not body:
            self.data(stream, b"", ends=True)

    # --- Receiving ---

    def _read(self) -> Frame:
        head = self.wire.read(9)
        length = int.from_bytes(head[:3], "big")
        stream = int.from_bytes(head[5:], "big") & 0x7FFFFFFF
        frame = Frame(head[3], head[4], stream, self.wire.read(length))
        if frame.type == SETTINGS and not frame.flags & ACK:
            for offset in range(0, length, 6):
                key, value = struct.unpack(">HL", frame.payload[offset : offset + 6])
                self.settings[key] = value
            self.send(SETTINGS, ACK)
        elif frame.type == HEADERS:
            assert frame.flags & END_HEADERS and not frame.flags & PADDED
            frame.fields = [(str(name), str(value)) for name, value in self._in.decode(frame.payload)]
        elif frame.type == WINDOW_UPDATE:
            self._granted[stream] += int.from_bytes(frame.payload, "big")
        elif frame.type == PING and not frame.flags & ACK:
            self.send(PING, ACK, 0, frame.payload)
        elif frame.type == DATA and frame.payload and self.auto_window:
            opened = struct.pack(">L", length)
            self.wire.send(self.bytes_of(WINDOW_UPDATE, 0, 0, opened) + self.bytes_of(WINDOW_UPDATE, 0, stream, opened))
        return frame

    def until(self, predicate: Callable[[Frame], bool]) -> Frame:
        """Return the first frame that matches `predicate`, including frames that earlier calls skipped."""
        for frame in self._skipped:
            if predicate(frame):
                self._skipped.remove(frame)
                return frame
        while not predicate(frame := self._read()):
            if frame.type in (DATA, HEADERS, RST_STREAM, GOAWAY):
                self._skipped.append(frame)
        return frame

    def read_response(self, stream: int) -> Response:
        """Read the response on `stream` until it ends or is reset."""
        response = Response()
        while True:
            frame = self.until(lambda f: f.stream == stream and f.type in (DATA, HEADERS, RST_STREAM))
            if frame.type == RST_STREAM:
                response.reset = frame.code
                return response
            if frame.type == DATA:
                response.body += frame.payload
            elif response.heads and response.status >= 200:
                response.trailers = dict(frame.fields)
            else:
                response.heads.append(dict(frame.fields))
            if frame.ends:
                return response

    def get(self, path: str = "/", *more: tuple[str, str]) -> Response:
        return self.read_response(self.send_request(request(path, *more)))

    def read_goaway(self) -> Frame:
        """Wait for a GOAWAY frame and return it."""
        return self.until(lambda f: f.type == GOAWAY)

    def ended(self) -> bool:
        """Read until the server closes the connection, and return True."""
        try:
            while True:
                self._read()
        except EndOfStreamError, ConnectionError:
            return True

    def __enter__(self) -> Client:
        return self

    def __exit__(self, *_: object) -> None:
        self.wire.close()
