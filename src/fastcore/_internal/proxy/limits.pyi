"""Rate and concurrency limits for the proxy, enforced exactly across all processes that share a region.

    limits = Limits(region, [Limit("per_ip", rate=100, period=60, burst=20, by=("ip",))])
    proxy.set_routes(router, source, limits)

cext/include/fc/proxy/limit.h defines how keys are built and how rejected requests are charged. An unchanged limit keeps
its state when it is recreated on the same region, as in a reload. Changing its quota or key resets the state, except
that a quota (see QUOTA_SECONDS) keeps it when only its rate or burst changes.
"""

from collections.abc import Callable, Iterable, Mapping, Sequence
from dataclasses import dataclass
from typing import final

from fastcore.limiter.quota import Quota
from fastcore.metrics import Metrics
from fastcore.reactor import Reactor
from fastcore.shm import Region

__all__ = [
    "CAPACITY",
    "CAPACITY_MAX",
    "CONCURRENT_MAX",
    "LIMITS_MAX",
    "PARTS_MAX",
    "SHARED_RATE_MAX",
    "SOURCES",
    "Limit",
    "Limits",
    "QuotaQueue",
    "redis_digest",
    "validity_ns",
    "window_table_size",
]

CAPACITY: int
CAPACITY_MAX: int
CONCURRENT_MAX: int
LIMITS_MAX: int
PARTS_MAX: int
SHARED_RATE_MAX: int
SOURCES: dict[str, bool]
OUTCOMES: tuple[str, ...]

def window_table_size(capacity: int) -> int:
    """Return the bytes of shared memory that the sliding windows of `capacity` keys need."""

@dataclass(frozen=True)
class Limit:
    """A rate limit, or a concurrency limit if `max_concurrent` is set.

    Requests are counted separately for each key, such as a client IP. Each request uses `cost` units of a rate limit.

    Attributes:
        rate: Units allowed per `period` seconds.
        burst: Maximum units in a burst, which selects GCRA. 0 selects a sliding window. See `Quota`.
        max_concurrent: Maximum number of requests in flight.
        by: Request attributes that make up the key, such as "ip" or "header:X-Api-Key". If empty, all requests share
            one key.
        ipv6_prefix: Leading bits of an IPv6 address that are part of the key.
        cost: Units charged per request.
        dry_run: Count violations without rejecting requests.
        send_headers: Add the RateLimit headers to the responses of admitted requests too.
        on_table_full: Whether to "admit" or "refuse" a new key when no more keys can be tracked.
        shared: Distribute the limit across machines through Redis; see QuotaQueue.
        lease: With `burst`, the maximum seconds for which a machine may use units that it has reserved from Redis.
        on_redis_error: Policy while Redis is unreachable: "local" (count per machine), "admit" or "refuse".
    """

    name: str
    rate: float = 0
    period: float = 1.0
    burst: int = 0
    max_concurrent: int = 0
    by: tuple[str, ...] = ()
    ipv6_prefix: int = 64
    cost: int = 1
    dry_run: bool = False
    send_headers: bool = False
    on_table_full: str = "refuse"
    shared: bool = False
    lease: float = 0.1
    on_redis_error: str = "local"

    def scope(self) -> str:
        """Return a string, built from the limit's name and settings, that identifies its usage counters.

        Changing the rate, burst or key therefore starts new counters. The value of `max_concurrent` is left out, so
        that requests in flight stay counted when a reload changes it. So are the rate and burst of a quota.
        """
    def quota_and_lease(self) -> tuple[Quota, int]:
        """Return the rate and burst to enforce, as a Quota, and the lease duration in nanoseconds.

        The lease is how long a machine may use quota that it has reserved from Redis in advance. Meanwhile the quota in
        Redis refills, so clients could exceed the configured burst. To prevent that, the returned burst is reduced by
        the amount that refills during one lease. The lease is shortened if necessary to keep half of the burst.

        A lease of 0 means that nothing is reserved in advance. That happens if the limit is not distributed or has no
        burst, if the lease would be under 5 ms, or if the reduced burst would be too small for one request.
        """
    def shared_name(self) -> str:
        """Return the limit's name in Redis. It includes a hash of the settings, so changing them resets the usage."""
    def policy(self) -> str:
        """Return the text that describes this limit's name and quota in the RateLimit-Policy response header."""

def validity_ns(wait: int, lease: int, timeout: int) -> int:
    """Return for how long a reply of Redis applies: a refusal for `wait` nanoseconds, or a grant if that is 0.

    The time counts from the start of the call, so that a slow reply cannot extend it.
    """

def redis_digest(key: bytes) -> bytes:
    """Return the 32 digits that stand for a rate limit key in Redis. It is hashed because it can be long or secret."""

@final
class Batch:
    """A batch of HTTP requests that wait for quota from a distributed rate limit, returned by `QuotaQueue.take`.

    Send its `commands` to Redis, pass the replies to `record`, and then call `done`. The gateway's `quota_script`
    module defines the scripts' arguments and replies, which are arrays of doubles.

    Attributes:
        count: The number of commands.
    """

    @property
    def count(self) -> int: ...
    def commands(self, prefix: bytes, bucket_script: bytes, window_script: bytes, timeout: int) -> bytes:
        """Return EVALSHA commands in RESP, given the scripts' hashes and the timeout of Redis in nanoseconds.

        Each has one key, which consists of `prefix`, the limit's `shared_name()`, a colon and the `redis_digest`.
        """
    def record(self, replies: list[bytes]) -> None:
        """Record Redis's replies to `commands`. Raises ValueError if they do not have the expected size."""
    def done(self) -> None:
        """Resume this batch's HTTP requests, which were waiting for quota from Redis. Each checks its limits again."""

