"""The implementation of `fastcore.limiter`. Import these names from that package."""

import os
from collections import namedtuple

cimport cython
from cpython.bytes cimport PyBytes_AS_STRING, PyBytes_GET_SIZE
from cpython.float cimport PyFloat_FromDouble
from cpython.long cimport PyLong_AsLongLongAndOverflow
from cpython.mem cimport PyMem_Free, PyMem_Malloc
from cpython.unicode cimport PyUnicode_AsUTF8AndSize
from libc.string cimport memcpy
from posix.mman cimport MAP_ANONYMOUS, MAP_FAILED, MAP_NORESERVE, MAP_PRIVATE, PROT_READ, PROT_WRITE, mmap, munmap

from fastcore._internal.cbase cimport fc_monotonic_ns
from fastcore.limiter.quota import Quota
from fastcore.shm import RegionError

# Default number of keys that a rate limiter can track at once. A table of this size reserves 2 MB of address space, but
# its pages use memory only once they are touched.
CAPACITY = 65536

cdef enum:
    # Maximum number of limiters in one RateLimits object, which keeps their state in a stack array of this size.
    LIMITS_MAX = 16
    INLINE = 512     # Tuple keys that encode to at most this many bytes need no allocation.

cdef uint64_t USE_MONOTONIC = <uint64_t>-1
cdef double NS = 1e9
cdef object INFINITE = float("inf")

Counts = namedtuple("Counts", ["capacity", "live", "full", "reclaimed"])
Counts.__doc__ = """Usage statistics of a rate limiter's table.

Attributes:
    capacity: The configured number of keys.
    live: Keys whose quota is not fully replenished.
    full: Requests in this process that found the table full.
    reclaimed: Entries of idle keys that this process reused.
"""

cdef dict ON_TABLE_FULL = {"open": FC_LIMITER_FULL_OPEN, "closed": FC_LIMITER_FULL_CLOSED}


@cython.final
@cython.freelist(64)
@cython.collection_type("sequence")
cdef class RateLimitResult:
    """The result of a rate limit check. It is truthy if the request was allowed.

    It compares and unpacks like the tuple `(allowed, limit, remaining, retry_after, reset_after)`, which corresponds to
    the reply of redis-cell.

    Attributes:
        enforced: False if a fallback policy decided, because the table was full or Redis was unavailable.
    """

    def __init__(self):
        raise TypeError("RateLimitResult cannot be instantiated directly; call a limiter's hit() or peek()")

    @property
    def allowed(self):
        """Whether the request was allowed."""
        return self.a.allowed

    @property
    def limit(self):
        """The burst size: the maximum number of units allowed at once."""
        return self.a.limit

    @property
    def remaining(self):
        """The quota that is still available to the key, in the same units as a request's `cost`."""
        return self.a.remaining

    @property
    def retry_after(self):
        """Seconds until the request would be allowed: 0.0 if it was, inf if its cost exceeds `limit`."""
        return seconds(self.a.retry_ns)

    @property
    def reset_after(self):
        """Seconds until the quota is fully replenished."""
        return seconds(self.a.reset_ns)

    def __bool__(self):
        return self.a.allowed

    def __len__(self):
        return 5

    def __getitem__(self, index):
        if index == 0:
            return self.a.allowed
        return as_tuple(self)[index]

    def __iter__(self):
        return iter(as_tuple(self))

    def __eq__(self, other):
        if isinstance(other, RateLimitResult):
            return as_tuple(self) == as_tuple(<RateLimitResult>other)
        if isinstance(other, tuple):
            return as_tuple(self) == other
        return NotImplemented

    def __hash__(self):
        return hash(as_tuple(self))

    def __repr__(self):
        return (
            f"RateLimitResult(allowed={self.allowed}, limit={self.limit}, remaining={self.remaining}, "
            f"retry_after={self.retry_after!r}, reset_after={self.reset_after!r})"
        )


