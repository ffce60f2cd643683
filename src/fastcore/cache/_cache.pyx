# cython: binding=False, embedsignature=True, embedsignature.format=clinic
# With binding=False, Cython compiles methods as plain C methods, which the interpreter calls faster than Cython's own
# function objects. Those added 9 to 12 ns to a 30 ns `get`. Plain C methods have no signature metadata, so
# `embedsignature` puts the signatures in the docstrings.

"""The implementation of `fastcore.cache`. Import these names from that package."""

import os
import time
from collections import namedtuple
from collections.abc import ItemsView, KeysView, Mapping, MutableMapping, ValuesView
from contextlib import nullcontext
from copy import deepcopy
from copyreg import __newobj__ as new_object
from datetime import timedelta
from types import CoroutineType, GenericAlias

cimport cython
from cpython.exc cimport PyErr_SetObject, PyErr_WriteUnraisable
from cpython.list cimport PyList_New, PyList_SET_ITEM
from cpython.mem cimport PyMem_RawCalloc, PyMem_RawFree, PyMem_RawMalloc, PyMem_RawRealloc
from cpython.object cimport Py_EQ, PyObject_RichCompareBool
from cpython.ref cimport Py_DECREF, Py_INCREF, Py_XDECREF
from libc.math cimport INFINITY, NAN, floor, isnan
from libc.stdint cimport uintptr_t
from libc.string cimport memcpy, memset

from fastcore.cache.singleflight cimport Flight, SingleFlight

CacheStats = namedtuple("CacheStats", ["hits", "misses", "insertions", "evictions", "expirations"], module=__name__)
CacheStats.__doc__ = """Counters since the cache was created.

Attributes:
    hits: Lookups that found an unexpired item. The `in` operator is not counted.
    misses: Lookups that found none.
    insertions: New keys stored.
    evictions: Items removed to free space.
    expirations: Items removed because their TTL elapsed.
"""

cdef extern from "Python.h":
    int Py_ReprEnter(object) except -1
    void Py_ReprLeave(object)

cdef object NO_DEFAULT = object()

include "table.pxi"
include "timer.pxi"
include "iterator.pxi"
include "store.pxi"
include "compute.pxi"
include "base.pxi"
include "pickling.pxi"


@cython.collection_type("mapping")
cdef class LRUCache(Cache):
    """LRUCache(maxsize, getsizeof=None, *, on_evict=None)\n--\n
    A bounded mapping that evicts the least recently used items.

    Args:
        maxsize: Maximum total size of all items. May be a float, including infinity.
        getsizeof: Returns the non-negative size of a value. By default each item has size 1.
        on_evict: Called as `on_evict(key, value, "evicted")` after an eviction. It may use the cache. If it raises, the
            call that caused the eviction still takes effect and propagates the exception.

    Raises:
        ValueError: `maxsize` is negative. Storing a value larger than `maxsize` also raises ValueError.
    """

    def __init__(self, maxsize, getsizeof=None, *, on_evict=None):
        self.initialize(maxsize, getsizeof, on_evict)

    def set(self, key, value):
        """Store `value` under `key`. Equivalent to `cache[key] = value`."""
        self.put(key, value)

    def set_many(self, items):
        """Store all items of a mapping or an iterable of (key, value) pairs."""
        self.update(items)

    def get_or_compute(self, key, fn):
        """Return the cached value for `key`. On a miss, call `fn()` and cache and return its result.

        If several threads or greenlets miss at the same time, one calls `fn` and the others wait for its result or
        exception. Exceptions are not cached. If that caller is interrupted (GreenletExit, gevent.Timeout,
        KeyboardInterrupt), one of the waiters calls its own `fn` instead. A value too large for the cache is returned
        without being stored. So is a value whose key was set, deleted or cleared while `fn` was running.

        Raises:
            RuntimeError: `fn` directly or indirectly requests the key that it is computing.
            TypeError: `fn` returned a coroutine. Use `aget_or_compute`.
        """
        return compute(self, key, fn, None)

    def aget_or_compute(self, key, fn):
        """Return a coroutine that works like `get_or_compute`, but awaits `fn()` and does not block the event loop.

        `fn` runs in the caller's task. If that task is cancelled, one of the waiters calls its own `fn` instead.
        """
        return _compute_async(self, key, fn, None)


