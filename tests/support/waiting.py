"""Waiting for a condition in another process."""

import threading
import time
from collections.abc import Callable
from typing import Any

from tests.support.sanitizers.environment import SLOWDOWN

SECONDS = 20.0
"""How long a test waits for an event before it fails. This detects hangs; it is not a performance requirement."""


def eventually(check: Callable[[], Any], what: str = "", seconds: float = SLOWDOWN * SECONDS) -> Any:
    """Poll `check` and return its first true value. Use it for state that has no event to wait for, such as metrics.

    Raises:
        AssertionError: `check` stayed false for `seconds`. The message names `what`.
    """
    start = time.monotonic()
    pause = threading.Event()
    while not (value := check()):
        waited = time.monotonic() - start
        assert waited < seconds, f"timed out waiting for {what or check}; last value {value!r}"
        pause.wait(min(0.01 + waited / 20, 0.1))  # Back off, because each check takes CPU time from the server.
    return value
