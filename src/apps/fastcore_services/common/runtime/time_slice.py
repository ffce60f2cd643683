"""Cooperative scheduling: long work yields to other connections after it has used the worker for a short time.

Work that a client waits for yields for one poll of the sockets. Periodic work has time, so it steps aside for longer.
"""

import contextlib
import itertools
import time
from collections.abc import Iterable, Iterator
from contextvars import ContextVar

import gevent

SLICE_SECONDS = 0.002
STEPS_PER_CLOCK_READ = 64
PACED_ITEMS = 16
PERIODIC_SLICE_SECONDS = 0.0005
# A proxied request needs several polls. If periodic work resumed after each, the request would wait for several slices.
PERIODIC_PAUSE_SECONDS = 0.001


def yield_to_loop() -> None:
    """Yield to the event loop and let it poll its sockets. `gevent.sleep(0)` is not enough, as it may skip the poll."""
    gevent.sleep(1e-6)


class TimeSlice:
    """Tracks how long one connection's handler has run since it last yielded to the event loop.

    The time accumulates across protocol frames, because one read can deliver thousands of them.
    """

    __slots__ = ("_used",)

    def __init__(self) -> None:
        self._used = 0.0

    @property
    def is_used_up(self) -> bool:
        return self._used >= SLICE_SECONDS

    def charge(self, began: float) -> None:
        """Add the time elapsed since `began` to the time that the handler has run without yielding to the event loop.

        `began` is a value of `time.monotonic()`.
        """
        self._used += time.monotonic() - began

    def restart(self) -> None:
        """Start a new slice, because the handler has let the event loop run by waiting for something else."""
        self._used = 0.0

    def yield_if_used_up(self) -> None:
        """If the time slice is used up, yield to the event loop and start a new slice. Call this from a greenlet."""
        if self.is_used_up:
            yield_to_loop()
            self._used = 0.0


_steps = itertools.count(1)
_slice_end = 0.0
# Each greenlet has its own value, which is None outside of a `periodic` block.
_periodic_slice_end: ContextVar[float | None] = ContextVar("periodic_slice_end", default=None)


@contextlib.contextmanager
def periodic() -> Iterator[None]:
    """Mark one round of periodic work in this greenlet, such as a sample of the metrics or the reply to a poll.

    Within the block, `checkpoint` pauses after each short slice. Work that fits into one slice never pauses.
    """
    token = _periodic_slice_end.set(time.monotonic() + PERIODIC_SLICE_SECONDS)
    try:
        yield
    finally:
        _periodic_slice_end.reset(token)


def checkpoint() -> None:
    """Mark one step of a long computation, and let the event loop run if the current time slice is used up.

    Does nothing in a callback of the event loop, which cannot yield: callers must bound the work that they do there.
    """
    global _slice_end
    periodic_slice_end = _periodic_slice_end.get()
    if periodic_slice_end is not None:
        if time.monotonic() >= periodic_slice_end:
            gevent.sleep(PERIODIC_PAUSE_SECONDS)
            _periodic_slice_end.set(time.monotonic() + PERIODIC_SLICE_SECONDS)
        return
    is_clock_read_due = next(_steps) % STEPS_PER_CLOCK_READ == 0
    if is_clock_read_due and time.monotonic() >= _slice_end:
        if gevent.getcurrent() is not gevent.get_hub():
            yield_to_loop()
        _slice_end = time.monotonic() + SLICE_SECONDS


def in_chunks[Item](items: list[Item], size: int) -> Iterator[list[Item]]:
    """Split `items` into chunks of `size`, and let the event loop run between them whenever a time slice is used up."""
    time_slice = TimeSlice()
    for begin in range(0, len(items), size):
        time_slice.yield_if_used_up()
        began = time.monotonic()
        yield items[begin : begin + size]
        time_slice.charge(began)


def paced[Item](items: list[Item]) -> Iterable[Item]:
    """Iterate over `items`, and let the event loop run after every few of them if a time slice is used up."""
    return items if len(items) <= PACED_ITEMS else itertools.chain.from_iterable(in_chunks(items, PACED_ITEMS))
