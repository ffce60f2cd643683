"""A stream's stored form, and how a batch of events changes it.

A stream is a sequence of server-sent events, stored as bytes. A position in it is an epoch and a byte offset. The bytes
of an epoch never change. They are cut into pages of equal size, and the incomplete last page is part of the stream's
record. A write thus takes effect with the replacement of one value, so a crash cannot apply half of it.

A stream has one writer at a time, such as an attempt of a job. A writer starts a new epoch, and fences off those with
lower attempt numbers. It numbers its events, so that a repeated batch adds nothing. It also keeps them, and sends them
again if the server has lost any, so a stream that has its end has all its events.
"""

from typing import Annotated, NamedTuple

import msgspec
from msgspec import Meta, Struct

from fastcore_services.realtime.core import server_sent_events as sse
from fastcore_services.realtime.core.server_sent_events import Outcome

PAGE_BYTES = 1024  # Each write copies half a page on average.
VERSION_BYTES = 8
GONE_EVENT = sse.format_event("", sse.GONE)
RESET_EVENT = sse.format_event("", "reset")

Count = Annotated[int, Meta(ge=0, le=(1 << 63) - 1)]
Name = Annotated[str, Meta(max_length=255)]


class NamedEvent(Struct, frozen=True, forbid_unknown_fields=True):
    event: str
    data: str = ""


class Batch(Struct, frozen=True, forbid_unknown_fields=True, gc=False):
    """The next events of a stream's writer."""

    name: Name
    events: list[str | NamedEvent] = []
    job: Name = ""
    """For the stream of a job, the ID of the job whose end also ends the stream. It is usually `name`."""
    created_at: Annotated[str, Meta(max_length=40)] = ""
    """That job's time of creation, as the task queue reports it. It tells the job from a later one with the same ID."""
    attempt: Count = 0
    """The writer's number."""
    start: Count = 0
    """The number of events that this writer has sent before these."""
    outcome: Outcome | None = None
    """Ends the stream."""

    @property
    def key(self) -> str:
        return stream_key("job" if self.job else "named", self.name)


class Receipt(Struct, omit_defaults=True, gc=False):
    """The reply to a batch."""

    next: int | None = None
    """The `start` of the writer's next batch. A lower one than before asks the writer to send its events again."""
    refused: str = ""
    """Why this writer must stop."""


class State(Struct, array_like=True, gc=False):
    """A stream's record."""

    epoch: str
    attempt: int
    job: str = ""
    created_at: str = ""
    length: int = 0
    tail: bytes = b""
    """The last `length % PAGE_BYTES` bytes."""
    event_count: int = 0
    """The number of events that the writer has sent."""
    outcome: Outcome | None = None
    is_complete: bool = True
    """Whether the stream has no `gone` event."""
    is_full: bool = False
    expires_at: float = 0.0
    """In Unix time."""


class Append(NamedTuple):
    """What a batch adds to a stream."""

    state: State
    """The state afterwards."""
    events: bytes
    pages: bytes
    """The pages that the events complete. They end where `state.tail` begins."""
    starts_epoch: bool

    @property
    def first_page(self) -> int:
        return (self.state.length - len(self.pages)) // PAGE_BYTES


_encode = msgspec.msgpack.Encoder().encode
_decode = msgspec.msgpack.Decoder(State).decode


def stream_key(kind: str, name: str) -> str:
    """Return the name under which a stream is stored. A named stream can thus never be taken for a job's."""
    return f"{kind}:{name}"


def encode_record(state: State, version: bytes) -> bytes:
    """Encode a record. `version` has VERSION_BYTES, and must differ from the stream's earlier versions."""
    return version + _encode(state)


def decode_record(record: bytes | None, now: float) -> State | None:
    """Return the state in a record, or None if there is no record or it has expired."""
    if record is None:
        return None
    state = _decode(record[VERSION_BYTES:])
    return state if state.expires_at > now else None


def apply_batch(state: State | None, batch: Batch, new_epoch: str, bytes_max: int) -> tuple[Receipt, Append | None]:
    """Return the reply to a batch, and what must be stored before it is sent. This may modify `state`."""
    if state is not None and batch.attempt < state.attempt:
        return Receipt(refused="a later writer has taken over the stream"), None
    starts_epoch = state is None or batch.attempt > state.attempt
    if state is None or starts_epoch:
        state = State(new_epoch, batch.attempt)
    if state.event_count < batch.start:
        return Receipt(state.event_count), None
    new_events = batch.events[state.event_count - batch.start :]
    if state.outcome is not None:
        return Receipt(refused="the stream has ended") if new_events else Receipt(state.event_count), None
    try:
        events = _format_events(state, new_events, bytes_max)
    except ValueError as error:
        return Receipt(refused=str(error)), None
    state.event_count += len(new_events)
    state.job = batch.job
    state.created_at = batch.created_at
    unpaged = state.tail + events
    paged_bytes = len(unpaged) - len(unpaged) % PAGE_BYTES
    state.tail = unpaged[paged_bytes:]
    state.length += len(events)
    state.outcome = batch.outcome
    return Receipt(state.event_count), Append(state, events, unpaged[:paged_bytes], starts_epoch)


def _format_events(state: State, events: list[str | NamedEvent], bytes_max: int) -> bytes:
    """Return the events that fit into the stream, and one `gone` event for all others. Raises ValueError."""
    formatted = []
    room = bytes_max - state.length
    for event in () if state.is_full else events:
        if isinstance(event, str):
            text = sse.format_event(event)
        elif sse.is_valid_name(event.event):
            text = sse.format_event(event.data, event.event)
            state.is_complete &= event.event != sse.GONE
        else:
            raise ValueError(f"{event.event[:200]!r} cannot be the name of an event")
        room -= len(text)
        if room < 0:
            state.is_full = True
            state.is_complete = False
            formatted.append(GONE_EVENT)
            break
        formatted.append(text)
    return b"".join(formatted)
