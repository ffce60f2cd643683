"""The loops behind the limiters' `wait` and `wait_async` methods.

They poll, because another process can use up or release the quota. A waiter holds nothing while it sleeps,
so it can be cancelled, killed or forked at any time.
"""

import math
import time
from collections.abc import Callable
from typing import Any


def _deadline(timeout: float | None) -> float:
    if timeout is not None and not timeout >= 0:
        raise ValueError(f"timeout must be None or at least 0 seconds, not {timeout!r}")
    return math.inf if timeout is None else time.monotonic() + timeout


def _retry_delay(result: Any, deadline: float) -> float | None:
    """Return the seconds to sleep before the next attempt, or None if `result` is final."""
    if result:
        return None
    delay: float = getattr(result, "worst", result).retry_after
    return delay if time.monotonic() + delay < deadline else None


def wait_for_quota[Result](hit: Callable[[Any, int], Result], key: Any, cost: int, timeout: float | None) -> Result:
    """Call `hit` until it allows the request or cannot do so within `timeout` seconds, and return its last result."""
    deadline = _deadline(timeout)
    while True:
        result = hit(key, cost)
        delay = _retry_delay(result, deadline)
        if delay is None:
            return result
        time.sleep(delay)


async def await_quota[Result](hit: Callable[[Any, int], Result], key: Any, cost: int, timeout: float | None) -> Result:
    """Do the same as `wait_for_quota` under asyncio."""
    import asyncio  # Importing asyncio is slow, and most users of the limiters do not need it.

    deadline = _deadline(timeout)
    while True:
        result = hit(key, cost)
        delay = _retry_delay(result, deadline)
        if delay is None:
            return result
        await asyncio.sleep(delay)
