# C-level interface of the shared memory queue in which the proxy records tracing spans.
from libc.stdint cimport uint8_t, uint16_t, uint32_t, uint64_t

from fastcore._internal.cbase cimport fc_monotonic_ns
from fastcore.shm cimport Region


cdef extern from "fc/shm/records.h" nogil:
    enum:
        FC_RECORDS_SLOTS_MAX
        FC_RECORDS_EBUSY
    ctypedef struct fc_records:
        uint32_t slots, bytes
    uint64_t fc_records_size(uint32_t slots, uint32_t bytes)
    int fc_records_open(fc_records *q, void *base, uint32_t slots, uint32_t bytes)
    void *fc_records_put(const fc_records *q, uint64_t *ticket)
    void fc_records_publish(const fc_records *q, uint64_t ticket)
    uint32_t fc_records_count(const fc_records *q)
    uint32_t fc_records_take(fc_records *q, void *out, uint32_t max, uint64_t now_ns)


cdef extern from "fc/proto/trace.h" nogil:
    ctypedef struct fc_trace_span:
        uint8_t trace[16]
        uint64_t span, parent, client, start_ns, end_ns, upstream_start_ns, sent_bytes
        uint16_t status, upstream_status
        uint8_t tries, grpc_status
        char version[3]
        bint secure, upstream_secure, cached
        char method[18]
        char error[31]
        char upstream_error[31]
        char route[64]
        char pattern[130]
        char upstream[64]
        char endpoint[64]
        char authority[64]
        char client_address[46]
        char path[130]
        char upstream_path[130]


cdef class SpanQueue:
    cdef fc_records q
    cdef Region region
    cdef object __weakref__
