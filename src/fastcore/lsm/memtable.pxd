# Cython declarations for the memtable and the key and iterator helpers that it shares with the store.
from libc.stdint cimport uint32_t, uint64_t

from fastcore._internal.cbase cimport fc_hash_key, fc_slice


cdef extern from "fc/storage/ikey.h" nogil:
    enum:
        FC_KEY_MAX
        FC_VALUE_MAX
    ctypedef enum fc_key_type:
        FC_KEY_DELETE
        FC_KEY_VALUE
        FC_KEY_RANGE_DELETE


cdef extern from "fc/storage/iter.h" nogil:
    enum:
        FC_EWOULDREAD
        FC_FOUND
    ctypedef struct fc_read_options:
        bint memory_only, no_fill_cache, bounded_below, bounded_above
        fc_slice lower, upper
    ctypedef struct fc_lookup:
        pass
    fc_lookup fc_lookup_of(fc_slice key, uint64_t snapshot, uint64_t now_ms, const fc_hash_key *hash_key)
    ctypedef struct fc_found:
        fc_slice value
        uint64_t tag, expires_ms


cdef extern from "fc/storage/memtable.h" nogil:
    enum:
        FC_MEMTABLE_EFULL
        FC_MEMTABLE_ESIZE
        FC_MEMTABLE_MIN_BYTES
    const uint64_t FC_MEMTABLE_MAX_BYTES
    ctypedef struct fc_memtable:
        pass
    ctypedef struct fc_memtable_stats:
        uint64_t entries, keys, deletes, ranges, first_seq, last_seq, bytes, data_bytes
    fc_memtable *fc_memtable_new(uint64_t bytes_max, const fc_hash_key *hash_key)
    void fc_memtable_free(fc_memtable *m)
    int fc_memtable_add(fc_memtable *m, uint64_t seq, fc_key_type type, fc_slice key, fc_slice value)
    int fc_memtable_delete_range(fc_memtable *m, uint64_t seq, fc_slice begin, fc_slice end)
    int fc_memtable_get(const fc_memtable *m, const fc_lookup *lookup, fc_found *out)
    uint64_t fc_memtable_bytes(const fc_memtable *m)
    void fc_memtable_get_stats(const fc_memtable *m, fc_memtable_stats *out)


cdef extern from "fc/storage/merge.h" nogil:
    enum:
        FC_VIEW_ESKIPPED
    ctypedef struct fc_source:
        pass
    fc_source fc_source_memtable(const fc_memtable *m, const fc_read_options *options)
    ctypedef struct fc_view_options:
        uint64_t snapshot, now_ms
        uint32_t skip_max
    ctypedef struct fc_view:
        fc_slice key, value
        uint64_t tag, expires_ms, skipped
        int error
        bint valid
    fc_view *fc_view_open(const fc_source *sources, size_t n, const fc_view_options *options)
    void fc_view_close(fc_view *v)
    void fc_view_first(fc_view *v)
    void fc_view_last(fc_view *v)
    void fc_view_seek(fc_view *v, fc_slice key)
    void fc_view_seek_back(fc_view *v, fc_slice key)
    void fc_view_next(fc_view *v)
    void fc_view_prev(fc_view *v)


# Convert a key or value to bytes. `name` identifies the argument in error messages.
cdef bytes bytes_of(object data, str name)
# Return the exclusive upper bound of the keys with this prefix, or None if there is no such bound.
cdef bytes prefix_end(bytes prefix)
# Convert plyvel-style range arguments to a half-open range (lower, upper). None means unbounded.
cdef tuple bounds_of(object start, object stop, object prefix, bint include_start, bint include_stop)


cdef class Memtable:
    cdef fc_memtable *m
    cdef fc_hash_key hash_key
    cdef uint64_t seq
    cdef readonly uint64_t max_bytes

    cdef fc_memtable *use(self) except NULL
    cdef int add(self, fc_key_type type, bytes key, bytes value) except -1
