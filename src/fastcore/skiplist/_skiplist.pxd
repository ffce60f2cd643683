# Cython API: use SkipList's cdef methods, or link cext/ds/skiplist*.c and call the C functions.
cimport cython
from cpython.object cimport PyObject
from libc.stdint cimport uint32_t, uint64_t

from fastcore.shm cimport Region
from fastcore._internal.cbase cimport fc_grow, fc_grow_add, fc_grow_init, fc_grow_reserve, fc_grow_reset, fc_slice


cdef extern from "fc/ds/skiplist.h" nogil:
    enum:
        FC_SKIPLIST_MIN_BYTES
        FC_SKIPLIST_EFULL
        FC_SKIPLIST_EBUSY
        FC_SKIPLIST_ENOMEM
        FC_SKIPLIST_ESPACE
    const uint64_t FC_SKIPLIST_MAX_BYTES
    const uint32_t FC_SKIPLIST_KEY_MAX
    const uint32_t FC_SKIPLIST_VALUE_MAX
    ctypedef struct fc_skiplist:
        uint64_t size
        uint64_t max
    ctypedef struct fc_skiplist_item:
        fc_slice key
        fc_slice value
    ctypedef struct fc_skiplist_cursor:
        fc_skiplist_item item
        size_t need
    ctypedef enum fc_skiplist_op:
        FC_SKIPLIST_EQ
        FC_SKIPLIST_GE
        FC_SKIPLIST_GT
        FC_SKIPLIST_LE
        FC_SKIPLIST_LT
        FC_SKIPLIST_FIRST
        FC_SKIPLIST_LAST
    int fc_skiplist_open(fc_skiplist *l, uint64_t size, uint64_t max)
    int fc_skiplist_share(fc_skiplist *l, void *memory, uint64_t size, uint64_t tag)
    void fc_skiplist_close(fc_skiplist *l)
    int fc_skiplist_lock(fc_skiplist *l, uint64_t wait_ns)
    void fc_skiplist_unlock(fc_skiplist *l)
    uint32_t fc_skiplist_writer(const fc_skiplist *l)
    int fc_skiplist_put(fc_skiplist *l, fc_slice key, fc_slice value)
    int fc_skiplist_insert(fc_skiplist *l, fc_slice key, fc_slice value, fc_skiplist_item *found)
    int fc_skiplist_remove(fc_skiplist *l, fc_slice key, fc_skiplist_item *removed)
    int fc_skiplist_pop(fc_skiplist *l, bint last, fc_skiplist_item *removed)
    void fc_skiplist_clear(fc_skiplist *l)
    bint fc_skiplist_seek(const fc_skiplist *l, fc_slice key, fc_skiplist_op op, fc_skiplist_cursor *c)
    bint fc_skiplist_next(const fc_skiplist *l, fc_skiplist_cursor *c)
    bint fc_skiplist_prev(const fc_skiplist *l, fc_skiplist_cursor *c)
    int fc_skiplist_read(
        const fc_skiplist *l, fc_slice key, fc_skiplist_op op, fc_skiplist_cursor *c, char *buf, size_t cap
    )
    int fc_skiplist_read_next(const fc_skiplist *l, fc_skiplist_cursor *c, bint backwards, char *buf, size_t cap)
    uint64_t fc_skiplist_rank(const fc_skiplist *l, fc_slice key)
    bint fc_skiplist_at(const fc_skiplist *l, uint64_t index, fc_skiplist_cursor *c)
    uint64_t fc_skiplist_count(const fc_skiplist *l)
    uint64_t fc_skiplist_bytes(const fc_skiplist *l)
    uint64_t fc_skiplist_bytes_used(const fc_skiplist *l)
    const char *fc_skiplist_strerror(int error)


# Converts Python keys to and from bytes whose memcmp order matches the keys' Python order.
@cython.final
cdef class KeyCodec:
    cdef int kind  # The key type, or 0 if not yet known.
    cdef bint declared  # Whether the key type was passed to the constructor, rather than inferred from the first key.
    cdef bint shape_declared
    cdef list shape  # The element types of tuple keys.
    cdef char[8] word  # Holds the bytes that `encode` produces for an int or float key.
    cdef fc_grow buffer  # Holds the bytes that `encode` produces for a tuple key.
    cdef bytes held  # Holds the bytes that `encode` produces for a str key that contains Unicode surrogates.

    # Point `out` at the encoded bytes of `key`. They are valid until the next call, as long as `key` is alive. If
    # `infer_type` is true and the list has no key type yet, the type of `key` becomes its key type.
    cdef int encode(self, object key, bint infer_type, fc_slice *out) except -1
    cdef object decode(self, fc_slice encoded)
    cdef int encode_kind(self, object key, int kind, fc_slice *out) except -1
    cdef int encode_tuple(self, tuple key, bint infer_type, fc_slice *out) except -1
    cdef int add(self, const char *p, size_t n) except -1
    cdef int add_escaped(self, const char *p, size_t n) except -1
    cdef void reset_inferred_type(self) noexcept
    cdef object spec(self)
    cdef uint64_t tag(self) except? 0


@cython.final
cdef class SkipList:
    cdef fc_skiplist list
    cdef KeyCodec codec
    cdef uint64_t changes  # Incremented when keys are added or removed, so that iterators know to seek again.
    cdef object __weakref__

    # Return a borrowed reference to the value, or NULL if it is missing. Raises TypeError for a wrong key type.
    cdef PyObject *find(self, object key) except? NULL
    # Set `key` to `value`. Return 1 if the key is new, or 0 if its old value was replaced.
    cdef int store(self, object key, object value) except -1
    # Remove `key` and return its value, or the `missing` sentinel.
    cdef object take(self, object key)
    # Remove and return the first or last (key, value), or raise KeyError.
    cdef tuple take_end(self, bint last)
    # Return the (key, value) nearest to `key` that satisfies the comparison `op` (such as <= or >), or None.
    cdef object near(self, object key, fc_skiplist_op op)
    cdef tuple peek(self, fc_skiplist_op op)


@cython.final
cdef class SharedSkipList:
    cdef fc_skiplist list
    cdef KeyCodec codec
    cdef Region region
    cdef tuple lock_id  # Identifies the list within this process, as (region inode, section name).
    # Records that this object holds the write lock: the process's fork count plus 1 if it does, and 0 otherwise. A
    # plain flag would make a forked child believe that it holds its parent's lock.
    cdef unsigned int writing
    cdef fc_grow buffer
    cdef object __weakref__

    # Find the item nearest to `key` that satisfies the comparison `op`. Return 1 if there is one, else 0. `c.item`
    # receives copies of its key and value, which are valid until the next call.
    cdef int read(self, fc_slice key, fc_skiplist_op op, fc_skiplist_cursor *c) except -1
    cdef int put(self, object key, const unsigned char[::1] value) except -1
    cdef int check_open(self) except -1
    cdef int check_writer(self) except -1
    cdef void unlock(self) noexcept
    cdef tuple item(self, fc_skiplist_cursor *c)
    cdef object near(self, object key, fc_skiplist_op op)
    cdef object end(self, bint last)
    cdef tuple take_end(self, bint last)
