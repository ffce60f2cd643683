"""The implementation of `fastcore.skiplist`. Import these names from that package."""

import os
import time
import types
from collections.abc import ItemsView, KeysView, Mapping, MutableMapping, ValuesView
from functools import partial

cimport cython
from cpython.object cimport PyObject, PyTypeObject, inquiry, traverseproc
from cpython.ref cimport Py_INCREF, Py_XDECREF

MAX_BYTES = FC_SKIPLIST_MAX_BYTES

include "keys.pxi"


cdef extern from "fc/base/slice.h":
    int fc_slice_compare(fc_slice a, fc_slice b) nogil


class SkipListFullError(MemoryError):
    """The skip list has no space for the new entry. The list is unchanged."""


cdef int fail(int error, object bound) except -1:
    """Raise the exception for an FC_SKIPLIST_* error code. `bound` is the list's memory limit in bytes."""
    if error == FC_SKIPLIST_EFULL:
        raise SkipListFullError(f"the skip list is full: its limit is {bound} bytes")
    message = fc_skiplist_strerror(error).decode()
    if error == FC_SKIPLIST_ENOMEM:
        raise MemoryError(message)
    if error == FC_SKIPLIST_EBUSY:
        raise TimeoutError(message)
    raise ValueError(message)


# The payload of a C skip list entry: owned references to the Python key and value.
cdef struct Pair:
    PyObject *key
    PyObject *value


cdef inline Pair *pair_of(const fc_skiplist_item *item) noexcept:
    return <Pair *>item.value.p


cdef inline tuple as_tuple(const fc_skiplist_item *item):
    return <object>pair_of(item).key, <object>pair_of(item).value


cdef void release_list(fc_skiplist *old) noexcept:
    """Release all keys and values and free the list, which must no longer be reachable from Python."""
    cdef fc_skiplist_cursor cursor
    cdef fc_slice none = fc_slice(NULL, 0)
    cdef bint more = fc_skiplist_seek(old, none, FC_SKIPLIST_FIRST, &cursor)
    while more:
        Py_XDECREF(pair_of(&cursor.item).key)
        Py_XDECREF(pair_of(&cursor.item).value)
        more = fc_skiplist_next(old, &cursor)
    fc_skiplist_close(old)


cdef object missing = object()


