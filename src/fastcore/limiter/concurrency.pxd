# Cython declarations for the concurrency limiters.
cimport cython
from libc.stdint cimport int64_t, uint32_t, uint64_t

from fastcore.shm cimport Region


cdef extern from "fc/shm/concurrency.h" nogil:
    enum:
        FC_CONCURRENCY_EBUSY
        FC_CONCURRENCY_MAX
    ctypedef struct fc_concurrency:
        uint32_t *holders
        uint32_t permits
    uint64_t fc_concurrency_size(uint32_t permits)
    int fc_concurrency_open(fc_concurrency *c, void *base, uint64_t size, uint32_t permits)
    int64_t fc_concurrency_acquire(const fc_concurrency *c, uint32_t limit, uint32_t pid, uint32_t hint)
    bint fc_concurrency_release(const fc_concurrency *c, uint32_t permit, uint32_t pid)
    uint32_t fc_concurrency_held(const fc_concurrency *c)
    uint32_t fc_concurrency_reclaim(const fc_concurrency *c, uint32_t pid)


cdef extern from "fc/base/adaptive.h" nogil:
    ctypedef struct fc_adaptive_options:
        uint32_t initial
        uint32_t minimum
        uint32_t maximum
        double smoothing
        double tolerance
        uint32_t baseline_windows
        uint32_t window_samples
        uint64_t window_ns
        uint64_t probe_ns
    ctypedef struct fc_adaptive:
        double limit
        double baseline_ns
        uint32_t inflight
        bint probing
    bint fc_adaptive_init(fc_adaptive *a, const fc_adaptive_options *options)
    uint32_t fc_adaptive_limit(const fc_adaptive *a)
    bint fc_adaptive_acquire(fc_adaptive *a, uint64_t now_ns)
    void fc_adaptive_release(fc_adaptive *a, uint64_t now_ns, uint64_t latency_ns, bint dropped)
    void fc_adaptive_cancel(fc_adaptive *a)


@cython.final
cdef class ConcurrencyLimiter:
    # Handle of the permit table in shared memory. A limiter that is not shared between processes has no table, and uses
    # this struct only to store `max_permits`.
    cdef fc_concurrency shared
    cdef Region region
    cdef uint32_t maximum
    cdef uint32_t pid  # The process that owns the held permits.
    cdef uint32_t count  # Number of permits acquired through this object and not yet released.
    # Indexes of this object's permits in the shared memory table, or NULL for a process-local limiter.
    cdef uint32_t *held_permits
    cdef uint32_t hint
    cdef uint64_t last_reclaim_ns  # Time of the last scan for permits of dead processes.
    cdef uint64_t reclaim_interval_ns

    cdef bint try_acquire(self) noexcept
    cdef bint try_release(self) noexcept
    cdef void after_fork(self) noexcept


@cython.final
cdef class AdaptiveLimiter:
    cdef fc_adaptive a
