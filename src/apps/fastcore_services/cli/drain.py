"""Lets an execution that has been replaced finish its work beside its successor."""

import logging
import time
from collections.abc import Callable

from fastcore_services.cli.child_process import Run

DRAIN_SECONDS = 3600.0  # How long streams, background tasks and jobs may continue after a reload.
# New work can still arrive just after the switch, so one moment without any is not enough.
QUIET_SECONDS = 3.0

log = logging.getLogger("fastcore")


class Drain:
    """Sends TERM to `run` once it is idle, and kills it if it has not ended after DRAIN_SECONDS.

    Args:
        stop_seconds: How long before it is killed even a busy process gets TERM.
        is_busy: Without it, the process gets TERM at once.
    """

    def __init__(self, name: str, run: Run, stop_seconds: float, is_busy: Callable[[], bool] | None):
        self.run = run
        self._name = name
        self._stop_seconds = stop_seconds
        self._is_busy = is_busy  # This becomes None when the process gets TERM.
        self._busy_at = time.monotonic()
        self._kill_at = time.monotonic() + DRAIN_SECONDS

    def hurry(self) -> None:
        """Leave the process no more than `stop_seconds`."""
        self._kill_at = min(self._kill_at, time.monotonic() + self._stop_seconds)

    def advance(self) -> bool:
        """Take the step that is due, and return whether the process is gone."""
        now = time.monotonic()
        if self._is_busy is not None:
            if self._is_busy():
                self._busy_at = now
            if now < self._busy_at + QUIET_SECONDS and now < self._kill_at - self._stop_seconds:
                return False
            self._is_busy = None
        self.run.terminate()
        if not self.run.has_ended():
            if now < self._kill_at:
                return False
            log.warning("the previous %s has not finished in time; killing it", self._name)
        self.run.kill()
        return True