@cython.final
# Disable Cython's tp_clear. This module installs its own, which breaks reference cycles by emptying the list and leaves
# the object usable.
@cython.no_gc_clear
@cython.trashcan(True)
cdef class SkipList:
    """SkipList(items=(), /, *, key=None, max_bytes=...)\n--\n
    A mutable mapping sorted by key, with range, rank and nearest-key queries.

    All keys have the same type: int (64-bit), float, str, bytes, or tuples of these with one type per position. Float
    keys also accept ints that convert exactly. Insertions and lookups raise TypeError for another type, OverflowError
    for an int that does not fit, and ValueError for NaN. Values can be any objects.

    Iterators stay valid while the list changes, and continue with the next key that exists at that time. The GIL
    serializes access from multiple threads.

    Args:
        items: A mapping or an iterable of (key, value) pairs.
        key: The key type, or a tuple of types for tuple keys. By default it is inferred from the first key.
        max_bytes: Memory limit from 8 KiB to 32 GiB, excluding the Python objects. Each key takes about 70 bytes.
            Exceeding the limit raises SkipListFullError.
    """

    def __cinit__(self, items=(), /, *, key=None, max_bytes=MAX_BYTES):
        self.codec = KeyCodec(key)
        if not FC_SKIPLIST_MIN_BYTES <= max_bytes <= FC_SKIPLIST_MAX_BYTES:
            raise ValueError(
                f"max_bytes must be between {FC_SKIPLIST_MIN_BYTES} and {FC_SKIPLIST_MAX_BYTES}, not {max_bytes}"
            )
        cdef int error = fc_skiplist_open(&self.list, size=0, max=max_bytes)
        if error:
            fail(error, max_bytes)
        self.update(items)

    def __dealloc__(self):
        if self.list.size:
            release_list(&self.list)

    cdef PyObject *find(self, object key) except? NULL:
        cdef fc_slice key_slice
        cdef fc_skiplist_cursor cursor
        self.codec.encode(key, infer_type=False, out=&key_slice)
        return pair_of(&cursor.item).value if fc_skiplist_seek(&self.list, key_slice, FC_SKIPLIST_EQ, &cursor) else NULL

    cdef int store(self, object key, object value) except -1:
        """Set the value of `key`, and return whether the key is new. The C list owns a reference to each object."""
        cdef fc_slice key_slice
        cdef fc_skiplist_item existing
        cdef Pair pair = Pair(<PyObject *>key, <PyObject *>value)
        cdef PyObject *old
        self.codec.encode(key, infer_type=True, out=&key_slice)
        cdef fc_slice payload = fc_slice(<const char *>&pair, sizeof(pair))
        cdef int inserted = fc_skiplist_insert(&self.list, key_slice, payload, &existing)
        if inserted < 0:
            fail(inserted, self.list.max)
        Py_INCREF(value)
        if inserted:
            Py_INCREF(key)
            self.changes += 1
        else:  # As in a dict, the existing key object stays, and only the value is replaced.
            old = pair_of(&existing).value
            pair_of(&existing).value = <PyObject *>value
            Py_XDECREF(old)
        return inserted

    cdef object take(self, object key):
        """Remove `key` and return its value, or the `missing` sentinel."""
        cdef fc_slice key_slice
        cdef fc_skiplist_item removed
        self.codec.encode(key, infer_type=False, out=&key_slice)
        if not fc_skiplist_remove(&self.list, key_slice, &removed):
            return missing
        self.changes += 1
        cdef Pair pair = pair_of(&removed)[0]
        value = <object>pair.value
        Py_XDECREF(pair.value)
        Py_XDECREF(pair.key)
        return value

    cdef tuple take_end(self, bint last):
        """Remove and return the first or the last (key, value), and release the list's references to both."""
        cdef fc_skiplist_item removed
        if not fc_skiplist_pop(&self.list, last, &removed):
            raise KeyError("cannot pop an item: the list is empty")
        self.changes += 1
        cdef Pair pair = pair_of(&removed)[0]
        item = <object>pair.key, <object>pair.value
        Py_XDECREF(pair.key)
        Py_XDECREF(pair.value)
        return item

    cdef object near(self, object key, fc_skiplist_op op):
        cdef fc_slice key_slice
        cdef fc_skiplist_cursor cursor
        self.codec.encode(key, infer_type=False, out=&key_slice)
        return as_tuple(&cursor.item) if fc_skiplist_seek(&self.list, key_slice, op, &cursor) else None

    def __len__(self):
        return fc_skiplist_count(&self.list)

    def __contains__(self, key):
        return self.find(key) != NULL

    def __getitem__(self, key):
        cdef PyObject *value = self.find(key)
        if value == NULL:
            raise KeyError(key)
        return <object>value

    def __setitem__(self, key, value):
        self.store(key, value)

    def __delitem__(self, key):
        if self.take(key) is missing:
            raise KeyError(key)

    def __iter__(self):
        return make_iterator(self, KEYS, None, None, True, True, False)

    def __reversed__(self):
        return make_iterator(self, KEYS, None, None, True, True, True)

    def __eq__(self, other):
        if not isinstance(other, Mapping):
            return NotImplemented
        return dict(self.items()) == dict(other.items())

    __hash__ = None
    __class_getitem__ = classmethod(types.GenericAlias)

    def __repr__(self):
        return f"SkipList({dict(self.items())!r})" if len(self) else "SkipList()"

    def get(self, key, default=None):
        """Return the value for `key`, or `default` if the key is missing."""
        cdef PyObject *value = self.find(key)
        return default if value == NULL else <object>value

    def setdefault(self, key, default=None):
        """Return the value for `key`. If the key is missing, store and return `default`."""
        cdef PyObject *value = self.find(key)
        if value != NULL:
            return <object>value
        self.store(key, default)
        return default

    def pop(self, key, default=missing):
        """Remove `key` and return its value. If it is missing, return `default` if given, or raise KeyError."""
        value = self.take(key)
        if value is not missing:
            return value
        if default is missing:
            raise KeyError(key)
        return default

    def popitem(self, last=True):
        """Remove and return the last (key, value), or the first if `last` is false. Raises KeyError if empty."""
        return self.take_end(last)

    def pop_min(self):
        """Remove and return the (key, value) with the smallest key. Raises KeyError if the list is empty."""
        return self.take_end(False)

    def pop_max(self):
        """Remove and return the (key, value) with the largest key. Raises KeyError if the list is empty."""
        return self.take_end(True)

    def peek_min(self):
        """Return the (key, value) with the smallest key. Raises KeyError if the list is empty."""
        return self.peek(FC_SKIPLIST_FIRST)

    def peek_max(self):
        """Return the (key, value) with the largest key. Raises KeyError if the list is empty."""
        return self.peek(FC_SKIPLIST_LAST)

    cdef tuple peek(self, fc_skiplist_op op):
        cdef fc_skiplist_cursor cursor
        if not fc_skiplist_seek(&self.list, fc_slice(NULL, 0), op, &cursor):
            raise KeyError("cannot get the first or last item: the list is empty")
        return as_tuple(&cursor.item)

    def update(self, items=(), /):
        """Store all items of a mapping or an iterable of pairs. Ascending input is several times faster."""
        if isinstance(items, Mapping):
            items = items.items()
        for key, value in items:
            self.store(key, value)

    def clear(self):
        """Remove all items, and reset the key type if it was inferred."""
        cdef fc_skiplist old = self.list
        cdef fc_skiplist empty
        cdef int error = fc_skiplist_open(&empty, size=0, max=old.max)
        if error:
            fail(error, old.max)
        self.list = empty
        self.changes += 1
        self.codec.reset_inferred_type()
        release_list(&old)  # This comes last, because finalizers of the old items may use the list.

    def copy(self):
        """Return a shallow copy with the same `max_bytes`."""
        return SkipList(self, key=self.codec.spec() if self.codec.declared else None, max_bytes=self.list.max)

    def __reduce__(self):
        key = self.codec.spec() if self.codec.declared else None
        create = partial(SkipList, key=key, max_bytes=self.list.max)
        return create, (), None, None, iter(list(self.items()))

    def keys(self):
        """Return a view of the keys in ascending order."""
        return _KeysView(self)

    def values(self):
        """Return a view of the values in key order."""
        return _ValuesView(self)

    def items(self):
        """Return a view of the (key, value) pairs in key order."""
        return _ItemsView(self)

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
        """Iterate over the (key, value) pairs between `lo` and `hi`. None means unbounded.

        Args:
            inclusive: Whether `lo` and `hi`, respectively, are included.
            reverse: Iterate in descending order.
        """
        include_lo, include_hi = inclusive
        return make_iterator(self, ITEMS, lo, hi, include_lo, include_hi, reverse)

    def irange(self, lo=None, hi=None, *, inclusive=(True, True), reverse=False):
        """Iterate over the keys between `lo` and `hi`. See `range` for the arguments."""
        include_lo, include_hi = inclusive
        return make_iterator(self, KEYS, lo, hi, include_lo, include_hi, reverse)

    def rank(self, key):
        """Return the number of keys less than `key`, which is its index if it is present. O(log n)."""
        cdef fc_slice key_slice
        self.codec.encode(key, infer_type=False, out=&key_slice)
        return fc_skiplist_rank(&self.list, key_slice)

    def bisect_left(self, key):
        """Return the number of keys less than `key`. Equivalent to `rank`."""
        return self.rank(key)

    def bisect_right(self, key):
        """Return the number of keys less than or equal to `key`. O(log n)."""
        return self.rank(key) + (self.find(key) != NULL)

    def at(self, index):
        """Return the (key, value) at `index` in O(log n), or raise IndexError. Negative indexes count from the end."""
        cdef fc_skiplist_cursor cursor
        cdef Py_ssize_t position = index
        cdef Py_ssize_t length = fc_skiplist_count(&self.list)
        if position < 0:
            position += length
        if not 0 <= position < length:
            raise IndexError(f"index {index} is out of range for a list of {length} items")
        fc_skiplist_at(&self.list, position, &cursor)
        return as_tuple(&cursor.item)

    @property
    def key(self):
        """The key type (a tuple of types for tuple keys), or None if it has not been inferred yet."""
        return self.codec.spec()

    @property
    def nbytes(self):
        """The memory in use, in bytes, excluding Python objects and freed blocks that await reuse."""
        return fc_skiplist_bytes_used(&self.list)

    def __sizeof__(self):
        return object.__sizeof__(self) + fc_skiplist_bytes(&self.list)


