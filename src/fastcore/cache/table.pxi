# The hash table used by both caches: an entry array, an index of 8-byte slots, and circular lists linked by 32-bit
# entry indexes. It has the following invariants.
#
# 1. Between calls, each entry is either free (NULL key, in the free list), live (in the index, the LRU list, the
# insertion list and, in a TTLCache, the expiry list or heap), or removed but still holding its key and value.
#
# 2. Entry 0 is the sentinel of all lists. Entry indexes stay valid when the arrays grow.
#
# 3. While the table is searched or modified, only `find` runs Python code, by comparing keys. It restarts if `version`
# changes. No object is allocated or released, because either could run finalizers.
#
# 4. The index's load factor is at most 1/2, or 1/4 while it fits in the CPU cache, which shortens probes. Deletion
# shifts later slots back (Knuth vol. 3, 6.4, algorithm R). A full cache deletes on every insertion, so tombstones would
# require periodic rehashing.
#
# 5. The expiry list is sorted by deadline. With one TTL and a monotonic clock, each new entry is appended in O(1).
# Items with a per-item TTL, or stored after the clock stepped back, go into a binary heap in O(log n). A timer wheel
# would be O(1) for both, but needs a tick length, and the user chooses the unit of time.

cdef extern from *:
    """
    #include <time.h>

    static inline Py_hash_t hash_of(PyObject *key)
    {
        if (PyUnicode_CheckExact(key)) {
            Py_hash_t known = ((PyASCIIObject *)key)->hash;
            if (known != -1)
                return known;
        }
        return PyObject_Hash(key);
    }

    /* Compare keys without running Python code. Returns 1 if equal, 0 if not, and -1 if == must be called. */
    static inline int keys_equal(PyObject *a, PyObject *b)
    {
        if (a == b)
            return 1;
        if (PyUnicode_CheckExact(a) && PyUnicode_CheckExact(b)) {
            if (PyUnicode_GET_LENGTH(a) != PyUnicode_GET_LENGTH(b) || PyUnicode_KIND(a) != PyUnicode_KIND(b))
                return 0;
            return memcmp(PyUnicode_DATA(a), PyUnicode_DATA(b), PyUnicode_GET_LENGTH(a) * PyUnicode_KIND(a)) == 0;
        }
        if (PyLong_CheckExact(a) && PyLong_CheckExact(b)) {
            int wide_a, wide_b;
            long long x = PyLong_AsLongLongAndOverflow(a, &wide_a), y = PyLong_AsLongLongAndOverflow(b, &wide_b);
            return wide_a || wide_b ? -1 : x == y;
        }
        return -1;
    }

    /* Return exactly the value of time.monotonic(), without allocating a float. */
    static inline double monotonic(void)
    {
        struct timespec now;
        clock_gettime(CLOCK_MONOTONIC, &now);
        return (double)((int64_t)now.tv_sec * 1000000000 + now.tv_nsec) / 1e9;
    }

    /* Return the time of the last kernel tick. It is never ahead of monotonic() and is five times faster. */
    static inline double monotonic_coarse(void)
    {
        struct timespec now;
        clock_gettime(CLOCK_MONOTONIC_COARSE, &now);
        return (double)now.tv_sec + (double)now.tv_nsec * 1e-9;
    }

    static inline double coarse_tick(void)
    {
        struct timespec tick;
        return clock_getres(CLOCK_MONOTONIC_COARSE, &tick) == 0 ? (double)tick.tv_sec + (double)tick.tv_nsec * 1e-9 : 1;
    }

    /* Identify the calling thread. Unlike a pthread_t, the ID is not reused, not even in a forked child. */
    static inline uint64_t thread_id(void) { return PyThreadState_GetID(PyThreadState_Get()); }
    """
    uint64_t thread_id() noexcept
    Py_hash_t hash_of(PyObject *key) except -1
    int keys_equal(PyObject *a, PyObject *b) noexcept
    double monotonic() noexcept
    double monotonic_coarse() noexcept
    double coarse_tick() noexcept

