"""Parses the broker's replies: the simple strings, errors and bulk strings of RESP2."""

from typing import Any

from fastcore_client.errors import RejectedError

LINE_MAX = 1 << 20
BULK_MAX = 1 << 30

PENDING: Any = object()
"""Stands for a reply that has not arrived yet."""


class ProtocolError(Exception):
    """The received bytes are not a reply."""


class ReplyReader:
    def __init__(self) -> None:
        self._buffer = bytearray()

    def feed(self, data: bytes) -> None:
        self._buffer += data

    def next_reply(self) -> Any:
        """Return bytes, None, a RejectedError, or PENDING if the reply is incomplete. Raises ProtocolError."""
        buffer = self._buffer
        if not buffer:
            return PENDING
        type_byte = buffer[0]
        end = buffer.find(b"\r\n", 0, LINE_MAX)
        if type_byte not in b"+-$" or (end < 0 and len(buffer) >= LINE_MAX):
            raise ProtocolError(f"a reply must be a line that starts with +, - or $, not {bytes(buffer[:40])!r}")
        if end < 0:
            return PENDING
        line = bytes(buffer[1:end])
        reply: Any = line
        if type_byte in b"-":
            reply = RejectedError.from_reply(line.decode("utf-8", "replace"))
        elif type_byte in b"$" and line == b"-1":  # The null bulk string.
            reply = None
        elif type_byte in b"$":
            # The line has the length of a bulk string, which follows it. `end` moves to the end of that string.
            # The digits are counted first, because `int` refuses very long numbers.
            if not (line.isdigit() and len(line) <= 10 and int(line) <= BULK_MAX):
                raise ProtocolError(f"the length of a bulk string must be from 0 to {BULK_MAX}, not {line[:40]!r}")
            start = end + 2
            end = start + int(line)
            if len(buffer) < end + 2:
                return PENDING
            if not buffer.startswith(b"\r\n", end):
                raise ProtocolError("a bulk string must end with CRLF")
            reply = bytes(buffer[start:end])
        del buffer[: end + 2]
        return reply
