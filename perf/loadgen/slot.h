/* Internal types of the HTTP load generator. A slot is one connection with its pending requests. */
#pragma once

#include "fc/net/conn.h"
#include "loadgen.h"
#include "reply.h"

#define IN_BYTES 65536u /* Maximum number of bytes per socket read. */

typedef enum slot_state {
    SLOT_DOWN, /* The slot has no connection. */
    SLOT_CONNECTING,
    SLOT_OPEN,
    /* The connection is closed, but the slot cannot reconnect until the event loop has run the `closed` callback. */
    SLOT_CLOSING,
} slot_state;

typedef struct slot slot;

struct slot {
    fc_conn conn;
    fc_load *load;
    slot *next, **link; /* Links in the `ready` or `spare` list of slots. Used only in open-loop (fixed-rate) mode. */
    fc_timer retry;
    fc_reply reply;
    fc_buf *carry; /* Incomplete response headers or trailers, kept until the next read. */
    slot_state state;
    bool got_response; /* This connection has received a complete response. */
    bool back_off;     /* Delay reconnecting, because the last connection received no response. */
    uint32_t head;     /* Index of the oldest request in the start_ns ring buffer. */
    uint32_t len;      /* Number of pending requests on this connection. */
    /* Number of pending requests that have already been written to the connection's output queue. */
    uint32_t queued;
    uint64_t start_ns[]; /* Start time of each request; options.pipeline entries. */
};

typedef struct slot_list {
    slot *first, **end;
} slot_list;

struct fc_load {
    fc_load_options options;
    /* options.pipeline consecutive copies of the request, so that pipelined requests need only one write. */
    char *block;
    fc_loop *loop;
    /* A timerfd for the next scheduled request. The loop's millisecond timers are too coarse for high rates. */
    fc_io due_io;
    char *slots;
    size_t stride;
    slot_list ready; /* Connected slots with pipeline capacity. */
    slot_list spare; /* Unconnected slots without requests. */
    double interval_ns;
    /* Start time of the fixed-rate schedule: request k is due at schedule_ns + k * interval_ns. */
    uint64_t schedule_ns;
    uint64_t taken, last_done_ns;
    uint32_t prime_next, opening;
    bool pumping, exhausted;
    fc_load_status status;
    fc_load_counts parts[2]; /* Counters for the warm-up phase (0) and the measurement phase (1). */
    char in[FC_REPLY_HEAD_MAX + IN_BYTES];
};

/* --- slot.c: connection I/O --- */
void load_slot_connect(slot *s); /* Start connecting. The slot must be in state SLOT_DOWN. */
void load_slot_push(slot *s, uint64_t start_ns);
void load_slot_write(slot *s, bool fresh); /* Write new requests. `fresh` is true right after connecting. */
/* Close the connection. Its pending requests are sent again after reconnecting. */
void load_slot_close(slot *s);

/* The following functions, defined in loadgen.c, are called when a connection slot changes state. */
void load_connected(slot *s);      /* Called when the slot has connected, before anything is written. */
void load_down(slot *s);           /* Called when the connection has closed, or connecting failed immediately. */
void load_slot_available(slot *s); /* Called when a connected slot can take more requests. */
void load_unlist(slot *s);

static inline fc_load_counts *load_part(fc_load *load, uint64_t start_ns)
{
    return &load->parts[start_ns >= load->status.begin_ns];
}
static inline bool load_in_window(const fc_load *load, uint64_t now_ns)
{
    return now_ns >= load->status.begin_ns && now_ns < load->status.end_ns;
}
static inline bool slot_has_capacity(const slot *s) { return s->len < s->load->options.pipeline; }
