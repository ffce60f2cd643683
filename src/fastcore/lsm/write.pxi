# Writing: what keyspaces and the store have in common.

cdef enum:
    COPIED_AT_ONCE = 8192     # bytes that are written without releasing the GIL: it costs more than to copy them


cdef tuple LEVEL_NAMES = ("memory", "written", "flushed")   # By Durability.


cdef Durability level_of(object durability, bint sync) except? MEMORY:
    if durability == "written":
        return FLUSHED if sync else WRITTEN
    if durability == "memory":
        return FLUSHED if sync else MEMORY
    if durability == "flushed":
        return FLUSHED
    raise ValueError(f"durability must be 'memory', 'written' or 'flushed', not {durability!r}")


cdef inline unsigned int flags_of(Durability level, bint urgent) noexcept:
    return (FC_WRITE_UNSYNCED if level == WRITTEN else 0) | (FC_WRITE_URGENT if urgent else 0)


@cython.no_gc_clear
cdef class Writer(Reader):
    """The write methods that Store and Keyspace share.

    Each takes `durability`, which says what the write survives once the method has returned:

    "written" (the default): the death of the process, including kill -9 and an exit without close(). The operating system has
        the write, as after an unsynced LevelDB write. A background thread syncs it within about a second.
    "flushed": also a power loss or a kernel crash. The write-ahead log is synced first. sync=True is the same, as in plyvel.
    "memory": nothing. Readers see the write, and a background thread writes and syncs it soon. This is the fastest level; call
        Store.sync() before you rely on the writes.

    A crash loses only the most recent writes, never an earlier one while keeping a later one. A write is not undone if its
    greenlet is killed while it waits."""

    cdef int after(self, fc_write_result *result, Durability level) except -1:
        cdef Core core = self.core
        if level == WRITTEN:
            self.waits.written(result.pos)
        core.owed_ns += result.delay_ns
        if core.owed_ns >= PAY_FROM_NS:
            self.waits.pay()
        if level == FLUSHED:
            self.waits.durable(result.pos, None)
        return 0

    cdef int single(self, fc_key_type type, bytes key, bytes value, uint64_t expires_ms, Durability level) except -1:
        cdef unsigned int flags = flags_of(level, type != FC_KEY_VALUE)
        cdef Core core = self.core
        cdef fc_batch *b = &core.scratch
        cdef fc_write_result result
        cdef fc_store *s
        cdef WriteBatch large
        cdef int error
        if PyBytes_GET_SIZE(key) + PyBytes_GET_SIZE(value) > COPIED_AT_ONCE:
            large = new_batch(self, True, MEMORY)
            b = &large.c
        while True:
            s = core.use()
            fc_batch_clear(b)
            if type == FC_KEY_DELETE:
                fc_batch_delete(b, self.id, slice_of(key))
            elif type == FC_KEY_RANGE_DELETE:
                fc_batch_delete_range(b, self.id, slice_of(key), slice_of(value))
            else:
                fc_batch_put(b, self.id, slice_of(key), slice_of(value), expires_ms)
            if b != &core.scratch:
                error = self.commit(large, flags, &result)
            else:
                error = fc_store_write(s, b, flags, &result)
            if error == 0:
                break
            if error != FC_STORE_EBUSY:
                core.fail(error)
            self.waits.room()
        return self.after(&result, level)

    cdef int commit(self, WriteBatch batch, unsigned int flags, fc_write_result *result) except? -1:
        """What fc_store_write answers; the batch is taken meanwhile."""
        cdef fc_store *s = self.core.use()
        cdef fc_batch *b = &batch.c
        cdef Job job
        cdef int error
        batch.take()
        try:
            while True:
                if b.expectations == 0 and b.data_bytes <= COPIED_AT_ONCE:
                    error = fc_store_write(s, b, flags, result)
                else:
                    with nogil:
                        error = fc_store_write(s, b, flags | FC_WRITE_MEMORY_ONLY, result)
                if error == FC_EWOULDREAD:   # an expectation of a key that is not in memory
                    job = Job.__new__(Job)
                    job.keep = batch
                    job.work.what = WRITE
                    job.work.store = s
                    job.work.batch = b
                    job.work.flags = flags
                    self.waits.run_for(job, batch)
                    result[0] = job.work.result
                    error = job.work.error
                if error != FC_STORE_EBUSY:
                    return error
                self.waits.room()
        finally:
            batch.give()

    def put(self, key, value, *, ttl=None, durability="written", bint sync=False):
        """Set `key` to `value`, replacing any existing value.

        Args:
            ttl: Seconds until the key expires. None means never.
            durability: "written" survives the death of the process. "flushed" also survives a power loss. "memory" is the
                fastest, and any crash may lose it.
            sync: True is the same as durability="flushed" (plyvel compatibility).

        Raises:
            TooLargeError: The key or value exceeds the size limit.
            DiskFullError: The disk is full. Retry after freeing space.
            ReadOnlyError: An earlier write or sync failed. Reopen the store.
        """
        cdef Durability level = level_of(durability, sync)
        if type(key) is not bytes or self.prefix is not None:
            key = self.full(key)
        if type(value) is not bytes:
            value = bytes_of(value, "value")
        self.single(FC_KEY_VALUE, <bytes>key, <bytes>value, 0 if ttl is None else self.core.expiry(ttl), level)

    def delete(self, key, *, durability="written", bint sync=False):
        """Delete `key` if it exists. By default the deletion survives the death of the process; see Writer."""
        self.single(FC_KEY_DELETE, self.full(key), b"", 0, level_of(durability, sync))

    def delete_range(self, begin=None, end=None, *, durability="written", bint sync=False):
        """All keys from begin to before end are gone, however many, at once. None: from the first, to the last."""
        cdef Durability level = level_of(durability, sync)
        cdef bytes lower, upper
        lower, upper = self.full_bounds(begin, end, None, True, False)
        self.core.use()
        if not is_empty(lower, upper):
            self.single(FC_KEY_RANGE_DELETE, lower or b"", upper or b"", 0, level)

    def write_batch(self, *, bint transaction=True, durability="written", bint sync=False):
        """A WriteBatch. As a context manager it is written at the end of the block; when the block raises it is discarded,
        unless transaction is False."""
        self.core.use()
        return new_batch(self, transaction, level_of(durability, sync))

    def write(self, WriteBatch batch not None, *, durability="written", bint sync=False, bint urgent=False):
        """All of the batch at once. ConflictError, and nothing is written, if one of its expectations does not hold.
        urgent: on a full disk it may use the room that is kept for deletions, for it leads to some."""
        cdef Durability level = level_of(durability, sync)
        cdef fc_write_result result
        cdef int error
        if batch.writer.core is not self.core:
            raise ValueError("the batch is another store's")
        batch.use()
        batch.check()
        if batch.c.operations == 0 and batch.c.expectations == 0:
            return
        error = self.commit(batch, flags_of(level, urgent), &result)
        if error == FC_STORE_ECONFLICT:
            made = self.core.exception(error)
            made.key = batch.expected[result.conflict]
            raise made
        if error < 0:
            self.core.fail(error)
        self.after(&result, level)

    def compare_and_set(self, key, version, value, *, ttl=None, durability="written", bint sync=False):
        """key has this value from now on, if its version is the given one (get_entry), or None or 0 and it is not there. value
        None: it is deleted. False, and nothing changes, if another has been faster."""
        cdef Durability level = level_of(durability, sync)
        cdef WriteBatch batch = new_batch(self, True, MEMORY)
        cdef fc_write_result result
        cdef int error
        batch.expect(key, version)
        if value is None:
            batch.delete(key)
        else:
            batch.put(key, value, ttl=ttl)
        error = self.commit(batch, flags_of(level, False), &result)
        if error == FC_STORE_ECONFLICT:
            return False
        if error < 0:
            self.core.fail(error)
        self.after(&result, level)
        return True

    def snapshot(self):
        """A Snapshot: everything as it is now, for as long as it is open."""
        cdef fc_store *s = self.core.use()
        cdef Snapshot made = Snapshot.__new__(Snapshot)
        cdef Held held = Held.__new__(Held)
        held.core = self.core
        held.p = fc_store_snapshot(s)
        if held.p == NULL:
            raise MemoryError
        self.copy_to(made)
        made.held = held
        return made

    def prefixed(self, prefix):
        """The same, of keys that begin with this: they are given and taken without it."""
        cdef Keyspace made = Keyspace.__new__(Keyspace)
        self.core.use()
        self.copy_to(made)
        made.prefix = self.full(prefix)
        return made

    def flush(self):
        """Everything written so far is in tables, which are on the disk, when this returns."""
        cdef int error = self.upkeep(True, b"", b"")
        if error < 0:
            self.core.fail(error)

    def compact_range(self, start=None, stop=None):
        """Merge all tables with keys from start to before stop into the last level: what is deleted or expired is given back,
        and reading there is fastest. Takes as long as it takes to write them."""
        cdef bytes lower, upper
        cdef int error
        lower, upper = self.full_bounds(start, stop, None, True, False)
        if is_empty(lower, upper):
            return
        error = self.upkeep(False, lower or b"", upper or b"")
        if error < 0:
            self.core.fail(error)

    def compact(self):
        """The same for all keys."""
        self.compact_range()

    cdef int upkeep(self, bint flush, bytes lower, bytes upper) except? -1:
        cdef Core core = self.core
        cdef uint32_t id = self.id
        core.use()
        return off_the_hub(core.threaded, lambda: maintain(core, id, flush, lower, upper))


cdef int maintain(Core core, uint32_t id, bint flush, bytes lower, bytes upper):
    cdef fc_slice begin = slice_of(lower), end = slice_of(upper)
    cdef int error
    with nogil:
        error = fc_store_flush(core.s, id) if flush else fc_store_compact(core.s, id, begin, end)
    return error


cdef WriteBatch new_batch(Writer writer, bint transaction, Durability level):
    cdef WriteBatch made = WriteBatch.__new__(WriteBatch)
    made.writer = writer
    made.transaction = transaction
    made.level = level
    made.expected = []
    return made


@cython.final
@cython.no_gc_clear
cdef class Keyspace(Writer):
    """Keys of their own, with options of their own; made by Store.keyspace(), and by prefixed()."""

    def __init__(self, *args, **kwargs):
        raise TypeError("keyspaces are made by Store.keyspace()")

    def stats(self):
        """KeyspaceStats."""
        return keyspace_stats(self.core, self.id)
