# The read methods shared by Store, Keyspace and Snapshot.

Entry = namedtuple("Entry", ["value", "version", "expires"], module=__name__)
Entry.__doc__ = """A value and its metadata, returned by `get_entry`.

Attributes:
    version: A number that is unique within the store and increases with every write.
    expires: Expiry time in seconds since the Unix epoch, or None if the key has no TTL.
"""


@cython.final
@cython.no_gc_clear
cdef class SnapshotHandle:
    """Owns a C snapshot and releases it on deallocation."""

    cdef fc_snapshot *use(self) except NULL:
        if self.p == NULL:
            raise ClosedError(errno.EBADF, "the snapshot is closed", self.core.display_path)
        return self.p

    def __dealloc__(self):
        if self.p != NULL and self.core.generation == generation:
            fc_snapshot_release(self.p)


cdef SnapshotHandle NO_SNAPSHOT = SnapshotHandle.__new__(SnapshotHandle)
NO_SNAPSHOT.core = UNOPENED_CORE


cdef inline bint is_empty(bytes lower, bytes upper) noexcept:
    """Return whether the key range [lower, upper) is empty.

    Check this before passing a range to the C store, which would treat an upper bound of b"" as unbounded.
    """
    if upper is None:
        return False
    return upper <= (b"" if lower is None else lower)


