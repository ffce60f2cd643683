# The skip list in shared memory, with a single writer and multiple readers.

# The skip lists whose write lock this process holds, as (region inode, section name). The lock in shared memory records
# only a process ID, so this set is needed to stop two objects in one process from both becoming the writer. It is
# cleared in a forked child.
_held_write_locks = set()
cdef unsigned int forks = 0


def _after_fork():
    global forks
    forks += 1
    _held_write_locks.clear()


os.register_at_fork(after_in_child=_after_fork)


@cython.final
@cython.no_gc_clear  # __dealloc__ needs the region to release the write lock.
cdef class SharedSkipList:
    """SharedSkipList(region, name, size, *, key, writer=False, timeout=0.0)\n--\n
    A sorted mapping of keys to bytes in shared memory, with one writer process and any number of readers.

    Reads return copies and never block, even if the writer dies. The next writer then repairs the list, at about 0.3 us
    per key. Iteration is ordered and yields each key that is present throughout exactly once; keys added or removed
    concurrently may or may not appear.

    Write methods raise RuntimeError in readers, including forked children of the writer, and SkipListFullError if the
    section is full.

    Args:
        name: Name of the section in `region`. It is created if necessary.
        size: Size of the section in bytes.
        key: The key type: int, float, str, bytes, or a tuple of these for tuple keys.
        writer: Call `become_writer(timeout=timeout)` immediately.

    Raises:
        RegionError: The section exists with a different size.
        ValueError: The section exists with a different key type.
    """

    __class_getitem__ = classmethod(types.GenericAlias)

    def __cinit__(self, Region region not None, str name not None, size, *, key, writer=False, timeout=0.0):
        fc_grow_init(&self.buffer, <size_t>-1)
        self.codec = KeyCodec(key)
        if key is None:
            raise TypeError("a SharedSkipList's key type must be specified, for example with key=int")
        if not FC_SKIPLIST_MIN_BYTES <= size <= FC_SKIPLIST_MAX_BYTES:
            raise ValueError(
                f"size must be between {FC_SKIPLIST_MIN_BYTES} and {FC_SKIPLIST_MAX_BYTES} bytes, not {size}"
            )
        cdef uint64_t tag = self.codec.tag()
        cdef char *memory = region.address(name, size, align=4096)
        self.region = region
        self.lock_id = os.fstat(region.fd).st_ino, name  # The inode identifies the region, even across Region objects.
        cdef int error = fc_skiplist_share(&self.list, memory, size, tag)
        if error:
            self.list.size = 0  # This marks the list as closed.
            fail(error, size)
        if writer:
            self.become_writer(timeout=timeout)

    def __dealloc__(self):
        if self.region is not None:
            self.unlock()
            self.region.unpin()
        fc_grow_reset(&self.buffer, 0)

    cdef void unlock(self) noexcept:
        if self.list.size and self.writing == forks + 1:
            fc_skiplist_unlock(&self.list)
            _held_write_locks.discard(self.lock_id)
        self.writing = 0

    cdef int check_open(self) except -1:
        if self.list.size == 0:
            raise ValueError("the list is closed; a SharedSkipList cannot be used after close()")
        return 0

    cdef int check_writer(self) except -1:
        self.check_open()
        if self.writing != forks + 1:
            raise RuntimeError("this object is not the writer of the list; call become_writer() first")
        return 0

    def become_writer(self, *, timeout=0.0):
        """Acquire the list's write lock. Does nothing if this object already holds it.

        Raises:
            TimeoutError: Another live process still holds the lock after `timeout` seconds.
            RuntimeError: Another object in this process holds the lock.
        """
        cdef int error
        if not 0 <= timeout <= 1e6:
            raise ValueError(f"timeout must be between 0 and 1e6 seconds, not {timeout}")
        deadline = time.monotonic() + timeout
        while True:
            self.check_open()
            # `writing` is 0 without the lock, and otherwise 1 plus the number of forks at the time it was taken. A
            # forked child therefore does not mistake its parent's lock for its own.
            if self.writing == forks + 1:
                return
            if self.lock_id in _held_write_locks:
                raise RuntimeError(
                    "the write lock is already held by another object in this process; call release_writer() on "
                    "that SharedSkipList first"
                )
            error = fc_skiplist_lock(&self.list, wait_ns=0)
            if not error:
                break
            if error != FC_SKIPLIST_EBUSY or time.monotonic() >= deadline:
                fail(error, self.list.size)
            time.sleep(0.001)   # Waiting in C would hold the GIL and stop all other threads.
        self.writing = forks + 1
        _held_write_locks.add(self.lock_id)

    def release_writer(self):
        """Release the write lock, so that another process can become the writer."""
        self.check_writer()
        self.unlock()

    def close(self):
        """Release the write lock, if held, and detach from the region."""
        if self.list.size:
            self.unlock()
            self.list.size = 0
            self.region.unpin()
            self.region = None

    def __enter__(self):
        self.check_open()
        return self

    def __exit__(self, *exception):
        self.close()

    cdef int read(self, fc_slice key, fc_skiplist_op op, fc_skiplist_cursor *c) except -1:
        """Copy the item that `op` selects into `self.buffer`, which grows as needed, and return whether it exists."""
        self.check_open()
        cdef int found = fc_skiplist_read(&self.list, key, op, c, self.buffer.p, self.buffer.cap)
        while found == FC_SKIPLIST_ESPACE:
            if not fc_grow_reserve(&self.buffer, c.need):
                raise MemoryError
            found = fc_skiplist_read(&self.list, key, op, c, self.buffer.p, self.buffer.cap)
        return found

    cdef int put(self, object key, const unsigned char[::1] value) except -1:
        """Set the value of `key`, and return whether the key is new."""
        self.check_writer()
        if value is None:
            raise TypeError("value must be a bytes-like object, not None")
        cdef fc_slice key_slice
        cdef fc_slice value_slice = fc_slice(NULL, len(value))
        if value_slice.n > FC_SKIPLIST_VALUE_MAX:
            raise ValueError(f"a value of {value_slice.n} bytes exceeds the maximum of {FC_SKIPLIST_VALUE_MAX}")
        if value_slice.n:
            value_slice.p = <const char *>&value[0]
        self.codec.encode(key, infer_type=False, out=&key_slice)
        cdef int inserted = fc_skiplist_put(&self.list, key_slice, value_slice)
        if inserted < 0:
            fail(inserted, self.list.size)
        return inserted

    cdef object near(self, object key, fc_skiplist_op op):
        cdef fc_slice key_slice
        cdef fc_skiplist_cursor cursor
        self.codec.encode(key, infer_type=False, out=&key_slice)
        return self.item(&cursor) if self.read(key_slice, op, &cursor) else None

    cdef tuple item(self, fc_skiplist_cursor *c):
        return self.codec.decode(c.item.key), c.item.value.p[:c.item.value.n]

    cdef object end(self, bint last):
        cdef fc_skiplist_cursor cursor
        if not self.read(fc_slice(NULL, 0), FC_SKIPLIST_LAST if last else FC_SKIPLIST_FIRST, &cursor):
            raise KeyError("cannot get the first or last item: the list is empty")
        return self.item(&cursor)

    cdef tuple take_end(self, bint last):
        cdef fc_skiplist_item removed
        self.check_writer()
        if not fc_skiplist_pop(&self.list, last, &removed):
            raise KeyError("cannot pop an item: the list is empty")
        return self.codec.decode(removed.key), removed.value.p[:removed.value.n]

    def __len__(self):
        self.check_open()
        return fc_skiplist_count(&self.list)

    def __contains__(self, key):
        return self.near(key, FC_SKIPLIST_EQ) is not None

    def __getitem__(self, key):
        item = self.near(key, FC_SKIPLIST_EQ)
        if item is None:
            raise KeyError(key)
        return item[1]

    def get(self, key, default=None):
        """Return the value for `key`, or `default` if the key is missing."""
        item = self.near(key, FC_SKIPLIST_EQ)
        return default if item is None else item[1]

    def __setitem__(self, key, value):
        self.put(key, value)

    def update(self, items=(), /):
        """Store all items of a mapping or an iterable of pairs. The update is not atomic."""
        for key, value in items.items() if isinstance(items, Mapping) else items:
            self.put(key, value)

    def __delitem__(self, key):
        cdef fc_slice key_slice
        self.check_writer()
        self.codec.encode(key, infer_type=False, out=&key_slice)
        if not fc_skiplist_remove(&self.list, key_slice, NULL):
            raise KeyError(key)

    def pop(self, key, default=missing):
        """Remove `key` and return its value. If it is missing, return `default` if given, or raise KeyError."""
        cdef fc_slice key_slice
        cdef fc_skiplist_item removed
        self.check_writer()
        self.codec.encode(key, infer_type=False, out=&key_slice)
        if fc_skiplist_remove(&self.list, key_slice, &removed):
            return removed.value.p[:removed.value.n]
        if default is missing:
            raise KeyError(key)
        return default

    def pop_min(self):
        """Remove and return the (key, value) with the smallest key. Raises KeyError if the list is empty."""
        return self.take_end(False)

    def pop_max(self):
        """Remove and return the (key, value) with the largest key. Raises KeyError if the list is empty."""
        return self.take_end(True)

    def peek_min(self):
        """Return the (key, value) with the smallest key. Raises KeyError if the list is empty."""
        return self.end(False)

    def peek_max(self):
        """Return the (key, value) with the largest key. Raises KeyError if the list is empty."""
        return self.end(True)

    def clear(self):
        """Remove all items."""
        self.check_writer()
        fc_skiplist_clear(&self.list)

    def floor(self, key):
        """Return the last (key, value) whose key is <= `key`, or None."""
        return self.near(key, FC_SKIPLIST_LE)

    def ceiling(self, key):
        """Return the first (key, value) whose key is >= `key`, or None."""
        return self.near(key, FC_SKIPLIST_GE)

    def lower(self, key):
        """Return the last (key, value) whose key is < `key`, or None."""
        return self.near(key, FC_SKIPLIST_LT)

    def higher(self, key):
        """Return the first (key, value) whose key is > `key`, or None."""
        return self.near(key, FC_SKIPLIST_GT)

    def range(self, lo=None, hi=None, *, inclusive=(True, True), reverse=False):
        """Iterate over the (key, value) pairs between `lo` and `hi`. See `SkipList.range` for the arguments."""
        include_lo, include_hi = inclusive
        return make_shared_iterator(self, ITEMS, lo, hi, include_lo, include_hi, reverse)

    def irange(self, lo=None, hi=None, *, inclusive=(True, True), reverse=False):
        """Iterate over the keys between `lo` and `hi`. See `SkipList.range` for the arguments."""
        include_lo, include_hi = inclusive
        return make_shared_iterator(self, KEYS, lo, hi, include_lo, include_hi, reverse)

    def __iter__(self):
        return make_shared_iterator(self, KEYS, None, None, True, True, False)

    def __reversed__(self):
        return make_shared_iterator(self, KEYS, None, None, True, True, True)

    def keys(self):
        """Iterate over the keys in ascending order."""
        return make_shared_iterator(self, KEYS, None, None, True, True, False)

    def values(self):
        """Iterate over the values in key order."""
        return make_shared_iterator(self, VALUES, None, None, True, True, False)

    def items(self):
        """Iterate over the (key, value) pairs in key order."""
        return make_shared_iterator(self, ITEMS, None, None, True, True, False)

    @property
    def writer_pid(self):
        """The ID of the process that holds the write lock, or None. The process may no longer be alive."""
        self.check_open()
        return fc_skiplist_writer(&self.list) or None

    @property
    def is_writer(self):
        """Whether this object holds the write lock."""
        return self.list.size != 0 and self.writing == forks + 1

    @property
    def closed(self):
        """Whether `close` has been called."""
        return self.list.size == 0

    @property
    def key(self):
        """The key type, or a tuple of types for tuple keys."""
        return self.codec.spec()

    @property
    def nbytes(self):
        """The number of bytes in use in the shared memory section."""
        self.check_open()
        return fc_skiplist_bytes_used(&self.list)


