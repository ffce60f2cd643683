"""The y-websocket wire format: the sync, awareness and auth protocols of y-protocols.

Integers are varints (7 bits per byte, least significant first). Byte arrays and strings are length-prefixed.
"""

from collections.abc import Iterator, Sequence
from typing import Final, NamedTuple

from fastcore._internal.yjs import MalformedError, Reader, number

SYNC, AWARENESS, AUTH, QUERY_AWARENESS = range(4)
STEP1, STEP2, UPDATE = range(3)

MESSAGES_MAX = 256  # Maximum number of Yjs messages in one WebSocket message. y-websocket sends one at a time.


def block(data: bytes) -> bytes:
    """Prefix `data` with its length as a varint."""
    return number(len(data)) + data


# --- messages ---------------------------------------------------------------------------------------------------------


class Message(NamedTuple):
    """A parsed y-websocket message."""

    kind: int
    step: int
    """For a SYNC message, its subtype: STEP1 (request), STEP2 (response) or UPDATE. 0 for other messages."""
    body: bytes

    @property
    def is_update(self) -> bool:
        return self.kind == SYNC and self.step != STEP1


def read_messages(data: bytes) -> Iterator[Message]:
    """Parse the Yjs messages in one WebSocket message. Raises MalformedError for an invalid one, or too many."""
    reader = Reader(data)
    for _ in range(MESSAGES_MAX):
        if not reader:
            return
        kind = reader.number()
        if kind == SYNC:
            step = reader.number()
            if step > UPDATE:
                raise MalformedError(f"unknown sync message type {step} in the Yjs protocol")
            yield Message(kind, step, reader.block())
        elif kind == AWARENESS:
            yield Message(kind, 0, reader.block())
        elif kind == QUERY_AWARENESS:
            yield Message(kind, 0, b"")
        else:
            raise MalformedError(f"unknown message type {kind} in the Yjs protocol")
    if reader:
        raise MalformedError(
            f"a WebSocket message must not contain more than {MESSAGES_MAX} messages of the Yjs protocol"
        )


def sync_message(step: int, body: bytes) -> bytes:
    """Encode a sync message. `step` is STEP1, STEP2 or UPDATE."""
    return bytes((SYNC, step)) + block(body)


def awareness_message(entries: Sequence[bytes]) -> bytes:
    """Encode an awareness message from encoded entries."""
    return bytes((AWARENESS,)) + block(number(len(entries)) + b"".join(entries))


def permission_denied_message(reason: str) -> bytes:
    """Encode a permission-denied message, which y-websocket logs to the browser console."""
    return bytes((AUTH, 0)) + block(reason.encode())


# An empty awareness update that serves as a keepalive. y-websocket clients disconnect after 30 s without a message, and
# WebSocket Ping frames do not count, because browsers hide them from scripts.
KEEPALIVE: Final = awareness_message(())
