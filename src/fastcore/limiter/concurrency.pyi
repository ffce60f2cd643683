"""Concurrency limiters, with a fixed limit or one that adapts to latency.

See fc/shm/concurrency.h and fc/base/adaptive.h for the algorithms.
"""

from collections.abc import Coroutine
from types import TracebackType
from typing import Any, Final, Self, final

from fastcore.shm import Region

__all__ = ["MAX_PERMITS", "AdaptiveLimiter", "ConcurrencyLimiter", "LimitExceededError"]

MAX_PERMITS: Final[int]

class LimitExceededError(RuntimeError):
    """The concurrency limit has been reached."""

@final
class ConcurrencyLimiter:
    """A semaphore that allows at most `limit` concurrent operations.

    Call `acquire()` and `release()`, or use `with limiter:` or `async with limiter:`, which raise LimitExceededError at
    the limit. Only `wait` and `wait_async` wait for a permit. A forked child does not inherit its parent's permits.
    Permits of dead processes are reclaimed by `release_dead`, or automatically when an acquisition fails.

    Args:
        limit: Between 1 and `max_permits`. It can be changed later and is a per-process setting.
        region: Shared memory, to count across all processes that use the same section. By default the count is private
            to this object.
        section: Name of the section in `region`.
        max_permits: Upper bound for `limit`. Defaults to the larger of 1,024 and `limit`. All users of a section must
            use the same value.
        reclaim_interval: Minimum seconds between scans for dead permit holders, which read /proc.
    """
    def __new__(
        cls,
        limit: int,
        region: Region | None = None,
        *,
        section: str = "concurrency",
        max_permits: int | None = None,
        reclaim_interval: float = 1.0,
    ) -> ConcurrencyLimiter: ...
    @property
    def limit(self) -> int:
        """The maximum number of concurrent operations. Can be set to any value from 1 to `max_permits`."""
    @limit.setter
    def limit(self, value: int) -> None: ...
    @property
    def held(self) -> int:
        """The number of permits that this process holds through this object."""
    @property
    def in_use(self) -> int:
        """The number of permits held by all processes, including unreclaimed permits of dead ones."""
    def acquire(self) -> bool:
        """Acquire a permit without blocking. Return False if none is available."""
    def wait(self, timeout: float | None = None) -> bool:
        """Acquire a permit, waiting at most `timeout` seconds (None means no limit). Return False on a timeout.

        Waiters poll, at least every 20 ms, so they are not served in order.
        """
    def wait_async(self, timeout: float | None = None) -> Coroutine[Any, Any, bool]:
        """Return a coroutine that does the same as `wait` without blocking asyncio. Cancelling it leaks no permit."""
    def release(self) -> None:
        """Release one permit. Raises RuntimeError if this process holds none through this object."""
    def release_dead(self, pid: int) -> int:
        """Reclaim the permits of the dead process `pid` and return their number. Call from gunicorn's child_exit."""
    async def __aenter__(self) -> Self: ...
    async def __aexit__(self, *exc: object) -> None: ...
    def __enter__(self) -> Self: ...
    def __exit__(
        self, exc_type: type[BaseException] | None, exc: BaseException | None, traceback: TracebackType | None, /
    ) -> None: ...

@final
class AdaptiveLimiter:
    """A concurrency limiter that adapts to latency (Netflix's Gradient2, with Envoy's headroom and probing).

    Call `acquire()` before a request and `release(latency)` after it. Both read the monotonic clock unless `now`
    (seconds) is given. See fc/base/adaptive.h for the formula.

    Args:
        initial: The starting limit, which then varies between `minimum` and `maximum`.
        smoothing: Weight of each new estimate of the limit, above 0 and at most 1.
        tolerance: Latency up to this multiple of the baseline is not treated as queueing.
        baseline_windows: Number of windows over which the baseline latency is averaged.
        window: Minimum duration of a sampling window, in seconds.
        window_samples: Minimum number of requests per window.
        probe: Seconds between probes, which measure the baseline with the limit at `minimum`. 0 disables them.

    Raises:
        ValueError: An option is out of range.
    """
    def __new__(
        cls,
        initial: int = 20,
        *,
        minimum: int = 3,
        maximum: int = 1000,
        smoothing: float = 0.2,
        tolerance: float = 1.5,
        baseline_windows: int = 600,
        window: float = 1.0,
        window_samples: int = 10,
        probe: float = 0.0,
    ) -> AdaptiveLimiter: ...
    @property
    def limit(self) -> int:
        """The current maximum number of requests in flight."""
    @property
    def inflight(self) -> int:
        """The number of requests in flight."""
    @property
    def baseline(self) -> float:
        """The estimated latency of a request without queueing, in seconds, or 0.0 until enough have been sampled."""
    @property
    def probing(self) -> bool:
        """Whether the limit is temporarily lowered to `minimum`, in order to measure the latency without load."""
    def acquire(self, now: float | None = None) -> bool:
        """Start a request without blocking. Return False if the limit has been reached."""
    def release(self, latency: float, now: float | None = None, *, dropped: bool = False) -> None:
        """Finish a request that took `latency` seconds. Set `dropped` if it timed out or the server rejected it."""
    def cancel(self) -> None:
        """Finish a request without recording its latency, for example because the client disconnected."""