class _KeysView(KeysView):
    def __reversed__(self):
        return reversed(self._mapping)


class _ValuesView(ValuesView):
    def __iter__(self):
        return make_iterator(self._mapping, VALUES, None, None, True, True, False)

    def __reversed__(self):
        return make_iterator(self._mapping, VALUES, None, None, True, True, True)


class _ItemsView(ItemsView):
    def __iter__(self):
        return make_iterator(self._mapping, ITEMS, None, None, True, True, False)

    def __reversed__(self):
        return make_iterator(self._mapping, ITEMS, None, None, True, True, True)


MutableMapping.register(SkipList)


cdef enum:
    KEYS
    VALUES
    ITEMS


cdef inline fc_skiplist_op seek_op(bint inclusive, bint reverse) noexcept:
    """Return the comparison that finds a range's first item, given the key at which the range starts."""
    if reverse:
        return FC_SKIPLIST_LE if inclusive else FC_SKIPLIST_LT
    return FC_SKIPLIST_GE if inclusive else FC_SKIPLIST_GT


cdef inline bint is_past_end(fc_slice key, bytes stop, bint inclusive, bint reverse) noexcept:
    """Return whether `key` is past the end of the requested range."""
    cdef fc_slice end = fc_slice(<const char *>stop, len(stop))
    cdef int order = fc_slice_compare(end, key) if reverse else fc_slice_compare(key, end)
    return order > 0 or (order == 0 and not inclusive)


