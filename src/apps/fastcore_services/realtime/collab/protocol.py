"""What is said on a connection of y-websocket: the sync, awareness and auth protocols of y-protocols.

Numbers are variable-length (7 bits a byte, the lowest first); bytes and strings have their length before them.
"""

from collections.abc import Iterator, Sequence
from typing import Final, NamedTuple

SYNC, AWARENESS, AUTH, QUERY_AWARENESS = range(4)
STEP1, STEP2, UPDATE = range(3)

NUMBER_MAX = 2**53 - 1  # JavaScript's
CLOCK_MAX = 2**32 - 1  # Yrs, the Rust port of Yjs, has 32-bit clocks.
CLIENTS_MAX = 100_000  # Client IDs in one document or update.
MESSAGES_MAX = 256  # In one WebSocket message; y-websocket sends one at a time.


class Malformed(ValueError):
    """A message, update or awareness state is invalid."""


class Reader:
    """A cursor in lib0's encoding. Every method raises Malformed for invalid or truncated input."""

    __slots__ = ("at", "data")

    def __init__(self, data: bytes):
        self.data, self.at = data, 0

    def __bool__(self) -> bool:
        """Return whether any input remains."""
        return self.at < len(self.data)

    def byte(self) -> int:
        if self.at >= len(self.data):
            raise Malformed(f"unexpected end at byte {self.at}")
        self.at += 1
        return self.data[self.at - 1]

    def number(self) -> int:
        data, at, number, shift = self.data, self.at, 0, 0
        while at < len(data):
            byte = data[at]
            at += 1
            number |= (byte & 127) << shift
            if byte < 128:
                if number > NUMBER_MAX:
                    break
                self.at = at
                return number
            shift += 7
            if shift > 56:
                break
        raise Malformed(f"invalid number at byte {self.at}")

    def count(self, limit: int, items: str) -> int:
        count = self.number()
        if count > limit:
            raise Malformed(f"a message must not list more than {limit} {items}")
        return count

    def take(self, size: int) -> bytes:
        begin, end = self.at, self.at + size
        if end > len(self.data):
            raise Malformed(f"expected {size} bytes at byte {begin}, but only {len(self.data) - begin} remain")
        self.at = end
        return self.data[begin:end]

    def block(self) -> bytes:
        return self.take(self.number())

    def text(self) -> str:
        try:
            return self.block().decode()
        except UnicodeDecodeError:
            raise Malformed(f"the string before byte {self.at} must be valid UTF-8") from None

    def since(self, start: int) -> bytes:
        """Return the input from `start` up to the cursor."""
        return self.data[start : self.at]

    def finish(self) -> None:
        if self:
            raise Malformed(f"unexpected data after byte {self.at}")


def number(value: int) -> bytes:
    written = bytearray()
    while value > 127:
        written.append(value & 127 | 128)
        value >>= 7
    written.append(value)
    return bytes(written)


def block(data: bytes) -> bytes:
    return number(len(data)) + data


# --- messages ---------------------------------------------------------------------------------------------------------


class Message(NamedTuple):
    kind: int
    step: int
    """Of SYNC; else 0."""
    body: bytes


def read_messages(data: bytes) -> Iterator[Message]:
    """Parse the messages in one WebSocket message. Raises Malformed for an unknown type, or more than MESSAGES_MAX."""
    reader = Reader(data)
    for _ in range(MESSAGES_MAX):
        if not reader:
            return
        kind = reader.number()
        if kind == SYNC:
            step = reader.number()
            if step > UPDATE:
                raise Malformed(f"no step {step} in the sync protocol")
            yield Message(kind, step, reader.block())
        elif kind == AWARENESS:
            yield Message(kind, 0, reader.block())
        elif kind == QUERY_AWARENESS:
            yield Message(kind, 0, b"")
        else:
            raise Malformed(f"no message has type {kind}")
    if reader:
        raise Malformed(f"a WebSocket message must not contain more than {MESSAGES_MAX} messages")


def sync_message(step: int, body: bytes) -> bytes:
    return bytes((SYNC, step)) + block(body)


def awareness_message(entries: Sequence[bytes]) -> bytes:
    return bytes((AWARENESS,)) + block(number(len(entries)) + b"".join(entries))


def denial(reason: str) -> bytes:
    """y-websocket shows it in the browser's console."""
    return bytes((AUTH, 0)) + block(reason.encode())


#: Editors take a connection on which nothing comes for 30 s for dead, and cannot see a Ping frame.
LIFE_SIGN: Final = awareness_message(())
