"""Reads RESP2 replies in bounded memory.

`fastcore.resp.Reader` does not fit here: it cannot return the start of a huge reply.
"""

from dataclasses import dataclass
from typing import IO, Any

from fastcore.resp import ReplyError
from fastcore_services.common.runtime.time_slice import checkpoint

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
        # A line without its end is longer than CHUNK_BYTES, so the rest of the stream cannot be parsed.
        self.is_exhausted = not line.endswith(b"\n")
        self._bytes_left -= len(line)
        self._elements_left -= 1
        checkpoint()
        if kind == b"+":
            return text
        if kind == b"-":
            return ReplyError(text.decode(errors="replace"))
        if kind not in b":$*" or not text.removeprefix(b"-").isdigit():
            raise ConnectionError("the node sent an invalid reply")
        number = int(text)
        if kind == b":":
            return number
        if number < 0:  # In RESP, a negative length means null.
            return None
        return self._read_string(number) if kind == b"$" else self._read_array(number, depth)

    def _read_array(self, length: int, depth: int) -> list[Any]:
        """Read the `length` elements of an array, or stop early and set `is_exhausted` when a limit is reached."""
        items: list[Any] = []
        while len(items) < length and not self.is_exhausted:
            if self._bytes_left <= 0 or self._elements_left <= 0 or depth == DEPTH_MAX:
                self.is_exhausted = True
            else:
                items.append(self.read(depth + 1))
        return items

    def _read_string(self, size: int) -> bytes:
        """Read a bulk string of `size` bytes. Only the start of a long one is kept, as a `Truncated`."""
        data = self._stream.read(min(size, self._string_bytes))
        self._bytes_left -= len(data)
        unread = size + len(b"\r\n") - len(data)
        while unread:
            skipped = len(self._stream.read(min(unread, CHUNK_BYTES)))
            if not skipped:
                raise ConnectionResetError("the node closed the connection")
            unread -= skipped
            checkpoint()
        if len(data) == size:
            return data
        start = Truncated(data)
        start.size = size
        return start
