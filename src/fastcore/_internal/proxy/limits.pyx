"""Rate and concurrency limits for the proxy, enforced exactly across all processes that share a region.

    limits = Limits(region, [Limit("per_ip", rate=100, period=60, burst=20, by=("ip",))])
    proxy.set_routes(router, source, limits)

cext/include/fc/proxy/limit.h defines how keys are built and how rejected requests are charged. An unchanged limit keeps
its state when it is recreated on the same region, as in a reload. Changing its quota or key resets the state.
"""

import os
import re
import struct
from dataclasses import dataclass
from hashlib import sha256

cimport cython
from cpython.bytes cimport PyBytes_AS_STRING, PyBytes_GET_SIZE
from cpython.mem cimport PyMem_Calloc, PyMem_Free
from cpython.ref cimport PyObject
from libc.stdlib cimport calloc, free
from libc.string cimport memcpy

from fastcore._internal.cbase cimport fc_monotonic_ns
from fastcore.limiter cimport (
    FC_GCRA_TIME_MAX,
    FC_LIMITER_EBUSY,
    FC_LIMITER_FULL_CLOSED,
    FC_LIMITER_FULL_OPEN,
    FC_WINDOW_VERSION,
    fc_gcra_result,
    fc_gcra_init,
    fc_hash,
    fc_limiter_count,
    fc_limiter_counts,
    fc_limiter_open,
    fc_limiter_peek,
    fc_limiter_reset,
    fc_limiter_size,
    fc_limiter_update,
    fc_window_usage,
    fc_windows_count,
    fc_windows_get,
    fc_windows_open,
    fc_windows_reset,
    fc_windows_set,
    fc_windows_size,
)
from fastcore.metrics cimport Counter, Metrics
from fastcore.resp cimport (
    fc_resp_out, fc_resp_out_free, fc_resp_out_growing, fc_resp_put_aggregate, fc_resp_put_blob, fc_resp_put_raw
)

from fastcore.limiter.headers import Policy, ratelimit_policy
from fastcore.limiter.quota import Quota
from fastcore.shm import RegionError

__all__ = [
    "CONCURRENT_MAX", "CAPACITY", "CAPACITY_MAX", "LIMITS_MAX", "PARTS_MAX", "SHARED_RATE_MAX", "SOURCES", "Limit",
    "Limits", "QuotaQueue", "redis_digest", "validity_ns", "window_table_size",
]

# Default number of rate limit keys that can be tracked at once, for each algorithm. Untouched pages use no memory.
CAPACITY = 65536
CAPACITY_MAX = 524288  # A GCRA table of this many keys takes 16 MB of the 64 MB shared memory region.
CONCURRENT_MAX = FC_INFLIGHT_WAYS
LIMITS_MAX = FC_LIMITS_MAX
# Maximum rate of a distributed rate limit, in tokens per second. The interval between tokens is stored in whole
# nanoseconds, so higher rates would be inaccurate.
SHARED_RATE_MAX = 1_000_000
PARTS_MAX = FC_LIMIT_PARTS_MAX

cdef enum:
    HEAD_BYTES = 128     # Size of the limiter table's header, and also of one bucket.
    KEYS_PER_BUCKET = 4
    LOG_ENTRIES_PER_KEY = 8  # The spare entries of the sliding window table.

# The request attributes by which a limit can group requests. Those marked True take a name, as in "header:X-Api-Key".
SOURCES = {
    "ip": False, "user": False, "route": False, "host": False, "header": True, "query": True, "cookie": True,
    "claim": True,
}

cdef dict BY = {
    "ip": FC_LIMIT_IP,
    "user": FC_LIMIT_USER,
    "claim": FC_LIMIT_CLAIM,
    "route": FC_LIMIT_ROUTE,
    "host": FC_LIMIT_HOST,
    "header": FC_LIMIT_HEADER,
    "query": FC_LIMIT_QUERY,
    "cookie": FC_LIMIT_COOKIE,
}

cdef dict FALLBACKS = {
    "local": FC_LIMIT_FALLBACK_LOCAL, "admit": FC_LIMIT_FALLBACK_ADMIT, "refuse": FC_LIMIT_FALLBACK_REJECT,
}

