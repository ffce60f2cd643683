"""Duplicate call suppression: concurrent callers with the same key share one computation.

A waiting thread blocks on a native lock with the GIL released. In a greenlet, that would block the hub and possibly the
computing greenlet. Threads that have a gevent hub therefore wait through the hub, with or without monkey-patching. They
are woken by `run_callback_threadsafe`, because the computation may run in another thread. Threads, greenlets and
asyncio tasks of any event loop can wait for the same computation.
"""

from collections.abc import Callable, Hashable
from typing import TypeVar, final

__all__ = ["SingleFlight"]

_T = TypeVar("_T")

@final
class SingleFlight:
    """Merges concurrent calls with the same key into one computation, like Go's singleflight.Group."""
    def __new__(cls) -> SingleFlight: ...
    def run(self, key: Hashable, fn: Callable[[], _T]) -> _T:
        """Call `fn()` and return its result, or wait for the call in progress for an equal `key`.

        All waiters receive the same result or exception. If the computing caller is interrupted (GreenletExit,
        gevent.Timeout, KeyboardInterrupt), one of the waiters calls its own `fn` instead.

        Raises:
            RuntimeError: `fn` directly or indirectly waits for its own key.
        """
    def waiting(self) -> int:
        """Return the number of callers that are waiting for a result."""
    def __len__(self) -> int: ...
