# The basic C types that all compiled modules share.
from cpython.bytes cimport PyBytes_AS_STRING, PyBytes_GET_SIZE
from libc.stdint cimport uint32_t, uint64_t


cdef extern from "fc/base/base.h" nogil:
    ctypedef struct fc_slice:
        const char *p
        size_t n
    ctypedef struct fc_span:
        uint32_t off, len

cdef extern from "fc/base/grow.h" nogil:
    ctypedef struct fc_grow:
        char *p
        size_t len, cap, max
    void fc_grow_init(fc_grow *g, size_t max)
    void fc_grow_reset(fc_grow *g, size_t keep)
    bint fc_grow_add(fc_grow *g, const char *p, size_t n)
    bint fc_grow_reserve(fc_grow *g, size_t n)

cdef extern from "fc/base/clock.h" nogil:
    uint64_t fc_monotonic_ns()
    uint64_t fc_wall_ns()

cdef extern from "fc/base/hash.h" nogil:
    ctypedef struct fc_hash_key:
        uint64_t k0, k1
    uint64_t fc_hash(const fc_hash_key *key, const void *p, size_t n)


# Return a slice that points into `data`, which must not be None. The slice is valid only while `data` is alive.
cdef inline fc_slice slice_of(bytes data) noexcept:
    return fc_slice(PyBytes_AS_STRING(data), PyBytes_GET_SIZE(data))