OUTCOMES = ("admitted", "refused", "dry_run")


@dataclass(frozen=True)
class Limit:
    """A rate limit, or a concurrency limit if `max_concurrent` is set.

    Requests are counted separately for each key, such as a client IP. Each request uses one unit of a rate limit.

    Attributes:
        rate: Units allowed per `period` seconds.
        burst: Maximum units in a burst, which selects GCRA. 0 selects a sliding window. See `Quota`.
        max_concurrent: Maximum number of requests in flight.
        by: Request attributes that make up the key, such as "ip" or "header:X-Api-Key". If empty, all requests share
            one key.
        ipv6_prefix: Leading bits of an IPv6 address that are part of the key.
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
    dry_run: bool = False
    send_headers: bool = False
    on_table_full: str = "refuse"
    shared: bool = False
    lease: float = 0.1
    on_redis_error: str = "local"

    def scope(self):
        """Return a string, built from the limit's name and settings, that identifies its usage counters.

        Changing the rate, burst or key therefore starts new counters. The value of `max_concurrent` is left out, so
        that the requests in flight stay counted when a reload changes it.
        """
        if self.max_concurrent:
            quota = "at once"  # This fixed text stands for any concurrency limit.
        else:
            quota = Quota(self.rate, self.period, self.burst).as_ratio() + (self.burst,)
        lease = (self.lease,) if self.shared else ()
        return repr((self.name, self.by, self.ipv6_prefix, quota) + lease)

    def quota_and_lease(self):
        """Return the rate and burst to enforce, as a Quota, and the lease duration in nanoseconds.

        The lease is how long a machine may use quota that it has reserved from Redis in advance. Meanwhile the quota in
        Redis refills, so clients could exceed the configured burst. To prevent that, the returned burst is reduced by
        the amount that refills during one lease. The lease is shortened if necessary to keep half of the burst.

        A lease of 0 means that nothing is reserved in advance. That happens if the limit is not distributed or has no
        burst, if the lease would be under 5 ms, or if the reduced burst would be too small for one request.
        """
        quota = Quota(self.rate, self.period, self.burst)
        if not quota.burst:
            return quota, 0
        rate, period_ns = quota.as_ratio()
        interval_ns = (period_ns + rate - 1) // rate  # The time in which one unit refills, rounded up.
        lease_units = 0
        if self.shared:
            lease_ns = int(self.lease * 1e9)
            lease_units = min(lease_ns // interval_ns, quota.burst // 2)
        if lease_units * interval_ns < 5_000_000:
            return quota, 0
        return Quota(self.rate, self.period, quota.burst - lease_units), lease_units * interval_ns

    def shared_name(self):
        """Return the limit's name in Redis. It includes a hash of the settings, so changing them resets the usage."""
        digest = sha256(self.scope().encode()).hexdigest()
        return f"{self.name}:{digest[:16]}"

    def policy(self):
        """Return the text that describes this limit's name and quota in the RateLimit-Policy response header."""
        if self.max_concurrent:
            return f'"{self.name}";q={self.max_concurrent};qu="concurrent-requests"'
        return ratelimit_policy([Policy(self.name, self.quota_and_lease()[0])])


def window_table_size(uint64_t capacity):
    """Return the bytes of shared memory that the sliding windows of `capacity` keys need."""
    capacity = (fc_limiter_size(capacity) - HEAD_BYTES) // HEAD_BYTES * KEYS_PER_BUCKET
    return fc_windows_size(capacity, LOG_ENTRIES_PER_KEY * capacity)