cdef tuple as_tuple(RateLimitResult result):
    return (result.allowed, result.a.limit, result.a.remaining, seconds(result.a.retry_ns), seconds(result.a.reset_ns))


cdef inline object seconds(uint64_t ns):
    if ns >> 53 == 0:
        return PyFloat_FromDouble(ns / NS)
    # A double cannot hold more than 2**53 nanoseconds exactly, so divide as Python ints to avoid losing precision.
    return INFINITE if ns == FC_GCRA_NEVER else <object>ns / 1_000_000_000


cdef inline RateLimitResult make_result(const fc_gcra_result *a, bint enforced):
    cdef RateLimitResult result = RateLimitResult.__new__(RateLimitResult)
    result.a = a[0]
    result.enforced = enforced
    return result


cdef inline uint64_t cost_of(object cost) except? 0:
    """Convert a non-negative int to uint64_t, saturating on overflow."""
    cdef int overflow = 0
    cdef long long value
    if not isinstance(cost, int):
        raise TypeError(f"cost must be an int, not {type(cost).__name__}")
    value = PyLong_AsLongLongAndOverflow(cost, &overflow)
    if value < 0 and overflow <= 0:
        raise ValueError(f"cost must be non-negative, not {cost}")
    return <uint64_t>-1 if overflow else value


cdef uint64_t time_of(object now) except? 0:
    """Validate `now` and convert it from seconds to nanoseconds."""
    cdef double value
    if isinstance(now, float):
        value = now
        if not 0 <= value * NS < <double>FC_GCRA_TIME_MAX:
            raise ValueError(f"now must be between 0 and {FC_GCRA_TIME_MAX // 10**9} seconds, not {now!r}")
        return <uint64_t>(value * NS + 0.5)
    if not isinstance(now, int):
        raise TypeError(f"now must be a number of seconds, not {type(now).__name__}")
    if not 0 <= now < FC_GCRA_TIME_MAX // 10**9:
        raise ValueError(f"now must be between 0 and {FC_GCRA_TIME_MAX // 10**9} seconds, not {now}")
    return now * 10**9


cdef int init_gcra(fc_gcra *gcra, quota) except -1:
    rate, period_ns = quota.as_ratio()
    too_long = f"quota {quota}: the period and burst refill time must be 1 to {FC_GCRA_TIME_MAX} ns (146 years)"
    if not (0 < period_ns <= FC_GCRA_TIME_MAX and rate < 1 << 64 and quota.burst < 1 << 64):
        raise ValueError(too_long)
    if not fc_gcra_init(gcra, rate, period_ns, quota.burst):
        raise ValueError(too_long)
    return 0


cdef int check_times(uint64_t tat_ns, uint64_t now_ns) except -1:
    if now_ns >= FC_GCRA_TIME_MAX or tat_ns >= 2 * FC_GCRA_TIME_MAX:
        raise ValueError(
            f"time out of range: now_ns must be below 2**62 (got {now_ns}), and the theoretical arrival time tat_ns "
            f"must be below 2**63 (got {tat_ns})"
        )
    return 0