@cython.no_gc_clear
cdef class Reader:
    """Reader()\n--\n
    The read methods that Store, Keyspace and Snapshot share.
    """

    def __cinit__(self):
        self.core = UNOPENED_CORE

    cdef Reader copy_to(self, Reader other):
        """Make `other` read the same keyspace, prefix and snapshot as this reader, and return it."""
        other.core = self.core
        other.scheduler = self.scheduler
        other.id = self.id
        other.prefix = self.prefix
        other.keyspace_name = self.keyspace_name
        other.snapshot_handle = self.snapshot_handle
        return other

    cdef bytes full_key(self, object key):
        if self.prefix is None:
            return bytes_of(key, "key")
        return self.prefix + bytes_of(key, "key")

    cdef tuple full_bounds(self, object start, object stop, object prefix, bint include_start, bint include_stop):
        cdef bytes lower, upper
        lower, upper = bounds_of(start, stop, prefix, include_start, include_stop)
        if self.prefix is not None:
            lower = self.prefix if lower is None else self.prefix + lower
            upper = prefix_end(self.prefix) if upper is None else self.prefix + upper
        return lower, upper

    # --- single keys

    cdef int lookup(self, bytes key, bint fill_cache, fc_read *r, fc_value *v) except? -1:
        """Look up `key`. Return 1 and store its value in `v`, or return 0 if the key does not exist.

        After a result of 1, the caller must call fc_value_release(v) and fc_read_end(r).
        """
        cdef fc_store *store = self.core.use()
        cdef fc_snapshot *snapshot = NULL
        cdef int found
        if self.snapshot_handle is not None:
            snapshot = self.snapshot_handle.use()
        self.core.check(fc_read_begin(store, self.id, snapshot, r))
        r.no_fill_cache = not fill_cache
        found = fc_read_get(r, slice_of(key), memory_only=True, out=v)
        if found == FC_EWOULDREAD:
            found = self.lookup_on_disk(key, r, v)
        if found != 1:
            fc_read_end(r)
            self.core.check(found)
        return found

    cdef int lookup_on_disk(self, bytes key, fc_read *r, fc_value *v) except? -1:
        """Repeat a lookup with disk I/O allowed, in the thread pool under gevent. Return the result of fc_read_get.

        If this method raises, the caller must not call fc_read_end(r), because a pool thread may still be using `r`.
        """
        cdef Job job
        cdef int found
        cdef fc_slice key_slice = slice_of(key)
        if not self.core.threaded or current_hub() is None:
            with nogil:
                found = fc_read_get(r, key_slice, memory_only=False, out=v)
            return found
        job = Job.__new__(Job)
        job.keepalive = key
        job.work.kind = LOOK_UP
        # The job owns the read from here, and ends it if this greenlet is killed.
        job.work.read = r[0]
        job.work.reading = True
        job.work.lookups = <Lookup *>calloc(1, sizeof(Lookup))
        if job.work.lookups == NULL:
            raise MemoryError
        job.work.n = 1
        job.work.lookups.key = key_slice
        job.work.lookups.found = FC_EWOULDREAD  # The job repeats the lookups that have this result.
        self.scheduler.run(job)
        r[0] = job.work.read
        v[0] = job.work.lookups.value
        found = job.work.lookups.found
        # The read and the value belong to the caller again, so the job must not release them.
        job.work.reading = False
        job.work.n = 0
        return found

    def get(self, key, default=None, *, verify_checksums=False, bint fill_cache=True):
        """Return the value of `key`, or `default` if the key does not exist or has expired.

        Args:
            verify_checksums: Require checksum verification, as in plyvel. The store verifies every block regardless.
            fill_cache: Allow a block that is read from disk to be added to the block cache.
        """
        cdef fc_read read
        cdef fc_value found
        if type(key) is not bytes or self.prefix is not None:
            key = self.full_key(key)
        if self.lookup(<bytes>key, fill_cache, &read, &found) == 0:
            return default
        try:
            return PyBytes_FromStringAndSize(found.value.p, found.value.n)
        finally:
            fc_value_release(&found)
            fc_read_end(&read)

    def get_entry(self, key):
        """Return Entry(value, version, expires) for `key`, or None if the key does not exist."""
        cdef fc_read read
        cdef fc_value found
        if self.lookup(self.full_key(key), fill_cache=True, r=&read, v=&found) == 0:
            return None
        try:
            expires = found.expires_ms / 1e3 if found.expires_ms else None
            return Entry(PyBytes_FromStringAndSize(found.value.p, found.value.n), found.version, expires)
        finally:
            fc_value_release(&found)
            fc_read_end(&read)

    def __contains__(self, key):
        cdef fc_read read
        cdef fc_value found
        if self.lookup(self.full_key(key), fill_cache=True, r=&read, v=&found) == 0:
            return False
        fc_value_release(&found)
        fc_read_end(&read)
        return True

    def multi_get(self, keys, default=None):
        """Return a list of the values of `keys`, read from one consistent view, with `default` for missing keys."""
        cdef fc_store *store = self.core.use()
        cdef fc_snapshot *snapshot = NULL
        cdef Job job = Job.__new__(Job)
        cdef Work *work = &job.work
        cdef list full_keys = [self.full_key(key) for key in keys]
        cdef size_t i
        cdef Lookup *lookup
        cdef bint needs_disk = False
        if self.snapshot_handle is not None:
            snapshot = self.snapshot_handle.use()
        job.keepalive = full_keys
        work.kind = LOOK_UP
        # The extra item avoids an allocation of 0 bytes, which may return NULL.
        work.lookups = <Lookup *>calloc(len(full_keys) + 1, sizeof(Lookup))
        if work.lookups == NULL:
            raise MemoryError
        work.n = len(full_keys)
        self.core.check(fc_read_begin(store, self.id, snapshot, &work.read))
        # Look up all keys in memory first. The job reads the others from disk, and finally releases all values.
        work.reading = True
        for i in range(work.n):
            lookup = &work.lookups[i]
            lookup.key = slice_of(<bytes>full_keys[i])
            lookup.found = fc_read_get(&work.read, lookup.key, memory_only=True, out=&lookup.value)
            needs_disk |= lookup.found == FC_EWOULDREAD
        if needs_disk:
            self.scheduler.run(job)
        values = []
        for i in range(work.n):
            lookup = &work.lookups[i]
            self.core.check(lookup.found)
            if lookup.found:
                values.append(PyBytes_FromStringAndSize(lookup.value.value.p, lookup.value.value.n))
            else:
                values.append(default)
        return values

    # --- ranges

    def iterator(self, *, bint reverse=False, start=None, stop=None, bint include_start=True, bint include_stop=False,
                 prefix=None, bint include_key=True, bint include_value=True, verify_checksums=False,
                 bint fill_cache=True):
        """Return an Iterator of (key, value) pairs in key order. It does not see later writes.

        Args:
            reverse: Iterate in descending order.
            start, stop: Lower and upper bounds. None means unbounded.
            include_start, include_stop: Whether each bound is inclusive.
            prefix: Select the keys with this prefix. Cannot be combined with `start` or `stop`.
            include_key: If False, yield only values.
            include_value: If False, yield only keys.
            verify_checksums: See `get`.
            fill_cache: Add blocks read from disk to the block cache. Disable this for bulk scans.
        """
        return new_iterator(self, start, stop, prefix, include_start, include_stop, reverse, include_key, include_value,
                            fill_cache, limit=None)

    def scan(self, start=None, stop=None, *, prefix=None, bint reverse=False, limit=None, bint include_key=True,
             bint include_value=True, bint fill_cache=True):
        """Return an Iterator of (key, value) pairs in [start, stop) that yields at most `limit` entries.

        None means unbounded. See `iterator` for the other arguments.
        """
        return new_iterator(self, start, stop, prefix, include_start=True, include_stop=False, reverse=reverse,
                            include_key=include_key, include_value=include_value, fill_cache=fill_cache, limit=limit)

    def raw_iterator(self, *, verify_checksums=False, bint fill_cache=True):
        """Return a RawIterator, a LevelDB-style cursor over all keys. See `iterator` for the arguments."""
        from fastcore.lsm.plyvel_api import RawIterator
        return RawIterator(self.iterator(fill_cache=fill_cache))

    def __iter__(self):
        return self.iterator()

    def approximate_size(self, start=None, stop=None):
        """Estimate the disk space in bytes used by the keys in [start, stop), excluding unflushed memtables."""
        cdef fc_store *store = self.core.use()
        cdef bytes lower, upper
        lower, upper = self.full_bounds(start, stop, prefix=None, include_start=True, include_stop=False)
        if is_empty(lower, upper):
            return 0
        return fc_store_bytes_between(store, self.id, slice_of(lower or b""), slice_of(upper or b""))

    def approximate_sizes(self, *ranges):
        """Return a list with the `approximate_size` in bytes of each (start, stop) range."""
        self.core.use()
        return [self.approximate_size(start, stop) for start, stop in ranges]

    @property
    def closed(self):
        """Whether the store is closed."""
        return self.core.s == NULL or self.core.closed

    @property
    def name(self):
        """The name of the keyspace."""
        return self.keyspace_name

    def __reduce__(self):
        raise pickle_error(self)

    def __repr__(self):
        state = "closed" if self.closed else f"{self.keyspace_name} of {self.core.display_path}"
        return f"<fastcore.lsm.{type(self).__name__} {state}>"