cdef uint32_t open_tables(tables *held, Region region, uint64_t capacity, bint has_shared, bytes seed) except 0:
    """Open the rate limit tables in the shared memory `region`, and store their handles in `held`.

    Each table pins the region, which keeps it mapped. Returns the number of pins, which the caller must later release
    with `region.unpin()`.
    """
    cdef fc_hash_key hash_key
    cdef str section = f"limits.{FC_LIMITER_VERSION}"
    cdef uint64_t size = region.find(section)
    cdef char *base
    cdef int error = 0
    if not 0 < capacity <= CAPACITY_MAX:
        raise ValueError(f"capacity must be between 1 and {CAPACITY_MAX}, not {capacity}")
    # An existing table keeps its size, which then determines the capacity.
    size = size or fc_limiter_size(capacity)
    # A bucket has the same size as the header, HEAD_BYTES.
    capacity = (size - HEAD_BYTES) // HEAD_BYTES * KEYS_PER_BUCKET
    if len(seed) != sizeof(hash_key):
        raise ValueError(f"hash_key must have 16 bytes, not {len(seed)}")
    memcpy(&hash_key, PyBytes_AS_STRING(seed), sizeof(hash_key))
    base = region.address(section, size, align=0)
    # Both handles refer to the same table. When it is full, the first admits new keys and the second rejects them.
    error = fc_limiter_open(&held.rates[0], base, size, capacity, &hash_key, FC_LIMITER_FULL_OPEN)
    if error == 0:
        error = fc_limiter_open(&held.rates[1], base, size, capacity, &hash_key, FC_LIMITER_FULL_CLOSED)
    if error == 0 and has_shared:
        base = region.address(f"limits.allowances.{FC_LIMITER_VERSION}", size, align=0)
        error = fc_limiter_open(&held.allowances, base, size, capacity, &hash_key, FC_LIMITER_FULL_OPEN)
    if error == FC_LIMITER_EBUSY:
        raise TimeoutError("timed out waiting for another process to unlock the shared rate limit table")
    if error:
        raise RegionError(
            f"cannot open the rate limit table ({size} bytes): shared memory section {section!r} already holds data "
            "with an incompatible layout"
        )
    return 1 + has_shared  # The table of allowances takes a second pin.


cdef uint32_t open_windows(tables *held, Region region) except 0:
    """Open the sliding window table, with the capacity of the tables in `held`. Returns the number of pins."""
    cdef uint64_t keys = held.rates[0].keys
    cdef str section = f"limits.windows.{FC_WINDOW_VERSION}"
    cdef char *base = region.address(section, window_table_size(keys), align=0)
    if fc_windows_open(&held.windows, base, keys, LOG_ENTRIES_PER_KEY * keys, &held.rates[0].key):
        region.unpin()
        raise RegionError(f"cannot open shared memory section {section!r}: it is locked or has an incompatible layout")
    return 1


include "quota_queue.pxi"