cdef enum:
    END = 0                    # Index of the dummy entry that marks both ends of each circular linked list.
    FIRST = 1
    CAPACITY_MIN = 8
    # Up to this many entries, the hash index has four slots per entry, to reduce collisions. Larger tables use two,
    # because their index would otherwise exceed the CPU's L2 cache.
    SPARSE_MAX = 4096
    SLOTS_MIN_BITS = 4
    # A lookup restarts if a key's `__eq__` modifies the cache. After this many restarts, it raises RuntimeError.
    RETRIES_MAX = 1000

cdef uint64_t ENTRIES_MAX = (<uint64_t>1 << 30) - 8   # Entry and slot indexes must fit in 32 bits.

# Multiply-shift hashing with a random odd factor (Dietzfelbinger et al. 1997). Python hashes an int to itself, so an
# attacker could otherwise choose keys that collide.
cdef uint64_t FACTOR = int.from_bytes(os.urandom(8), "little") | 1


cdef inline uint32_t tag_of(Py_hash_t hash) noexcept:
    return <uint32_t>((<uint64_t>hash * FACTOR) >> 32)


cdef int64_t find(Table *table, PyObject *key, Py_hash_t hash) except -1:
    """Return the entry index for `key`, or 0. Raises RuntimeError if `==` keeps modifying the table."""
    cdef uint32_t tag = tag_of(hash)
    cdef uint32_t slot, i
    cdef uint64_t version
    cdef PyObject *stored
    cdef int equal
    cdef int restarts = 0
    if table.used == 0:
        return 0
    slot = tag >> table.shift
    while True:
        i = table.slots[slot].entry
        if i == 0:
            return 0
        if table.slots[slot].tag == tag and table.entries[i].hash == hash:
            stored = table.entries[i].key
            equal = keys_equal(stored, key)
            if equal < 0:  # Only Python's `==` can decide. If it changes the table, the search starts again.
                version = table.version
                Py_INCREF(<object>stored)
                try:
                    equal = PyObject_RichCompareBool(<object>stored, <object>key, Py_EQ)
                finally:
                    Py_DECREF(<object>stored)
                if version != table.version:
                    restarts += 1
                    if restarts > RETRIES_MAX:
                        raise RuntimeError("lookup failed: a key's __eq__ keeps changing the cache")
                    if table.used == 0:
                        return 0
                    slot = tag >> table.shift
                    continue
            if equal:
                return i
        slot = (slot + 1) & table.mask


cdef inline void index_add(Table *table, uint32_t i) noexcept:
    cdef uint32_t tag = tag_of(table.entries[i].hash)
    cdef uint32_t slot = tag >> table.shift
    while table.slots[slot].entry != 0:
        slot = (slot + 1) & table.mask
    table.slots[slot].tag = tag
    table.slots[slot].entry = i


cdef inline void index_remove(Table *table, uint32_t i) noexcept:
    """Remove entry `i` from the hash index, and move later slots back so that no probe sequence has a gap."""
    cdef uint32_t hole = tag_of(table.entries[i].hash) >> table.shift
    cdef uint32_t slot, home
    while table.slots[hole].entry != i:
        hole = (hole + 1) & table.mask
    slot = hole
    while True:
        slot = (slot + 1) & table.mask
        if table.slots[slot].entry == 0:
            break
        home = table.slots[slot].tag >> table.shift
        if ((slot - home) & table.mask) >= ((slot - hole) & table.mask):  # The hole lies between the home and the slot.
            table.slots[hole] = table.slots[slot]
            hole = slot
    table.slots[hole].entry = 0


cdef inline void lru_unlink(Entry *entries, uint32_t i) noexcept:
    cdef uint32_t older = entries[i].older
    cdef uint32_t newer = entries[i].newer
    entries[older].newer = newer
    entries[newer].older = older


cdef inline void lru_append(Entry *entries, uint32_t i) noexcept:
    cdef uint32_t last = entries[END].older
    entries[i].older = last
    entries[i].newer = END
    entries[last].newer = i
    entries[END].older = i


cdef inline void touch(Table *table, uint32_t i) noexcept:
    """Mark entry `i` as the most recently used."""
    if table.entries[END].older != i:
        lru_unlink(table.entries, i)
        lru_append(table.entries, i)


