"""The implementation of `fastcore.limiter`. Import these names from that package."""

import logging
import os
from collections import namedtuple

cimport cython
from cpython.bytes cimport PyBytes_AS_STRING, PyBytes_GET_SIZE
from cpython.float cimport PyFloat_FromDouble
from cpython.long cimport PyLong_AsLongLongAndOverflow
from cpython.mem cimport PyMem_Free, PyMem_Malloc
from cpython.unicode cimport PyUnicode_AsUTF8AndSize
from libc.string cimport memcpy, memset
from posix.mman cimport MAP_ANONYMOUS, MAP_FAILED, MAP_NORESERVE, MAP_PRIVATE, PROT_READ, PROT_WRITE, mmap, munmap

from fastcore._internal.cbase cimport fc_monotonic_ns
from fastcore.limiter import waiting
from fastcore.limiter.quota import Quota
from fastcore.shm import RegionError

# Default number of keys that a rate limiter can track at once. Pages use memory only once they are touched.
CAPACITY = 65536
# A sliding window touches its pages in order, so a private one can reserve more. It grows to at most 122 MB.
cdef uint64_t PRIVATE_WINDOW_CAPACITY = 1 << 20
cdef uint64_t LOG_ENTRIES_MIN = 16384
cdef uint64_t WARNING_INTERVAL_NS = 60_000_000_000

cdef object log = logging.getLogger("fastcore.limiter")

cdef enum:
    # Maximum number of limiters in one RateLimits object, which keeps their state in a stack array of this size.
    LIMITS_MAX = 16
    INLINE = 512     # Tuple keys that encode to at most this many bytes need no allocation.

cdef uint64_t USE_MONOTONIC = <uint64_t>-1
cdef double NS = 1e9
cdef object INFINITE = float("inf")

Counts = namedtuple("Counts", ["capacity", "live", "full", "reclaimed"], module="fastcore.limiter")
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
    """RateLimitResult()\n--\n
    The result of a rate limit check. It is truthy if the request was allowed.

    It compares and unpacks like the tuple `(allowed, limit, remaining, retry_after, reset_after)`, which corresponds to
    the reply of redis-cell.

    Attributes:
        enforced: False if a fallback policy decided, because the table was full.
    """

    def __init__(self):
        raise TypeError("RateLimitResult cannot be instantiated directly; call a limiter's hit() or peek()")

    @property
    def allowed(self):
        """Whether the request was allowed."""
        return self.a.allowed

    @property
    def limit(self):
        """The maximum number of units allowed at once: the size of the window or of the burst."""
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
        """Seconds until the oldest request leaves the sliding window or, with a burst, until the quota is full."""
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

    def __reduce__(self):
        cdef const fc_gcra_result *a = &self.a
        return result_from_ns, (self.allowed, self.limit, self.remaining, a.retry_ns, a.reset_ns, self.enforced)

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


def result_from_ns(bint allowed, uint64_t limit, uint64_t remaining, uint64_t retry_ns, uint64_t reset_ns,
                   bint enforced=True):
    """Create a RateLimitResult from durations in nanoseconds. A `retry_ns` of 2**64 - 1 means never."""
    cdef fc_gcra_result result = fc_gcra_result(limit, remaining, retry_ns, reset_ns, allowed, False)
    return make_result(&result, enforced)


cdef inline uint64_t cost_of(object cost) except? 0:
    """Convert a non-negative int to uint64_t, saturating on overflow."""
    cdef int overflow = 0
    cdef long long value
    if not isinstance(cost, int):
        raise TypeError(f"cost must be an int, not {type(cost).__name__}")
    value = PyLong_AsLongLongAndOverflow(cost, &overflow)
    # On overflow, `value` is -1 and `overflow` has the sign of the number.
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
        return <uint64_t>(value * NS + 0.5)  # Round to the nearest nanosecond.
    if not isinstance(now, int):
        raise TypeError(f"now must be a number of seconds, not {type(now).__name__}")
    if not 0 <= now < FC_GCRA_TIME_MAX // 10**9:
        raise ValueError(f"now must be between 0 and {FC_GCRA_TIME_MAX // 10**9} seconds, not {now}")
    return now * 10**9


