# Converts a cache to and from the state that pickle and deepcopy use.

cdef inline void put_item(list into, Py_ssize_t n, object item) noexcept:
    Py_INCREF(item)
    PyList_SET_ITEM(into, n, item)


cdef tuple save(Cache self):
    """Return the state for pickling: the settings, and the items with their sizes, times and order of use."""
    cdef Table *table = &self.t
    cdef uint64_t version
    cdef uint32_t i
    cdef Py_ssize_t n = 0
    cdef list flat, order, sizes, times
    while True:  # An allocation can run the garbage collector, whose finalizers may change the cache.
        version = table.version
        flat = self.flat()
        order = PyList_New(table.used)
        sizes = PyList_New(table.used)
        times = PyList_New(table.used)
        if version == table.version:
            break
    # `position_of` maps an entry's index to its position in `flat`. `order` lists those positions from the least
    # recently used item on.
    cdef uint32_t *position_of = <uint32_t *>PyMem_RawMalloc((table.filled + 1) * sizeof(uint32_t))
    if position_of == NULL:
        raise MemoryError
    try:
        i = table.entries[END].after if table.used > 0 else END
        while i != END:
            position_of[i] = <uint32_t>n
            put_item(sizes, n, table.sizes[i] if table.sized else None)
            put_item(times, n, table.entries[i].at if table.timed else None)
            n += 1
            i = table.entries[i].after
        n = 0
        i = table.entries[END].newer if table.used > 0 else END
        while i != END:
            put_item(order, n, position_of[i])
            n += 1
            i = table.entries[i].newer
    finally:
        PyMem_RawFree(position_of)
    settings = self.bound, table.sized, self.fractional, self.on_evict, self.clock, self.lifetime
    return settings, flat, sizes, times, order, self.__getstate__()


def _restore(Cache self not None, state):
    """Load the result of `save`. Three passes restore the order of iteration, of use and of expiry."""
    cdef Table *table = &self.t
    cdef Py_hash_t hash
    cdef double deadline = 0
    cdef double item_size = 0
    cdef uint32_t i
    settings, flat, sizes, times, order, attributes = state
    maxsize, sized, fractional, on_evict, clock, lifetime = settings
    if table.timed != isinstance(clock, Timer):
        raise TypeError(f"cannot unpickle {type(self).__name__}: the pickle state is from a different type of cache")
    self.initialize(maxsize, getsizeof=None, on_evict=on_evict)
    table.sized = sized
    self.fractional = fractional
    self.clock = clock
    self.lifetime = lifetime
    self.default_ttl = NAN
    # `flat` alternates keys and values. `order` lists the positions of the items, least recently used first.
    for key, value, size in zip(flat[::2], flat[1::2], sizes):
        if table.sized:
            item_size = size
        hash = hash_of(<PyObject *>key)
        if find(table, <PyObject *>key, hash) == 0:
            reserve(table)
            i = add(table, <PyObject *>key, hash, <PyObject *>value, item_size)
            if table.timed:
                schedule(table, i, -INFINITY, custom_ttl=False)  # The last pass sets the real deadline.
    for key in [flat[2 * position] for position in order]:
        hash = hash_of(<PyObject *>key)
        i = <uint32_t>find(table, <PyObject *>key, hash)
        if i != 0:
            touch(table, i)
    # As in cachetools, items with equal deadlines expire in least-recently-used order.
    if table.timed:
        for position in sorted(order, key=times.__getitem__):
            key = flat[2 * position]
            deadline = times[position]
            hash = hash_of(<PyObject *>key)
            i = <uint32_t>find(table, <PyObject *>key, hash)
            if i != 0:
                reserve(table)
                unschedule(table, i)
                schedule(table, i, deadline, custom_ttl=False)
    self.__setstate__({} if attributes is None else attributes)
    self.purge_expired()
