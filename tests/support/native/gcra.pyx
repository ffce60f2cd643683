"""The arithmetic of fc/shm/gcra.h, with all times in whole nanoseconds, which no float could express."""

from libc.stdint cimport uint64_t

from fastcore.limiter._limiter import result_from_ns


cdef extern from "fc/shm/gcra.h":
    ctypedef struct fc_gcra:
        uint64_t span
    ctypedef struct fc_gcra_result:
        uint64_t limit, remaining, retry_ns, reset_ns
        bint allowed
    bint fc_gcra_init(fc_gcra *q, uint64_t rate, uint64_t period_ns, uint64_t burst)
    uint64_t fc_gcra_decide(const fc_gcra *q, uint64_t tat, uint64_t now_ns, uint64_t cost, fc_gcra_result *result)
    void fc_gcra_peek(const fc_gcra *q, uint64_t tat, uint64_t now_ns, uint64_t cost, fc_gcra_result *result)


cdef class Gcra:
    """One quota. `tat` is a key's state, the theoretical arrival time at which its quota is fully replenished."""

    cdef fc_gcra quota
    cdef readonly uint64_t span_ns

    def __init__(self, rate, period_ns, burst):
        if not fc_gcra_init(&self.quota, rate, period_ns, burst):
            raise ValueError("the quota is out of range")
        self.span_ns = self.quota.span

    def decide(self, tat, now_ns, cost):
        """Return the new state and the RateLimitResult."""
        cdef fc_gcra_result result
        new = fc_gcra_decide(&self.quota, tat, now_ns, cost, &result)
        return new, result_from_ns(**<object>result)

    def peek(self, tat, now_ns, cost):
        cdef fc_gcra_result result
        fc_gcra_peek(&self.quota, tat, now_ns, cost, &result)
        return result_from_ns(**<object>result)
