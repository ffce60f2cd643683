# Declarations that let other Cython modules use a RateLimiter. Hash a key with `limiter.fingerprint_of(key)`, then pass
# the hash to `limiter.check(...)` for each request.
cimport cython
from libc.stdint cimport uint32_t, uint64_t

from fastcore.shm cimport Region
from fastcore._internal.cbase cimport fc_hash, fc_hash_key


cdef extern from "fc/shm/gcra.h" nogil:
    uint64_t FC_GCRA_TIME_MAX
    uint64_t FC_GCRA_NEVER
    ctypedef struct fc_gcra:
        uint64_t interval
        uint64_t span
        uint64_t burst
        uint64_t back_ns
        uint32_t shift
    ctypedef struct fc_gcra_result:
        uint64_t limit
        uint64_t remaining
        uint64_t retry_ns
        uint64_t reset_ns
        bint allowed
        bint stepped
    bint fc_gcra_init(fc_gcra *q, uint64_t rate, uint64_t period_ns, uint64_t burst)


cdef extern from "fc/shm/window.h" nogil:
    enum:
        FC_WINDOW_VERSION
    ctypedef struct fc_window:
        uint64_t limit
        uint64_t period_ns
        bint monotonic
        bint admit_when_full
    ctypedef struct fc_windows:
        void *head
        uint32_t capacity
        fc_hash_key key
        uint64_t full
        uint64_t reclaimed
    ctypedef struct fc_window_usage:
        uint64_t used, oldest_units, oldest_ns, newest_ns
        bint charged
    uint64_t fc_windows_size(uint64_t keys, uint64_t spare)
    int fc_windows_open(fc_windows *t, void *base, uint64_t keys, uint64_t spare, const fc_hash_key *key)
    bint fc_windows_hit(
        fc_windows *t, const fc_window *w, uint64_t key, uint64_t now_ns, uint64_t cost, fc_gcra_result *a
    )
    bint fc_windows_reset(fc_windows *t, uint64_t key, uint64_t now_ns)
    uint64_t fc_windows_count(const fc_windows *t, uint64_t now_ns)
    void fc_windows_get(fc_windows *t, uint64_t key, uint64_t now_ns, fc_window_usage *usage)
    void fc_windows_set(fc_windows *t, uint64_t key, uint64_t now_ns, const fc_window_usage *usage)


cdef extern from "fc/shm/limiter.h" nogil:
    enum:
        FC_LIMITER_EBUSY
    uint64_t FC_LIMITER_KEYS_MAX
    ctypedef enum fc_limiter_full:
        FC_LIMITER_FULL_OPEN
        FC_LIMITER_FULL_CLOSED
    ctypedef struct fc_limiter:
        void *entries
        fc_hash_key key
        uint64_t keys
        uint64_t full
        uint64_t reclaimed
    ctypedef struct fc_limiter_counts:
        uint64_t entries
        uint64_t live
        uint64_t claims
    ctypedef struct fc_limiter_limit:
        fc_limiter *limiter
        const fc_gcra *quota
        fc_windows *windows
        const fc_window *window
        uint64_t fingerprint
        uint64_t cost
        fc_gcra_result result
        bint full
    uint64_t fc_limiter_size(uint64_t keys)
    int fc_limiter_open(
        fc_limiter *l, void *base, uint64_t size, uint64_t keys, const fc_hash_key *key, fc_limiter_full full
    )
    bint fc_limiter_hit(
        fc_limiter *l, const fc_gcra *quota, uint64_t key, uint64_t now_ns, uint64_t cost, fc_gcra_result *a
    )
    void fc_limiter_peek(
        const fc_limiter *l, const fc_gcra *quota, uint64_t key, uint64_t now_ns, uint64_t cost, fc_gcra_result *a
    )
    void fc_limiter_limit_peek(fc_limiter_limit *limit, uint64_t now_ns)
    bint fc_limiter_hit_all(fc_limiter_limit *limits, uint32_t n, uint64_t now_ns)
    bint fc_limiter_update(
        fc_limiter *l, uint64_t key, uint64_t now_ns,
        uint64_t (*next)(uint64_t word, void *ctx) noexcept nogil, void *ctx
    )
    bint fc_limiter_reset(const fc_limiter *l, uint64_t key, uint64_t now_ns)
    void fc_limiter_count(const fc_limiter *l, uint64_t now_ns, fc_limiter_counts *counts)


@cython.final
cdef class RateLimitResult:
    cdef fc_gcra_result a
    cdef readonly bint enforced


@cython.final
cdef class RateLimiter:
    cdef fc_limiter table
    # Rate and burst parameters for calls that use the monotonic clock, which never steps back.
    cdef fc_gcra monotonic_gcra
    # Rate and burst parameters for calls that pass the current time as `now`. Unlike the monotonic clock, such times
    # may go backwards between calls.
    cdef fc_gcra explicit_gcra
    # A sliding window uses these three instead of the three above. `windows.head` is NULL for GCRA.
    cdef fc_windows windows
    cdef fc_window monotonic_window
    cdef fc_window explicit_window
    cdef uint64_t next_warning_ns  # The monotonic time before which a full table is not logged again.
    cdef fc_hash_key keys[4]  # Random hash seeds, one for each type of rate limit key: str, bytes, int, tuple.
    cdef char *base
    cdef uint64_t size
    cdef Region region  # The shared memory that holds the limiter's state, or None for a process-local limiter.
    cdef readonly object quota
    cdef readonly str name

    # Return the key's nonzero 64-bit hash. Raises TypeError for an unsupported key type.
    cdef uint64_t fingerprint_of(self, object key) except 0
    # Check a request of `cost` units against the rate limit of the key whose hash is `key`, and store the decision in
    # `result`. Pass 2**64 - 1 as `now_ns` to use the monotonic clock. Returns False if the table had no space for the
    # key; the request is then allowed or denied according to the `on_table_full` option.
    cdef bint check(self, uint64_t key, uint64_t cost, uint64_t now_ns, fc_gcra_result *result) noexcept nogil
