# Atomic write batches.

@cython.final
# The garbage collector must not clear the batch's references while the store may still be writing the batch.
@cython.no_gc_clear
cdef class WriteBatch(Exclusive):
    """WriteBatch()\n--\n
    A group of writes that are applied atomically. Create one with `write_batch()`.

    As a context manager, the batch is written when the block ends. By default it is discarded if the block raises.
    Methods that take `keyspace` can target any keyspace of the same store; the default is the one that created the
    batch.
    """

    def __init__(self, *args, **kwargs):
        raise TypeError("WriteBatch cannot be instantiated directly; use write_batch()")

    def __dealloc__(self):
        fc_batch_free(&self.c)

    cdef fc_batch *use(self) except NULL:
        self.writer.core.use()
        if self.busy:
            raise ValueError("the WriteBatch cannot be used while it is being written")
        return &self.c

    cdef Writer target(self, object keyspace):
        """Return the keyspace that an operation applies to: `keyspace`, or by default the batch's own."""
        if keyspace is None:
            return self.writer
        if not isinstance(keyspace, Writer):
            raise TypeError(f"keyspace must be a Keyspace or Store, not {type(keyspace).__name__}")
        if (<Writer>keyspace).core is not self.writer.core:
            raise ValueError(
                "the keyspace belongs to another store; all of a batch's keyspaces must be in one store"
            )
        return <Writer>keyspace

    cdef int check(self) except -1:
        if self.c.error != 0:
            self.writer.core.fail(self.c.error)
        return 0

    def put(self, key, value, *, ttl=None, keyspace=None):
        """Add a write that sets `key` to `value`.

        Args:
            ttl: Seconds from this call until the key expires. None means never.
            keyspace: A keyspace of the same store. Defaults to the one that created the batch.
        """
        cdef fc_batch *batch = self.use()
        cdef Writer writer = self.target(keyspace)
        cdef uint64_t expires = 0 if ttl is None else writer.core.expiry(ttl)
        cdef bytes full_key = writer.full_key(key)
        cdef bytes value_bytes = bytes_of(value, "value")
        fc_batch_put(batch, writer.id, slice_of(full_key), slice_of(value_bytes), expires)
        self.check()

    def delete(self, key, *, keyspace=None):
        """Add a deletion of `key` to the batch. The key need not exist."""
        cdef fc_batch *batch = self.use()
        cdef Writer writer = self.target(keyspace)
        cdef bytes full_key = writer.full_key(key)
        fc_batch_delete(batch, writer.id, slice_of(full_key))
        self.check()

    def delete_range(self, begin=None, end=None, *, keyspace=None):
        """Add a deletion of all keys in [begin, end) to the batch. None means unbounded."""
        cdef fc_batch *batch = self.use()
        cdef Writer writer = self.target(keyspace)
        cdef bytes lower, upper
        lower, upper = writer.full_bounds(begin, end, prefix=None, include_start=True, include_stop=False)
        if not is_empty(lower, upper):
            # The C store takes b"" for an unbounded end.
            fc_batch_delete_range(batch, writer.id, slice_of(lower or b""), slice_of(upper or b""))
        self.check()

    def expect(self, key, version, *, keyspace=None):
        """Make the batch conditional on `key` having the given version.

        The condition is checked before any of the batch's writes apply. If it fails, writing raises ConflictError.

        Args:
            version: A version from `get_entry`, or 0 or None to require that the key does not exist.
        """
        cdef fc_batch *batch = self.use()
        cdef Writer writer = self.target(keyspace)
        cdef bytes full_key = writer.full_key(key)
        fc_batch_expect(batch, writer.id, slice_of(full_key), version_of(version))
        # A ConflictError reports the key as the caller knows it, without the prefix.
        self.expected.append(full_key if writer.prefix is None else full_key[len(writer.prefix):])
        self.check()

    def append(self, WriteBatch other not None):
        """Append the operations and conditions of another batch of the same store."""
        cdef fc_batch *batch = self.use()
        if other.writer.core is not self.writer.core:
            raise ValueError(
                "the batch passed to append() belongs to another store; both batches must come from the same store"
            )
        if other is self:
            raise ValueError("a batch cannot be appended to itself")
        fc_batch_append(batch, other.use())
        self.expected.extend(other.expected)
        self.check()

    def clear(self):
        """Remove all operations and conditions from the batch."""
        fc_batch_clear(self.use())
        self.expected = []

    def write(self):
        """Apply the batch atomically, with the durability passed to `write_batch()`.

        The batch keeps its operations, so call `clear()` before reusing it.

        Raises:
            ConflictError: A condition added with `expect` failed. Nothing was written.
        """
        self.writer.write(self, durability=LEVEL_NAMES[self.level])

    @property
    def bytes(self):
        """The total size of the keys and values in the batch."""
        return self.c.data_bytes

    def approximate_size(self):
        """Return the approximate number of bytes that the batch adds to the write-ahead log."""
        return self.use().n

    def __len__(self):
        """Return the number of operations in the batch."""
        return self.c.operations

    def __enter__(self):
        self.use()
        return self

    def __exit__(self, kind, error, traceback):
        if kind is None or not self.transaction:
            self.write()
        self.clear()


cdef uint64_t version_of(object version) except? 0:
    if version is None:
        return 0
    if not 0 <= version <= 0xFFFFFFFFFFFFFFFF:
        raise ValueError(f"version must be an unsigned 64-bit integer from get_entry(), not {version}")
    return version
