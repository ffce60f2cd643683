# Cython declarations of the WebSocket fan-out (fc/net/fanout.h), for other compiled modules.
cimport cython
from libc.stdint cimport uint8_t, uint16_t, uint32_t, uint64_t

from fastcore._internal.channels cimport Channels, fc_channels, fc_channels_position
from fastcore._internal.cbase cimport fc_grow
from fastcore._internal.cnet cimport fc_conn, fc_loop, fc_transport
from fastcore.reactor cimport Reactor
from fastcore.sharedcache cimport fc_slice
from fastcore.websocket.handshake cimport fc_deflate_params


cdef extern from "fc/net/fanout.h" nogil:
    ctypedef bint cbool "bool"

    enum:
        FC_BUDGET_ACCOUNTS

    ctypedef struct fc_budget:
        uint64_t total, used

    ctypedef struct fc_fanout:
        pass

    ctypedef struct fc_encoding:
        pass

    ctypedef struct fc_custom_delivery:
        fc_encoding *encoding
        void *filter

    ctypedef struct fc_client_policy:
        uint32_t ping_ms
        uint32_t pong_ms
        uint32_t write_ms
        uint32_t queue_max
        fc_slice ping
        fc_encoding *encoding
        bint reads_to_end
        uint16_t too_big_code

    ctypedef struct fc_client:
        fc_conn conn
        uint64_t cursor
        uint16_t account
        uint16_t too_big_code
        bint lagging
        uint8_t pongs
        bint closing

    ctypedef struct fc_fanout_ops:
        void (*message)(fc_client *c, int opcode, const char *p, size_t n) noexcept
        void (*overrun)(fc_client *c) noexcept
        void (*gap)(void *owner, uint32_t slot) noexcept
        void (*channel_message)(void *owner, uint32_t slot, const char *p, size_t n) noexcept
        void (*closed)(fc_client *c, uint16_t code) noexcept
        cbool (*encode)(void *arg, fc_slice message, fc_slice previous, cbool is_shared, fc_grow *out) noexcept
        cbool (*accepts)(void *owner, void *filter, uint64_t position, fc_slice message) noexcept
        void (*close_message)(fc_client *c, uint16_t code, fc_slice reason, fc_grow *out) noexcept

    ctypedef struct fc_fanout_stats:
        uint64_t deliveries, sends, bytes, messages, lagged, overrun, slow, ping_timeouts, process_overruns
        uint32_t clients, lagging, topics, subscriptions

    ctypedef struct fc_client_options:
        uint32_t message_max
        uint16_t account
        const fc_client_policy *policy
        const fc_deflate_params *deflate
        fc_transport *transport
        fc_slice response

    fc_fanout *fc_fanout_new(fc_loop *loop, fc_channels *channels, const fc_fanout_ops *ops, void *owner,
                             uint64_t budget_ns)
    void fc_fanout_free(fc_fanout *f)
    const fc_fanout_stats *fc_fanout_stats_of(const fc_fanout *f)
    fc_budget *fc_fanout_memory(fc_fanout *f)
    fc_budget *fc_fanout_connections(fc_fanout *f)
    uint64_t fc_budget_available(const fc_budget *budget, uint16_t client)
    void fc_budget_charge(fc_budget *budget, uint16_t client, uint64_t n)
    void fc_budget_release(fc_budget *budget, uint16_t client, uint64_t n)
    bint fc_client_set_account(fc_client *c, uint16_t account)
    bint fc_client_has_room(const fc_client *c, size_t n)
    void fc_fanout_measure(fc_fanout *f, uint64_t *cells)
    void fc_fanout_compress(fc_fanout *f, uint32_t min_bytes)
    fc_encoding *fc_fanout_add_encoding(fc_fanout *f, void *arg, uint8_t byte0, bint uses_previous)
    int fc_client_open(fc_client *c, fc_fanout *f, int fd, const fc_client_options *o, const char *rest,
                       size_t rest_len)
    int fc_client_send(fc_client *c, uint8_t byte0, const char *p, size_t n)
    int fc_client_receive(fc_client *c, uint8_t byte0, const char *p, size_t n)
    void fc_client_close(fc_client *c, uint16_t code, fc_slice reason)
    void fc_client_pause(fc_client *c)
    void fc_client_resume(fc_client *c)
    bint fc_client_pong(fc_client *c)
    void fc_client_probe(fc_client *c)
    bint fc_client_is_busy(fc_client *c)
    int fc_client_subscribe(fc_client *c, fc_slice channel, fc_channels_position *where)
    void fc_client_follow(fc_client *c, uint32_t slot, uint64_t ring, uint64_t offset)
    bint fc_client_customize(fc_client *c, uint32_t slot, fc_custom_delivery *custom)
    bint fc_client_unsubscribe(fc_client *c, uint32_t slot)
    int fc_fanout_listen(fc_fanout *f, fc_slice channel, fc_channels_position *where)
    void fc_fanout_unlisten(fc_fanout *f, uint32_t slot)
    void fc_fanout_each(fc_fanout *f, uint32_t slot, void (*fn)(fc_client *c, void *arg) noexcept, void *arg)
    uint32_t fc_fanout_subscribers(const fc_fanout *f, uint32_t slot)


# Pairs a C client with the Python Client that owns it. `client` must be the first field, so that callbacks can cast an
# fc_client pointer to an OwnedClient pointer.
cdef struct OwnedClient:
    fc_client client
    void *owner   # A reference to the Client while its connection is open, and NULL otherwise.


@cython.final
cdef class ConnectionOptions:
    cdef fc_client_policy m
    cdef bytes text
    cdef Encoding encoding


@cython.final
cdef class Encoding:
    cdef fc_encoding *e
    cdef Fanout fanout
    cdef object function, catch_up
    cdef uint8_t byte0


@cython.final
cdef class Fanout:
    cdef fc_fanout *f
    cdef readonly Reactor reactor
    cdef readonly Channels channels
    cdef public object on_gap
    cdef public object filter_input
    cdef dict filter_inputs   # Recent results of `filter_input`, by ring buffer position.
    cdef list encodings
    cdef object latency
    cdef dict listeners
    cdef int callback_depth   # Number of callbacks currently running.
    cdef bint is_converting   # Whether a filter or an encoding function is running.
    cdef fc_fanout *require_open(self) except NULL
    cdef int require_not_converting(self) except -1
    cdef int check_slot(self, uint32_t slot) except -1
    cdef void stop(self) noexcept


@cython.final
cdef class Client:
    cdef OwnedClient box
    cdef readonly Fanout fanout
    cdef ConnectionOptions options
    cdef public object session
    cdef dict custom   # The CustomDelivery of each subscription that has one, by slot. None until it is needed.