@cython.collection_type("mapping")
cdef class TTLCache(Cache):
    """TTLCache(maxsize, ttl, timer=..., getsizeof=None, *, on_evict=None)\n--\n
    An LRU cache whose items expire `ttl` after they were stored.

    Expired items are treated as absent and are removed lazily by later calls.

    Args:
        maxsize: Maximum total size of all items.
        ttl: Default time to live in the timer's unit (seconds by default). May be infinite. With 0 or less, items
            expire immediately.
        timer: Returns the current time, for example `time.time`, or `datetime.now` if `ttl` is a timedelta. The default
            timer is read without a Python call.
        getsizeof: Returns the non-negative size of a value. By default each item has size 1.
        on_evict: Called as `on_evict(key, value, reason)`, where `reason` is "evicted" or "expired". See LRUCache.

    Raises:
        ValueError: `maxsize` is negative, or `maxsize` or `ttl` is NaN.
    """

    def __init__(self, maxsize, ttl, timer=time.monotonic, getsizeof=None, *, on_evict=None):
        if isinstance(ttl, float) and isnan(ttl):
            raise ValueError("ttl must not be NaN")
        self.initialize(maxsize, getsizeof, on_evict)
        self.clock = Timer(timer)
        self.lifetime = ttl
        self.default_ttl = NAN

    @property
    def ttl(self):
        """The default time to live of an item, in seconds unless a custom `timer` uses another unit."""
        return self.lifetime

    @property
    def timer(self):
        """The cache's timer. Call it for the current time, or use it in a `with` block to freeze the cache's time."""
        return self.clock

    def set(self, key, value, ttl=None):
        """Store `value` under `key`. `ttl` overrides the default time to live for this item."""
        self.put(key, value, ttl)

    def set_many(self, items, ttl=None):
        """Store all items of a mapping or an iterable of pairs. `ttl` overrides the default time to live."""
        if ttl is None:
            self.update(items)
            return
        for key, value in items.items() if isinstance(items, Mapping) else items:
            self.put(key, value, ttl)

    def get_or_compute(self, key, fn, ttl=None):
        """Return the cached value for `key`. On a miss, call `fn()` and cache and return its result.

        `ttl` overrides the default time to live. Concurrent callers share one call; see `LRUCache.get_or_compute`.
        """
        return compute(self, key, fn, ttl)

    def aget_or_compute(self, key, fn, ttl=None):
        """Return a coroutine that works like `get_or_compute`. See `LRUCache.aget_or_compute`."""
        return _compute_async(self, key, fn, ttl)

    def expire(self, time=None):
        """Remove the items that have expired by `time` (default: now) and return them as pairs, in expiry order."""
        found = []
        cdef double now = self.clock.read() if time is None else self.clock.number(time)
        self.expire_now(now, found)
        return found


# Extend the tp_traverse and tp_clear functions that Cython generates. They skip the cached keys and values, which are
# stored in a C array, so the garbage collector could not otherwise free reference cycles through a cache.

cdef extern from "Python.h":
    ctypedef int (*visitproc)(PyObject *, void *) noexcept
    ctypedef int (*traverseproc)(PyObject *, visitproc, void *) noexcept
    ctypedef int (*inquiry)(PyObject *) noexcept
    ctypedef struct PyTypeObject:
        traverseproc tp_traverse
        inquiry tp_clear

cdef traverseproc traverse_members = (<PyTypeObject *>Cache).tp_traverse
cdef inquiry clear_members = (<PyTypeObject *>Cache).tp_clear


cdef int traverse(PyObject *cache, visitproc visit, void *arg) noexcept:
    """Report the keys and values to the garbage collector, which cannot see them in the C table."""
    cdef Table *table = &(<Cache>cache).t
    cdef int status = traverse_members(cache, visit, arg)
    cdef uint32_t i
    if status != 0:
        return status
    for i in range(FIRST, table.filled):
        if table.entries[i].key != NULL:
            status = visit(table.entries[i].key, arg)
            if status == 0:
                status = visit(table.entries[i].value, arg)
            if status != 0:
                return status
    return 0


cdef int clear_garbage(PyObject *cache) noexcept:
    discard_all(&(<Cache>cache).t)
    return clear_members(cache)


for kind in (Cache, LRUCache, TTLCache):
    (<PyTypeObject *>kind).tp_traverse = traverse
    (<PyTypeObject *>kind).tp_clear = clear_garbage

MutableMapping.register(Cache)
# Register as a virtual subclass of cachetools.Cache, because cachetools.cached(info=True) reports `maxsize` only for
# instances of that class.
try:
    from cachetools import Cache as _CachetoolsCache
except ImportError:
    pass
else:
    _CachetoolsCache.register(Cache)