@cython.final
cdef class Gcra:
    """The generic cell rate algorithm (GCRA) for one Quota, for callers that store each key's state themselves."""

    cdef fc_gcra gcra
    cdef readonly object quota

    def __cinit__(self, quota):
        init_gcra(&self.gcra, quota)
        self.quota = quota

    @property
    def span_ns(self):
        """The nanoseconds that a fully exhausted quota needs to refill to its burst size."""
        return self.gcra.span

    def decide(self, uint64_t tat_ns, uint64_t now_ns, cost=1):
        """Decide on a request and return `(new_tat_ns, result)`.

        Args:
            tat_ns: The stored theoretical arrival time, at which the quota is fully replenished, or 0 for a new key.
                Must be below 2**63. It is returned unchanged if no update is needed.
            now_ns: The current time in nanoseconds, below 2**62.
            cost: The number of units to charge.
        """
        cdef fc_gcra_result a
        check_times(tat_ns, now_ns)
        cdef uint64_t tat = fc_gcra_decide(&self.gcra, tat_ns, now_ns, cost_of(cost), &a)
        return tat, make_result(&a, True)

    def peek(self, uint64_t tat_ns, uint64_t now_ns, cost=1):
        """Return a RateLimitResult that says whether `cost` units would be allowed, without using any quota.

        `tat_ns` is the key's stored GCRA state (theoretical arrival time), and `now_ns` is the current time.
        """
        cdef fc_gcra_result a
        check_times(tat_ns, now_ns)
        fc_gcra_peek(&self.gcra, tat_ns, now_ns, cost_of(cost), &a)
        return make_result(&a, True)

    def by_policy(self, bint allowed, double retry_after=0.0):
        """Return a RateLimitResult for a request that could not be checked, for example because Redis is down.

        The result's `enforced` attribute is False.

        Args:
            allowed: Whether to allow the request. If true, the result reports the full quota as remaining.
            retry_after: The wait in seconds to report for a rejected request.
        """
        cdef fc_gcra_result a
        if not 0 <= retry_after < 1e9:
            raise ValueError(f"retry_after must be at least 0 and less than 1e9 seconds, not {retry_after}")
        a.allowed = allowed
        a.limit = self.gcra.burst
        a.remaining = a.limit if allowed else 0
        a.retry_ns = a.reset_ns = 0 if allowed else <uint64_t>(retry_after * NS)
        return make_result(&a, False)


cdef struct Part:
    const char *p
    Py_ssize_t n
    int kind         # The type of the key: 0 for str, 1 for bytes, 2 for int.
    long long small


