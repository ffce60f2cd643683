"""Delivers one stream to this worker's readers of it."""

import time
from collections import defaultdict
from collections.abc import Callable

import gevent

from fastcore_services.common.runtime.time_slice import paced
from fastcore_services.realtime.core import server_sent_events as sse
from fastcore_services.realtime.core.publications import Position
from fastcore_services.realtime.core.server_sent_events import Outcome
from fastcore_services.realtime.core.stream_log import GONE_EVENT, RESET_EVENT, State, decode_record
from fastcore_services.realtime.engine.base import EngineError
from fastcore_services.realtime.engine.streams import StreamStore
from fastcore_services.realtime.streams.reader import CONGESTION_SECONDS, Reader
from fastcore_services.realtime.streams.stored_events import read_events
from fastcore_services.realtime.streams.updates import Update, decode_update

RETRY_SECONDS = 0.5
INLINE_READERS_MAX = 256  # More readers of one stream are served by a greenlet, which can yield to other clients.


class StreamReader(Reader):
    __slots__ = ("follower", "is_behind", "knows_absence", "position")

    def __init__(self, follower: Follower, position: Position | None):
        self.follower = follower
        self.position = position
        """The end of what the client has been sent, or None if that is nothing."""
        self.is_behind = True
        self.knows_absence = False

    def send(self, text: bytes, position: Position) -> None:
        """Send the events that end at `position`."""
        # A client without a position may have text nevertheless. htmx, for one, reconnects with a new EventSource.
        if self.position is None:
            text = sse.with_id(RESET_EVENT, Position(0, position.epoch)) + text
            self.knows_absence = False
        self.position = position
        if text:
            self.client.send(text)

    def report_absence(self) -> None:
        self.knows_absence = True
        self.client.send(GONE_EVENT)

    def end(self, outcome: Outcome, is_complete: bool) -> None:
        self.client.send(sse.end_event(outcome, is_complete))
        self.client.close()

    def closed(self, code: int) -> None:
        self.follower.remove(self)


class Follower:
    """Sends each reader the events after its position, exactly once and in order.

    A reader that is up to date gets the events in each update. Any other is *behind*, and one greenlet serves it from
    the store, as fast as it reads. So no events are queued for a reader, and a lost update only causes a delay.

    Args:
        on_unused: Called when the last reader has gone.
    """

    __slots__ = (
        "_is_catching_up",
        "_on_unused",
        "_store",
        "_update_count",
        "key",
        "outdated_epoch",
        "readers",
        "updated_at",
    )

    def __init__(self, key: str, store: StreamStore, on_unused: Callable[[Follower], None]):
        self.key = key
        self.readers: set[StreamReader] = set()
        self.updated_at = time.monotonic()
        self.outdated_epoch = ""
        """The epoch that an earlier job with the same ID has left. It counts as absent."""
        self._store = store
        self._on_unused = on_unused
        self._update_count = 0
        self._is_catching_up = False

    def add(self, reader: StreamReader) -> None:
        self.readers.add(reader)
        self._start_catching_up()

    def remove(self, reader: StreamReader) -> None:
        self.readers.discard(reader)
        if not self.readers:
            self._on_unused(self)

    def state_in(self, record: bytes | None) -> State | None:
        """Return the state in the stream's record, or None if the stream is absent."""
        state = decode_record(record, time.time())
        return None if state is None or state.epoch == self.outdated_epoch else state

    def on_update(self, message: bytes) -> None:
        """Pass an update to the readers that it fits, and let the others catch up. This never blocks."""
        self._update_count += 1
        self.updated_at = time.monotonic()
        update = decode_update(message)
        if update.events is None or len(self.readers) > INLINE_READERS_MAX:
            self._mark_behind(list(self.readers))
        else:
            self._deliver(update, update.events)

    def _deliver(self, update: Update, events: bytes) -> None:
        start = Position(update.start, update.epoch)
        end = Position(update.start + len(events), update.epoch)
        text = sse.number_events(events, start)
        for reader in list(self.readers):
            is_at_start = reader.position == start or (reader.position is None and not start.offset)
            if reader.is_behind or not is_at_start or reader.is_congested:
                self._mark_behind([reader])
                continue
            reader.send(text, end)
            if update.outcome is not None:
                reader.end(update.outcome, update.is_complete)

    def compare(self, state: State) -> None:
        """Let the readers catch up that have missed an update."""
        end = Position(state.length, state.epoch)
        behind = [reader for reader in self.readers if reader.position != end or state.outcome is not None]
        self._mark_behind(behind)

    def abandon(self, readers: list[StreamReader], outcome: Outcome, is_absent: bool) -> None:
        """End the readers' responses, although the stream's writer has not ended it. Its last events may be missing."""
        for reader in readers:
            if is_absent and reader.position is not None:
                reader.client.send(GONE_EVENT)
            reader.end(outcome, is_complete=False)

    # --- reading from the store ---

    def _mark_behind(self, readers: list[StreamReader]) -> None:
        for reader in readers:
            reader.is_behind = True
        if readers:
            self._start_catching_up()

    def _start_catching_up(self) -> None:
        if not self._is_catching_up:
            self._is_catching_up = True
            gevent.spawn(self._catch_up)

    def _catch_up(self) -> None:
        """Serve the readers that are behind until there are none. Those at the same position share each read."""
        try:
            while behind := [reader for reader in self.readers if reader.is_behind and not reader.client.closing]:
                by_position = defaultdict(list)
                for reader in behind:
                    if not reader.is_congested:
                        by_position[reader.position].append(reader)
                try:
                    for position, readers in paced(list(by_position.items())):
                        self._send_stored(position, readers)
                except EngineError:
                    gevent.sleep(RETRY_SECONDS)
                gevent.sleep(1e-3 if by_position else CONGESTION_SECONDS)
        finally:
            self._is_catching_up = False

    def _send_stored(self, position: Position | None, readers: list[StreamReader]) -> None:
        """Send the next stored events to readers that are at `position`."""
        update_count = self._update_count
        state, events = read_events(self._store, self.key, position, self.state_in)
        text = b""
        if state is not None:
            if position is None:
                position = Position(0, state.epoch)
            if events is None:  # The client has text that is not in the stream any more.
                position = Position(0, state.epoch)
                text = sse.with_id(RESET_EVENT, position)
            else:
                text = sse.number_events(events, position)
                position = Position(position.offset + len(events), state.epoch)
        for reader in paced(readers):
            if state is None or position is None:
                has_all = True
            else:
                reader.send(text, position)
                has_all = position.offset == state.length
                if has_all and state.outcome is not None:
                    reader.end(state.outcome, state.is_complete)
            # An update that has arrived since the read has passed this reader by.
            reader.is_behind = not has_all or update_count != self._update_count
