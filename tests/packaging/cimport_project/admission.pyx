"""Admission control built on the cdef APIs of the toolkit's rate limiter, caches, skip list and timer wheel."""

from cpython.object cimport PyObject
from libc.stdint cimport uint64_t

from fastcore.cache cimport LRUCache
from fastcore.jobindex cimport FC_JOB_FAIR, JobIndex, fc_job
from fastcore.limiter cimport RateLimiter, fc_gcra_result
from fastcore.resp cimport RequestReader
from fastcore.sharedcache cimport SharedCache, fc_slice
from fastcore.skiplist cimport SkipList
from fastcore.timers cimport TimerWheel
from fastcore.websocket cimport FrameParser


cdef class AdmissionControl:
    cdef RateLimiter limiter
    cdef LRUCache names
    cdef SkipList arrivals
    cdef TimerWheel wheel

    def __cinit__(self):
        self.limiter = RateLimiter(1, 60.0, burst=2)
        self.names = LRUCache(100)
        self.arrivals = SkipList()
        self.wheel = TimerWheel(tick=1)

    def admit(self, str caller, uint64_t now_ns):
        """Return the caller's display name, or None if the caller exceeds the rate limit."""
        cdef fc_gcra_result result
        cdef PyObject *known
        if not self.limiter.check(self.limiter.fingerprint_of(caller), 1, now_ns, &result) or not result.allowed:
            return None
        known = self.names.lookup(caller)
        if known == NULL:
            self.names.put(caller, caller.title())
            known = self.names.lookup(caller)
        self.arrivals.store(now_ns, caller)
        self.wheel.set_ticks(now_ns // 1_000_000_000 + 10, caller)
        return <object>known

    def first(self):
        return self.arrivals.take_end(False)

    def expire(self, int now):
        return self.wheel.advance_ticks(now, -1)


def due(JobIndex index, str queue, uint64_t now):
    """Return whether a job is due, without creating a Python object for it."""
    cdef fc_job job
    cdef unsigned int number = index.ensure_queue(queue)
    return index.next_job(&number, 1, FC_JOB_FAIR, now, &job)


def fetch(SharedCache cache, bytes key, uint64_t now):
    return cache.fetch(fc_slice(key, len(key)), now)


cdef class CountingReader(RequestReader):
    cdef readonly int fed

    def feed(self, data):
        self.fed += 1
        return RequestReader.feed(self, data)


cdef class CountingParser(FrameParser):
    cdef readonly int fed

    def feed(self, data):
        self.fed += 1
        return FrameParser.feed(self, data)
