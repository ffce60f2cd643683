# Range iterators. Entries are prefetched in chunks, because per-entry call overhead would otherwise dominate a scan.

cdef enum:
    # Number of entries that an iterator prefetches at first, kept small for short scans. Each later prefetch is four
    # times larger, up to CHUNK_MAX.
    CHUNK_FIRST = 8
    CHUNK_MAX = 256
    CHUNK_BYTES = 65536
    SKIP_MAX = 4096           # Maximum deleted or obsolete entries to skip while holding the GIL.

cdef enum:
    AT_START
    AT_END
    AT_TARGET                 # The iterator is positioned just before the first key >= the key passed to seek().

cdef enum:
    VIEW_UNKNOWN
    VIEW_FIRST
    VIEW_LAST


cdef Iterator new_iterator(Reader reader, object start, object stop, object prefix, bint include_start,
                           bint include_stop, bint reverse, bint include_key, bint include_value, bint fill_cache,
                           object limit):
    """Return an open Iterator over a range of `reader`. See `Reader.iterator` and `Reader.scan` for the arguments."""
    cdef Iterator it = Iterator.__new__(Iterator)
    it.lower, it.upper = reader.full_bounds(start, stop, prefix, include_start, include_stop)
    it.reader = reader
    it.strip = 0 if reader.prefix is None else len(reader.prefix)  # Returned keys omit the reader's prefix.
    it.reverse = reverse
    it.include_key = include_key
    it.include_value = include_value
    it.remaining = -1  # There is no limit.
    if limit is not None:
        if not 0 <= limit < 1 << 62:
            raise ValueError(f"limit must be None or from 0 to 2**62 - 1, not {limit}")
        it.remaining = limit
    it.open(fill_cache)
    it.anchor = AT_END if reverse else AT_START
    return it


