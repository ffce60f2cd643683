# Declarations for other Cython modules. To find the node of a key without creating Python objects:
#
#     index = rendezvous.find(key, length)
#     node = rendezvous.names[index]
#
# `find` returns len(rendezvous) if there is no node. Indexes are valid until the set of nodes changes. Call keyed() and
# crc() instead of fc_hash and fc_crc32c to avoid linking the C library.
from libc.stdint cimport uint16_t, uint32_t, uint64_t

from fastcore._internal.cbase cimport fc_hash, fc_hash_key


cdef extern from "fc/base/crc32c.h" nogil:
    uint32_t fc_crc32c(uint32_t crc, const void *p, size_t n)
    uint32_t fc_crc32c_mask(uint32_t crc)
    uint32_t fc_crc32c_unmask(uint32_t masked)


cdef extern from "fc/base/crc16.h" nogil:
    uint16_t fc_crc16(uint16_t crc, const void *p, size_t n)
    uint32_t fc_crc16_slot(const char *key, size_t n)


cdef extern from "fc/ds/rendezvous.h" nogil:
    ctypedef struct fc_rendezvous_nodes:
        const uint64_t *id
        const double *weight
        uint32_t n
        bint equal
    ctypedef struct fc_rendezvous_pick:
        uint32_t node
    uint32_t fc_rendezvous_find(const fc_rendezvous_nodes *nodes, uint64_t key_hash)
    uint32_t fc_rendezvous_find_n(const fc_rendezvous_nodes *nodes, uint64_t key_hash, uint32_t excluded,
                                  fc_rendezvous_pick *out, uint32_t limit)


# Convert 16 bytes to an fc_hash_key. Raises ValueError for any other length.
cdef fc_hash_key key_of(bytes key) except *
cdef uint64_t keyed(const fc_hash_key *key, const char *p, size_t n) noexcept nogil
cdef uint32_t crc(uint32_t value, const char *p, size_t n) noexcept nogil


cdef class Rendezvous:
    cdef list names  # Node names as passed by the caller.
    cdef dict by_encoded_name  # Maps each encoded name to (name, weight).
    cdef fc_hash_key key
    cdef fc_rendezvous_nodes table

    cdef uint32_t find(self, const char *key, size_t n) noexcept nogil
    cdef int put(self, dict nodes) except -1
    cdef uint64_t hash_of(self, object key) except? 0
