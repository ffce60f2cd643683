# The implementation of `get_or_compute`, in which a write or deletion wins over a computation that began earlier.
#
# A writer marks the key's computations as stale, and `store` drops the result of a stale computation. Neither step runs
# Python code, so no other thread can run between the check and the write. Keys that need `==` are therefore matched by
# hash alone. A collision merely leaves a result uncached.

cdef int invalidate(Cache self, object key, Py_hash_t hash) except -1:
    """Mark the running computations of `key` as stale."""
    cdef Flight flight
    cdef list flights = self.computing.get(hash)
    if flights is not None:
        for flight in flights:
            if keys_equal(<PyObject *>flight.key, <PyObject *>key) != 0:
                flight.stale = True
    return 0


cdef int invalidate_all(Cache self) except -1:
    cdef Flight flight
    for flights in self.computing.values():
        for flight in <list>flights:
            flight.stale = True
    return 0


cdef bint admit_write(Cache self, object key, Py_hash_t hash) except -1:
    """Return False if the caller is storing a stale result. Otherwise invalidate the key's computations."""
    cdef Flight flight
    cdef list flights = self.computing.get(hash)
    if flights is not None:
        for flight in flights:
            if flight.storing and flight.is_owner():  # The caller is storing the result of this computation.
                flight.storing = False
                if flight.stale:
                    return False
        invalidate(self, key, hash)
    return True


@cython.final
@cython.internal
cdef class _Computation:
    """One attempt to obtain a missing value, either by computing it or by waiting for another caller.

    The leader computes the value inside a `with` block, which passes the outcome on to the waiting callers.
    """

    cdef Cache cache
    cdef Flight flight
    cdef Py_hash_t hash
    cdef bint leader
    cdef object value

    def __cinit__(self, Cache cache, key, loop):
        if cache.flights is None:
            flights = SingleFlight()
            computing = {}
            if cache.flights is None:   # The allocations can run finalizers, and with them another thread.
                cache.flights = flights
                cache.computing = computing
        self.cache = cache
        self.value = NO_DEFAULT
        self.hash = hash_of(<PyObject *>key)
        self.flight = cache.flights.join(key, loop, &self.leader)

    def __enter__(self):
        self.cache.computing.setdefault(self.hash, []).append(self.flight)

    def __exit__(self, kind, error, traceback):
        """Unregister the computation, and pass its value or its exception to the waiting callers."""
        cdef list flights = self.cache.computing[self.hash]
        flights.remove(self.flight)
        if not flights:
            del self.cache.computing[self.hash]
        self.flight.storing = False
        if self.value is NO_DEFAULT:  # No value was computed.
            self.cache.flights.fail(self.flight.key, self.flight, error)
        else:   # The waiters receive the value even if storing it failed.
            self.cache.flights.succeed(self.flight.key, self.flight, self.value)

    cdef bint find_cached(self) except -1:
        """Return whether another caller has stored a value since the first lookup, and put it in `value`."""
        cdef int64_t i = seek(self.cache, self.flight.key)
        if i != 0:
            self.value = <object>self.cache.t.entries[i].value
        return i != 0

    cdef int store_result(self, object value, object ttl) except -1:
        """Record the computed value, and cache it unless its key was written or deleted meanwhile."""
        if isinstance(value, CoroutineType):
            value.close()
            raise TypeError("a coroutine cannot be cached; pass an async function to aget_or_compute and await it")
        self.value = value
        if self.flight.stale:
            return 0
        self.flight.storing = True  # This tells `admit_write` that the next write is this computation's own.
        if not self.cache.overrides & SETITEM or ttl is not None:  # An overridden __setitem__ cannot take a TTL.
            return self.cache.put(self.flight.key, value, ttl, LENIENT)  # LENIENT skips a value that is too large.
        try:
            self.cache[self.flight.key] = value
        except ValueError:
            pass   # The value is too large to cache. Ignore that, as cachetools.cached does.
        return 0


cdef inline object compute(Cache self, object key, object fn, object ttl):
    cdef PyObject *found = lookup(self, key)
    return compute_missing(self, key, fn, ttl) if found == NULL else <object>found


cdef object compute_missing(Cache self, object key, object fn, object ttl):
    """Return the value of `fn()` and cache it. If another caller is computing `key`, wait for its value instead."""
    cdef _Computation computation
    while True:
        computation = _Computation(self, key, None)  # A synchronous caller has no event loop.
        if computation.leader:
            with computation:
                if not computation.find_cached():
                    computation.store_result(fn(), ttl)
            return computation.value
        if computation.flight.wait():  # False means that the leader was interrupted, so try again.
            return computation.flight.value


async def _compute_async(Cache self, key, fn, ttl):
    """Implement `aget_or_compute`. It works like `compute_missing`, but awaits `fn()` and the other callers."""
    cdef _Computation computation
    cdef PyObject *found = lookup(self, key)
    if found != NULL:
        return <object>found
    import asyncio
    while True:
        computation = _Computation(self, key, asyncio.get_running_loop())
        if computation.leader:
            with computation:
                if not computation.find_cached():
                    computation.store_result(await fn(), ttl)
            return computation.value
        if await computation.flight.wait_async():  # False means that the leader was interrupted, so try again.
            return computation.flight.value