@cython.final
cdef class _SharedIterator:
    cdef SharedSkipList list
    cdef fc_skiplist_cursor c
    cdef fc_grow buffer
    cdef bytes begin, stop
    cdef bint started, inclusive, begin_inclusive, reverse
    cdef int yield_kind

    def __dealloc__(self):
        fc_grow_reset(&self.buffer, 0)

    def __iter__(self):
        return self

    cdef int step(self):
        """Copy the next item into `buffer`.

        Return 1, 0 at the end, or FC_SKIPLIST_ESPACE if the buffer is too small.
        """
        if self.started:
            return fc_skiplist_read_next(&self.list.list, &self.c, self.reverse, self.buffer.p, self.buffer.cap)
        cdef fc_skiplist_op op = FC_SKIPLIST_LAST if self.reverse else FC_SKIPLIST_FIRST
        cdef fc_slice key_slice = fc_slice(NULL, 0)
        if self.begin is not None:
            key_slice = slice_of(self.begin)
            op = seek_op(self.begin_inclusive, self.reverse)
        return fc_skiplist_read(&self.list.list, key_slice, op, &self.c, self.buffer.p, self.buffer.cap)

    def __next__(self):
        cdef int found
        if self.list is None:
            raise StopIteration
        self.list.check_open()
        found = self.step()
        while found == FC_SKIPLIST_ESPACE:  # The writer may replace the item with a larger one between attempts.
            if not fc_grow_reserve(&self.buffer, self.c.need):
                raise MemoryError
            found = self.step()
        if found and self.stop is not None:
            found = not is_past_end(self.c.item.key, self.stop, self.inclusive, self.reverse)
        if not found:
            self.list = None
            raise StopIteration
        self.started = True
        if self.yield_kind == KEYS:
            return self.list.codec.decode(self.c.item.key)
        value = self.c.item.value.p[:self.c.item.value.n]
        if self.yield_kind == VALUES:
            return value
        return self.list.codec.decode(self.c.item.key), value


cdef _SharedIterator make_shared_iterator(
    SharedSkipList list, int yield_kind, object lo, object hi, bint include_lo, bint include_hi, bint reverse
):
    """Return an iterator over the keys from `lo` to `hi`, either of which may be None for no bound."""
    cdef _SharedIterator self = _SharedIterator.__new__(_SharedIterator)
    cdef fc_slice key_slice
    list.check_open()
    begin, end = (hi, lo) if reverse else (lo, hi)
    fc_grow_init(&self.buffer, <size_t>-1)
    self.list = list
    self.yield_kind = yield_kind
    self.reverse = reverse
    self.begin_inclusive, self.inclusive = (include_hi, include_lo) if reverse else (include_lo, include_hi)
    if begin is not None:
        list.codec.encode(begin, infer_type=False, out=&key_slice)
        self.begin = key_slice.p[:key_slice.n]
    if end is not None:
        list.codec.encode(end, infer_type=False, out=&key_slice)
        self.stop = key_slice.p[:key_slice.n]
    return self
