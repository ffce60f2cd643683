from cpython.object cimport PyObject
from libc.stdint cimport int64_t, uint32_t, uint64_t

from fastcore.cache.singleflight cimport Flight, SingleFlight


cdef struct Slot:  # Hash index slot: open addressing, linear probing, no tombstones.
    # A 32-bit hash of the key, computed by `tag_of`. Its top bits select the first slot to probe.
    uint32_t tag
    uint32_t entry  # Entry index, or 0 if the slot is empty.


cdef struct Entry:  # Sized and aligned to 64 bytes, so that an item occupies one cache line.
    Py_hash_t hash
    PyObject *key  # Owned reference, or NULL in a free entry.
    PyObject *value  # Owned reference.
    # The time at which the item expires, as measured by the cache's timer. An LRUCache does not use it.
    double at
    # Indexes of the previous and next entry in least-recently-used order. Once the entry has left the cache, `newer`
    # points to the next entry that awaits cleanup, or to the next entry of the free list.
    uint32_t older, newer
    uint32_t before, after  # Indexes of the previous and next entry in insertion order.
    uint32_t sooner, later  # Indexes of the previous and next entry in the list that is sorted by expiry time.
    # A TTLCache tracks each entry's expiry in either a sorted list or a min-heap (`Table.heap`). This is the entry's
    # 1-based position in the heap, or 0 if the entry is in the list.
    uint32_t heap_index


cdef struct Cursor:  # The range of entries that an active iterator has yet to visit.
    uint32_t at  # Index of the iterator's next entry, or 0 if the iterator is exhausted.
    uint32_t last  # Index of the last entry that the iterator will visit.
    uint32_t current  # Index of the entry that the iterator returned last, or 0. See `is_current`.
    uint64_t thread  # The thread that last used the iterator.
    int64_t growth  # The number of items that this thread has added since the iterator's creation, minus those removed.
    Cursor *next
    # Address of the pointer that leads to this cursor in the table's linked list of cursors, which allows unlinking in
    # O(1). NULL if the cursor is not in the list.
    Cursor **link


cdef struct Chain:  # A list of removed entries whose keys and values have not been released yet.
    uint32_t head, tail


cdef struct Table:
    Slot *slots
    # The array of cache entries. It starts at the first 64-byte-aligned address in the allocation `block`.
    Entry *entries
    void *block
    double *sizes  # Item sizes by entry index. Allocated only if the cache has a `getsizeof` function.
    # Min-heap of entry indexes, ordered by expiry time. Most items expire in the order in which they were stored and
    # are tracked in a linked list instead. The heap holds the exceptions, such as items with their own TTL.
    uint32_t *heap
    Cursor *cursors
    # Incremented on insertion and removal, so that a lookup can detect that a key's `__eq__` modified the table.
    uint64_t version
    # `maxsize` rounded down to an integer. Without a `getsizeof` function, this is the maximum number of items.
    uint64_t limit
    double current  # Total size of all items.
    uint32_t mask, shift
    uint32_t capacity  # Number of allocated entries.
    uint32_t filled  # High-water mark of `entries`: the entries from this index on have never been used.
    uint32_t free  # Head of the free list, or 0.
    uint32_t used
    uint32_t heap_used, heap_capacity
    # Nonzero while the keys and values of removed entries are being released. Their finalizers may call clear(), which
    # must not free the table's arrays during that time.
    uint32_t held_chains
    bint sized, timed


cdef class _FrozenTime:  # The time that one thread sees inside a `with cache.timer` block.
    cdef uint64_t thread
    cdef Py_ssize_t nesting
    cdef object value
    cdef double number
    cdef _FrozenTime next


cdef class Timer:
    cdef object timer  # The wrapped timer function.
    # The first value that the timer function returned, if its values do not fit exactly in a double (datetimes, for
    # example). The cache then stores all times as offsets from this value. Otherwise None.
    cdef object origin
    cdef _FrozenTime frozen  # A linked list with one node for each thread that has frozen the time.
    cdef bint native, plain
    cdef _FrozenTime find_frozen(self)
    cdef double read(self) except? -1.0
    cdef double number(self, object instant) except? -1.0
    cdef bint passed(self, double deadline) noexcept
    cdef double span(self, object ttl) except? -1.0


cdef class Cache:
    cdef Table t
    cdef object bound  # The original `maxsize` argument.
    cdef double maximum
    cdef int overrides  # Bit mask of the methods that a Python subclass overrides.
    cdef bint fractional  # True if `getsizeof` has returned a non-integer, so `currsize` must be a float.
    cdef object on_evict
    cdef Timer clock  # The time source for expiry. None in an LRUCache.
    cdef object lifetime  # The original `ttl` argument.
    # The constructor's `ttl` converted to a double. It is NaN until first needed, because the conversion depends on the
    # type of value that the timer function returns.
    cdef double default_ttl
    cdef SingleFlight flights
    cdef dict computing  # Maps a key's hash to the list of running computations (Flight objects) with that hash.
    cdef uint64_t hits, misses, insertions, evictions, expirations
    cdef dict __dict__
    cdef object __weakref__

    # Cython API. `lookup` is like `cache.get(key)`, but returns a borrowed reference, or NULL without an exception on a
    # miss. `put` is equivalent to `cache.set(key, value, ttl)`.
    cdef PyObject *lookup(self, object key) except? NULL
    cdef int put(self, object key, object value, object ttl=*, int flags=*, PyObject **kept=*) except -1

    cdef int initialize(self, object maxsize, object getsizeof, object on_evict) except -1
    cdef void configure(self, object maxsize, double maximum, bint sized) noexcept
    cdef object on_miss(self, object key)
    cdef object get_via_overrides(self, object key, object default)
    cdef int measure(self, object value, double *size) except -1
    cdef double ttl_units(self, object ttl) except? -1.0
    cdef int evict_via_overrides(self, object key, Py_hash_t hash, double size) except -1
    cdef int assign(self, object key, object value) except -1
    cdef int empty(self) except -1
    cdef int expire_now(self, double now, list into=*) except -1
    cdef int purge_expired(self) except -1
    cdef int release_removed(self, Chain *expired, Chain *evicted) except -1
    cdef int release(self, Chain *chain, str reason, list into=*) except -1
    cdef object frozen_time(self)
    cdef list flat(self)


cdef class LRUCache(Cache):
    pass


cdef class TTLCache(Cache):
    pass