cdef void cursors_count(Table *table, int64_t growth) noexcept:
    """Record a change in the number of items in the calling thread's iterators."""
    cdef Cursor *cursor = table.cursors
    while cursor != NULL:
        if cursor.thread == thread_id():
            cursor.growth += growth
        cursor = cursor.next


cdef bint is_current(Table *table, uint32_t i) noexcept:
    """Return whether an iterator of the calling thread is positioned on entry `i`.

    Such an entry does not expire for that thread, so that the body of a loop can use the key that it has just received.
    """
    cdef Cursor *cursor = table.cursors
    while cursor != NULL:
        if cursor.current == i and cursor.thread == thread_id():
            return True
        cursor = cursor.next
    return False


cdef inline bint has_expired(Table *table, uint32_t i, double now) noexcept:
    return not now < table.entries[i].at and not is_current(table, i)


cdef void cursors_skip(Table *table, uint32_t i) noexcept:
    """Move all iterator cursors off entry `i`, which is being removed."""
    cdef Cursor *cursor = table.cursors
    cursors_count(table, -1)
    while cursor != NULL:
        if cursor.current == i:
            cursor.current = 0
        if cursor.at == i:
            cursor.at = 0 if cursor.last == i else table.entries[i].after
        elif cursor.last == i:
            cursor.last = table.entries[i].before
        cursor = cursor.next


cdef void cursors_finish(Table *table) noexcept:
    cdef Cursor *cursor = table.cursors
    cursors_count(table, -<int64_t>table.used)
    while cursor != NULL:
        cursor.at = 0
        cursor.current = 0
        cursor = cursor.next


cdef inline void order_unlink(Table *table, uint32_t i) noexcept:
    cdef uint32_t before = table.entries[i].before
    cdef uint32_t after = table.entries[i].after
    if table.cursors != NULL:
        cursors_skip(table, i)
    table.entries[before].after = after
    table.entries[after].before = before


cdef inline void order_append(Table *table, uint32_t i) noexcept:
    """Append entry `i` to the list in insertion order, which iterators follow."""
    cdef Entry *entries = table.entries
    cdef uint32_t last = entries[END].before
    if table.cursors != NULL:
        cursors_count(table, 1)
    entries[i].before = last
    entries[i].after = END
    entries[last].after = i
    entries[END].before = i


cdef inline void heap_put(Table *table, uint32_t heap_index, uint32_t i) noexcept:
    table.heap[heap_index] = i
    table.entries[i].heap_index = heap_index + 1


cdef void heap_up(Table *table, uint32_t heap_index, uint32_t i) noexcept:
    """Place entry `i` in the expiry heap, starting at the vacant `heap_index` and moving up past later deadlines."""
    cdef uint32_t parent
    while heap_index > 0:
        parent = (heap_index - 1) >> 1
        if table.entries[table.heap[parent]].at <= table.entries[i].at:
            break
        heap_put(table, heap_index, table.heap[parent])
        heap_index = parent
    heap_put(table, heap_index, i)


cdef void heap_remove(Table *table, uint32_t i) noexcept:
    """Remove entry `i` from the expiry heap, and move the heap's last entry to where it belongs."""
    # An entry stores its position from 1, because 0 means that it is not in the heap.
    cdef uint32_t heap_index = table.entries[i].heap_index - 1
    cdef uint32_t child, moved
    table.entries[i].heap_index = 0
    table.heap_used -= 1
    moved = table.heap[table.heap_used]
    if moved == i:
        return
    while True:
        child = 2 * heap_index + 1
        if child >= table.heap_used:
            break
        if (child + 1 < table.heap_used
                and table.entries[table.heap[child + 1]].at < table.entries[table.heap[child]].at):
            child += 1
        if table.entries[moved].at <= table.entries[table.heap[child]].at:
            break
        heap_put(table, heap_index, table.heap[child])
        heap_index = child
    heap_up(table, heap_index, moved)  # If it did not sink, it may have to rise instead.