@cython.final
cdef class _Iterator:
    """A SkipList iterator. After the list changes, it restores its position by seeking past the last key."""

    cdef SkipList list
    cdef fc_skiplist_cursor c
    cdef uint64_t changes
    # The key from which iteration resumes: the last key returned or, before the first item, the start of the range. If
    # the range has no start, it is initially the `missing` sentinel.
    cdef object last
    cdef bytes stop    # The key at which iteration ends, encoded as bytes, or None if there is no such bound.
    cdef bint started, inclusive, begin_inclusive, reverse
    cdef int yield_kind

    def __iter__(self):
        return self

    cdef bint seek(self) except -1:
        """Position the cursor on the item that follows `last`, or on the first one, and return whether it exists."""
        cdef fc_slice key_slice = fc_slice(NULL, 0)
        cdef fc_skiplist_op op = FC_SKIPLIST_LAST if self.reverse else FC_SKIPLIST_FIRST
        if self.last is not missing:
            self.list.codec.encode(self.last, infer_type=False, out=&key_slice)
            # `last` is the start of the range until an item is returned, and afterwards that item, which must be
            # skipped.
            op = seek_op(self.begin_inclusive and not self.started, self.reverse)
        self.changes = self.list.changes
        return fc_skiplist_seek(&self.list.list, key_slice, op, &self.c)

    def __next__(self):
        cdef bint found = False
        if self.list is None:  # The iterator is exhausted.
            raise StopIteration
        if not self.started or self.changes != self.list.changes:  # Any change to the list invalidates the cursor.
            found = self.seek()
        elif self.reverse:
            found = fc_skiplist_prev(&self.list.list, &self.c)
        else:
            found = fc_skiplist_next(&self.list.list, &self.c)
        if found and self.stop is not None:
            found = not is_past_end(self.c.item.key, self.stop, self.inclusive, self.reverse)
        if not found:
            self.list = None
            self.last = None
            raise StopIteration
        self.started = True
        cdef Pair *pair = pair_of(&self.c.item)
        self.last = <object>pair.key
        if self.yield_kind == KEYS:
            return self.last
        if self.yield_kind == VALUES:
            return <object>pair.value
        return self.last, <object>pair.value


cdef _Iterator make_iterator(
    SkipList list, int yield_kind, object lo, object hi, bint include_lo, bint include_hi, bint reverse
):
    """Return an iterator over the keys from `lo` to `hi`, either of which may be None for no bound."""
    cdef _Iterator self = _Iterator.__new__(_Iterator)
    cdef fc_slice key_slice
    begin, end = (hi, lo) if reverse else (lo, hi)
    self.list = list
    self.yield_kind = yield_kind
    self.reverse = reverse
    self.begin_inclusive, self.inclusive = (include_hi, include_lo) if reverse else (include_lo, include_hi)
    self.last = missing
    if begin is not None:
        list.codec.encode(begin, infer_type=False, out=&key_slice)  # This only validates the key.
        self.last = begin
    if end is not None:
        list.codec.encode(end, infer_type=False, out=&key_slice)
        self.stop = key_slice.p[:key_slice.n]
    return self


# Garbage collector support. Cython cannot traverse references that are stored in C memory.
ctypedef int (*Visit)(PyObject *, void *) noexcept
ctypedef int (*Traverse)(PyObject *, Visit, void *) noexcept

cdef Traverse traverse_attributes = <Traverse><void *>(<PyTypeObject *>SkipList).tp_traverse


cdef int traverse(PyObject *object_, Visit visit, void *arg) noexcept:
    """Report the keys and values to the garbage collector, which cannot see them in the C list."""
    cdef SkipList self = <SkipList>object_
    cdef fc_skiplist_cursor cursor
    cdef int status = traverse_attributes(object_, visit, arg)
    if status or self.list.size == 0:  # A size of 0 means that the C list is not open.
        return status
    cdef bint more = fc_skiplist_seek(&self.list, fc_slice(NULL, 0), FC_SKIPLIST_FIRST, &cursor)
    while more:
        status = visit(pair_of(&cursor.item).key, arg) or visit(pair_of(&cursor.item).value, arg)
        if status:
            return status
        more = fc_skiplist_next(&self.list, &cursor)
    return 0


cdef int clear(PyObject *object_) noexcept:
    cdef SkipList self = <SkipList>object_
    cdef fc_skiplist old = self.list
    cdef fc_skiplist empty
    # Break reference cycles by swapping in an empty list. If that allocation fails, the next garbage collection tries
    # again.
    if old.size and fc_skiplist_open(&empty, size=0, max=old.max) == 0:
        self.list = empty
        self.changes += 1
        release_list(&old)
    return 0


(<PyTypeObject *>SkipList).tp_traverse = <traverseproc><void *>traverse
(<PyTypeObject *>SkipList).tp_clear = <inquiry><void *>clear

include "shared.pxi"