@cython.final
@cython.no_gc_clear
cdef class Snapshot(Reader):
    """Snapshot()\n--\n
    A read-only, point-in-time view of a store, returned by `snapshot()`.

    It reads the keyspace and prefix that it was created from; use `keyspace()` to read others. An open snapshot
    prevents compaction from reclaiming old versions, so close it promptly or use it as a context manager.
    """

    def __init__(self, *args, **kwargs):
        raise TypeError("Snapshot cannot be instantiated directly; use snapshot()")

    def keyspace(self, other):
        """Return a Snapshot of another keyspace at the same point in time.

        Args:
            other: The store itself, or a Keyspace from its `keyspace()` or `prefixed()` method.
        """
        cdef Snapshot snapshot = Snapshot.__new__(Snapshot)
        if not isinstance(other, Reader):
            raise TypeError(
                f"the argument `other` must be a Store or a Keyspace from Store.keyspace(), not {type(other).__name__}"
            )
        if (<Reader>other).core is not self.core:
            raise ValueError("the keyspace belongs to another store; it must be in the snapshot's store")
        (<Reader>other).copy_to(snapshot)
        snapshot.snapshot_handle = self.snapshot_handle
        return snapshot

    @property
    def sequence(self):
        """The sequence number of the last operation visible in this snapshot."""
        self.core.use()
        return fc_snapshot_seq(self.snapshot_handle.use())

    @property
    def closed(self):
        """Whether the snapshot or its store is closed."""
        return self.snapshot_handle is None or self.snapshot_handle.p == NULL or self.core.closed

    def close(self):
        """Release the snapshot. Iterators created from it remain usable."""
        self.snapshot_handle = NO_SNAPSHOT

    release = close

    def __enter__(self):
        self.snapshot_handle.use()
        return self

    def __exit__(self, *exc):
        self.close()
