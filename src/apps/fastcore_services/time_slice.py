"""Cooperative scheduling: a connection yields to the others after it has used the worker for a short time."""

import time

import gevent

SLICE_SECONDS = 0.002


def yield_to_loop() -> None:
    """Let the event loop poll its sockets once. `gevent.sleep(0)` can return 50 times before it does."""
    gevent.sleep(1e-6)


class TimeSlice:
    """The time that one connection has used since it last yielded.

    It accumulates across frames, because one read can deliver thousands of them.
    """

    __slots__ = ("_used",)

    def __init__(self) -> None:
        self._used = 0.0

    @property
    def is_used_up(self) -> bool:
        return self._used >= SLICE_SECONDS

    def charge(self, began: float) -> None:
        """Add the time since `began`, a value of `time.monotonic()`."""
        self._used += time.monotonic() - began

    def yield_if_used_up(self) -> None:
        """Let the event loop serve other connections, and start a new slice. Must be called from a greenlet."""
        if self.is_used_up:
            yield_to_loop()
            self._used = 0.0
