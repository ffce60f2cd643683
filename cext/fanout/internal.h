/* internal.h - what the files of the fan-out share: fanout.c (topics and subscriptions), turn.c (what is new in the
 * ring), lag.c (clients who could not take it), client.c (one client's frames in and out). */
#ifndef FC_FANOUT_INTERNAL_H
#define FC_FANOUT_INTERNAL_H

#include "fc/net/fanout.h"

#define TURN_RECORDS 64u  /* bits of a word */
#define TURN_BYTES 65536u /* read ahead, but for a longer frame */
#define INPUT_BYTES 65536u

/* A subscription as seen from its topic: one cache line has four. */
typedef struct member {
    fc_client *client;
    fc_subscription *fresh; /* NULL: he is due all that comes */
} member;

struct fc_subscription {
    fc_topic *topic;
    fc_subscription *next; /* of the client */
    uint32_t at;           /* among the topic's members */
    uint32_t epoch;
    uint64_t ring, offset; /* due is what lies behind both; offsets count in `epoch` */
};

struct fc_topic {
    uint32_t slot, len, cap;
    uint64_t due;    /* records of this turn */
    uint64_t ring;   /* since when we have it: older records of this slot were another channel's */
    uint64_t offset; /* of the last record */
    uint32_t epoch;
    bool heard; /* by the process itself */
    member *members;
};

typedef struct record {
    uint64_t position, offset, at_ns;
    uint32_t slot, epoch;
    uint32_t begin, end;               /* in turn.frames */
    uint32_t packed_begin, packed_end; /* in turn.packed, once it is compressed; equal: as it is */
    bool is_packed;
} record;

typedef struct turn {
    record records[TURN_RECORDS];
    uint32_t len;
    fc_grow frames, packed, mixed;
    uint64_t mixed_for; /* what `mixed` holds: of these records, packed or not; 0: nothing */
    bool mixed_packed;
    fc_place due; /* who is due any */
} turn;

struct fc_fanout {
    fc_loop *loop;
    fc_channels *channels;
    const fc_fanout_ops *ops;
    void *owner;
    fc_topic **topics; /* by slot */
    uint64_t cursor;   /* where the next turn begins */
    uint64_t budget_ns;
    uint64_t *latency;
    uint32_t compress_min;
    fc_deflater *deflater;
    fc_grow packed; /* one message */
    fc_grow missed; /* what one client is behind with */
    fc_io io;
    fc_timer timer; /* waits for others to send with */
    fc_timer watch; /* looks by itself */
    fc_task again;
    bool freed;
    turn turn;
    fc_place lagging;    /* who may go on at once */
    fc_place incomplete; /* Clients in the middle of a long message, oldest message first. */
    uint64_t incomplete_bytes;
    fc_fanout_stats stats;
    char input[INPUT_BYTES];
};

/* --- lines: rings of places that begin and end with one of no client; a client is in one of them at most */
static inline void line_init(fc_place *line) { line->next = line->prev = line; }
static inline bool line_empty(const fc_place *line) { return line->next == line; }

static inline void line_add(fc_place *line, fc_client *c)
{
    if (c->place.next)
        return;
    c->place = (fc_place){line, line->prev};
    line->prev->next = &c->place;
    line->prev = &c->place;
}

static inline void line_leave(fc_client *c)
{
    if (!c->place.next)
        return;
    c->place.next->prev = c->place.prev;
    c->place.prev->next = c->place.next;
    c->place.next = NULL;
}

/* The first, taken out, or NULL. */
static inline fc_client *line_take(fc_place *line)
{
    if (line_empty(line))
        return NULL;
    fc_client *c = FC_CONTAINER_OF(line->next, fc_client, place);
    line_leave(c);
    return c;
}

/* --- fanout.c */
fc_subscription *subscription_of(const fc_client *c, uint32_t slot);
/* Is the record due to this client of a topic he has? */
static inline bool is_due(const fc_subscription *s, uint64_t position, uint32_t epoch, uint64_t offset)
{
    return position >= s->ring && (offset == 0 || offset > s->offset || epoch != s->epoch);
}
/* Come back when others on the loop have had their turn. */
void go_on_soon(fc_fanout *f);

/* --- turn.c */
/* False: interrupted. */
bool serve_turn(fc_fanout *f, uint64_t until_ns);
/* Read what is new and find out who is due what. False: nothing new. */
bool begin_turn(fc_fanout *f);
/* The bytes of these records for one client. Empty: no memory. */
fc_slice turn_bytes(fc_fanout *f, uint64_t records, bool packed);
/* A frame's payload compressed into f->packed, or false: as it is. */
bool pack(fc_fanout *f, uint8_t byte0, const char *p, size_t n);

/* --- lag.c */
/* From this position on he gets what is his when his socket has room. */
void lag(fc_client *c, uint64_t position);
/* Send him what he missed, until his socket is full, he has all, or others want their turn. */
void catch_up(fc_client *c);
/* He does not lag any more. */
void be_current(fc_client *c);

/* --- client.c */
/* The next moment something is due to happen with him. */
void arm(fc_client *c);
/* He has taken something, or begins to wait for room in his socket. */
void note_taken(fc_client *c);
/* Handle a reset or a failed write: close the client, at once or after its remaining input. */
void stop_writing(fc_client *c);
/* What his socket did not take of a frame. No memory: he is closed. */
void queue_rest(fc_client *c, const char *p, size_t n);

#endif
