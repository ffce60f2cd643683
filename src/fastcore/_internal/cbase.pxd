# The basic C types that all compiled modules share.
from libc.stdint cimport uint32_t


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
