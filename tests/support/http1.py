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
    """Header or trailer fields in their order; names as they were written."""

    def all(self, name: str) -> list[str]:
        return [value for key, value in self if key.lower() == name.lower()]

    def get(self, name: str) -> str | None:
        """The value of a field that must not come twice."""
        values = self.all(name)
        assert len(values) <= 1, f"{name} came {len(values)} times: {values}"
        return values[0] if values else None


@dataclass
class Message:
    """A request or an answer as it stood on the wire."""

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


class EndOfStream(AssertionError):
    """The peer closed where bytes were expected; `got` had come by then."""

    def __init__(self, got: bytes):
        super().__init__(f"closed after {got!r}")
        self.got = got


class Wire:
    """A socket with a buffer and a record of every byte that came."""

    def __init__(self, sock: socket.socket):
        self.sock = sock
        self.sock.settimeout(SECONDS)
        self.sock.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)  # pieces go out as they were sent
        self.received = bytearray()
        self._used = 0

    def send(self, data: bytes) -> None:
        self.sock.sendall(data)

    def _more(self) -> bool:
        data = self.sock.recv(1 << 20)
        self.received += data
        return bool(data)

    def read(self, n: int) -> bytes:
        while len(self.received) - self._used < n:
            if not self._more():
                raise EndOfStream(bytes(self.received[self._used :]))
        self._used += n
        return bytes(self.received[self._used - n : self._used])

    def forget(self) -> None:
        """Drops the record of what was read: for wires that go on for long."""
        del self.received[: self._used]
        self._used = 0

    def read_until(self, mark: bytes) -> bytes:
        while (at := self.received.find(mark, self._used)) < 0:
            if not self._more():
                raise EndOfStream(bytes(self.received[self._used :]))
        return self.read(at + len(mark) - self._used)

    def read_rest(self) -> bytes:
        """Everything up to the peer's FIN."""
        while self._more():
            pass
        return self.read(len(self.received) - self._used)

    def pending(self) -> bytes:
        """What came and was not read yet, without waiting."""
        self.sock.setblocking(False)
        with contextlib.suppress(BlockingIOError, ConnectionResetError):
            while self._more():
                pass
        self.sock.settimeout(SECONDS)
        return bytes(self.received[self._used :])

    def ended(self) -> bool:
        """Waits for the end of the connection; true when nothing but the end came."""
        try:
            return self.read_rest() == b""
        except ConnectionResetError:
            return len(self.received) == self._used

    def was_reset(self) -> bool:
        """Waits for the end; true when it was a reset."""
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
        coding, length = message["transfer-encoding"], message["content-length"]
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
    """A request without a body."""
    host = [] if any(line.lower().startswith("host:") for line in lines) else ["Host: a.test"]
    return "\r\n".join([f"{method} {path} HTTP/{version}", *host, *lines, "", ""]).encode("latin-1")


def answer(body: bytes = b"ok", *lines: str, status: str = "200 OK") -> bytes:
    head = [f"HTTP/1.1 {status}", f"Content-Length: {len(body)}", *lines, "", ""]
    return "\r\n".join(head).encode("latin-1") + body
