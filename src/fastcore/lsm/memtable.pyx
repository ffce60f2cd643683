"""A size-bounded, ordered, multi-version map of byte strings in memory.

It is the write buffer of `fastcore.lsm.Store` and can also be used on its own:

    table = Memtable(64 << 20)
    before = table.put(b"a", b"1")
    table.put(b"a", b"2")
    table.get(b"a"), table.get(b"a", at=before)          # b"2", b"1"
"""

import os
import struct

from cpython.buffer cimport PyObject_CheckBuffer
from cpython.bytes cimport PyBytes_FromStringAndSize

cimport cython

from fastcore._internal.cbase cimport slice_of

__all__ = ["Memtable", "MemtableFullError", "MemtableScan"]


class MemtableFullError(Exception):
    """The write would exceed the memtable's `max_bytes`. The memtable is unchanged."""


# --- keys and bounds -------------------------------------------------------------------------------------------------

cdef bytes bytes_of(object data, str name):
    """Return a bytes-like object as bytes. `name` is the argument's name for the TypeError."""
    if type(data) is bytes:
        return <bytes>data
    if isinstance(data, str):
        raise TypeError(f"{name} must be bytes, not str: use .encode()")
    if not PyObject_CheckBuffer(data):
        raise TypeError(f"{name} must be a bytes-like object, not {type(data).__name__}")
    return bytes(memoryview(data))


cdef bytes prefix_end(bytes prefix):
    """Return the smallest key after all keys that start with `prefix`, or None if there is no such key."""
    cdef bytes head = prefix.rstrip(b"\xff")
    if not head:
        return None
    cdef Py_ssize_t last = len(head) - 1
    return head[:last] + bytes((head[last] + 1,))


cdef tuple bounds_of(object start, object stop, object prefix, bint include_start, bint include_stop):
    """Return the half-open key range (lower, upper). None means unbounded."""
    cdef bytes lower = None
    cdef bytes upper = None
    if prefix is not None:
        if start is not None or stop is not None:
            raise TypeError("prefix cannot be used together with start or stop")
        lower = bytes_of(prefix, "prefix")
        return lower, prefix_end(lower)
    if start is not None:
        lower = bytes_of(start, "start")
        if not include_start:  # Appending a NUL byte gives the smallest key after a key.
            lower += b"\0"
    if stop is not None:
        upper = bytes_of(stop, "stop")
        if include_stop:
            upper += b"\0"
    return lower, upper


cdef uint64_t snapshot_of(Memtable table, object at) except? 0:
    if at is None:
        return table.seq
    if not 0 <= at <= table.seq:
        raise ValueError(f"the argument `at` must be a sequence number from 0 to {table.seq}, not {at}")
    return at


# --- Memtable and its iterator ---