cdef object encode_part(object o, Part *part):
    """Point `part` at the bytes of a non-tuple key, and return the object that owns those bytes."""
    cdef int overflow = 0
    if isinstance(o, str):
        part.kind = 0
        part.p = PyUnicode_AsUTF8AndSize(o, &part.n)
        return o
    if isinstance(o, bytes):
        part.kind = 1
        part.p = PyBytes_AS_STRING(o)
        part.n = PyBytes_GET_SIZE(o)
        return o
    if not isinstance(o, int):
        raise TypeError(f"key must be str, bytes, int or a tuple of these, not {type(o).__name__}")
    part.kind = 2
    part.small = PyLong_AsLongLongAndOverflow(o, &overflow)
    if not overflow:
        part.p = <const char *>&part.small
        part.n = sizeof(part.small)
        return o
    big = int.to_bytes(o, o.bit_length() // 8 + 1, "little", signed=True)
    part.p = PyBytes_AS_STRING(big)
    part.n = PyBytes_GET_SIZE(big)
    return big


@cython.final
# __dealloc__ must call `region.unpin()` to release the shared memory, so the garbage collector must not clear `region`
# first.
@cython.no_gc_clear
cdef class RateLimiter:
    """A rate limiter that allows each key `rate` units per `period` seconds.

    Keys are str, bytes, int or tuples of these. "1", b"1", 1 and ("1",) are distinct, but True equals 1. Only a 64-bit
    hash of each is stored, computed with a random key.

    Args:
        burst: Maximum number of units allowed at once. Defaults to `rate`.
        region: Shared memory, to enforce the limit across processes. The limit holds even if a process is killed during
            a call. By default the state is private to this object.
        name: Limiters with the same section and name share their state, even if the quota changes. Unnamed limiters
            share it only if their quotas are equal.
        section: Name of the section in `region`.
        capacity: Number of active keys that the table can hold, at 32 bytes each. Keys with a fully replenished quota
            need no space. All users of a section must pass the same value.
        on_table_full: Whether new keys are allowed ("open") or rejected ("closed") while the table is full.

    Raises:
        ValueError: An argument is out of range.
        RegionError: The section exists with a different capacity or layout.
    """

    def __cinit__(
        self,
        rate,
        period=1.0,
        burst=None,
        Region region=None,
        *,
        str name not None="",
        str section not None="limiter",
        uint64_t capacity=CAPACITY,
        str on_table_full not None="open",
    ):
        cdef fc_hash_key random
        cdef bytes seed = os.urandom(16), scope
        if burst is not None and not burst and not isinstance(burst, bool):
            raise ValueError(f"burst must be at least 1, not {burst!r}")
        self.quota = Quota(rate, period, 0 if burst is None else burst)
        self.name = name
        init_gcra(&self.explicit_gcra, self.quota)
        self.monotonic_gcra = self.explicit_gcra
        self.monotonic_gcra.back_ns = <uint64_t>-1
        self.size = fc_limiter_size(capacity)
        if self.size == 0:
            raise ValueError(f"capacity must be between 1 and {FC_LIMITER_KEYS_MAX}, not {capacity}")
        if on_table_full not in ON_TABLE_FULL:
            raise ValueError(f"on_table_full must be 'open' or 'closed', not {on_table_full!r}")
        if region is None:
            self.base = <char *>mmap(
                NULL, self.size, PROT_READ | PROT_WRITE, MAP_PRIVATE | MAP_ANONYMOUS | MAP_NORESERVE, -1, 0
            )
            if self.base == <char *>MAP_FAILED:
                self.base = NULL
                raise MemoryError
        else:
            self.base = region.address(section, self.size, 0)
            self.region = region
        memcpy(&random, PyBytes_AS_STRING(seed), 16)
        cdef int error = fc_limiter_open(
            &self.table, self.base, self.size, capacity, &random, ON_TABLE_FULL[on_table_full]
        )
        if error == FC_LIMITER_EBUSY:
            raise TimeoutError(
                f"timed out waiting for another process to unlock the rate limiter in shared memory section {section!r}"
            )
        if error:
            raise RegionError(
                f"cannot open the rate limiter: shared memory section {section!r} has an incompatible layout or "
                "capacity"
            )
        scope = (
            name and f"name {name}"
            or f"quota {self.monotonic_gcra.interval} {self.monotonic_gcra.shift} {self.monotonic_gcra.burst}"
        ).encode()
        for kind in range(4):
            first, second = bytes([kind, 0]) + scope, bytes([kind, 1]) + scope
            self.keys[kind].k0 = fc_hash(&self.table.key, PyBytes_AS_STRING(first), len(first))
            self.keys[kind].k1 = fc_hash(&self.table.key, PyBytes_AS_STRING(second), len(second))

    def __dealloc__(self):
        if self.region is not None:
            self.region.unpin()
        elif self.base != NULL:
            munmap(self.base, self.size)

    @classmethod
    def parse(cls, str text not None, **options):
        """Create a limiter from a quota such as "100/minute burst 200". `options` are passed to the constructor."""
        quota = Quota.parse(text)
        return cls(quota.rate, quota.period, quota.burst, **options)

    cdef uint64_t fingerprint_of(self, object key) except 0:
        cdef Part part
        if isinstance(key, tuple):
            return fingerprint_tuple(&self.keys[3], key)
        owner = encode_part(key, &part)
        return fc_hash(&self.keys[part.kind], part.p, part.n) or 1

    cdef bint check(self, uint64_t key, uint64_t cost, uint64_t now_ns, fc_gcra_result *result) noexcept nogil:
        if now_ns == USE_MONOTONIC:
            return fc_limiter_hit(&self.table, &self.monotonic_gcra, key, fc_monotonic_ns(), cost, result)
        return fc_limiter_hit(&self.table, &self.explicit_gcra, key, now_ns, cost, result)

    def hit(self, key, cost=1, now=None):
        """Charge `cost` units to `key` if the limit allows it.

        Args:
            cost: A non-negative int. A cost of 0 is always allowed, and a cost above the burst never is.
            now: The current time in seconds. Defaults to the monotonic clock. Use one clock per table. If it steps back
                by more than a minute, affected keys are treated as just exhausted at the new time.

        Returns:
            A RateLimitResult, which is truthy if the request was allowed.
        """
        cdef fc_gcra_result a
        cdef bint enforced = self.check(
            self.fingerprint_of(key), cost_of(cost), USE_MONOTONIC if now is None else time_of(now), &a
        )
        return make_result(&a, enforced)

    def peek(self, key, cost=1, now=None):
        """Check whether the limit would allow `cost` units for `key`, without using any quota.

        Returns a RateLimitResult whose `remaining` and `reset_after` describe the quota as it is now.
        """
        cdef fc_gcra_result a
        cdef uint64_t fingerprint = self.fingerprint_of(key), units = cost_of(cost)
        if now is None:
            fc_limiter_peek(&self.table, &self.monotonic_gcra, fingerprint, fc_monotonic_ns(), units, &a)
        else:
            fc_limiter_peek(&self.table, &self.explicit_gcra, fingerprint, time_of(now), units, &a)
        return make_result(&a, True)

    def test(self, key, cost=1, now=None):
        """Return whether `hit` would be allowed, without charging the key."""
        return self.peek(key, cost, now).allowed

    def reset(self, key, now=None):
        """Restore the key's full quota. Return True if the key had used any of it."""
        return fc_limiter_reset(
            &self.table, self.fingerprint_of(key), fc_monotonic_ns() if now is None else time_of(now)
        )

    def counts(self, now=None):
        """Return statistics on the keys that the limiter tracks. This scans its hash table, at about 1 ms per 10 MB."""
        cdef fc_limiter_counts found
        fc_limiter_count(&self.table, fc_monotonic_ns() if now is None else time_of(now), &found)
        return Counts(self.table.keys, found.live, self.table.full, self.table.reclaimed)

    def __repr__(self):
        return f"<RateLimiter {self.name or 'unnamed'}: {self.quota}>"


cdef uint64_t fingerprint_tuple(const fc_hash_key *key, tuple parts) except 0:
    """Hash a tuple key. Each element is prefixed with its type and length, so ("a", "bc") and ("ab", "c") differ."""
    cdef char[INLINE] inline_text
    cdef char *text = inline_text
    cdef size_t used = 0, capacity = INLINE, needed
    cdef Part part
    cdef uint64_t head
    cdef char *larger
    text[0] = 0
    if not parts:
        raise ValueError("a tuple key must not be empty")
    try:
        for item in parts:
            if isinstance(item, tuple):
                raise TypeError("a tuple key must not contain nested tuples")
            owner = encode_part(item, &part)
            needed = used + sizeof(head) + part.n
            if needed > capacity:
                larger = <char *>PyMem_Malloc(2 * needed)
                if larger == NULL:
                    raise MemoryError
                memcpy(larger, text, used)
                if text != inline_text:
                    PyMem_Free(text)
                text = larger
                capacity = 2 * needed
            head = <uint64_t>part.n << 2 | <uint64_t>part.kind
            memcpy(text + used, &head, sizeof(head))
            memcpy(text + used + sizeof(head), part.p, part.n)
            used = needed
        return fc_hash(key, text, used) or 1
    finally:
        if text != inline_text:
            PyMem_Free(text)


@cython.final
@cython.collection_type("sequence")
cdef class RateLimitResults:
    """A sequence with one RateLimitResult per limit. It is truthy if all limits allowed the request."""

    cdef readonly tuple results

    def __cinit__(self, found):
        self.results = tuple(found)
        if not self.results or not all([isinstance(result, RateLimitResult) for result in self.results]):
            raise TypeError("the results to combine must be a non-empty iterable of RateLimitResult objects")

    @property
    def allowed(self):
        """Whether all limits allowed the request."""
        cdef RateLimitResult result
        for result in self.results:
            if not result.a.allowed:
                return False
        return True

    @property
    def worst(self):
        """The most restrictive result: the rejection with the longest wait, or else the lowest `remaining`."""
        cdef RateLimitResult result, worst = self.results[0]
        for result in self.results:
            if result.a.allowed != worst.a.allowed:
                if not result.a.allowed:
                    worst = result
            elif result.a.retry_ns > worst.a.retry_ns:
                worst = result
            elif result.a.allowed and result.a.remaining < worst.a.remaining:
                worst = result
        return worst

    def __bool__(self):
        return self.allowed

    def __len__(self):
        return len(self.results)

    def __getitem__(self, index):
        return self.results[index]

    def __iter__(self):
        return iter(self.results)

    def __repr__(self):
        return f"RateLimitResults{self.results!r}"


@cython.final
cdef class RateLimits:
    """Several rate limits applied together, for example 10 per second and 1,000 per hour.

    A request is charged to all limits or to none. No limit is ever exceeded, but the limits are charged in sequence.
    Another process may therefore be rejected because of a charge that is about to be rolled back, and a process killed
    during the call leaves the first limits charged.

    Args:
        *limiters: 1 to 16 RateLimiter objects that do not share state with each other.
    """

    cdef readonly tuple limiters

    def __cinit__(self, *limiters):
        cdef RateLimiter one, other
        if not 1 <= len(limiters) <= LIMITS_MAX:
            raise ValueError(f"RateLimits requires 1 to {LIMITS_MAX} limiters, not {len(limiters)}")
        for i, limiter in enumerate(limiters):
            if not isinstance(limiter, RateLimiter):
                raise TypeError(f"each limiter must be a RateLimiter, not {type(limiter).__name__}")
            one = limiter
            for previous in limiters[:i]:
                other = previous
                if other.table.entries == one.table.entries and other.keys[0].k0 == one.keys[0].k0:
                    raise ValueError(
                        f"the rate limiters {other!r} and {one!r} share their state; give them different names"
                    )
        self.limiters = limiters

    @classmethod
    def parse(cls, str text not None, **options):
        """Create limits from quotas such as "10/s; 1000/hour". `options` are passed to each RateLimiter."""
        name = options.pop("name", "")
        quotas = Quota.parse_all(text)
        return cls(*(
            RateLimiter(q.rate, q.period, q.burst, name=name and f"{name} {i}", **options) for i, q in enumerate(quotas)
        ))

    def hit(self, key, cost=1, now=None):
        """Charge `cost` units to `key` in every limit, or charge nothing if any limit rejects the request.

        The returned RateLimitResults is truthy if the request was allowed.
        """
        cdef fc_limiter_limit[LIMITS_MAX] limits
        cdef uint64_t units = cost_of(cost)
        cdef uint32_t n = self.prepare(limits, key, units, now is not None)
        fc_limiter_hit_all(limits, n, fc_monotonic_ns() if now is None else time_of(now))
        return RateLimitResults([make_result(&limits[i].result, not limits[i].full) for i in range(n)])

    def peek(self, key, cost=1, now=None):
        """Return whether each limit would allow `cost` units for `key`, as RateLimitResults. No quota is used."""
        return RateLimitResults([limiter.peek(key, cost, now) for limiter in self.limiters])

    def test(self, key, cost=1, now=None):
        """Return whether `hit` would be allowed, without charging the key."""
        return self.peek(key, cost, now).allowed

    def reset(self, key, now=None):
        """Restore the key's full quota in every limit. Return True if the key had used any of it."""
        return any([limiter.reset(key, now) for limiter in self.limiters])

    cdef uint32_t prepare(self, fc_limiter_limit *limits, object key, uint64_t cost, bint explicit_time) except 0:
        cdef RateLimiter limiter
        cdef uint32_t n = 0
        for limiter in self.limiters:
            limits[n].limiter = &limiter.table
            limits[n].quota = &limiter.explicit_gcra if explicit_time else &limiter.monotonic_gcra
            limits[n].fingerprint = limiter.fingerprint_of(key)
            limits[n].cost = cost
            n += 1
        return n
