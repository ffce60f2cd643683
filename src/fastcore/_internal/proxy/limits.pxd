# C-level interface of the proxy's rate and concurrency limits, for other Cython modules.
cimport cython
from cpython.ref cimport PyObject
from libc.stdint cimport int64_t, uint8_t, uint32_t, uint64_t

from fastcore.limiter cimport fc_gcra, fc_hash_key, fc_limiter, fc_window, fc_windows
from fastcore.metrics cimport Metrics
from fastcore._internal.cbase cimport fc_slice
from fastcore._internal.cnet cimport fc_addr, fc_addr_parse, fc_loop
from fastcore.reactor cimport Reactor
from fastcore.shm cimport Region


cdef extern from "fc/shm/inflight.h" nogil:
    enum:
        FC_INFLIGHT_WAYS
        FC_INFLIGHT_VERSION
        FC_INFLIGHT_EBUSY
    ctypedef struct fc_inflight:
        uint64_t full
    uint64_t fc_inflight_size()
    int fc_inflight_open(fc_inflight *f, void *base, uint32_t pid)
    uint32_t fc_inflight_held(const fc_inflight *f)
    uint32_t fc_inflight_reclaim(const fc_inflight *f)


cdef extern from "fc/shm/limiter.h" nogil:
    enum:
        FC_LIMITER_VERSION


cdef extern from "fc/shm/allowance.h" nogil:
    bint fc_allowance_grant(fc_limiter *l, uint64_t key, uint64_t now_ns, uint64_t units, uint64_t until_ns)
    void fc_allowance_refuse(fc_limiter *l, uint64_t key, uint64_t now_ns, uint64_t until_ns)


cdef extern from "fc/proxy/quota_queue.h" nogil:
    ctypedef struct fc_grow:
        char *p
        size_t len
    ctypedef struct fc_quota_request:
        uint64_t fingerprint
        uint64_t lease_ns
        fc_gcra quota
        uint64_t window_limit, window_ns, charged_ns
        void *call
        bint refund, reject_when_full, granted
        uint32_t name_at, name_len, text_at, text_len
    ctypedef struct fc_quota_wait:
        fc_quota_wait *next
        uint32_t n
        fc_quota_request *requests
        fc_grow text
        void *owner
    ctypedef struct fc_quota_queue:
        uint32_t waiting
        uint64_t retry_ns
        void (*wake)(fc_quota_queue *queue) noexcept with gil
    void fc_quota_queue_init(fc_quota_queue *queue, fc_loop *loop, uint32_t waiting_max, uint64_t *epoch)
    uint64_t fc_quota_epoch(const fc_quota_queue *queue)
    bint fc_quota_unreachable(const fc_quota_queue *queue)
    bint fc_quota_advance_epoch(fc_quota_queue *queue, uint64_t epoch)
    fc_quota_wait *fc_quota_dequeue_all(fc_quota_queue *queue)
    void fc_quota_complete(fc_quota_wait *wait)


cdef extern from "fc/proxy/limit.h" nogil:
    enum:
        FC_LIMITS_MAX
        FC_LIMIT_PARTS_MAX
        FC_LIMIT_NAME_MAX
        FC_LIMIT_POLICY_MAX
        FC_LIMIT_CELLS
    ctypedef enum fc_limit_by:
        FC_LIMIT_IP
        FC_LIMIT_USER
        FC_LIMIT_CLAIM
        FC_LIMIT_ROUTE
        FC_LIMIT_HOST
        FC_LIMIT_HEADER
        FC_LIMIT_QUERY
        FC_LIMIT_COOKIE
    ctypedef enum fc_limit_fallback:
        FC_LIMIT_FALLBACK_LOCAL
        FC_LIMIT_FALLBACK_ADMIT
        FC_LIMIT_FALLBACK_REJECT
    ctypedef struct fc_limit_part:
        fc_limit_by by
        fc_slice name
    ctypedef struct fc_limit:
        fc_slice name, policy
        uint64_t scope
        fc_limit_part *parts
        uint32_t parts_len
        uint8_t ipv4_bits, ipv6_bits
        bint dry_run, send_headers, reject_when_full
        const fc_hash_key *key
        fc_limiter *table
        fc_gcra quota
        fc_windows *windows
        fc_window window
        fc_windows *overflow
        fc_limiter *allowances
        fc_slice shared_name
        uint64_t lease_ns
        fc_limit_fallback on_redis_error
        fc_inflight *inflight
        uint32_t max_concurrent
        uint32_t *cells
    ctypedef struct fc_route_limits:
        const fc_limit *const *limits
        const fc_route_limits *const *plans
        uint32_t plans_len
        uint32_t len
    void fc_limit_mask(const fc_limit *limit, fc_addr *client)
    uint64_t fc_limit_fingerprint(const fc_limit *limit, const uint64_t *hashes)


cdef struct tables:
    fc_limiter rates[2]    # Two handles to the rate limit table. If it is full, [0] admits new keys; [1] rejects them.
    fc_limiter allowances
    fc_windows windows


cdef enum:
    RECENT_KEYS = 65536


cdef struct recent_key:
    uint64_t fingerprint
    char digits[32]               # The result of redis_digest.
    uint64_t lease_until, leased  # The expiry of the last lease, and the number of requests that it was for.


cdef struct owned_queue:
    fc_quota_queue queue
    PyObject *owner
    recent_key recent[RECENT_KEYS]  # By fingerprint. A key that has lost its entry starts again without a lease.


@cython.final
cdef class QuotaQueue:
    cdef owned_queue *owned
    cdef tables held
    cdef Region region
    cdef Reactor reactor
    cdef object wake
    cdef uint32_t pinned


@cython.final
cdef class Limits:
    cdef Region region
    cdef tables held
    cdef bint has_shared
    cdef fc_inflight inflight
    cdef fc_limit *limits
    cdef const fc_route_limits **plans
    cdef uint32_t plans_len
    cdef dict indexes          # Maps a limit's name to its index in `limits`.
    cdef dict routes           # Maps a route's tuple of limit names to the address of its fc_route_limits.
    cdef list references
    cdef uint32_t pinned
    cdef readonly tuple specs

    cdef int _open_inflight(self) except -1
    cdef list _values(self, const fc_limit *limit, spec, values)
    cdef fc_slice slice(self, str text)
    cdef int _fill(self, fc_limit *limit, object spec) except -1
    cdef int _count(self, fc_limit *limit, str name, Metrics metrics, str prefix) except -1
    # Return the C struct through which a route applies the limits called `names`, or NULL if `names` is empty. This
    # object owns the struct. Raises KeyError for an unknown name.
    cdef const fc_route_limits *for_route(self, tuple names, bint with_plans) except? NULL
