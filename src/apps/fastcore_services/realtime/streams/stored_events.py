"""Reads whole events from the pages of a stored stream."""

from collections.abc import Callable

from fastcore_services.realtime.core.publications import Position
from fastcore_services.realtime.core.server_sent_events import TERMINATOR
from fastcore_services.realtime.core.stream_log import PAGE_BYTES, State
from fastcore_services.realtime.engine.base import EngineError
from fastcore_services.realtime.engine.streams import StreamStore

READ_PAGES = 32


def read_events(
    store: StreamStore, key: str, position: Position | None, state_in: Callable[[bytes | None], State | None]
) -> tuple[State | None, bytes | None]:
    """Return a stream's state, and some whole events after `position`, or None if that is not in the stream.

    Args:
        state_in: Returns the state in the stream's record, or None if the stream counts as absent.

    Raises:
        EngineError: The store has failed.
    """
    offset = 0 if position is None else position.offset
    # The bytes before the offset show whether an event ends there.
    first_page = max(0, offset - len(TERMINATOR)) // PAGE_BYTES
    begin = offset - first_page * PAGE_BYTES
    count = READ_PAGES
    while True:
        record, stored = store.read(key, first_page, count)
        state = state_in(record)
        if state is None:
            return None, None
        if (position is not None and position.epoch != state.epoch) or offset > state.length:
            return state, None
        reaches_tail = first_page * PAGE_BYTES + len(stored) + len(state.tail) == state.length
        if reaches_tail:
            stored += state.tail
        elif len(stored) < count * PAGE_BYTES:
            raise EngineError(f"a page of the stream {key!r} is missing")
        if offset and not stored.endswith(TERMINATOR, 0, begin):
            return state, None
        events, terminator, _ = stored[begin:].rpartition(TERMINATOR)
        if terminator or reaches_tail:
            return state, events + terminator
        count *= 4  # The next event is longer than these pages.