@cython.final
cdef class Memtable:
    """Memtable(max_bytes=67_108_864)\n--\n
    A thread-safe, ordered in-memory map that keeps every version of each key.

    Each write returns the next sequence number. Pass it as `at` to read the state just after that write. Scans do not
    see writes made after they were created.

    Args:
        max_bytes: Memory limit, from 64 KiB to 32 GiB. Old versions and tombstones count toward it for the lifetime of
            the memtable. Writes beyond it raise MemtableFullError.
    """

    def __init__(self, max_bytes=64 << 20):
        if self.m != NULL:
            raise RuntimeError("the memtable is already initialized; __init__ must not be called twice")
        if not FC_MEMTABLE_MIN_BYTES <= max_bytes <= FC_MEMTABLE_MAX_BYTES:
            raise ValueError(
                f"max_bytes must be from {FC_MEMTABLE_MIN_BYTES} to {FC_MEMTABLE_MAX_BYTES}, not {max_bytes}"
            )
        self.hash_key.k0, self.hash_key.k1 = struct.unpack("QQ", os.urandom(16))
        self.m = fc_memtable_new(max_bytes, &self.hash_key)
        if self.m == NULL:
            raise MemoryError
        self.max_bytes = max_bytes

    def __dealloc__(self):
        if self.m != NULL:
            fc_memtable_free(self.m)

    cdef fc_memtable *use(self) except NULL:
        if self.m == NULL:
            raise ValueError("the memtable is not initialized; create it by calling Memtable()")
        return self.m

    cdef int add(self, fc_key_type type, bytes key, bytes value) except -1:
        """Write one version with the next sequence number. For a range deletion, `value` is the end of the range."""
        cdef fc_memtable *m = self.use()
        cdef int error
        if type == FC_KEY_RANGE_DELETE:
            error = fc_memtable_delete_range(m, self.seq + 1, slice_of(key), slice_of(value))
        else:
            error = fc_memtable_add(m, self.seq + 1, type, slice_of(key), slice_of(value))
        if error == FC_MEMTABLE_EFULL:
            raise MemtableFullError(f"the memtable is full: the write would exceed its limit of {self.max_bytes} bytes")
        if error == FC_MEMTABLE_ESIZE:
            raise ValueError(f"keys must be at most {FC_KEY_MAX} bytes and values at most {FC_VALUE_MAX} bytes")
        if error < 0:
            raise MemoryError
        self.seq += 1
        return 0

    def put(self, key, value):
        """Set `key` to `value` and return the write's sequence number."""
        self.add(FC_KEY_VALUE, bytes_of(key, "key"), bytes_of(value, "value"))
        return self.seq

    def delete(self, key):
        """Delete `key` if it exists, and return the write's sequence number."""
        self.add(FC_KEY_DELETE, bytes_of(key, "key"), b"")
        return self.seq

    def delete_range(self, begin, end):
        """Delete all keys in [begin, end) and return the write's sequence number."""
        self.add(FC_KEY_RANGE_DELETE, bytes_of(begin, "key"), bytes_of(end, "key"))
        return self.seq

    def get(self, key, default=None, *, at=None):
        """Return the value of `key`, or `default`. If `at` is given, read as of that sequence number."""
        cdef fc_memtable *memtable = self.use()
        cdef bytes key_bytes = bytes_of(key, "key")
        cdef fc_lookup lookup = fc_lookup_of(
            slice_of(key_bytes), snapshot_of(self, at), now_ms=0, hash_key=&self.hash_key
        )
        cdef fc_found found
        if fc_memtable_get(memtable, &lookup, &found) != FC_FOUND:
            return default
        return PyBytes_FromStringAndSize(found.value.p, found.value.n)

    def scan(self, start=None, stop=None, *, prefix=None, bint reverse=False, at=None):
        """Return an iterator of (key, value) pairs in [start, stop), in key order.

        Args:
            prefix: Select the keys with this prefix. Cannot be combined with `start` or `stop`.
            reverse: Iterate in descending order.
            at: Read as of this sequence number. None means the latest.
        """
        self.use()
        return MemtableScan(self, start, stop, prefix, reverse, snapshot_of(self, at))

    def __iter__(self):
        return self.scan()

    def __contains__(self, key):
        return self.get(key) is not None

    def __len__(self):
        """Return the number of distinct keys ever written, including deleted ones."""
        cdef fc_memtable_stats stats
        fc_memtable_get_stats(self.use(), &stats)
        return stats.keys

    @property
    def bytes(self):
        """The memory used so far, in bytes."""
        return fc_memtable_bytes(self.use())

    @property
    def last(self):
        """The sequence number of the latest write, or 0 if there has been none."""
        return self.seq

    def __repr__(self):
        if self.m == NULL:
            return "<fastcore.lsm.Memtable uninitialized>"
        return f"<fastcore.lsm.Memtable of {len(self)} keys>"


@cython.final
@cython.no_gc_clear   # The memtable must still be alive in __dealloc__.
cdef class MemtableScan:
    """MemtableScan(table, start, stop, prefix, reverse, at)\n--\n
    An iterator of (key, value) pairs, returned by `Memtable.scan`.
    """

    cdef Memtable table
    cdef bytes lower, upper
    cdef fc_read_options read_options
    cdef fc_view *view
    cdef bint reverse, started

    def __init__(self, Memtable table not None, start, stop, prefix, bint reverse, at):
        cdef fc_view_options options
        cdef fc_source source
        if self.view != NULL:
            raise RuntimeError("the iterator is already initialized; __init__ must not be called twice")
        self.lower, self.upper = bounds_of(start, stop, prefix, include_start=True, include_stop=False)
        self.read_options.bounded_below = self.lower is not None
        if self.read_options.bounded_below:
            self.read_options.lower = slice_of(self.lower)
        self.read_options.bounded_above = self.upper is not None
        if self.read_options.bounded_above:
            self.read_options.upper = slice_of(self.upper)
        options.snapshot = at
        options.now_ms = 0  # The entries of a Memtable never expire.
        options.skip_max = 0  # One step may skip any number of entries.
        source = fc_source_memtable(table.use(), &self.read_options)
        self.table = table
        self.reverse = reverse
        self.view = fc_view_open(&source, 1, &options)
        if self.view == NULL:
            raise MemoryError

    def __dealloc__(self):
        fc_view_close(self.view)

    def __iter__(self):
        return self

    def __next__(self):
        cdef fc_view *view = self.view
        if view == NULL:
            raise StopIteration
        if not self.started:
            self.started = True
            if self.reverse:
                fc_view_last(view)
            else:
                fc_view_first(view)
        elif view.valid:
            if self.reverse:
                fc_view_prev(view)
            else:
                fc_view_next(view)
        if view.valid:
            key = PyBytes_FromStringAndSize(view.key.p, view.key.n)
            return key, PyBytes_FromStringAndSize(view.value.p, view.value.n)
        if view.error != 0:  # A memtable does no I/O, so only an allocation can fail.
            raise MemoryError
        raise StopIteration
