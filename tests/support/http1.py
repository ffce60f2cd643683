"""HTTP/1.1 on a raw socket, so that a test controls every byte that it sends and sees every byte that it receives.

The parser is independent of the product's, and strict enough to detect wrong framing.
"""

import contextlib
import json
import re
import socket
import struct
from dataclasses import dataclass, field
from typing import Any

from tests.support.waiting import SECONDS


class Fields(list[tuple[str, str]]):
    """Header or trailer fields, in their original order and letter case."""

    def all(self, name: str) -> list[str]:
        return [value for key, value in self if key.lower() == name.lower()]

    def get(self, name: str) -> str | None:
        """Return the value of a field, or None if it is absent. Fail if it occurs more than once."""
        values = self.all(name)
        assert len(values) <= 1, f"{name} occurs {len(values)} times: {values}"
        return values[0] if values else None


@dataclass
class Message:
    """A parsed HTTP request or response."""

    start: str
    fields: Fields
    body: bytes = b""
    trailers: Fields = field(default_factory=Fields)
    interim: list["Message"] = field(default_factory=list)

    @property
    def status(self) -> int:
        return int(self.start.split(" ")[1])

    @property
    def target(self) -> str:
        return self.start.split(" ")[1]

    @property
    def problem(self) -> dict[str, Any]:
        assert self.fields.get("content-type") == "application/problem+json"
        return dict(json.loads(self.body))

    def __getitem__(self, name: str) -> str | None:
        return self.fields.get(name)


class EndOfStreamError(AssertionError):
    """The peer closed the connection while more bytes were expected. `partial` holds the unread bytes."""

    def __init__(self, partial: bytes):
        super().__init__(f"the connection was closed after {partial!r}")
        self.partial = partial


class Wire:
    """A buffered socket that records every received byte in `received`."""

    def __init__(self, sock: socket.socket):
        self.sock = sock
        self.sock.settimeout(SECONDS)
        if sock.family != socket.AF_UNIX:
            self.sock.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)  # Do not coalesce separate sends.
        self.received = bytearray()
        self._read_offset = 0

    def send(self, data: bytes) -> None:
        self.sock.sendall(data)

    def _receive(self) -> bool:
        data = self.sock.recv(1 << 20)
        self.received += data
        return bool(data)

    def read(self, n: int) -> bytes:
        while len(self.received) - self._read_offset < n:
            if not self._receive():
                raise EndOfStreamError(bytes(self.received[self._read_offset :]))
        self._read_offset += n
        return bytes(self.received[self._read_offset - n : self._read_offset])

    def discard_read(self) -> None:
        """Remove the bytes that have been read from `received`, to bound the memory of a long-lived connection."""
        del self.received[: self._read_offset]
        self._read_offset = 0

    def read_until(self, delimiter: bytes) -> bytes:
        while (at := self.received.find(delimiter, self._read_offset)) < 0:
            if not self._receive():
                raise EndOfStreamError(bytes(self.received[self._read_offset :]))
        return self.read(at + len(delimiter) - self._read_offset)

    def read_rest(self) -> bytes:
        """Read until the peer closes the connection."""
        while self._receive():
            pass
        return self.read(len(self.received) - self._read_offset)

    def pending(self) -> bytes:
        """Return the bytes that have arrived but have not been read, without blocking."""
        self.sock.setblocking(False)
        with contextlib.suppress(BlockingIOError, ConnectionResetError):
            while self._receive():
                pass
        self.sock.settimeout(SECONDS)
        return bytes(self.received[self._read_offset :])

    def ended(self) -> bool:
        """Wait until the peer closes or resets the connection. Return True if no unread bytes remain."""
        try:
            return self.read_rest() == b""
        except ConnectionResetError:
            return len(self.received) == self._read_offset

    def was_reset(self) -> bool:
        """Wait until the connection ends, and return whether the peer reset it."""
        try:
            self.read_rest()
        except ConnectionResetError:
            return True
        return False

    def finish(self) -> None:
        self.sock.shutdown(socket.SHUT_WR)

    def reset(self) -> None:
        self.sock.setsockopt(socket.SOL_SOCKET, socket.SO_LINGER, struct.pack("ii", 1, 0))
        self.sock.close()

    def close(self) -> None:
        self.sock.close()

    def _fields(self) -> Fields:
        fields = Fields()
        while line := self.read_until(b"\r\n")[:-2]:
            name, colon, value = line.decode("latin-1").partition(":")
            assert colon and re.fullmatch(r"[!#$%&'*+.^_`|~0-9A-Za-z-]+", name), line
            fields.append((name, value.strip(" \t")))
        return fields

    def read_head(self) -> Message:
        start = self.read_until(b"\r\n")[:-2].decode("latin-1")
        return Message(start, self._fields())

    def _chunks(self, message: Message) -> None:
        parts = []
        while size := int(self.read_until(b"\r\n")[:-2], 16):
            parts.append(self.read(size))
            assert self.read(2) == b"\r\n"
        message.body = b"".join(parts)
        message.trailers = self._fields()

    def read_body(self, message: Message, to_close: bool) -> Message:
        coding = message["transfer-encoding"]
        length = message["content-length"]
        assert not (coding and length), message.fields
        if coding:
            assert coding == "chunked"
            self._chunks(message)
        elif length is not None:
            message.body = self.read(int(length))
        elif to_close:
            message.body = self.read_rest()
        return message

    def read_request(self) -> Message:
        return self.read_body(self.read_head(), to_close=False)

    def read_response(self, method: str = "GET") -> Message:
        interim = []
        while (message := self.read_head()).status < 200 and message.status != 101:
            interim.append(message)
        message.interim = interim
        if method == "HEAD" or message.status in (101, 204, 304):
            return message
        return self.read_body(message, to_close=True)

    def __enter__(self) -> "Wire":
        return self

    def __exit__(self, *_: object) -> None:
        self.close()


def get(path: str = "/", *lines: str, version: str = "1.1", method: str = "GET") -> bytes:
    """Build a request without a body. `lines` are header lines."""
    host = [] if any(line.lower().startswith("host:") for line in lines) else ["Host: a.test"]
    return "\r\n".join([f"{method} {path} HTTP/{version}", *host, *lines, "", ""]).encode("latin-1")


def build_response(body: bytes = b"ok", *lines: str, status: str = "200 OK") -> bytes:
    """Build a response with a Content-Length header. `lines` are additional header lines."""
    head = [f"HTTP/1.1 {status}", f"Content-Length: {len(body)}", *lines, "", ""]
    return "\r\n".join(head).encode("latin-1") + body
