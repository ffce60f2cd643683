# The iterators and views of an LRUCache or TTLCache.

cdef enum:
    KEYS
    VALUES
    ITEMS


@cython.final
cdef class _Iterator:
    """Iterator that tolerates changes to the cache. Keys added or removed after its creation are skipped.

    In an LRUCache, as in a dict, it raises RuntimeError if its own thread has changed the number of items.
    """

    cdef Cache cache
    cdef Cursor cursor
    cdef uint32_t used
    cdef int yield_kind

    def __cinit__(self, Cache cache not None, int yield_kind):
        cdef Table *table = &cache.t
        self.cache = cache
        self.yield_kind = yield_kind
        self.used = table.used
        self.cursor.thread = thread_id()
        if table.used == 0:
            return
        self.cursor.at = table.entries[END].after
        self.cursor.last = table.entries[END].before
        # Register the cursor with the table, which adjusts it when an entry is removed.
        self.cursor.next = table.cursors
        self.cursor.link = &table.cursors
        if table.cursors != NULL:
            table.cursors.link = &self.cursor.next
        table.cursors = &self.cursor

    def __dealloc__(self):
        self.unregister()

    cdef void unregister(self) noexcept:
        if self.cursor.link != NULL:
            self.cursor.link[0] = self.cursor.next
            if self.cursor.next != NULL:
                self.cursor.next.link = self.cursor.link
            self.cursor.link = NULL

    def __iter__(self):
        return self

    def __next__(self):
        cdef Table *table = &self.cache.t
        cdef double now = 0
        cdef uint32_t i
        if self.cursor.link == NULL:  # The iterator is exhausted, or the cache was empty or has been freed.
            raise StopIteration
        if table.timed:
            now = self.cache.clock.read()
        elif self.cursor.growth != 0:  # This thread has added or removed items since the iterator was created.
            self.unregister()
            raise RuntimeError("cache changed size during iteration")
        # Advance to the next entry that has not expired. The index 0 marks the end.
        while True:
            i = self.cursor.at
            if i == 0:
                self.unregister()
                raise StopIteration
            self.cursor.at = 0 if i == self.cursor.last else table.entries[i].after
            if not table.timed or not has_expired(table, i, now):
                break
        self.cursor.current = i
        self.cursor.thread = thread_id()
        key = <object>table.entries[i].key
        if self.yield_kind == KEYS:
            return key
        value = <object>table.entries[i].value
        # Yielding a value counts as a use of the item, as in cachetools.
        self.cache.hits += 1
        touch(table, i)
        return value if self.yield_kind == VALUES else (key, value)

    def __length_hint__(self):
        return self.used


def _iterate_via_overrides(cache, int yield_kind):
    """Yield the values or items of a cache through its overridden `__iter__` and `__getitem__`."""
    for key in cache:
        try:
            value = cache[key]
        except KeyError:
            if key in cache:
                raise
            continue   # Another thread has removed the item.
        yield value if yield_kind == VALUES else (key, value)


cdef object iterate_values(Cache cache, int yield_kind):
    if cache.overrides & (GETITEM | ITER):
        return _iterate_via_overrides(cache, yield_kind)
    return _Iterator(cache, yield_kind)


# The views of collections.abc look up each key after they have received it, when another thread may have removed it.

class _KeysView(KeysView):
    __slots__ = ()

    def __iter__(self):
        return iter(self._mapping)


class _ValuesView(ValuesView):
    __slots__ = ()

    def __iter__(self):
        return iterate_values(self._mapping, VALUES)

    def __contains__(self, value):
        return value in iter(self)


class _ItemsView(ItemsView):
    __slots__ = ()

    def __iter__(self):
        return iterate_values(self._mapping, ITEMS)


cdef void cursors_detach(Table *table) noexcept:
    """Detach all iterators. The garbage collector may free a table before its iterators."""
    while table.cursors != NULL:
        table.cursors.link = NULL
        table.cursors = table.cursors.next