@final
class QuotaQueue:
    """The queue of a proxy's requests that wait for units of distributed rate limits.

    Args:
        region: The region that the proxy's Limits use.
        wake: Called on the reactor, without arguments, when the queue becomes non-empty.
        max_pending: Maximum number of waiting requests. Further requests get a 503.
        retry: Retry-After, in seconds, for requests that are rejected while Redis is unreachable.
        capacity: Maximum number of live keys, as for Limits.
    """
    def __init__(
        self,
        reactor: Reactor,
        region: Region,
        wake: Callable[[], object],
        *,
        max_pending: int = 4096,
        retry: float = 1.0,
        capacity: int = ...,
    ) -> None: ...
    def take(self) -> Batch:
        """Dequeue all HTTP requests that are waiting for rate limit quota from Redis, and return them as a Batch."""
    def mark_unreachable(self, epoch: int) -> bool:
        """Mark Redis as unreachable for all processes, and return whether this changed the state.

        Pass the value that `self.epoch`, the count of reachability changes, had before the failed Redis call. If
        another change has been recorded since then, this report is outdated and is ignored.
        """
    def mark_reachable(self, epoch: int) -> bool:
        """Mark Redis as reachable for all processes, and return whether this changed the state.

        Pass the value that `self.epoch`, the count of reachability changes, had before the successful Redis call. If
        another change has been recorded since then, this report is outdated and is ignored.
        """
    @property
    def unreachable(self) -> bool:
        """Whether any process has marked Redis as unreachable. Each limit's `on_redis_error` then applies."""
    @property
    def epoch(self) -> int:
        """A counter that increases whenever Redis is marked as reachable or unreachable.

        Read it before and after a Redis call. If it has changed, discard the reply, which may be out of date.
        """
    @property
    def waiting(self) -> int:
        """The number of HTTP requests that are paused until their rate limit quota arrives from Redis.

        This includes requests that have been dequeued with `take` but not resumed yet.
        """

@final
class Limits:
    """A set of limits whose state is in a shared memory region. Create it in the serving process.

    Args:
        specs: The Limit objects.
        plans: For each plan, the names of its limits.
        hash_key: The `hash_key` of the tables from which `import_usage` gets its data. Ignored like `capacity`.
        capacity: Maximum number of live keys. Ignored if the region already has a table.
        metrics: If given, requests are counted in `<prefix>_limit_requests{limit, outcome}`.

    Raises:
        ValueError: A limit is invalid.
        RegionError: The region is full, or its tables have an incompatible layout.
    """

    specs: tuple[Limit, ...]

    def __init__(
        self,
        region: Region,
        specs: Iterable[Limit],
        *,
        capacity: int = ...,
        metrics: Metrics | None = None,
        prefix: str = "",
        plans: Sequence[Iterable[str]] = (),
        hash_key: bytes | None = None,
    ) -> None: ...
    @property
    def has_quotas(self) -> bool: ...
    @property
    def hash_key(self) -> bytes:
        """The secret with which the tables hash their keys."""
    def export_usage(self) -> bytes:
        """Return the usage that lasts for at least another minute. Raises TimeoutError if a table stays locked."""
    def import_usage(self, records: bytes, shift_ns: int) -> None:
        """Restore the result of `export_usage`, and add `shift_ns` to its monotonic times. Keys in use are kept."""
    def shared_key(self, name: str, values: Mapping[str, str]) -> tuple[bytes, bytes, int] | None:
        """Return the data that is needed to reset a rate limit key in Redis. Arguments and errors are those of `reset`.

        Returns:
            (the limit's name in Redis, the encoded key, nanoseconds to replenish the whole quota), or None if the limit
            is not distributed.
        """
    def reset(self, name: str, values: Mapping[str, str]) -> bool:
        """Reset one key of the rate limit `name` on this machine, and return whether the key had used any quota.

        Args:
            values: The request attributes that make up the key, such as {"ip": "192.0.2.7"}. An omitted attribute is
                treated as absent from the request.

        Raises:
            KeyError: The limit does not exist.
            ValueError: An attribute is not in `Limit.by`, the IP address is invalid, or the limit is a concurrency
                limit.
        """
    @property
    def capacity(self) -> int:
        """The maximum number of rate limit keys that the shared table can track at once."""
    def table(self) -> dict[str, int]:
        """Return usage statistics of the shared memory tables that track rate and concurrency limits.

        `capacity` and `live` are the maximum and current numbers of rate limit keys, such as client IPs. `in_flight`
        counts the concurrency limit slots that requests currently occupy. `full` counts this process's requests that
        found no free table entry.
        """
    @property
    def full(self) -> int:
        """The number of this process's requests that a rate or concurrency limit could not count.

        That happens when the limit's table in shared memory has no free entry for the request.
        """
    def reclaim(self) -> int:
        """Free the concurrency limit slots that dead processes still occupy, and return the number of slots freed."""
