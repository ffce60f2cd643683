# Converts a cache to and from the state that pickle and deepcopy use.

cdef inline void put_item(list into, Py_ssize_t n, object item) noexcept:
    Py_INCREF(item)
    PyList_SET_ITEM(into, n, item)


cdef tuple save(Cache self):
    """Return the state for pickling: the settings, and the items with their sizes, times and order of use."""
    cdef Table *t = &self.t
    cdef uint64_t version
    cdef uint32_t i
    cdef Py_ssize_t n = 0
    cdef list flat, order, sizes, times
    while True:  # An allocation can run the garbage collector, whose finalizers may change the cache.
        version = t.version
        flat = self.flat()
        order = PyList_New(t.used)
        sizes = PyList_New(t.used)
        times = PyList_New(t.used)
        if version == t.version:
            break
    cdef uint32_t *number = <uint32_t *>PyMem_RawMalloc((t.filled + 1) * sizeof(uint32_t))
    if number == NULL:
        raise MemoryError
    try:
        i = t.entries[END].after if t.used > 0 else END
        while i != END:
            number[i] = <uint32_t>n
            put_item(sizes, n, t.sizes[i] if t.sized else None)
            put_item(times, n, t.entries[i].at if t.timed else None)
            n += 1
            i = t.entries[i].after
        n = 0
        i = t.entries[END].newer if t.used > 0 else END
        while i != END:
            put_item(order, n, number[i])
            n += 1
            i = t.entries[i].newer
    finally:
        PyMem_RawFree(number)
    settings = self.bound, t.sized, self.fractional, self.on_evict, self.clock, self.lifetime
    return settings, flat, sizes, times, order, self.__getstate__()


def _restore(Cache self not None, state):
    cdef Table *t = &self.t
    cdef Py_hash_t hash
    cdef double at = 0
    cdef double number = 0
    cdef uint32_t i
    settings, flat, sizes, times, order, attributes = state
    maxsize, sized, fractional, on_evict, clock, lifetime = settings
    if t.timed != isinstance(clock, Timer):
        raise TypeError(f"cannot unpickle {type(self).__name__}: the pickle state is from a different type of cache")
    self.initialize(maxsize, None, on_evict)
    t.sized = sized
    self.fractional = fractional
    self.clock = clock
    self.lifetime = lifetime
    self.default_ttl = NAN
    for key, value, size in zip(flat[::2], flat[1::2], sizes):
        if t.sized:
            number = size
        hash = hash_of(<PyObject *>key)
        if find(t, <PyObject *>key, hash) == 0:
            reserve(t)
            i = add(t, <PyObject *>key, hash, <PyObject *>value, number)
            if t.timed:
                schedule(t, i, -INFINITY, False)
    for key in [flat[2 * position] for position in order]:
        hash = hash_of(<PyObject *>key)
        i = <uint32_t>find(t, <PyObject *>key, hash)
        if i != 0:
            touch(t, i)
    # As in cachetools, items with equal deadlines expire in least-recently-used order.
    if t.timed:
        for position in sorted(order, key=times.__getitem__):
            key = flat[2 * position]
            at = times[position]
            hash = hash_of(<PyObject *>key)
            i = <uint32_t>find(t, <PyObject *>key, hash)
            if i != 0:
                reserve(t)
                unschedule(t, i)
                schedule(t, i, at, False)
    self.__setstate__({} if attributes is None else attributes)
    self.purge_expired()
