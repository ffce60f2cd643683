# Declarations for other Cython modules. A Placement maps keys to nodes by consistent hashing. To look up a key without
# creating Python objects:
#
#     index = placement.find(placement.position(key, length), NULL)
#     node = placement.names[index]
#
# `find` returns len(placement) if there is no node. Indexes are valid until the set of nodes changes, which increments
# `placement.version`. Call keyed() and crc() instead of fc_hash and fc_crc32c to avoid linking the C library.
from libc.stddef cimport size_t
from libc.stdint cimport uint16_t, uint32_t, uint64_t

from fastcore._internal.cbase cimport fc_hash, fc_hash_key, fc_slice


cdef extern from "fc/base/crc32c.h" nogil:
    uint32_t fc_crc32c(uint32_t crc, const void *p, size_t n)
    uint32_t fc_crc32c_mask(uint32_t crc)
    uint32_t fc_crc32c_unmask(uint32_t masked)


cdef extern from "fc/base/crc16.h" nogil:
    uint16_t fc_crc16(uint16_t crc, const void *p, size_t n)
    uint32_t fc_crc16_slot(const char *key, size_t n)


cdef extern from "fc/ds/bounded.h" nogil:
    ctypedef struct fc_bounded:
        double factor
        double weights
        const double *weight
        uint64_t *load
        uint64_t total
    bint fc_bounded_has_capacity(const fc_bounded *b, uint32_t i)
    double fc_bounded_capacity(const fc_bounded *b, uint32_t i)
    void fc_bounded_acquire(fc_bounded *b, uint32_t i)
    void fc_bounded_release(fc_bounded *b, uint32_t i)


cdef extern from "fc/ds/rendezvous.h" nogil:
    ctypedef struct fc_rendezvous_nodes:
        const uint64_t *id
        const double *weight
        uint32_t n
        bint equal
    ctypedef struct fc_rendezvous_pick:
        uint32_t node
    uint32_t fc_rendezvous_find(const fc_rendezvous_nodes *nodes, uint64_t key_hash, const fc_bounded *bounds)
    uint32_t fc_rendezvous_find_n(const fc_rendezvous_nodes *nodes, uint64_t key_hash, uint32_t excluded,
                                  fc_rendezvous_pick *out, uint32_t limit)


cdef extern from "fc/ds/maglev.h" nogil:
    enum:
        FC_MAGLEV_NONE
        FC_MAGLEV_SLOTS
        FC_MAGLEV_SLOTS_MAX
    ctypedef struct fc_maglev_node:
        uint32_t weight
        uint64_t id
    bint fc_maglev_size_ok(uint32_t size)
    int fc_maglev_fill(uint16_t *slots, uint32_t size, const fc_maglev_node *nodes, uint32_t n)
    uint32_t fc_maglev_slot(uint64_t key_hash, uint32_t size)


cdef extern from "fc/ds/jump.h" nogil:
    uint32_t fc_jump(uint64_t key, uint32_t buckets)
    uint32_t fc_jump_n(uint64_t key, uint32_t buckets, uint32_t *out, uint32_t limit)


cdef extern from "fc/ds/ring.h" nogil:
    enum:
        FC_RING_NODES_MAX
        FC_RING_POINTS_MAX
        FC_RING_NAME_MAX
    ctypedef enum fc_ring_placement:
        FC_RING_SIPHASH
        FC_RING_KETAMA
    ctypedef struct fc_ring_options:
        fc_ring_placement placement
        uint32_t points
        fc_hash_key key
    ctypedef struct fc_ring_node:
        fc_slice name
        uint32_t weight
    ctypedef struct fc_ring:
        pass
    uint64_t fc_ring_points_for(const fc_ring_options *options, const fc_ring_node *nodes, uint32_t n)
    fc_ring *fc_ring_new(const fc_ring_options *options, const fc_ring_node *nodes, uint32_t n)
    void fc_ring_free(fc_ring *ring)
    uint64_t fc_ring_position(const fc_ring *ring, const char *key, size_t n)
    uint32_t fc_ring_find(const fc_ring *ring, uint64_t position, const fc_bounded *bounds)
    uint32_t fc_ring_find_n(const fc_ring *ring, uint64_t position, uint32_t *out, uint32_t limit)
    uint32_t fc_ring_points(const fc_ring *ring)
    uint64_t fc_ring_point(const fc_ring *ring, uint32_t i, uint32_t *node)
    size_t fc_ring_bytes(const fc_ring *ring)
    void fc_ring_shares(const fc_ring *ring, double *shares)


# Convert 16 bytes to an fc_hash_key. Raises ValueError for any other length.
cdef fc_hash_key key_of(bytes key) except *
cdef uint64_t keyed(const fc_hash_key *key, const char *p, size_t n) noexcept nogil
cdef uint32_t crc(uint32_t value, const char *p, size_t n) noexcept nogil


cdef class Placement:
    cdef readonly uint64_t version  # Incremented whenever the nodes change.
    cdef list names  # Node names as passed by the caller.
    cdef dict index_by_name  # Maps encoded node names to indexes.
    cdef fc_hash_key key
    cdef uint64_t *ids  # Keyed hash of each node name.
    cdef double *weights
    cdef double weight_sum
    cdef uint32_t count

    # A lookup has two steps. `position` returns the hash of a key. `find` takes that hash and returns the index of the
    # node that owns the key, or `self.count` if there are no nodes or all have reached the load limit in `bounds`.
    cdef uint64_t position(self, const char *key, size_t n) noexcept nogil
    cdef uint32_t find(self, uint64_t position, const fc_bounded *bounds) noexcept nogil
    # Choose up to `limit` distinct nodes for the key hash `position`, write their indexes to `out` and return how many
    # were written. `limit` must not exceed the number of nodes.
    cdef uint32_t find_n(self, uint64_t position, uint32_t *out, uint32_t limit) except? 0
    cdef int measure(self, double *shares) except -1
    cdef size_t points(self) noexcept
    cdef size_t table_bytes(self) noexcept
    # Build the key-to-node lookup table for `n` nodes, whose names are in `encoded`. On failure, the previous table
    # stays in use.
    cdef int build(self, list encoded, const double *weights, const uint64_t *ids, uint32_t n) except -1
    cdef int put(self, dict nodes) except -1
    cdef uint64_t locate(self, object key) except? 0


cdef class Ring(Placement):
    cdef fc_ring *ring
    cdef fc_ring_options options


cdef class Rendezvous(Placement):
    cdef fc_rendezvous_nodes nodes_


cdef class Maglev(Placement):
    cdef uint16_t *table
    cdef uint32_t size
    # The Maglev table gives only one node per key. Rendezvous hashing over these nodes chooses additional replicas, and
    # an alternative when the table's node is at its load limit.
    cdef fc_rendezvous_nodes fallback


cdef class Jump(Placement):
    pass


cdef class BoundedLoad:
    cdef readonly Placement placement
    cdef fc_bounded bounds
    # Maps node names to indexes in `bounds.load`. `sync_nodes` updates it after the set of nodes changes.
    cdef dict index_by_name
    # Maps each removed node's name to its remaining load: work that it was assigned and has not finished.
    cdef dict removed_loads
    cdef uint64_t version
    cdef int sync_nodes(self) except -1
    cdef uint32_t choose(self, object key) except? 0xFFFFFFFF
