"""Cooperative time slicing for long-running work on the gevent hub."""

import contextlib
import time

import gevent.hub


class TimeSlicer:
    """A callable that yields to the event loop once `seconds` have passed. Call it between steps of long work."""

    def __init__(self, seconds: float) -> None:
        self._seconds = seconds
        self._hub = gevent.get_hub()
        self._started = time.perf_counter()

    def begin(self) -> None:
        """Start a new time slice. Call it when the work starts or resumes after a wait."""
        self._started = time.perf_counter()

    def __call__(self) -> None:
        if time.perf_counter() - self._started > self._seconds:
            # Yield with a zero-length timer, so that pending I/O is handled. gevent.sleep(0) would resume before the
            # event loop has polled its sockets.
            with contextlib.closing(self._hub.loop.timer(0)) as timer:
                self._hub.wait(timer)
            self.begin()
