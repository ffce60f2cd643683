"""The implementation of `fastcore.limiter`. Import these names from that package."""

from collections.abc import Coroutine, Iterable, Iterator
from typing import Any, Final, Literal, NamedTuple, Never, Self, final

from fastcore.limiter.quota import Quota
from fastcore.shm import Region

CAPACITY: Final[int]

_Key = str | bytes | int | tuple[str | bytes | int, ...]

class Counts(NamedTuple):
    """Usage statistics of a rate limiter's table.

    Attributes:
        capacity: The configured number of keys.
        live: Keys whose quota is not fully replenished.
        full: Requests in this process that found the table full.
        reclaimed: Entries of idle keys that this process reused.
    """

    capacity: int
    live: int
    full: int
    reclaimed: int

@final
class RateLimitResult:
    """The result of a rate limit check. It is truthy if the request was allowed.

    It compares and unpacks like the tuple `(allowed, limit, remaining, retry_after, reset_after)`, which corresponds to
    the reply of redis-cell.

    Attributes:
        enforced: False if a fallback policy decided, because the table was full.
    """
    def __init__(self, *args: Never, **kwargs: Never) -> None: ...  # Only limiters create instances.
    @property
    def allowed(self) -> bool:
        """Whether the request was allowed."""
    @property
    def limit(self) -> int:
        """The maximum number of units allowed at once: the size of the window or of the burst."""
    @property
    def remaining(self) -> int:
        """The quota that is still available to the key, in the same units as a request's `cost`."""
    @property
    def retry_after(self) -> float:
        """Seconds until the request would be allowed: 0.0 if it was, inf if its cost exceeds `limit`."""
    @property
    def reset_after(self) -> float:
        """Seconds until the oldest request leaves the sliding window or, with a burst, until the quota is full."""
    @property
    def enforced(self) -> bool: ...
    def __bool__(self) -> bool: ...
    def __len__(self) -> int: ...
    def __getitem__(self, index: Any, /) -> Any: ...
    def __iter__(self) -> Iterator[Any]: ...
    def __eq__(self, other: object, /) -> bool: ...
    def __ne__(self, other: object, /) -> bool: ...
    def __hash__(self) -> int: ...

def result_from_ns(
    allowed: bool, limit: int, remaining: int, retry_ns: int, reset_ns: int, enforced: bool = True
) -> RateLimitResult:
    """Create a RateLimitResult from durations in nanoseconds. A `retry_ns` of 2**64 - 1 means never."""

@final
class RateLimiter:
    """A rate limiter that allows each key `rate` units per `period` seconds.

    Without `burst`, it is a sliding window: no interval of `period` seconds admits more than `rate` units.

    Keys are str, bytes, int or tuples of these. "1", b"1", 1 and ("1",) are distinct, but True equals 1. Only a 64-bit
    hash of each is stored, computed with a random key.

    Args:
        burst: Selects GCRA, a token bucket, which allows this many units at once and replenishes them evenly. An
            interval of `period` seconds can then admit `burst + rate` units.
        region: Shared memory, to enforce the limit across processes. The limit holds even if a process is killed during
            a call. By default the state is private to this object, and a forked child continues with its own copy.
        name: Limiters with the same section, name and algorithm share their state, even if the quota changes. Unnamed
            limiters share it only if their quotas are equal.
        section: Name of the section in `region`.
        capacity: Number of active keys that the table can hold, at 92 bytes each, or 32 with `burst`. Keys with a fully
            replenished quota need no space. The default is 65,536, or 1,048,576 for a private sliding window. All
            users of a section must pass the same value.
        log_entries: Number of requests that the sliding windows of all keys can record, beyond two per key, at 24 bytes
            each. Further requests count for up to one period too long. Defaults to `capacity`, and at least 16,384.
        on_table_full: Whether new keys are rejected ("closed") or allowed ("open") while the table is full. An open
            sliding window evicts a little-used key to count the new one, whereas GCRA does not count it. A full table
            is logged, at most once a minute.

    Raises:
        ValueError: An argument is out of range.
        RegionError: The section exists with a different capacity or layout.
    """
    def __new__(
        cls,
        rate: float,
        period: float = 1.0,
        burst: int | None = None,
        region: Region | None = None,
        *,
        name: str = "",
        section: str = "limiter",
        capacity: int | None = None,
        log_entries: int | None = None,
        on_table_full: Literal["open", "closed"] = "closed",
    ) -> RateLimiter: ...
    @property
    def quota(self) -> Quota: ...
    @property
    def name(self) -> str: ...
    @classmethod
    def parse(cls, text: str, **options: Any) -> Self:
        """Create a limiter from a quota such as "100/minute". `options` are passed to the constructor."""
    def hit(self, key: _Key, cost: int = 1, now: float | None = None) -> RateLimitResult:
        """Charge `cost` units to `key` if the limit allows it.

        Args:
            cost: A non-negative int. A cost of 0 is always allowed, and a cost above the limit never is.
            now: The current time in seconds. Defaults to the monotonic clock. Use one clock per table. If it steps back
                by more than a minute, the usage of affected keys counts from the new time.

        Returns:
            A RateLimitResult, which is truthy if the request was allowed.
        """
    def peek(self, key: _Key, cost: int = 1, now: float | None = None) -> RateLimitResult:
        """Check whether the limit would allow `cost` units for `key`, without using any quota.

        Returns a RateLimitResult whose `remaining` and `reset_after` describe the quota as it is now.
        """
    def test(self, key: _Key, cost: int = 1, now: float | None = None) -> bool:
        """Return whether `hit` would be allowed, without charging the key."""
    def reset(self, key: _Key, now: float | None = None) -> bool:
        """Restore the key's full quota. Return True if the key had used any of it."""
    def wait(self, key: _Key, cost: int = 1, timeout: float | None = None) -> RateLimitResult:
        """Sleep until `hit` allows the request, and return its result.

        Returns the rejection at once if the request cannot be allowed within `timeout` seconds (None means no limit).
        """
    def wait_async(
        self, key: _Key, cost: int = 1, timeout: float | None = None
    ) -> Coroutine[Any, Any, RateLimitResult]:
        """Return a coroutine that does the same as `wait` without blocking asyncio. Cancelling it charges nothing."""
    def counts(self, now: float | None = None) -> Counts:
        """Return statistics on the keys that the limiter tracks. This scans its hash table, at about 1 ms per 10 MB."""