@cython.final
@cython.no_gc_clear  # The garbage collector must not clear the attributes, because C code may still point into them.
cdef class Limits:
    """A set of limits whose state is in a shared memory region. Create it in the serving process.

    Args:
        specs: The Limit objects.
        plans: For each plan, the names of its limits.
        capacity: Maximum number of live keys. Ignored if the region already has a table.
        metrics: If given, requests are counted in `<prefix>_limit_requests{limit, outcome}`.

    Raises:
        ValueError: A limit is invalid.
        RegionError: The region is full, or its tables have an incompatible layout.
    """

    def __init__(self, Region region not None, specs, *, uint64_t capacity=CAPACITY, Metrics metrics=None,
                 str prefix="", plans=()):
        self.region = region
        self.specs = tuple(specs)
        self.indexes = {}
        self.routes = {}
        self.references = []
        self.has_shared = any(spec.shared for spec in self.specs)
        self.pinned = open_tables(&self.held, region, capacity, self.has_shared, os.urandom(16))
        self.pinned += open_windows(&self.held, region)
        self._open_inflight()
        self.limits = <fc_limit *>PyMem_Calloc(len(self.specs) + 1, sizeof(fc_limit))
        self.plans = <const fc_route_limits **>PyMem_Calloc(len(plans) + 1, sizeof(fc_route_limits *))
        if self.limits is NULL or self.plans is NULL:
            raise MemoryError
        for number, spec in enumerate(self.specs):
            if self.indexes.setdefault(spec.name, number) != number:
                raise ValueError(f"duplicate limit name {spec.name!r}")
            self._fill(&self.limits[number], spec)
            if metrics is not None:
                self._count(&self.limits[number], spec.name, metrics, prefix)
        for names in plans:
            self.plans[self.plans_len] = self.for_route(tuple(names), with_plans=False)
            self.plans_len += 1

    def __dealloc__(self):
        if self.routes is not None:
            for address in self.routes.values():
                PyMem_Free(<void *><size_t>address)
        PyMem_Free(self.limits)
        PyMem_Free(self.plans)
        while self.pinned:
            self.pinned -= 1
            self.region.unpin()

    cdef int _open_inflight(self) except -1:
        """Open the shared table that counts requests in flight for the concurrency limits."""
        cdef char *base = self.region.address(f"limits.inflight.{FC_INFLIGHT_VERSION}", fc_inflight_size(), align=0)
        cdef int error
        self.pinned += 1
        error = fc_inflight_open(&self.inflight, base, os.getpid())
        if error == FC_INFLIGHT_EBUSY:
            raise TimeoutError("timed out waiting for another process to unlock the shared concurrency limit table")
        if error:
            raise RegionError(
                "cannot open the concurrency limit table: its shared memory holds data with an incompatible layout; "
                "restart all processes that share the table"
            )
        return 0

    cdef fc_slice slice(self, str text):
        cdef bytes data = text.encode("ascii")
        self.references.append(data)
        return fc_slice(data, len(data))

    cdef int _fill(self, fc_limit *limit, object spec) except -1:
        """Validate the Limit `spec` and convert it to `limit`: a concurrency limit, a sliding window or a GCRA limit.
        """
        cdef bytes scope = spec.scope().encode()
        cdef uint32_t i
        if len(spec.name) > FC_LIMIT_NAME_MAX or not re.fullmatch(r"[\w.-]+", spec.name):
            raise ValueError(
                f"invalid limit name {spec.name!r}: it must have 1 to {FC_LIMIT_NAME_MAX} characters from A-Z "
                "a-z 0-9 _ - ."
            )
        if len(spec.by) > FC_LIMIT_PARTS_MAX:
            raise ValueError(
                f"{spec.name}: a limit's key must have at most {FC_LIMIT_PARTS_MAX} parts (such as ip or user), but "
                f"`by` lists {len(spec.by)}"
            )
        if not 0 <= spec.ipv6_prefix <= 128:
            raise ValueError(f"{spec.name}: ipv6_prefix must be from 0 to 128, not {spec.ipv6_prefix}")
        limit.name = self.slice(spec.name)
        limit.policy = self.slice(spec.policy())
        if limit.policy.n > FC_LIMIT_POLICY_MAX:
            raise ValueError(
                f"{spec.name}: the limit's name is too long: its entry in the RateLimit-Policy header would exceed "
                f"{FC_LIMIT_POLICY_MAX} bytes"
            )
        limit.key = &self.held.rates[0].key
        limit.scope = fc_hash(limit.key, PyBytes_AS_STRING(scope), PyBytes_GET_SIZE(scope))
        for i, source in enumerate(spec.by):
            kind, _, name = source.partition(":")
            # SOURCES says whether the kind takes a name, as in "header:X-Api-Key".
            if kind not in SOURCES or SOURCES[kind] != bool(name):
                raise ValueError(
                    f"{spec.name}: invalid key source {source!r}: it must be ip, user, route, host, "
                    "claim:PATH, header:NAME, query:NAME or cookie:NAME"
                )
            limit.parts[i].by = <fc_limit_by><int>BY[kind]
            limit.parts[i].name = self.slice(name)
        limit.parts_len = len(spec.by)
        limit.ipv4_bits = 32
        limit.ipv6_bits = spec.ipv6_prefix
        limit.dry_run = spec.dry_run
        limit.send_headers = spec.send_headers
        limit.reject_when_full = spec.on_table_full == "refuse"
        if spec.max_concurrent:
            if not 0 < spec.max_concurrent <= FC_INFLIGHT_WAYS:
                raise ValueError(f"{spec.name}: max_concurrent must be between 1 and {FC_INFLIGHT_WAYS}")
            limit.max_concurrent = spec.max_concurrent
            limit.inflight = &self.inflight
            return 0
        quota, lease = spec.quota_and_lease()
        rate, period_ns = quota.as_ratio()
        if spec.shared:
            if rate * 1_000_000_000 > SHARED_RATE_MAX * period_ns:
                raise ValueError(
                    f"{spec.name}: the rate of a distributed limit must be at most {SHARED_RATE_MAX} per second"
                )
            limit.allowances = &self.held.allowances
            limit.lease_ns = lease
            limit.shared_name = self.slice(spec.shared_name())
            limit.on_redis_error = <fc_limit_fallback><int>FALLBACKS[spec.on_redis_error]
        # Both handles refer to one table. When it is full, handle 0 admits new keys and handle 1 rejects them.
        limit.table = &self.held.rates[1 if limit.reject_when_full else 0]
        if not quota.burst:  # A limit without a burst is a sliding window.
            limit.windows = &self.held.windows
            limit.window.limit, limit.window.period_ns = quota.as_window()
            limit.window.monotonic = True
            limit.window.admit_when_full = not limit.reject_when_full
            return 0
        if not (period_ns <= FC_GCRA_TIME_MAX and rate < 1 << 64 and quota.burst < 1 << 64
                and fc_gcra_init(&limit.quota, rate, period_ns, quota.burst)):
            raise ValueError(
                f"{spec.name}: the rate limit is out of range; its period, and the time needed to refill its full "
                "burst, must each be at most 146 years"
            )
        # Turn off the rate limiter's check for a clock that jumped backwards, because it uses the monotonic clock here.
        limit.quota.back_ns = <uint64_t>-1
        if not limit.reject_when_full:
            # Keys that do not fit in the GCRA table are counted in sliding windows.
            limit.overflow = &self.held.windows
        return 0

    cdef int _count(self, fc_limit *limit, str name, Metrics metrics, str prefix) except -1:
        """Create the counter of each outcome of a limit, and give its cell to the C code."""
        cdef Counter counter
        cdef uint32_t i
        for i in range(<uint32_t>FC_LIMIT_CELLS):
            counter = metrics.counter(f"{prefix}_limit_requests", "Requests by rate limit and outcome",
                                      limit=name, outcome=OUTCOMES[i])
            limit.cells[i] = counter.cell
            self.references.append(counter)
        return 0

    cdef const fc_route_limits *for_route(self, tuple names, bint with_plans) except? NULL:
        """Return the C list of the limits `names`, or NULL if none can apply. Routes with the same limits share it."""
        cdef fc_route_limits *route_limits
        cdef const fc_limit **listed
        cdef uint32_t i
        if not names and not (with_plans and self.plans_len):
            return NULL
        if (names, with_plans) in self.routes:
            return <const fc_route_limits *><size_t>self.routes[names, with_plans]
        if len(names) > FC_LIMITS_MAX:
            raise ValueError(f"a route must have at most {FC_LIMITS_MAX} limits, not {len(names)}")
        indexes = [self.indexes[name] for name in names]
        route_limits = <fc_route_limits *>PyMem_Calloc(1, sizeof(fc_route_limits) + len(names) * sizeof(fc_limit *))
        if route_limits is NULL:
            raise MemoryError
        listed = <const fc_limit **>(route_limits + 1)  # The array follows the struct in the same allocation.
        for i, number in enumerate(indexes):
            listed[i] = &self.limits[<uint32_t>number]
        route_limits.limits = listed
        route_limits.len = len(names)
        route_limits.plans = self.plans
        route_limits.plans_len = self.plans_len if with_plans else 0
        self.routes[names, with_plans] = <size_t>route_limits
        return route_limits

    def reset(self, str name, values):
        """Reset one key of the rate limit `name` on this machine, and return whether the key had used any quota.

        Args:
            values: The request attributes that make up the key, such as {"ip": "192.0.2.7"}. An omitted attribute is
                treated as absent from the request.

        Raises:
            KeyError: The limit does not exist.
            ValueError: An attribute is not in `Limit.by`, the IP address is invalid, or the limit is a concurrency
                limit.
        """
        cdef fc_limit *limit = &self.limits[<uint32_t>self.indexes[name]]
        cdef uint64_t hashes[FC_LIMIT_PARTS_MAX]
        cdef uint64_t key
        cdef bytes data
        cdef uint32_t i
        for i, data in enumerate(self._values(limit, self.specs[self.indexes[name]], values)):
            hashes[i] = fc_hash(limit.key, PyBytes_AS_STRING(data), PyBytes_GET_SIZE(data))
        key = fc_limit_fingerprint(limit, hashes)
        # A distributed limit also caches what Redis has granted or refused.
        if limit.allowances is not NULL:
            fc_limiter_reset(limit.allowances, key, fc_monotonic_ns())
        if limit.windows is not NULL:
            return fc_windows_reset(limit.windows, key, fc_monotonic_ns())
        # If the table of token buckets was full, the key was counted in a sliding window instead.
        had_overflow_usage = limit.overflow is not NULL and fc_windows_reset(limit.overflow, key, fc_monotonic_ns())
        return fc_limiter_reset(limit.table, key, fc_monotonic_ns()) or had_overflow_usage

    def shared_key(self, str name, values):
        """Return the data that is needed to reset a rate limit key in Redis. Arguments and errors are those of `reset`.

        Returns:
            (the limit's name in Redis, the encoded key, nanoseconds to replenish the whole quota), or None if the limit
            is not distributed.
        """
        cdef fc_limit *limit = &self.limits[<uint32_t>self.indexes[name]]
        if limit.allowances is NULL:  # Only a distributed limit has allowances.
            return None
        spec = self.specs[self.indexes[name]]
        key = b""
        for value in self._values(limit, spec, values):  # Each part is prefixed with its length.
            key += struct.pack("=I", len(value)) + value
        shared_name = limit.shared_name.p[:limit.shared_name.n]
        # A sliding window replenishes in its period. For a token bucket that is 0, and `span` is its refill time.
        replenish_ns = limit.window.period_ns or limit.quota.span
        return shared_name, key, replenish_ns

    cdef list _values(self, const fc_limit *limit, spec, values):
        """Return the parts of a limit's key as the engine would encode them, given their `values` by source."""
        cdef fc_addr address
        cdef bytes data
        cdef list parts = []
        if limit.table is NULL:
            raise ValueError(
                f"cannot reset {spec.name}: it limits requests in flight, and only rate limits can be reset"
            )
        for source in values:
            if source not in spec.by:
                raise ValueError(
                    f"the rate limit {spec.name} is not keyed by {source!r}; its key sources are: "
                    f"{', '.join(spec.by) or 'none'}"
                )
        for source in spec.by:
            data = values.get(source, "").encode("utf-8", "surrogateescape")
            if source == "ip":
                if not fc_addr_parse(PyBytes_AS_STRING(data), PyBytes_GET_SIZE(data), &address):
                    raise ValueError(
                        f"invalid IP address {values.get(source, '')!r} in the key for rate limit {spec.name}"
                    )
                fc_limit_mask(limit, &address)
                data = (<char *>address.ip)[:sizeof(address.ip)]
            elif source == "host":
                data = data.lower()
            parts.append(data)
        return parts

    @property
    def capacity(self):
        """The maximum number of rate limit keys that the shared table can track at once."""
        return self.held.rates[0].keys

    def table(self):
        """Return usage statistics of the shared memory tables that track rate and concurrency limits.

        `capacity` and `live` are the maximum and current numbers of rate limit keys, such as client IPs. `in_flight`
        counts the concurrency limit slots that requests currently occupy. `full` counts this process's requests that
        found no free table entry.
        """
        cdef fc_limiter_counts counts
        with nogil:
            fc_limiter_count(&self.held.rates[0], fc_monotonic_ns(), &counts)
            counts.live += fc_windows_count(&self.held.windows, fc_monotonic_ns())
        return {
            "capacity": self.held.rates[0].keys,
            "live": counts.live,
            "in_flight": fc_inflight_held(&self.inflight),
            "full": self.full,
        }

    @property
    def full(self):
        """The number of this process's requests that a rate or concurrency limit could not count.

        That happens when the limit's table in shared memory has no free entry for the request.
        """
        return self.held.rates[0].full + self.held.rates[1].full + self.held.windows.full + self.inflight.full

    def reclaim(self):
        """Free the concurrency limit slots that dead processes still occupy, and return the number of slots freed."""
        cdef uint32_t freed
        with nogil:
            freed = fc_inflight_reclaim(&self.inflight)
        return freed