@cython.final
@cython.no_gc_clear
cdef class Iterator(Exclusive):
    """Iterator()\n--\n
    A bidirectional iterator over a key range, returned by `iterator()`, `scan()` and `iter()`.

    As in plyvel, the cursor lies between entries, so `prev()` after `next()` returns the same entry again. A reverse
    iterator swaps the two directions. The iterator does not see writes made after its creation. Its resources are
    released when it is closed or garbage collected.
    """

    __class_getitem__ = classmethod(GenericAlias)

    def __init__(self, *args, **kwargs):
        raise TypeError("Iterator cannot be instantiated directly; use iterator() or scan()")

    def __cinit__(self):
        self.items = []
        self.chunk = CHUNK_FIRST
        fc_grow_init(&self.key, <size_t>-1)

    def __dealloc__(self):
        if self.scan != NULL and self.reader.core.generation == generation:
            fc_scan_close(self.scan)
        fc_grow_reset(&self.key, 0)

    cdef int open(self, bint fill_cache) except -1:
        """Open the C scan.

        The scan runs with the GIL held, so it pauses when it would read from disk or skip more than SKIP_MAX entries.
        `step` then finishes the move without the GIL.
        """
        cdef Core core = self.reader.core
        cdef fc_store *store = core.use()
        cdef fc_scan_options options
        memset(&options, 0, sizeof(options))
        if self.reader.snapshot_handle is not None:
            options.snapshot = self.reader.snapshot_handle.use()
        options.bounded_below = self.lower is not None
        if options.bounded_below:
            options.lower = slice_of(self.lower)
        options.bounded_above = self.upper is not None
        if options.bounded_above:
            options.upper = slice_of(self.upper)
        options.fill_cache = fill_cache
        options.skip_max = SKIP_MAX
        core.check(fc_scan_open(store, self.reader.id, &options, &self.scan))
        fc_scan_memory_only(self.scan, memory_only=True)
        self.view = fc_scan_view(self.scan)
        return 0

    cdef inline int check_open(self) except -1:
        cdef Core core = self.reader.core
        if core.closed or core.generation != generation:
            core.use()
        if self.scan == NULL:
            raise ClosedError(errno.EBADF, "the iterator is closed", core.display_path)
        return 0

    cdef object item(self):
        """Return the current entry as a (key, value) pair, or only the part that the caller asked for."""
        cdef fc_view *view = self.view
        cdef size_t strip = self.strip
        if not self.include_value:
            return PyBytes_FromStringAndSize(view.key.p + strip, view.key.n - strip) if self.include_key else None
        if not self.include_key:
            return PyBytes_FromStringAndSize(view.value.p, view.value.n)
        return (PyBytes_FromStringAndSize(view.key.p + strip, view.key.n - strip),
                PyBytes_FromStringAndSize(view.value.p, view.value.n))

    cdef bytes key_of(self, object item):
        return (<tuple>item)[0] if self.include_value else item

    cdef bytes begin(self, bint forward):
        """Move the underlying C iterator to the start of the next chunk of entries to prefetch.

        Returns a key that the caller must skip, or None. Skipping is needed because a seek is inclusive, and can land
        on the last key of the previous chunk.
        """
        cdef fc_view *view = self.view
        cdef bytes skip = None
        if self.items:
            if self.view_at == (VIEW_LAST if forward else VIEW_FIRST):
                # Step to the adjacent entry. If the previous step stopped early because it needed a disk read, this
                # resumes that step.
                advance_view(view, forward)
            elif forward:
                skip = self.last
                fc_view_seek(view, slice_of(self.last))
            else:
                skip = self.first
                fc_view_seek_back(view, slice_of(self.first))
        elif self.anchor == AT_START:
            fc_view_first(view)
        elif self.anchor == AT_END:
            fc_view_last(view)
        elif forward:
            fc_view_seek(view, slice_of(self.target))
        else:
            skip = self.target
            fc_view_seek_back(view, slice_of(self.target))
        if view.error == FC_EWOULDREAD or view.error == FC_VIEW_ESKIPPED:
            self.step(forward)
        return skip

    cdef int step(self, bint forward) except -1:
        """Finish a step of the C iterator that is too slow to run with the GIL held, because it needs a disk read or
        has to skip more than SKIP_MAX deleted or obsolete entries.
        """
        cdef Job job = Job.__new__(Job)
        job.keepalive = self
        job.work.kind = STEP
        job.work.scan = self.scan
        job.work.forward = forward
        self.view_at = VIEW_UNKNOWN   # Mark the C iterator's position as unknown, in case the read below raises.
        return self.reader.scheduler.run_for(job, self)

    cdef int save_key(self) except -1:
        """Copy the C iterator's current key, which its next step invalidates."""
        self.key.len = 0
        if not fc_grow_add(&self.key, self.view.key.p, self.view.key.n):
            raise MemoryError
        return 0

    cdef Py_ssize_t collect(self, bint forward) except -1:
        """Replace `items` with the next chunk in this direction, and return its length, which is 0 at the end."""
        cdef fc_view *view = self.view
        cdef list items = []
        cdef bytes key_to_skip, farthest
        cdef bytes nearest = None
        cdef size_t chunk_bytes = 0
        cdef Py_ssize_t count = 0
        cdef Py_ssize_t max_entries
        cdef int this_end = VIEW_LAST if forward else VIEW_FIRST
        # Resuming the scan later requires the first and last key of this chunk. They can be taken from the fetched
        # items if those contain complete keys. Otherwise they are copied separately.
        cdef bint has_full_keys = self.include_key and self.strip == 0
        if self.items:
            if self.view_at != this_end:
                self.chunk = CHUNK_FIRST   # The scan changed direction, so start again with a small chunk.
            elif self.ended:
                return 0
        elif self.anchor == (AT_END if forward else AT_START):
            return 0
        max_entries = self.chunk
        if self.remaining >= 0:
            max_entries = max(min(self.chunk, self.remaining), 1)
        key_to_skip = self.begin(forward)
        while view.valid:
            if (key_to_skip is not None and view.key.n == <size_t>len(key_to_skip)
                    and memcmp(view.key.p, PyBytes_AS_STRING(key_to_skip), view.key.n) == 0):
                key_to_skip = None
            else:
                items.append(self.item())
                count += 1
                if not has_full_keys:
                    self.save_key()
                    if count == 1:
                        nearest = PyBytes_FromStringAndSize(view.key.p, view.key.n)
                chunk_bytes += view.key.n + view.value.n
                if count >= max_entries or chunk_bytes >= CHUNK_BYTES:
                    break
            advance_view(view, forward)
            if view.error == FC_EWOULDREAD or view.error == FC_VIEW_ESKIPPED:
                if count > 0:  # Return what is ready. The slow step is done only if the caller wants more.
                    break
                self.step(forward)
        if count == 0:
            self.view_at = VIEW_UNKNOWN
            self.reader.core.check(view.error)
            return 0
        self.ended = not view.valid and view.error == 0
        # If the scan failed after reading some entries, return those entries now. Marking the position as unknown makes
        # the next fetch seek, hit the same error and raise it.
        if view.valid or self.ended or view.error == FC_EWOULDREAD or view.error == FC_VIEW_ESKIPPED:
            self.view_at = this_end
        else:
            self.view_at = VIEW_UNKNOWN
        if has_full_keys:
            nearest = self.key_of(items[0])
            farthest = self.key_of(items[count - 1])
        else:
            farthest = PyBytes_FromStringAndSize(self.key.p, self.key.len)
        self.chunk = min(self.chunk * 4, CHUNK_MAX)
        if forward:
            self.first = nearest
            self.last = farthest
            self.at = 0
        else:
            items.reverse()
            self.first = farthest
            self.last = nearest
            self.at = count
        self.items = items
        return count

    cdef Py_ssize_t fetch(self, bint forward) except -1:
        """Prefetch the next or previous chunk of entries into `items`. Return their number, or 0 at the end."""
        self.acquire()
        try:
            return self.collect(forward)
        finally:
            self.release_if_idle()

    cdef inline bint forwards(self) except -1:
        if self.at == PyList_GET_SIZE(self.items) and self.fetch(True) == 0:
            return False
        self.at += 1
        return True

    cdef inline bint backwards(self) except -1:
        if self.at == 0 and self.fetch(False) == 0:
            return False
        self.at -= 1
        return True

    def __iter__(self):
        return self

    def __next__(self):
        self.check_open()
        if self.remaining == 0:
            raise StopIteration
        cdef bint has_moved = self.backwards() if self.reverse else self.forwards()
        if not has_moved:
            raise StopIteration
        if self.remaining > 0:  # It is -1 if there is no limit.
            self.remaining -= 1
        # `at` is the cursor between two items, so the item just passed lies behind it.
        return self.items[self.at if self.reverse else self.at - 1]

    def prev(self):
        """Step back and return the previous entry. Raises StopIteration if there is none."""
        self.check_open()
        cdef bint has_moved = self.forwards() if self.reverse else self.backwards()
        if not has_moved:
            raise StopIteration
        return self.items[self.at - 1 if self.reverse else self.at]

    cdef int reset_cursor(self, int anchor) except -1:
        """Discard the prefetched entries, so that the next fetch starts at `anchor`."""
        self.check_open()
        self.acquire()
        self.items = []
        self.at = 0
        self.anchor = anchor
        self.view_at = VIEW_UNKNOWN
        self.chunk = CHUNK_FIRST
        self.release_if_idle()
        return 0

    def seek(self, target):
        """Move the cursor to just before the first key >= `target`, clamped to the iterator's range."""
        cdef bytes key = self.reader.full_key(target)
        if self.lower is not None and key < self.lower:
            key = self.lower
        if self.upper is not None and key > self.upper:
            key = self.upper
        self.reset_cursor(AT_TARGET)
        self.target = key

    def seek_to_start(self):
        """Move the cursor to just before the smallest key in the range."""
        self.reset_cursor(AT_START)

    def seek_to_stop(self):
        """Move the cursor to just after the largest key in the range."""
        self.reset_cursor(AT_END)

    def close(self):
        """Release the iterator's resources. Closing it again has no effect."""
        # A forked child, whose `generation` differs, must not touch the store.
        if self.scan == NULL or self.reader.core.generation != generation:
            return
        self.acquire()
        fc_scan_close(self.scan)
        self.scan = NULL
        self.items = []
        self.at = 0
        self.release_if_idle()

    @property
    def closed(self):
        """Whether the iterator or its store is closed."""
        return self.scan == NULL or self.reader.core.closed

    def __enter__(self):
        return self

    def __exit__(self, *exc):
        self.close()
