"""Concurrency limiters, with a fixed limit or one that adapts to latency.

See fc/shm/concurrency.h and fc/base/adaptive.h for the algorithms.
"""

import os

cimport cython
from libc.stdlib cimport calloc, free

from fastcore._internal.cbase cimport fc_monotonic_ns
from fastcore.limiter import waiting
from fastcore.shm import RegionError

__all__ = ["MAX_PERMITS", "AdaptiveLimiter", "ConcurrencyLimiter", "LimitExceededError"]

# The default upper bound for a ConcurrencyLimiter's `limit`. This many permits take 4 KB of shared memory.
MAX_PERMITS = 1024

# The process ID is cached and refreshed after fork, because a system call would dominate the cost of each request.
cdef uint32_t PID = os.getpid()


def _after_fork():
    global PID
    PID = os.getpid()


os.register_at_fork(after_in_child=_after_fork)


class LimitExceededError(RuntimeError):
    """The concurrency limit has been reached."""


cdef uint64_t ns_of(object seconds, str what) except? 0:
    cdef double value
    if isinstance(seconds, bool) or not isinstance(seconds, (int, float)):
        raise TypeError(f"{what} must be a number of seconds, not {type(seconds).__name__}")
    value = seconds
    if not 0 <= value < 4e9:
        raise ValueError(f"{what} must be at least 0 and less than 4e9 seconds, not {seconds!r}")
    return <uint64_t>(value * 1e9 + 0.5)


@cython.final
# __dealloc__ releases permits in shared memory, so the garbage collector must not clear self.region first.
@cython.no_gc_clear
cdef class ConcurrencyLimiter:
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

    def __cinit__(
        self,
        limit,
        Region region=None,
        *,
        str section not None="concurrency",
        max_permits=None,
        reclaim_interval=1.0,
    ):
        cdef uint64_t size
        cdef char *base
        cdef int error
        if max_permits is None:
            max_permits = max(limit, MAX_PERMITS)
        if not 1 <= max_permits <= FC_CONCURRENCY_MAX:
            raise ValueError(f"max_permits must be between 1 and {FC_CONCURRENCY_MAX}, not {max_permits}")
        self.shared.permits = max_permits
        self.limit = limit
        self.reclaim_interval_ns = ns_of(reclaim_interval, "reclaim_interval")
        self.pid = PID
        if region is None:
            return
        self.held_permits = <uint32_t *>calloc(max_permits, sizeof(uint32_t))
        if self.held_permits == NULL:
            raise MemoryError
        size = fc_concurrency_size(max_permits)
        base = region.address(section, size, 0)
        self.region = region
        error = fc_concurrency_open(&self.shared, base, size, max_permits)
        if error == FC_CONCURRENCY_EBUSY:
            raise TimeoutError(
                "timed out waiting for another process to unlock the concurrency limiter in shared memory section "
                f"{section!r}"
            )
        if error:
            raise RegionError(
                f"cannot open the concurrency limiter: shared memory section {section!r} has an incompatible layout"
            )

    def __dealloc__(self):
        if self.region is not None:
            if self.shared.holders != NULL:
                while self.try_release():
                    pass
            self.region.unpin()
        free(self.held_permits)

    @property
    def limit(self):
        """The maximum number of concurrent operations. Can be set to any value from 1 to `max_permits`."""
        return self.maximum

    @limit.setter
    def limit(self, value):
        if not isinstance(value, int):
            raise TypeError(f"limit must be an int, not {type(value).__name__}")
        if not 1 <= value <= self.shared.permits:
            raise ValueError(f"limit must be between 1 and {self.shared.permits}, not {value}")
        self.maximum = value

    @property
    def held(self):
        """The number of permits that this process holds through this object."""
        self.after_fork()
        return self.count

    @property
    def in_use(self):
        """The number of permits held by all processes, including unreclaimed permits of dead ones."""
        return self.held if self.region is None else fc_concurrency_held(&self.shared)

    cdef void after_fork(self) noexcept:
        if self.pid != PID:
            self.pid = PID
            self.count = 0

    cdef bint try_acquire(self) noexcept:
        cdef int64_t permit
        cdef uint64_t now
        self.after_fork()
        if self.held_permits == NULL:
            if self.count >= self.maximum:
                return False
            self.count += 1
            return True
        if self.count == self.shared.permits:
            return False
        permit = fc_concurrency_acquire(&self.shared, self.maximum, PID, self.hint)
        if permit < 0:
            now = fc_monotonic_ns()
            if now - self.last_reclaim_ns < self.reclaim_interval_ns:
                return False
            self.last_reclaim_ns = now
            if fc_concurrency_reclaim(&self.shared, 0) == 0:
                return False
            permit = fc_concurrency_acquire(&self.shared, self.maximum, PID, self.hint)
            if permit < 0:
                return False
        self.held_permits[self.count] = <uint32_t>permit
        self.count += 1
        return True

    cdef bint try_release(self) noexcept:
        self.after_fork()
        if self.count == 0:
            return False
        self.count -= 1
        if self.held_permits != NULL:
            self.hint = self.held_permits[self.count]
            fc_concurrency_release(&self.shared, self.hint, PID)
        return True

    def acquire(self):
        """Acquire a permit without blocking. Return False if none is available."""
        return self.try_acquire()

    def wait(self, timeout=None):
        """Acquire a permit, waiting at most `timeout` seconds (None means no limit). Return False on a timeout.

        Waiters poll, at least every 20 ms, so they are not served in order.
        """
        return waiting.wait_for_permit(self.acquire, timeout)

    def wait_async(self, timeout=None):
        """Return a coroutine that does the same as `wait` without blocking asyncio. Cancelling it leaks no permit."""
        return waiting.await_permit(self.acquire, timeout)

    def release(self):
        """Release one permit. Raises RuntimeError if this process holds none through this object."""
        if not self.try_release():
            raise RuntimeError("the limiter was released more often than acquired")

    def release_dead(self, uint32_t pid):
        """Reclaim the permits of the dead process `pid` and return their number. Call from gunicorn's child_exit."""
        if pid == 0:
            raise ValueError("pid must be positive, not 0")
        return 0 if self.region is None else fc_concurrency_reclaim(&self.shared, pid)

    def __enter__(self):
        if not self.try_acquire():
            raise LimitExceededError(f"concurrency limit of {self.maximum} reached")
        return self

    def __exit__(self, *exc):
        self.try_release()

    async def __aenter__(self):
        return self.__enter__()

    async def __aexit__(self, *exc):
        self.try_release()

    def __reduce__(self):
        raise TypeError(
            "cannot pickle or copy a ConcurrencyLimiter, because the copy would count permits separately; to share a "
            "limit between processes, pass a Region"
        )

    def __repr__(self):
        return f"<ConcurrencyLimiter {self.in_use} of {self.maximum}>"


