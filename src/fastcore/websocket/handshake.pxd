# Cython API of the negotiated compression parameters.
from libc.stdint cimport uint8_t

cdef extern from "fc/proto/deflate.h" nogil:
    ctypedef struct fc_deflate_params:
        bint server_no_context_takeover
        bint client_no_context_takeover
        uint8_t server_max_window_bits
        uint8_t client_max_window_bits


cdef class Deflate:
    cdef fc_deflate_params params
