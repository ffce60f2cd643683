# Declarations that let other Cython modules use the shared-memory publish/subscribe channels. To call a C function of
# fc/shm/channels.h, pass it the address of a Channels object's `c` field.
cimport cython
from libc.stdint cimport int32_t, uint8_t, uint32_t, uint64_t

from fastcore.sharedcache cimport SharedCache, fc_cache, fc_slice
from fastcore.shm cimport Region
from fastcore._internal.cbase cimport fc_grow, fc_grow_init, fc_grow_reset


cdef extern from "fc/shm/channels.h" nogil:
    enum:
        FC_CHANNELS_ESIZE
        FC_CHANNELS_EBUSY
        FC_CHANNELS_EBIG
        FC_CHANNELS_ESYS

    ctypedef struct fc_channels_options:
        uint64_t ring
        uint32_t channels

    ctypedef struct fc_channels:
        uint64_t mask
        uint32_t slots_mask
        int32_t reader
        int fd

    ctypedef struct fc_channels_position:
        uint64_t offset
        uint64_t ring
        uint32_t epoch
        uint32_t slot

    ctypedef struct fc_publication:
        fc_slice head
        fc_slice before
        fc_slice after
        uint8_t byte0
        uint32_t shared
        uint32_t tail
        uint32_t history
        uint64_t history_ms
        uint32_t delay_ms
        uint64_t version
        uint32_t version_epoch
        uint64_t offset
        uint32_t epoch
        fc_slice publisher
        bint is_anonymous

    uint64_t fc_channels_size(const fc_channels_options *o)
    int fc_channels_open(fc_channels *c, void *base, uint64_t size, const fc_channels_options *o, fc_cache *history)
    const char *fc_channels_strerror(int error)
    uint64_t fc_channels_frame_max(const fc_channels *c)
    int fc_channels_join(fc_channels *c)
    uint64_t fc_channels_written(const fc_channels *c)
    bint fc_channels_congested(const fc_channels *c)
    void fc_channels_leave(fc_channels *c)
    uint32_t fc_channels_readers(const fc_channels *c)
    int fc_channels_lookup(fc_channels *c, fc_slice name, uint64_t now_ms, fc_channels_position *position)
    int fc_channels_publish(fc_channels *c, fc_slice name, const fc_publication *p, uint64_t now_ms,
                            fc_channels_position *position)
    uint32_t fc_channels_share(fc_channels *c, const fc_publication *p, uint64_t now_ms)
    int fc_channels_remove_history(fc_channels *c, fc_slice name, uint64_t now_ms)
    int fc_channels_set_position(fc_channels *c, fc_slice name, uint64_t offset, uint32_t epoch, uint64_t now_ms)
    int fc_channels_entry(const fc_channels *c, fc_slice name, uint32_t epoch, uint64_t offset, uint64_t now_ms,
                          fc_grow *out)


@cython.final
cdef class Channels:
    cdef fc_channels c
    cdef readonly Region region
    cdef readonly SharedCache history  # The cache that stores past messages, or None if they are not kept.
    cdef bint pinned


# Raise the exception that corresponds to an FC_CHANNELS_E* code.
cdef int fail(int error, str subject) except -1
# Raise an exception that names `channel` if `result` is a negative error code. Otherwise return `result`.
cdef int check(int result, object channel) except -1
# Convert a str or bytes-like name to bytes.
cdef bytes encode_name(object name)
cdef object position_from(const fc_channels_position *position)
