"""Reads RESP2 replies in bounded memory, and formats them as redis-cli does.

`fastcore.resp.Reader` does not fit here: it cannot return the start of a huge reply, and it does not distinguish status
replies from strings.
"""

from collections.abc import Iterator
from dataclasses import dataclass
from typing import IO, Any

from fastcore.resp import ReplyError, SimpleString
from fastcore_services.common.runtime.time_slice import checkpoint
from fastcore_services.kv.control.data_api.quoting import quote

CHUNK_BYTES = 65_536
DEPTH_MAX = 32


@dataclass(frozen=True, slots=True)
class ReplyLimits:
    """How much of the replies to one pipeline is kept."""

    string_bytes: int
    total_bytes: int
    elements: int


class Truncated(bytes):
    """The start of a string that has `size` bytes."""

    size: int


class ReplyParser:
    """Parses replies from `stream`. When they exceed a total limit, it sets `is_exhausted` and reads no further."""

    def __init__(self, stream: IO[bytes], limits: ReplyLimits):
        self._stream = stream
        self._string_bytes = limits.string_bytes
        self._bytes_left = limits.total_bytes
        self._elements_left = limits.elements
        self.is_exhausted = False

    def read(self, depth: int = 0) -> Any:
        """Return the next reply, which is incomplete if `is_exhausted` is then set. Raises OSError."""
        line = self._stream.readline(CHUNK_BYTES)
        if not line:
            raise ConnectionResetError("the node closed the connection")
        kind = line[:1]
        text = line[1:].removesuffix(b"\r\n")
        self.is_exhausted = not line.endswith(b"\n")
        self._bytes_left -= len(line)
        self._elements_left -= 1
        checkpoint()
        if kind == b"+":
            return SimpleString(text)
        if kind == b"-":
            return ReplyError(text.decode(errors="replace"))
        if kind not in b":$*" or not text.removeprefix(b"-").isdigit():
            raise ConnectionError("the node sent an invalid reply")
        number = int(text)
        if kind == b":":
            return number
        if number < 0:
            return None
        return self._read_string(number) if kind == b"$" else self._read_array(number, depth)

    def _read_array(self, length: int, depth: int) -> list[Any]:
        items: list[Any] = []
        while len(items) < length and not self.is_exhausted:
            if self._bytes_left <= 0 or self._elements_left <= 0 or depth == DEPTH_MAX:
                self.is_exhausted = True
            else:
                items.append(self.read(depth + 1))
        return items

    def _read_string(self, size: int) -> bytes:
        data = self._stream.read(min(size, self._string_bytes))
        self._bytes_left -= len(data)
        unread = size + 2 - len(data)
        while unread:
            if not (skipped := len(self._stream.read(min(unread, CHUNK_BYTES)))):
                raise ConnectionResetError("the node closed the connection")
            unread -= skipped
            checkpoint()
        if len(data) == size:
            return data
        start = Truncated(data)
        start.size = size
        return start


def format_reply(reply: Any, is_text: bool = False) -> str:
    """Return `reply` as redis-cli prints it on a terminal. `is_text` prints a string without quotes, as for INFO."""
    if is_text and isinstance(reply, bytes):
        return reply.decode(errors="replace").replace("\r\n", "\n").rstrip("\n") + _omitted(reply)
    return "\n".join(_format_lines(reply))


def _omitted(data: bytes) -> str:
    count = data.size - len(data) if isinstance(data, Truncated) else 0
    return f" ({count:,} more {'byte' if count == 1 else 'bytes'})" if count else ""


def _format_lines(reply: Any) -> Iterator[str]:
    checkpoint()
    if isinstance(reply, list) and reply:
        width = len(str(len(reply)))
        for number, item in enumerate(reply, 1):
            for index, line in enumerate(_format_lines(item)):
                yield (" " * (width + 2) if index else f"{number:{width}}) ") + line
    elif isinstance(reply, list):
        yield "(empty array)"
    elif isinstance(reply, SimpleString):
        yield reply.decode(errors="replace")
    elif isinstance(reply, bytes):
        yield quote(reply) + _omitted(reply)
    elif isinstance(reply, ReplyError):
        yield f"(error) {reply}"
    else:
        yield "(nil)" if reply is None else f"(integer) {reply}"
