# The iterator over the keys of an LRUCache or TTLCache.


@cython.final
cdef class _KeyIterator:
    """Key iterator that tolerates changes to the cache. Keys added or removed after its creation are skipped.

    If `fixed` is true, a change in the number of items raises RuntimeError, as with dict.
    """

    cdef Cache cache
    cdef Cursor cursor
    cdef uint32_t used
    cdef bint fixed

    def __cinit__(self, Cache cache not None, bint fixed):
        cdef Table *t = &cache.t
        self.cache = cache
        self.fixed = fixed
        self.used = t.used
        if t.used == 0:
            return
        self.cursor.at = t.entries[END].after
        self.cursor.last = t.entries[END].before
        self.cursor.next = t.cursors
        self.cursor.link = &t.cursors
        if t.cursors != NULL:
            t.cursors.link = &self.cursor.next
        t.cursors = &self.cursor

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
        cdef double now = 0
        cdef uint32_t i
        if self.cursor.link == NULL:
            raise StopIteration
        if self.fixed and self.used != self.cache.t.used:
            self.unregister()
            raise RuntimeError("cache changed size during iteration")
        if self.cache.t.timed:
            now = self.cache.clock.read()
        while True:
            i = self.cursor.at
            if i == 0:
                self.unregister()
                raise StopIteration
            self.cursor.at = 0 if i == self.cursor.last else self.cache.t.entries[i].after
            if not self.cache.t.timed or now < self.cache.t.entries[i].at:
                return <object>self.cache.t.entries[i].key

    def __length_hint__(self):
        return self.used


cdef void cursors_detach(Table *t) noexcept:
    """Detach all iterators. The garbage collector may free a table before its iterators."""
    while t.cursors != NULL:
        t.cursors.link = NULL
        t.cursors = t.cursors.next
