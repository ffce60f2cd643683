/* Internal types of the HTTP load generator. A slot is one connection with its pending requests. */
#ifndef FC_LOADGEN_HTTP_SLOT_H
#define FC_LOADGEN_HTTP_SLOT_H

#include "fc/loadgen/loadgen.h"
#include "fc/net/conn.h"
#include "reply.h"

#define IN_BYTES 65536u /* Size of one read, excluding carried-over headers or trailers. */

typedef enum slot_state {
    SLOT_DOWN, /* no connection */
    SLOT_CONNECTING,
    SLOT_OPEN,
    SLOT_CLOSING, /* Closed, but in use until the end of the event batch. */
} slot_state;

typedef struct slot slot;

struct slot {
    fc_conn conn;
    fc_load *load;
    slot *next, **link; /* Open loop: link in the `ready` or `spare` list. */
    fc_timer retry;
    fc_reply reply;
    fc_buf *carry; /* an incomplete head or trailer section */
    slot_state state;
    bool got_response;   /* This connection has received a complete response. */
    bool back_off;       /* Delay reconnecting, because the last connection received no response. */
    uint32_t head;       /* ring of requests, oldest first */
    uint32_t len;        /* requests on this slot */
    uint32_t queued;     /* Number of requests already passed to the connection. */
    uint64_t start_ns[]; /* Start time of each request; options.pipeline entries. */
};

typedef struct slot_list {
    slot *first, **end;
} slot_list;

struct fc_load {
    fc_load_options options;
    char *block; /* options.pipeline copies of the request, so that several are one segment */
    fc_loop *loop;
    fc_io due_io; /* a timerfd: the wheel's millisecond is too coarse for 1/rate */
    char *slots;
    size_t stride;
    slot_list ready; /* Connected slots with pipeline capacity. */
    slot_list spare; /* Unconnected slots without requests. */
    double interval_ns;
    uint64_t schedule_ns; /* request k is due at schedule_ns + k * interval_ns */
    uint64_t taken, last_done_ns;
    uint32_t prime_next, opening;
    bool pumping, exhausted;
    fc_load_status status;
    fc_load_counts parts[2]; /* warm-up, measured */
    char in[FC_REPLY_HEAD_MAX + IN_BYTES];
};

/* slot.c */
void load_slot_connect(slot *s); /* REQUIRES: SLOT_DOWN */
void load_slot_push(slot *s, uint64_t start_ns);
void load_slot_write(slot *s, bool fresh); /* Write new requests. `fresh` is true right after connecting. */
void load_slot_close(slot *s);             /* close; requests left on the slot go to its next connection */

/* loadgen.c: handlers for slot state changes. */
void load_connected(slot *s);      /* SLOT_OPEN, nothing written yet */
void load_down(slot *s);           /* SLOT_DOWN: closed, or the attempt failed at once */
void load_slot_available(slot *s); /* SLOT_OPEN, and requests were completed */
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

#endif