cdef void schedule(Table *table, uint32_t i, double at, bint custom_ttl) noexcept:
    """Set entry `i` to expire at time `at`. The entry must not already be in the expiry list or heap.

    `custom_ttl` is true if the item's TTL differs from the cache's default.
    """
    cdef Entry *entries = table.entries
    cdef uint32_t last = entries[END].sooner
    entries[i].at = at
    # The list must stay sorted, so a deadline that may not belong at its end goes into the heap.
    if custom_ttl or (last != END and at < entries[last].at):
        table.heap_used += 1
        heap_up(table, table.heap_used - 1, i)
        return
    entries[i].heap_index = 0
    entries[i].sooner = last
    entries[i].later = END
    entries[last].later = i
    entries[END].sooner = i


cdef inline void unschedule(Table *table, uint32_t i) noexcept:
    """Remove entry `i` from the expiry heap or list, whichever holds it. A `heap_index` of 0 means the list."""
    cdef uint32_t sooner, later
    if table.entries[i].heap_index != 0:
        heap_remove(table, i)
        return
    sooner = table.entries[i].sooner
    later = table.entries[i].later
    table.entries[sooner].later = later
    table.entries[later].sooner = sooner


cdef inline uint32_t first_expired(Table *table, double now) noexcept:
    """Return the expired entry with the earliest deadline, or 0 if none has expired."""
    # The candidates are the first entry of the sorted expiry list and the top of the expiry heap.
    cdef uint32_t i = table.entries[END].later
    cdef uint32_t heap_top
    if i != END and now < table.entries[i].at:
        i = 0
    if table.heap_used > 0:
        heap_top = table.heap[0]
        if not now < table.entries[heap_top].at and (i == 0 or table.entries[heap_top].at < table.entries[i].at):
            i = heap_top
    return i


cdef void remove(Table *table, uint32_t i, Chain *chain) noexcept:
    """Remove entry `i` from the table and append it to `chain`, the list of entries whose keys and values the caller
    releases later.
    """
    index_remove(table, i)
    lru_unlink(table.entries, i)
    order_unlink(table, i)
    if table.timed:
        unschedule(table, i)
    table.used -= 1
    table.version += 1
    if table.sized:  # An empty table is reset to exactly 0, which discards accumulated rounding errors.
        table.current = table.current - table.sizes[i] if table.used > 0 else 0
    table.entries[i].newer = 0  # The chain is linked through `newer`.
    if chain.tail != 0:
        table.entries[chain.tail].newer = i
    else:
        chain.head = i
    chain.tail = i


cdef void discard_all(Table *table) noexcept:
    """Remove all entries from the table and release their keys and values, least recently used first."""
    if table.used == 0:
        return
    # The LRU list is already linked through `newer`, so it serves as the chain of removed entries.
    cdef Chain removed = Chain(table.entries[END].newer, table.entries[END].older)
    cursors_finish(table)
    reset_lists(table)
    memset(table.slots, 0, (<size_t>table.mask + 1) * sizeof(Slot))
    table.used = 0
    table.heap_used = 0
    table.current = 0
    table.version += 1
    discard(table, &removed)


cdef uint64_t drop_expired(Table *table, double now, uint64_t max_count, Chain *chain) noexcept:
    """Move up to `max_count` expired entries from the table to the list `chain`, earliest first. Return how many."""
    cdef uint64_t count = 0
    cdef uint32_t i
    cdef uint32_t skipped = 0
    while count < max_count:
        i = first_expired(table, now)
        if i == 0:
            break
        if is_current(table, i):  # An iterator is on this entry, so set it aside in a list linked through `later`.
            unschedule(table, i)
            table.entries[i].later = skipped
            skipped = i
        else:
            remove(table, i, chain)
            count += 1
    while skipped != 0:   # These entries have the earliest deadlines, so they go to the front of the expiry list.
        i = skipped
        skipped = table.entries[i].later
        table.entries[i].sooner = END
        table.entries[i].later = table.entries[END].later
        table.entries[table.entries[i].later].sooner = i
        table.entries[END].later = i
    return count


cdef uint32_t add(Table *table, PyObject *key, Py_hash_t hash, PyObject *value, double size) noexcept:
    """Insert a new key as the most recently used, and return its entry index.

    The caller must first allocate space with `reserve`. In a TTLCache, it must then set the expiry time with
    `schedule`.
    """
    cdef uint32_t i = table.free
    if i != 0:
        table.free = table.entries[i].newer  # The free list is linked through `newer`.
    else:
        i = table.filled
        table.filled += 1
    Py_INCREF(<object>key)
    Py_INCREF(<object>value)
    table.entries[i].hash = hash
    table.entries[i].key = key
    table.entries[i].value = value
    lru_append(table.entries, i)
    order_append(table, i)
    if table.sized:
        table.sizes[i] = size
        table.current += size
    index_add(table, i)
    table.used += 1
    table.version += 1
    return i