@cython.final
cdef class AdaptiveLimiter:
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

    def __cinit__(
        self,
        initial=20,
        *,
        minimum=3,
        maximum=1000,
        double smoothing=0.2,
        double tolerance=1.5,
        baseline_windows=600,
        window=1.0,
        window_samples=10,
        probe=0.0,
    ):
        cdef fc_adaptive_options options
        for name, value in (("initial", initial), ("minimum", minimum), ("maximum", maximum),
                            ("baseline_windows", baseline_windows), ("window_samples", window_samples)):
            if not 1 <= value <= 1000000:
                raise ValueError(f"{name} must be between 1 and 1000000, not {value!r}")
        options.initial = initial
        options.minimum = minimum
        options.maximum = maximum
        options.smoothing = smoothing
        options.tolerance = tolerance
        options.baseline_windows = baseline_windows
        options.window_samples = window_samples
        options.window_ns = ns_of(window, "window")
        options.probe_ns = ns_of(probe, "probe")
        if not fc_adaptive_init(&self.a, &options):
            raise ValueError(
                f"the initial limit ({initial}) must be between minimum ({minimum}) and maximum ({maximum}), smoothing "
                f"({smoothing}) must be above 0 and at most 1, and tolerance ({tolerance}) must be from 1 to 1000"
            )

    @property
    def limit(self):
        """The current maximum number of requests in flight."""
        return fc_adaptive_limit(&self.a)

    @property
    def inflight(self):
        """The number of requests in flight."""
        return self.a.inflight

    @property
    def baseline(self):
        """The estimated latency of a request without queueing, in seconds, or 0.0 until enough have been sampled."""
        return self.a.baseline_ns / 1e9

    @property
    def probing(self):
        """Whether the limit is temporarily lowered to `minimum`, in order to measure the latency without load."""
        return self.a.probing

    def acquire(self, now=None):
        """Start a request without blocking. Return False if the limit has been reached."""
        return fc_adaptive_acquire(&self.a, fc_monotonic_ns() if now is None else ns_of(now, "now"))

    def release(self, latency, now=None, *, bint dropped=False):
        """Finish a request that took `latency` seconds. Set `dropped` if it timed out or the server rejected it."""
        cdef uint64_t latency_ns = ns_of(latency, "latency")
        cdef uint64_t at = fc_monotonic_ns() if now is None else ns_of(now, "now")
        if self.a.inflight == 0:
            raise RuntimeError("the limiter was released more often than acquired")
        fc_adaptive_release(&self.a, at, latency_ns, dropped)

    def cancel(self):
        """Finish a request without recording its latency, for example because the client disconnected."""
        if self.a.inflight == 0:
            raise RuntimeError("the limiter was released more often than acquired")
        fc_adaptive_cancel(&self.a)

    def __reduce__(self):
        raise TypeError("cannot pickle or copy an AdaptiveLimiter, because it counts this process's requests in flight")

    def __repr__(self):
        return f"<AdaptiveLimiter {self.a.inflight} of {self.limit}>"
