"""The message that tells the workers with readers of a stream about a write.

It may be lost, or overtaken by the next one. A reader that it does not fit reads from the store instead.
"""

import msgspec

from fastcore_services.realtime.core.server_sent_events import Outcome
from fastcore_services.realtime.core.stream_log import Append

EVENT_BYTES_MAX = 4096  # The message must fit into the smallest ring buffer.


class Update(msgspec.Struct, array_like=True, gc=False):
    epoch: str
    start: int
    """The offset at which the new events begin."""
    events: bytes | None
    """None if they are too long for the message."""
    outcome: Outcome | None
    is_complete: bool


_encode = msgspec.msgpack.Encoder().encode
decode_update = msgspec.msgpack.Decoder(Update).decode


def updates_channel(key: str) -> str:
    """Return the channel of a stream's updates. Clients cannot name it, because it starts with NUL."""
    return "\x00stream " + key


def encode_update(append: Append) -> bytes:
    state = append.state
    start = state.length - len(append.events)
    events = append.events if len(append.events) <= EVENT_BYTES_MAX else None
    return _encode(Update(state.epoch, start, events, state.outcome, state.is_complete))