cdef inline void reuse(Table *table, uint32_t i, PyObject *key, Py_hash_t hash, PyObject *value) noexcept:
    """Replace the item in entry `i` with a new key and value. This takes a third less time than `remove` plus `add`.

    The cache must not use `getsizeof`. The caller must release the old key and value and, in a TTLCache, set the new
    expiry time with `schedule`.
    """
    index_remove(table, i)
    touch(table, i)
    order_unlink(table, i)
    order_append(table, i)
    if table.timed:
        unschedule(table, i)
    Py_INCREF(<object>key)
    Py_INCREF(<object>value)
    table.entries[i].hash = hash
    table.entries[i].key = key
    table.entries[i].value = value
    index_add(table, i)
    table.version += 1


cdef inline void free_entry(Table *table, uint32_t i) noexcept:
    """Put entry `i` on the free list. The caller must release the key and value that the entry held."""
    table.entries[i].key = NULL
    table.entries[i].value = NULL
    table.entries[i].newer = table.free
    table.free = i


cdef void reset_lists(Table *table) noexcept:
    """Empty the circular lists, by linking their shared sentinel END to itself."""
    table.entries[END].older = END
    table.entries[END].newer = END
    table.entries[END].before = END
    table.entries[END].after = END
    if table.timed:
        table.entries[END].sooner = END
        table.entries[END].later = END


cdef int grow_index(Table *table, uint64_t entries) except -1:
    """Resize the index for `entries` entries. On MemoryError the table is unchanged."""
    cdef uint32_t bits = SLOTS_MIN_BITS
    cdef uint32_t i
    # The index is at most a quarter full in a small cache, and half full in a large one.
    cdef uint64_t slots_per_entry = 4 if entries <= SPARSE_MAX else 2
    while (<uint64_t>1 << bits) < slots_per_entry * entries:
        bits += 1
    if table.slots != NULL and table.mask == (<uint64_t>1 << bits) - 1:
        return 0
    cdef Slot *slots = <Slot *>PyMem_RawCalloc(<size_t>1 << bits, sizeof(Slot))
    if slots == NULL:
        raise MemoryError
    PyMem_RawFree(table.slots)
    table.slots = slots
    table.mask = <uint32_t>((<uint64_t>1 << bits) - 1)
    table.shift = 32 - bits  # The top `bits` of a 32-bit tag select the first slot to probe.
    table.version += 1
    if table.used > 0:
        i = table.entries[END].newer
        while i != END:
            index_add(table, i)
            i = table.entries[i].newer
    return 0


cdef int grow(Table *table) except -1:
    """Double the entry array, or grow it only as far as `maxsize` requires. On MemoryError the items are unchanged."""
    cdef uint64_t capacity = max(2 * <uint64_t>table.capacity, <uint64_t>CAPACITY_MIN)
    cdef void *block
    cdef Entry *entries
    # A full cache normally needs `maxsize` + 2 entries: one extra for the list sentinel, and one to hold a new item
    # until the evicted item is released. Stop at that size to save memory. Skip this cap if the array has already
    # reached it and still needs to grow, for example because `getsizeof` returns sizes below 1.
    if table.limit + FIRST + 1 > table.capacity:
        capacity = min(capacity, table.limit + FIRST + 1)
    if capacity > ENTRIES_MAX:
        raise MemoryError(f"a cache cannot hold more than {ENTRIES_MAX} items")
    grow_index(table, capacity)
    block = PyMem_RawMalloc((capacity + 1) * sizeof(Entry))
    if block == NULL:
        raise MemoryError
    # Align the array to the size of an entry. The allocation has one spare entry for that.
    entries = <Entry *>((<uintptr_t>block + sizeof(Entry) - 1) & ~<uintptr_t>(sizeof(Entry) - 1))
    if table.filled > 0:
        memcpy(entries, table.entries, table.filled * sizeof(Entry))
    PyMem_RawFree(table.block)
    table.block = block
    table.entries = entries
    if table.sized:
        block = PyMem_RawRealloc(table.sizes, capacity * sizeof(double))
        if block == NULL:
            raise MemoryError
        table.sizes = <double *>block
    if table.capacity == 0:
        table.filled = FIRST
        reset_lists(table)
    table.capacity = <uint32_t>capacity
    return 0


