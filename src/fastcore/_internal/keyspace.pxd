# Cython API of the Redis-compatible keyspace (fc/kv/keyspace.h).
from libc.stddef cimport size_t
from libc.stdint cimport uint8_t, uint32_t, uint64_t

from fastcore._internal.cbase cimport fc_grow, fc_grow_init, fc_grow_reset, fc_slice


cdef extern from "fc/kv/keyspace.h" nogil:
    ctypedef struct fc_resp_out:
        char *p
        size_t n
        uint8_t protocol
        bint failed
    fc_resp_out fc_resp_out_growing(size_t max, uint8_t protocol)
    void fc_resp_out_free(fc_resp_out *out)

    enum:
        FC_DATABASES
    ctypedef struct fc_keyspace:
        pass
    ctypedef struct fc_keyspace_options:
        uint64_t seed[2]
    ctypedef struct fc_call:
        uint64_t now_ms, seed, index
        uint8_t db
    ctypedef struct fc_command:
        const char *name
    ctypedef struct fc_keyspace_stats:
        uint64_t keys, expires, bytes, hits, misses, expired
    const fc_command *fc_command_find(fc_slice name)
    const char *fc_command_check(const fc_command *c, uint32_t argc)
    fc_keyspace *fc_keyspace_new(const fc_keyspace_options *options)
    void fc_keyspace_free(fc_keyspace *k)
    int fc_keyspace_run(fc_keyspace *k, const fc_command *c, const fc_slice *args, uint32_t argc, const fc_call *call,
                        fc_resp_out *out)
    uint64_t fc_keyspace_version(fc_keyspace *k, uint8_t db, fc_slice key, uint64_t now_ms)
    uint64_t fc_keyspace_index(const fc_keyspace *k)
    fc_keyspace_stats fc_keyspace_stats_of(const fc_keyspace *k)
    uint32_t fc_keyspace_sweep(fc_keyspace *k, uint64_t now_ms, uint64_t budget_ns)
    int fc_keyspace_snapshot_begin(fc_keyspace *k)
    int fc_keyspace_snapshot_next(fc_keyspace *k, size_t bytes, fc_grow *out)
    int fc_keyspace_checksum_begin(fc_keyspace *k, uint64_t now_ms)
    bint fc_keyspace_checksum_next(fc_keyspace *k, size_t bytes, uint64_t *checksum)
    void fc_keyspace_snapshot_end(fc_keyspace *k)
    int fc_keyspace_load(fc_keyspace *k, const char *p, size_t n, size_t *used)


cdef class Keyspace:
    cdef fc_keyspace *k
    cdef fc_resp_out out
    cdef uint64_t now_ms  # Unix time in milliseconds at which the last command ran.
    cdef bint snapshot_active
    cdef tuple next_chunk(self, size_t chunk_bytes)