cdef int init_gcra(fc_gcra *gcra, quota) except -1:
    """Initialize `gcra` from a Quota. Raises ValueError if its numbers do not fit the C implementation."""
    rate, period_ns = quota.as_ratio()
    out_of_range = f"quota {quota}: the period and burst refill time must be 1 to {FC_GCRA_TIME_MAX} ns (146 years)"
    if not (0 < period_ns <= FC_GCRA_TIME_MAX and rate < 1 << 64 and quota.limit < 1 << 64):
        raise ValueError(out_of_range)
    if not fc_gcra_init(gcra, rate, period_ns, quota.limit):
        raise ValueError(out_of_range)
    return 0


cdef enum:
    STR_PART = 0
    BYTES_PART = 1
    INT_PART = 2


cdef struct Part:
    const char *p
    Py_ssize_t n
    int kind         # The type of the key: STR_PART, BYTES_PART or INT_PART.
    long long small


cdef object encode_part(object key, Part *part):
    """Point `part` at the bytes of a non-tuple key, and return the object that owns those bytes."""
    cdef int overflow = 0
    if isinstance(key, str):
        part.kind = STR_PART
        part.p = PyUnicode_AsUTF8AndSize(key, &part.n)
        return key
    if isinstance(key, bytes):
        part.kind = BYTES_PART
        part.p = PyBytes_AS_STRING(key)
        part.n = PyBytes_GET_SIZE(key)
        return key
    if not isinstance(key, int):
        raise TypeError(f"key must be str, bytes, int or a tuple of these, not {type(key).__name__}")
    part.kind = INT_PART
    part.small = PyLong_AsLongLongAndOverflow(key, &overflow)
    if not overflow:
        part.p = <const char *>&part.small
        part.n = sizeof(part.small)
        return key
    # The number exceeds 64 bits. The extra byte leaves room for the sign bit.
    big = int.to_bytes(key, key.bit_length() // 8 + 1, "little", signed=True)
    part.p = PyBytes_AS_STRING(big)
    part.n = PyBytes_GET_SIZE(big)
    return big


@cython.final
# __dealloc__ must call `region.unpin()` to release the shared memory, so the garbage collector must not clear `region`
# first.
@cython.no_gc_clear
cdef class RateLimiter:
    """RateLimiter(rate, period=1.0, burst=None, region=None, *, name="", section="limiter", capacity=None,
        log_entries=None, on_table_full="closed")\n--\n
    A rate limiter that allows each key `rate` units per `period` seconds.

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

    def __cinit__(
        self,
        rate,
        period=1.0,
        burst=None,
        Region region=None,
        *,
        str name not None="",
        str section not None="limiter",
        capacity=None,
        log_entries=None,
        str on_table_full not None="closed",
    ):
        cdef fc_hash_key table_key
        cdef bytes seed = os.urandom(16)
        cdef bytes scope
        if burst is not None and not burst and not isinstance(burst, bool):
            raise ValueError(f"burst must be at least 1, not {burst!r}")
        self.quota = Quota(rate, period, 0 if burst is None else burst)
        self.name = name
        cdef bint is_window = burst is None
        cdef uint64_t keys = PRIVATE_WINDOW_CAPACITY if is_window and region is None else CAPACITY
        if capacity is not None:
            keys = capacity
        cdef uint64_t log_capacity = max(keys, LOG_ENTRIES_MIN)
        if not 1 <= keys <= FC_LIMITER_KEYS_MAX:
            raise ValueError(f"capacity must be between 1 and {FC_LIMITER_KEYS_MAX}, not {capacity}")
        if log_entries is not None:
            if not is_window:
                raise ValueError("log_entries applies only to a sliding window, so it must not be combined with burst")
            if not 0 <= log_entries <= FC_LIMITER_KEYS_MAX:
                raise ValueError(f"log_entries must be between 0 and {FC_LIMITER_KEYS_MAX}, not {log_entries}")
            log_capacity = log_entries
        if is_window:
            limit, period_ns = self.quota.as_window()
            self.explicit_window = fc_window(
                limit=limit, period_ns=period_ns, monotonic=False, admit_when_full=on_table_full == "open"
            )
            self.monotonic_window = self.explicit_window
            self.monotonic_window.monotonic = True
            self.size = fc_windows_size(keys, log_capacity)
            section += ".window"
            quota_id = f"{limit} {period_ns}"
        else:
            init_gcra(&self.explicit_gcra, self.quota)
            self.monotonic_gcra = self.explicit_gcra
            self.monotonic_gcra.back_ns = <uint64_t>-1  # The monotonic clock needs no check for backward jumps.
            self.size = fc_limiter_size(keys)
            quota_id = f"{self.monotonic_gcra.interval} {self.monotonic_gcra.shift} {self.monotonic_gcra.burst}"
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
            self.base = region.address(section, self.size, align=0)
            self.region = region
        memcpy(&table_key, PyBytes_AS_STRING(seed), 16)
        cdef int error
        if is_window:
            error = fc_windows_open(&self.windows, self.base, keys, log_capacity, &table_key)
            table_key = self.windows.key
        else:
            error = fc_limiter_open(&self.table, self.base, self.size, keys, &table_key, ON_TABLE_FULL[on_table_full])
            table_key = self.table.key
        if error == FC_LIMITER_EBUSY:
            raise TimeoutError(
                f"timed out waiting for another process to unlock the rate limiter in shared memory section {section!r}"
            )
        if error:
            raise RegionError(
                f"cannot open the rate limiter: shared memory section {section!r} has an incompatible layout or "
                "capacity"
            )
        # Derive a hash seed for each type of key from the table's random key, which all processes have in common. Two
        # limiters therefore share their counts if they have the same name or, without a name, the same quota.
        scope = (f"name {name}" if name else f"quota {quota_id}").encode()
        for kind in range(4):  # The types are str, bytes, int and tuple. Each seed has two words.
            first = bytes([kind, 0]) + scope
            second = bytes([kind, 1]) + scope
            self.keys[kind].k0 = fc_hash(&table_key, PyBytes_AS_STRING(first), len(first))
            self.keys[kind].k1 = fc_hash(&table_key, PyBytes_AS_STRING(second), len(second))

    def __dealloc__(self):
        if self.region is not None:
            self.region.unpin()
        elif self.base != NULL:
            munmap(self.base, self.size)

    @classmethod
    def parse(cls, str text not None, **options):
        """Create a limiter from a quota such as "100/minute". `options` are passed to the constructor."""
        quota = Quota.parse(text)
        return cls(quota.rate, quota.period, quota.burst or None, **options)

    cdef uint64_t fingerprint_of(self, object key) except 0:
        cdef Part part
        if isinstance(key, tuple):
            return fingerprint_tuple(&self.keys[3], key)
        owner = encode_part(key, &part)
        return fc_hash(&self.keys[part.kind], part.p, part.n) or 1

    cdef bint check(self, uint64_t key, uint64_t cost, uint64_t now_ns, fc_gcra_result *result) noexcept nogil:
        """Charge `cost` to a key's fingerprint. Return False if the table was full, so that a fallback decided."""
        if self.windows.head != NULL:  # The limiter is a sliding window, not a token bucket.
            if now_ns == USE_MONOTONIC:
                return fc_windows_hit(&self.windows, &self.monotonic_window, key, fc_monotonic_ns(), cost, result)
            return fc_windows_hit(&self.windows, &self.explicit_window, key, now_ns, cost, result)
        if now_ns == USE_MONOTONIC:
            return fc_limiter_hit(&self.table, &self.monotonic_gcra, key, fc_monotonic_ns(), cost, result)
        return fc_limiter_hit(&self.table, &self.explicit_gcra, key, now_ns, cost, result)

    def hit(self, key, cost=1, now=None):
        """Charge `cost` units to `key` if the limit allows it.

        Args:
            cost: A non-negative int. A cost of 0 is always allowed, and a cost above the limit never is.
            now: The current time in seconds. Defaults to the monotonic clock. Use one clock per table. If it steps back
                by more than a minute, the usage of affected keys counts from the new time.

        Returns:
            A RateLimitResult, which is truthy if the request was allowed.
        """
        cdef fc_gcra_result result
        # A full table of sliding windows may evict another key and still enforce the limit. Only this count shows that.
        cdef uint64_t full_before = self.windows.full
        cdef bint enforced = self.check(
            self.fingerprint_of(key), cost_of(cost), USE_MONOTONIC if now is None else time_of(now), &result
        )
        if not enforced or self.windows.full != full_before:
            warn_table_full(self)
        return make_result(&result, enforced)

    def peek(self, key, cost=1, now=None):
        """Check whether the limit would allow `cost` units for `key`, without using any quota.

        Returns a RateLimitResult whose `remaining` and `reset_after` describe the quota as it is now.
        """
        cdef fc_limiter_limit limit
        describe_request(self, &limit, key, cost_of(cost), explicit_time=now is not None)
        fc_limiter_limit_peek(&limit, fc_monotonic_ns() if now is None else time_of(now))
        return make_result(&limit.result, enforced=True)

    def test(self, key, cost=1, now=None):
        """Return whether `hit` would be allowed, without charging the key."""
        return self.peek(key, cost, now).allowed

    def reset(self, key, now=None):
        """Restore the key's full quota. Return True if the key had used any of it."""
        cdef uint64_t fingerprint = self.fingerprint_of(key)
        cdef uint64_t now_ns = fc_monotonic_ns() if now is None else time_of(now)
        if self.windows.head != NULL:  # The limiter is a sliding window, not a token bucket.
            return fc_windows_reset(&self.windows, fingerprint, now_ns)
        return fc_limiter_reset(&self.table, fingerprint, now_ns)

    def wait(self, key, cost=1, timeout=None):
        """Sleep until `hit` allows the request, and return its result.

        Returns the rejection at once if the request cannot be allowed within `timeout` seconds (None means no limit).
        """
        return waiting.wait_for_quota(self.hit, key, cost, timeout)

    def wait_async(self, key, cost=1, timeout=None):
        """Return a coroutine that does the same as `wait` without blocking asyncio. Cancelling it charges nothing."""
        return waiting.await_quota(self.hit, key, cost, timeout)

    def __reduce__(self):
        raise TypeError(
            "cannot pickle or copy a RateLimiter, because the copy would count requests separately; to share a "
            "limit between processes, pass a Region"
        )

    def counts(self, now=None):
        """Return statistics on the keys that the limiter tracks. This scans its hash table, at about 1 ms per 10 MB."""
        cdef fc_limiter_counts found
        cdef uint64_t now_ns = fc_monotonic_ns() if now is None else time_of(now)
        if self.windows.head != NULL:  # The limiter is a sliding window, not a token bucket.
            live = fc_windows_count(&self.windows, now_ns)
            return Counts(self.windows.capacity, live, self.windows.full, self.windows.reclaimed)
        fc_limiter_count(&self.table, now_ns, &found)
        return Counts(self.table.keys, found.live, self.table.full, self.table.reclaimed)

    def __repr__(self):
        return f"<RateLimiter {self.name or 'unnamed'}: {self.quota}>"


cdef int describe_request(RateLimiter limiter, fc_limiter_limit *limit, key, uint64_t cost,
                          bint explicit_time) except -1:
    """Fill `limit` with the limiter's tables and the request's key and cost.

    `explicit_time` selects the settings for a time that the caller supplies, which may jump backwards.
    """
    memset(limit, 0, sizeof(fc_limiter_limit))
    limit.limiter = &limiter.table
    limit.quota = &limiter.explicit_gcra if explicit_time else &limiter.monotonic_gcra
    limit.windows = &limiter.windows if limiter.windows.head != NULL else NULL
    limit.window = &limiter.explicit_window if explicit_time else &limiter.monotonic_window
    limit.fingerprint = limiter.fingerprint_of(key)
    limit.cost = cost
    return 0


cdef int warn_table_full(RateLimiter limiter) except -1:
    """Log that the limiter's table is full, at most once per WARNING_INTERVAL_NS."""
    cdef uint64_t now_ns = fc_monotonic_ns()
    if now_ns >= limiter.next_warning_ns:
        limiter.next_warning_ns = now_ns + WARNING_INTERVAL_NS
        # A limiter uses only one of its two tables. The numbers of the other are 0.
        log.warning(
            "the table of %r is full, so on_table_full has decided %d requests; raise its capacity of %d keys",
            limiter, limiter.table.full + limiter.windows.full, limiter.table.keys + limiter.windows.capacity,
        )
    return 0


cdef uint64_t fingerprint_tuple(const fc_hash_key *key, tuple parts) except 0:
    """Hash a tuple key. Each element is prefixed with its type and length, so ("a", "bc") and ("ab", "c") differ."""
    cdef char[INLINE] inline_buffer
    cdef char *encoded = inline_buffer
    cdef size_t used = 0
    cdef size_t capacity = INLINE
    cdef size_t needed
    cdef Part part
    cdef uint64_t head
    cdef char *larger
    encoded[0] = 0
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
                memcpy(larger, encoded, used)
                if encoded != inline_buffer:
                    PyMem_Free(encoded)
                encoded = larger
                capacity = 2 * needed
            head = <uint64_t>part.n << 2 | <uint64_t>part.kind  # The type takes the low two bits.
            memcpy(encoded + used, &head, sizeof(head))
            memcpy(encoded + used + sizeof(head), part.p, part.n)
            used = needed
        return fc_hash(key, encoded, used) or 1  # A fingerprint is never 0, which signals an exception here.
    finally:
        if encoded != inline_buffer:
            PyMem_Free(encoded)


include "combined.pxi"