cdef int grow_heap(Table *table) except -1:
    cdef size_t capacity = max(2 * <size_t>table.heap_capacity, <size_t>CAPACITY_MIN)
    cdef void *moved = PyMem_RawRealloc(table.heap, capacity * sizeof(uint32_t))
    if moved == NULL:
        raise MemoryError
    table.heap = <uint32_t *>moved
    table.heap_capacity = <uint32_t>capacity
    return 0


cdef inline int reserve(Table *table) except -1:
    """Allocate space for one more item, so that the next insertion cannot run out of memory halfway."""
    if table.free == 0 and table.filled >= table.capacity:
        grow(table)
    if table.timed and table.heap_used >= table.heap_capacity:
        grow_heap(table)
    return 0


cdef void free_arrays(Table *table) noexcept:
    """Free the table's arrays. The table must be empty, and all removed entries must have been released."""
    PyMem_RawFree(table.slots)
    PyMem_RawFree(table.block)
    PyMem_RawFree(table.sizes)
    PyMem_RawFree(table.heap)
    table.slots = NULL
    table.entries = NULL
    table.block = NULL
    table.sizes = NULL
    table.heap = NULL
    table.mask = 0
    table.shift = 0
    table.capacity = 0
    table.filled = 0
    table.free = 0
    table.heap_used = 0
    table.heap_capacity = 0


cdef void discard(Table *table, Chain *chain) noexcept:
    """Release the keys and values of the removed entries in `chain`.

    Each entry is put on the free list before its objects are released, because their finalizers may use the cache.
    """
    cdef uint32_t i = chain.head
    cdef PyObject *key
    cdef PyObject *value
    if i == 0:
        return
    table.held_chains += 1
    while i != 0:
        key = table.entries[i].key
        value = table.entries[i].value
        chain.head = table.entries[i].newer  # The chain is linked through `newer`.
        free_entry(table, i)
        Py_DECREF(<object>key)
        Py_DECREF(<object>value)
        i = chain.head
    table.held_chains -= 1


cdef int copy_deadlines(Table *to, const Table *source, const uint32_t *moved) except -1:
    """Copy the expiry times from table `source` to table `to`. `moved` maps each entry index in `source` to its index
    in `to`.
    """
    cdef uint32_t i = source.entries[END].later
    cdef uint32_t heap_index
    while to.heap_capacity < source.heap_used:
        grow_heap(to)
    while i != END:
        schedule(to, moved[i], source.entries[i].at, custom_ttl=False)
        i = source.entries[i].later
    for heap_index in range(source.heap_used):
        i = source.heap[heap_index]
        schedule(to, moved[i], source.entries[i].at, custom_ttl=True)
    return 0


cdef int copy_table(Table *to, const Table *source) except -1:
    """Copy all items into an empty table with the same settings, preserving LRU, insertion and expiry order."""
    cdef uint32_t *new_index
    cdef const Entry *entry
    cdef uint32_t i
    if source.used == 0:
        return 0
    new_index = <uint32_t *>PyMem_RawMalloc(source.filled * sizeof(uint32_t))
    if new_index == NULL:
        raise MemoryError
    try:
        i = source.entries[END].after  # Add the items in insertion order.
        while i != END:
            reserve(to)
            entry = &source.entries[i]
            new_index[i] = add(to, entry.key, entry.hash, entry.value, source.sizes[i] if source.sized else 0)
            i = source.entries[i].after
        i = source.entries[END].newer  # Then touch them from the least recently used on, to copy that order.
        while i != END:
            touch(to, new_index[i])
            i = source.entries[i].newer
        if source.timed:
            copy_deadlines(to, source, new_index)
        to.current = source.current
    finally:
        PyMem_RawFree(new_index)
    return 0
