"""Cooperative time slicing for long-running work on the gevent hub."""

import contextlib
import time

import gevent.hub

# After the event loop has been busy, the next slice lasts this fraction of that time, up to STRETCHED_SECONDS_MAX.
BUSY_FRACTION = 0.25
STRETCHED_SECONDS_MAX = 0.001


class TimeSlicer:
    """A callable that yields to the event loop once `seconds` have passed. Call it between steps of long work.

    Slices grow with the loop's own iterations, so that even very short ones finish the work on a saturated worker.
    """

    def __init__(self, seconds: float) -> None:
        self._seconds = seconds
        self._seconds_min = seconds
        self._hub = gevent.get_hub()
        self._started = time.perf_counter()

    def begin(self) -> None:
        """Start a new time slice. Call it when the work starts or resumes after a wait."""
        self._started = time.perf_counter()

    def __call__(self) -> None:
        now = time.perf_counter()
        if now - self._started > self._seconds:
            # Yield with a zero-length timer, so that pending I/O is handled. gevent.sleep(0) would resume before the
            # event loop has polled its sockets.
            with contextlib.closing(self._hub.loop.timer(0)) as timer:
                self._hub.wait(timer)
            self.begin()
            # `begin` has just reset `_started`, so this is how long the other greenlets ran. The busier they are, the
            # longer the next slice is, so that they cannot starve this work.
            others_seconds = self._started - now
            stretched = min(others_seconds * BUSY_FRACTION, STRETCHED_SECONDS_MAX)
            self._seconds = max(self._seconds_min, stretched)
