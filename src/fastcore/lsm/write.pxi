# The write methods shared by Store and Keyspace.

cdef enum:
    # Writes of up to this many bytes run with the GIL held, because releasing it would cost more than copying the data.
    GIL_COPY_MAX = 8192


# The valid values of the `durability` argument, in the order of the Durability enum.
cdef tuple LEVEL_NAMES = ("memory", "written", "flushed")


cdef Durability level_of(object durability, bint sync) except? MEMORY:
    if durability == "written":
        return FLUSHED if sync else WRITTEN
    if durability == "memory":
        return FLUSHED if sync else MEMORY
    if durability == "flushed":
        return FLUSHED
    raise ValueError(f"durability must be 'memory', 'written' or 'flushed', not {durability!r}")


cdef inline unsigned int flags_of(Durability level, bint urgent) noexcept:
    cdef unsigned int flags = 0
    if level == WRITTEN:
        flags |= FC_WRITE_UNSYNCED
    if urgent:
        flags |= FC_WRITE_URGENT
    return flags


@cython.no_gc_clear
cdef class Writer(Reader):
    """Writer()\n--\n
    The write methods that Store and Keyspace share.

    Each takes `durability`, which sets what the write survives once the method has returned:

    - "written" (default): a process crash, including kill -9 and an exit without close(). The write has reached the
      operating system, like an unsynced LevelDB write. A background thread syncs it within about a second.
    - "flushed": also a power loss or kernel crash, because the write-ahead log is synced first. `sync=True` is
      equivalent, as in plyvel.
    - "memory": no crash. Readers see the write, and a background thread writes and syncs it soon. This is the fastest
      level; call `Store.sync()` before relying on the writes.

    A crash loses only the most recent writes, never an earlier one while keeping a later one. A write is not undone if
    its greenlet is killed while it waits.
    """

    cdef int finish_write(self, fc_write_result *result, Durability level) except -1:
        """Wait until a write has reached the durability `level`, and slow the writer if the store asks for that."""
        cdef Core core = self.core
        if level == WRITTEN:
            self.scheduler.wait_written(result.pos)
        core.pending_delay_ns += result.delay_ns
        # Delays that are too short to sleep for accumulate until they are long enough.
        if core.pending_delay_ns >= MIN_SLEEP_NS:
            self.scheduler.throttle()
        if level == FLUSHED:
            self.scheduler.wait_durable(result.pos, None)
        return 0

    cdef int write_one(self, fc_key_type type, bytes key, bytes value, uint64_t expires_ms, Durability level) except -1:
        """Apply one put or deletion, retrying after write stalls. For a range deletion, `value` is the range's end."""
        cdef unsigned int flags = flags_of(level, urgent=type != FC_KEY_VALUE)  # Deletions may use reserved space.
        cdef Core core = self.core
        cdef fc_batch *batch = &core.scratch
        cdef fc_write_result result
        cdef fc_store *store
        cdef WriteBatch large
        cdef int error
        if PyBytes_GET_SIZE(key) + PyBytes_GET_SIZE(value) > GIL_COPY_MAX:
            # A large write releases the GIL, so it cannot use the scratch batch that all threads share.
            large = new_batch(self, transaction=True, level=MEMORY)
            batch = &large.c
        while True:
            store = core.use()
            fc_batch_clear(batch)
            if type == FC_KEY_DELETE:
                fc_batch_delete(batch, self.id, slice_of(key))
            elif type == FC_KEY_RANGE_DELETE:
                fc_batch_delete_range(batch, self.id, slice_of(key), slice_of(value))
            else:
                fc_batch_put(batch, self.id, slice_of(key), slice_of(value), expires_ms)
            if batch != &core.scratch:
                error = self.commit(large, flags, &result)
            else:
                error = fc_store_write(store, batch, flags, &result)
            if error == 0:
                break
            if error != FC_STORE_EBUSY:  # EBUSY is a write stall, which is waited out.
                core.fail(error)
            self.scheduler.wait_writable()
        return self.finish_write(&result, level)

    cdef int commit(self, WriteBatch batch, unsigned int flags, fc_write_result *result) except? -1:
        """Write the batch, retrying after write stalls, and return fc_store_write's result. Other threads and greenlets
        cannot use the batch meanwhile.
        """
        cdef fc_store *store = self.core.use()
        cdef fc_batch *c_batch = &batch.c
        cdef Job job
        cdef int error
        batch.acquire()
        try:
            while True:
                # A small batch without conditions needs neither a disk read nor a long copy, so it keeps the GIL.
                if c_batch.expectations == 0 and c_batch.data_bytes <= GIL_COPY_MAX:
                    error = fc_store_write(store, c_batch, flags, result)
                else:
                    with nogil:
                        error = fc_store_write(store, c_batch, flags | FC_WRITE_MEMORY_ONLY, result)
                # The batch is conditional on a key's version (`WriteBatch.expect`), and that version is not in memory.
                # Retry the write as an I/O job, which is allowed to read from disk.
                if error == FC_EWOULDREAD:
                    job = Job.__new__(Job)
                    job.keepalive = batch
                    job.work.kind = WRITE
                    job.work.store = store
                    job.work.batch = c_batch
                    job.work.flags = flags
                    self.scheduler.run_for(job, batch)
                    result[0] = job.work.result
                    error = job.work.error
                if error != FC_STORE_EBUSY:  # EBUSY is a write stall, which is waited out.
                    return error
                self.scheduler.wait_writable()
        finally:
            batch.release_if_idle()

    def put(self, key, value, *, ttl=None, durability="written", bint sync=False):
        """Set `key` to `value`, replacing any existing value.

        Args:
            ttl: Seconds until the key expires. None means never.
            durability: "written" survives a process crash. "flushed" also survives a power loss. "memory" is the
                fastest, and any crash may lose it.
            sync: True is the same as durability="flushed" (plyvel compatibility).

        Raises:
            TooLargeError: The key or value exceeds the size limit.
            DiskFullError: The disk is full. Retry after freeing space.
            ReadOnlyError: An earlier write or sync failed. Reopen the store.
        """
        cdef Durability level = level_of(durability, sync)
        if type(key) is not bytes or self.prefix is not None:
            key = self.full_key(key)
        if type(value) is not bytes:
            value = bytes_of(value, "value")
        cdef uint64_t expires_ms = 0 if ttl is None else self.core.expiry(ttl)
        self.write_one(FC_KEY_VALUE, <bytes>key, <bytes>value, expires_ms, level)

    def delete(self, key, *, durability="written", bint sync=False):
        """Delete `key` if it exists. See `put` for `durability` and `sync`."""
        self.write_one(FC_KEY_DELETE, self.full_key(key), b"", 0, level_of(durability, sync))

    def delete_range(self, begin=None, end=None, *, durability="written", bint sync=False):
        """Atomically delete all keys in [begin, end). None means unbounded. See `put` for `durability` and `sync`."""
        cdef Durability level = level_of(durability, sync)
        cdef bytes lower, upper
        lower, upper = self.full_bounds(begin, end, prefix=None, include_start=True, include_stop=False)
        self.core.use()
        if not is_empty(lower, upper):
            # The C store takes b"" for an unbounded end.
            self.write_one(FC_KEY_RANGE_DELETE, lower or b"", upper or b"", expires_ms=0, level=level)

    def write_batch(self, *, bint transaction=True, durability="written", bint sync=False):
        """Return an empty WriteBatch. Used as a context manager, it is written when the block ends.

        Args:
            transaction: Discard the batch if the block raises. If False, it is written anyway.
            durability, sync: See `put`.
        """
        self.core.use()
        return new_batch(self, transaction, level_of(durability, sync))

    def write(self, WriteBatch batch not None, *, durability="written", bint sync=False, bint urgent=False,
              bint throttle=True):
        """Apply all operations in `batch` atomically.

        Args:
            durability, sync: See `put`.
            urgent: On a full disk, allow use of the space reserved for deletions. Intended for writes that free space.
            throttle: Pause after the write if background work is behind. Without it, only full buffers block a writer.

        Raises:
            ConflictError: A condition added with `WriteBatch.expect` failed. Nothing was written.
        """
        cdef Durability level = level_of(durability, sync)
        cdef fc_write_result result
        cdef int error
        if batch.writer.core is not self.core:
            raise ValueError("the batch belongs to another store; it must be written to the store that created it")
        batch.use()
        batch.check()
        if batch.c.operations == 0 and batch.c.expectations == 0:
            return
        error = self.commit(batch, flags_of(level, urgent), &result)
        if error == FC_STORE_ECONFLICT:
            exc = self.core.exception(error)
            exc.key = batch.expected[result.conflict]
            raise exc
        self.core.check(error)
        if not throttle:
            result.delay_ns = 0
        self.finish_write(&result, level)

    def compare_and_set(self, key, version, value, *, ttl=None, durability="written", bint sync=False):
        """Atomically set `key` to `value` if its current version is `version`. Return True on success.

        Args:
            version: A version from `get_entry`, or 0 or None to require that the key does not exist.
            value: The new value, or None to delete the key.
            ttl, durability, sync: See `put`.
        """
        cdef Durability level = level_of(durability, sync)
        cdef WriteBatch batch = new_batch(self, transaction=True, level=MEMORY)
        cdef fc_write_result result
        cdef int error
        batch.expect(key, version)
        if value is None:
            batch.delete(key)
        else:
            batch.put(key, value, ttl=ttl)
        error = self.commit(batch, flags_of(level, urgent=False), &result)
        if error == FC_STORE_ECONFLICT:
            return False
        self.core.check(error)
        self.finish_write(&result, level)
        return True

    def snapshot(self):
        """Return a read-only Snapshot of the current state. Close it so that old versions can be reclaimed."""
        cdef fc_store *store = self.core.use()
        cdef Snapshot snapshot = Snapshot.__new__(Snapshot)
        cdef SnapshotHandle snapshot_handle = SnapshotHandle.__new__(SnapshotHandle)
        snapshot_handle.core = self.core
        snapshot_handle.p = fc_store_snapshot(store)
        if snapshot_handle.p == NULL:
            raise MemoryError
        self.copy_to(snapshot)
        snapshot.snapshot_handle = snapshot_handle
        return snapshot

    def prefixed(self, prefix):
        """Return a view of the keys that start with `prefix`. The view accepts and returns keys without the prefix."""
        cdef Keyspace view = Keyspace.__new__(Keyspace)
        self.core.use()
        self.copy_to(view)
        view.prefix = self.full_key(prefix)
        view.db = (<Keyspace>self).db if isinstance(self, Keyspace) else self
        return view

    def prefixed_db(self, prefix):
        """Return `prefixed(prefix)`. This is plyvel's name for the method."""
        return self.prefixed(prefix)

    def flush(self):
        """Flush this keyspace's memtables to table files, and block until they are on disk."""
        self.run_maintenance(True, b"", b"")

    def compact_range(self, start=None, stop=None):
        """Compact all tables that overlap [start, stop) into the last level, and block until done.

        This reclaims the space of deleted and expired keys and speeds up reads in the range. None means unbounded.
        """
        cdef bytes lower, upper
        self.core.use()
        lower, upper = self.full_bounds(start, stop, prefix=None, include_start=True, include_stop=False)
        if not is_empty(lower, upper):
            self.run_maintenance(flush=False, lower=lower or b"", upper=upper or b"")

    def compact(self):
        """Compact this keyspace's entire key range. Equivalent to `compact_range()` without bounds."""
        self.compact_range()

    cdef int run_maintenance(self, bint flush, bytes lower, bytes upper) except -1:
        cdef Core core = self.core
        cdef uint32_t id = self.id
        core.use()
        core.check(run_blocking(core.threaded, lambda: maintain(core, id, flush, lower, upper)))
        return 0


cdef int maintain(Core core, uint32_t id, bint flush, bytes lower, bytes upper):
    cdef fc_slice begin = slice_of(lower)
    cdef fc_slice end = slice_of(upper)
    with nogil:
        return fc_store_flush(core.s, id) if flush else fc_store_compact(core.s, id, begin, end)


cdef WriteBatch new_batch(Writer writer, bint transaction, Durability level):
    cdef WriteBatch batch = WriteBatch.__new__(WriteBatch)
    batch.writer = writer
    batch.transaction = transaction
    batch.level = level
    batch.expected = []
    return batch


@cython.final
@cython.no_gc_clear
cdef class Keyspace(Writer):
    """Keyspace()\n--\n
    A separate namespace of keys within a store, returned by `Store.keyspace()` and `prefixed()`.
    """

    def __init__(self, *args, **kwargs):
        raise TypeError("Keyspace cannot be instantiated directly; use Store.keyspace()")

    def stats(self):
        """Return a KeyspaceStats with level sizes, memtable usage and compaction counters."""
        return keyspace_stats(self.core, self.id)