@final
class RateLimitResults:
    """A sequence with one RateLimitResult per limit. It is truthy if all limits allowed the request."""
    def __new__(cls, found: Iterable[RateLimitResult]) -> RateLimitResults: ...
    @property
    def results(self) -> tuple[RateLimitResult, ...]: ...
    @property
    def allowed(self) -> bool:
        """Whether all limits allowed the request."""
    @property
    def worst(self) -> RateLimitResult:
        """The most restrictive result: the rejection with the longest wait, or else the lowest `remaining`."""
    def __bool__(self) -> bool: ...
    def __len__(self) -> int: ...
    def __getitem__(self, index: Any, /) -> Any: ...
    def __iter__(self) -> Iterator[RateLimitResult]: ...
    def __eq__(self, other: object, /) -> bool: ...
    def __hash__(self) -> int: ...

@final
class RateLimits:
    """Several rate limits applied together, for example 10 per second and 1,000 per hour.

    A request is charged to all limits or to none. No limit is ever exceeded, but the limits are charged in sequence.
    Another process may therefore be rejected because of a charge that is about to be rolled back, and a process killed
    during the call leaves the first limits charged.

    Args:
        *limiters: 1 to 16 RateLimiter objects that do not share state with each other.
    """
    def __new__(cls, *limiters: RateLimiter) -> RateLimits: ...
    @property
    def limiters(self) -> tuple[RateLimiter, ...]: ...
    @classmethod
    def parse(cls, text: str, **options: Any) -> Self:
        """Create limits from quotas such as "10/s; 1000/hour". `options` are passed to each RateLimiter."""
    def hit(self, key: _Key, cost: int = 1, now: float | None = None) -> RateLimitResults:
        """Charge `cost` units to `key` in every limit, or charge nothing if any limit rejects the request.

        The returned RateLimitResults is truthy if the request was allowed.
        """
    def peek(self, key: _Key, cost: int = 1, now: float | None = None) -> RateLimitResults:
        """Return whether each limit would allow `cost` units for `key`, as RateLimitResults. No quota is used."""
    def test(self, key: _Key, cost: int = 1, now: float | None = None) -> bool:
        """Return whether `hit` would be allowed, without charging the key."""
    def reset(self, key: _Key, now: float | None = None) -> bool:
        """Restore the key's full quota in every limit. Return True if the key had used any of it."""
    def wait(self, key: _Key, cost: int = 1, timeout: float | None = None) -> RateLimitResults:
        """Sleep until `hit` allows the request, and return its result.

        Returns the rejection at once if the request cannot be allowed within `timeout` seconds (None means no limit).
        """
    def wait_async(
        self, key: _Key, cost: int = 1, timeout: float | None = None
    ) -> Coroutine[Any, Any, RateLimitResults]:
        """Return a coroutine that does the same as `wait` without blocking asyncio. Cancelling it charges nothing."""
