"""The admin endpoint from which the console's job page polls a job's stream."""

import time

import falcon
import msgspec
from msgspec import Struct

from fastcore_services.common.control.inputs import Parameter
from fastcore_services.common.control.openapi import Endpoint
from fastcore_services.realtime.control.queries import Workers
from fastcore_services.realtime.core import server_sent_events as sse
from fastcore_services.realtime.core.server_sent_events import TERMINATOR, Outcome
from fastcore_services.realtime.core.stream_log import decode_record, stream_key
from fastcore_services.realtime.streams.stored_events import read_events


class StreamEvent(Struct):
    event: str
    data: str


class StreamPart(Struct, kw_only=True):
    """The next events of a stream."""

    events: list[StreamEvent]
    """A `reset` event withdraws all earlier ones."""
    after: str
    """The `after` of the next request."""
    more: bool
    """Whether further events are already stored."""
    outcome: Outcome | None
    """Set if these are the last events, and the stream's writer has ended it."""
    complete: bool
    """False if events are missing from the stream."""


class StreamViews:
    def __init__(self, workers: Workers):
        self._workers = workers
        self.endpoints = (
            Endpoint(
                "/jobs/{jid}/stream",
                "Return the next events of a job's stream, without waiting for new ones.",
                self.show,
                schema=StreamPart,
                query={"after": Parameter("The `after` of the previous response; omit it to start", str, "")},
                errors={404: "The job has no stream, or it has expired"},
            ),
        )

    def show(self, req: falcon.Request, resp: falcon.Response, jid: str, after: str) -> None:
        store = self._workers.node.engine.streams
        position = sse.read_id(after)
        key = stream_key("job", jid)
        state, stored = read_events(store, key, position, lambda record: decode_record(record, time.time()))
        if state is None:
            raise falcon.HTTPNotFound(description=f"the job {jid!r} has no stream")
        if stored is None:
            events = [StreamEvent("reset", "")]
            offset = 0
        else:
            events = [_parse_event(text) for text in stored.split(TERMINATOR)[:-1]]
            offset = len(stored) + (position.offset if position else 0)
        has_more = offset < state.length
        part = StreamPart(
            events=events,
            after=f"{state.epoch}-{offset}",
            more=has_more,
            outcome=None if has_more else state.outcome,
            complete=state.is_complete,
        )
        resp.data = msgspec.json.encode(part)


def _parse_event(text: bytes) -> StreamEvent:
    """Reverse `format_event`. The text lacks its terminator."""
    lines = text.decode().split("\n")
    name = lines.pop(0).removeprefix("event: ") if lines[0].startswith("event: ") else "message"
    return StreamEvent(name, "\n".join(line.removeprefix("data: ") for line in lines))
