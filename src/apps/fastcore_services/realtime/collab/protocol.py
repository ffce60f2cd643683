"""What is said on a connection of y-websocket: the sync, awareness and auth protocols of y-protocols.

Numbers are variable-length (7 bits a byte, the lowest first); bytes and strings have their length before them.
"""

from collections.abc import Iterator, Mapping, Sequence
from typing import Final, NamedTuple

SYNC, AWARENESS, AUTH, QUERY_AWARENESS = range(4)
STEP1, STEP2, UPDATE = range(3)

NUMBER_MAX = 2**53 - 1  # JavaScript's
MESSAGES_MAX = 256  # In one WebSocket message; y-websocket sends one at a time.


class Malformed(ValueError):
    """No message of this protocol."""


class Reader:
    __slots__ = ("_data", "at")

    def __init__(self, data: bytes):
        self._data, self.at = data, 0

    def __bool__(self) -> bool:
        """Is anything left?"""
        return self.at < len(self._data)

    def number(self) -> int:
        data, at, number, shift = self._data, self.at, 0, 0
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
        raise Malformed(f"no number at byte {self.at}")

    def block(self) -> bytes:
        size = self.number()
        begin, end = self.at, self.at + size
        if end > len(self._data):
            raise Malformed(f"{size} bytes are announced at byte {begin}, and {len(self._data) - begin} are there")
        self.at = end
        return self._data[begin:end]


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


# --- documents --------------------------------------------------------------------------------------------------------


def read_state_vector(data: bytes) -> dict[int, int]:
    """How far a document knows each of those who wrote in it."""
    reader = Reader(data)
    return {reader.number(): reader.number() for _ in range(reader.number())}


def only_deletes(update: bytes) -> bool:
    """It begins with the number of those whose insertions it brings."""
    return update[:1] == b"\0"


def lies_within(deletions: bytes, known: Mapping[int, int]) -> bool:
    """deletions: an update without insertions. Does it delete only what a document with this state vector has?"""
    reader = Reader(deletions)
    if reader.number():
        return False
    for _ in range(reader.number()):
        end = known.get(reader.number(), 0)
        for _ in range(reader.number()):
            if reader.number() + reader.number() > end:
                return False
    return True
