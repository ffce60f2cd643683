/* Internal types of the fan-out, which delivers published messages to subscribed WebSocket clients. */
#pragma once

#include "fc/net/fanout.h"

#define BATCH_RECORDS 64u  /* Maximum records per batch, so that a set of them fits in a uint64_t bitmask. */
#define BATCH_BYTES 65536u /* A batch ends once its frames reach this size. */
#define INPUT_BYTES 65536u
#define SMALL_BYTES 4096u /* A client may buffer this much even beyond its share of memory. */
#define NO_POSITION UINT64_MAX

/* One subscribed client in a channel's subscriber array. Four entries fit in a cache line. */
typedef struct member {
    fc_client *client;
    /* Set while the subscription is new and messages from before its start must still be filtered out; then NULL. */
    fc_subscription *fresh;
} member;

/* The state of receiving from a client. It is allocated when input arrives and freed once every message has been
 * handled, because it is larger than the rest of the client. */
struct fc_client_input {
    fc_ws_reader reader;
    char *rest; /* Input that is unparsed because the client was paused. */
    uint32_t rest_len, rest_at;
};

struct fc_subscription {
    fc_topic *topic;
    fc_subscription *next; /* The client's next subscription. */
    uint32_t at;           /* Index in topic->members. */
    uint32_t epoch;
    /* The subscription receives messages from ring buffer position `ring` on, if their sequence number is above
     * `offset`. `offset` does not apply to unnumbered messages, or once the channel's history has been reset. */
    uint64_t ring, offset;
    fc_custom_delivery *custom; /* NULL for most subscriptions. */
};

struct fc_topic {
    uint32_t slot, len, cap;
    uint64_t due; /* Bit i is set if message i of the batch being delivered belongs to this channel. */
    /* Ring buffer position at which this process subscribed to the channel. Earlier messages are ignored, because the
     * channel's numeric ID (`slot`) may have belonged to another channel then. */
    uint64_t ring;
    uint64_t offset;        /* Sequence number, within the channel, of the last message seen. */
    uint64_t last_position; /* Ring buffer position of the last message seen, or NO_POSITION. */
    uint32_t epoch;
    bool has_listener; /* The process itself receives this channel's messages (fc_fanout_listen). */
    member *members;
};

typedef struct record {
    uint64_t position, offset, at_ns;
    uint64_t previous; /* Ring buffer position of the channel's previous message, or NO_POSITION. */
    uint32_t slot, epoch;
    uint32_t begin, end; /* Byte range of this record's WebSocket frame in batch.frames. */
} record;

/* The frames of the current batch in one encoding, compressed or not. They are produced on demand. */
typedef struct rendition {
    struct rendition *next_used;
    bool is_used;   /* The rendition is in batch.used. */
    uint64_t ready; /* Bit i is set if ranges[i] is valid. */
    /* Byte ranges in `frames`. An empty range means that compression did not shrink the message. */
    struct {
        size_t begin, end;
    } ranges[BATCH_RECORDS];
    fc_grow frames, assembled;
    uint64_t assembled_mask; /* Bitmask of the records whose frames are concatenated in `assembled`; 0 if none. */
} rendition;

struct fc_encoding {
    fc_encoding *next;
    void *arg;
    uint8_t byte0;
    bool uses_previous;
    rendition renditions[2][2]; /* By whether the recipients have the previous message, then by compression. */
};

typedef struct batch {
    record records[BATCH_RECORDS];
    uint32_t len;
    fc_grow frames;
    rendition *used;    /* The renditions to reset at the end of the batch. */
    fc_client_link due; /* Clients that have yet to be sent their messages from this batch. */
} batch;

struct fc_fanout {
    fc_loop *loop;
    fc_channels *channels;
    const fc_fanout_ops *ops;
    void *owner;
    fc_topic **topics; /* The subscribers of each channel, indexed by the channel's slot number in shared memory. */
    uint64_t cursor;   /* Position in the shared ring buffer of the next message to read. */
    uint64_t budget_ns;
    uint64_t *latency;
    uint32_t compress_min;
    fc_deflater *deflater;
    fc_grow compressed;    /* Scratch buffer for one compressed message. */
    fc_grow personal;      /* Scratch buffer for frames that are gathered for a single client. */
    fc_grow copied;        /* Scratch buffer for one frame from the ring buffer. */
    fc_grow encoded;       /* Scratch buffer for the output of a callback. */
    fc_encoding unchanged; /* Stands for messages as they were published, and heads the list of encodings. */
    fc_io io;
    fc_timer timer; /* Delays delivery to coalesce publications. */
    fc_timer watch; /* Polls the shared ring buffer periodically, in case a publisher's wake-up signal is lost. */
    fc_task again;
    bool freed;
    batch batch;
    fc_client_link lagging; /* Clients that have fallen behind and can now be sent the messages that they missed. */
    fc_client_link waiting; /* Lagging clients whose share of memory has no room for their next message. */
    fc_timer retry;         /* Moves `waiting` to `lagging`. */
    fc_fanout_stats stats;
    char input[INPUT_BYTES];
    fc_budget memory, connections;
};

/* --- circular client lists with a sentinel node; a link is in at most one */
static inline void list_init(fc_client_link *list) { list->next = list->prev = list; }
static inline bool list_empty(const fc_client_link *list) { return list->next == list; }

/* Append `link` to the list, unless it is already in one. */
static inline void list_append(fc_client_link *list, fc_client_link *link)
{
    if (link->next)
        return;
    *link = (fc_client_link){list, list->prev};
    list->prev->next = link;
    list->prev = link;
}

/* Remove `link` from its list, if it is in one. */
static inline void list_remove(fc_client_link *link)
{
    if (!link->next)
        return;
    link->next->prev = link->prev;
    link->prev->next = link->next;
    link->next = NULL;
}

/* Remove and return the first client, or NULL if the list is empty. */
static inline fc_client *list_pop(fc_client_link *list)
{
    if (list_empty(list))
        return NULL;
    fc_client *c = FC_CONTAINER_OF(list->next, fc_client, link);
    list_remove(&c->link);
    return c;
}

/* --- fanout.c */
fc_subscription *fanout_find_subscription(const fc_client *c, uint32_t slot);
/* Return whether subscription `s` should receive a message, that is, whether the message comes after the subscription's
 * start position. */
static inline bool is_due(const fc_subscription *s, uint64_t position, uint32_t epoch, uint64_t offset)
{
    return position >= s->ring && (offset == 0 || offset > s->offset || epoch != s->epoch);
}
/* Schedule another check of the shared ring buffer for messages, after the event loop has handled other events. */
void fanout_schedule(fc_fanout *f);

/* --- delivery.c */
/* Deliver the current batch. Returns false if `until_ns` passed before it was finished. */
bool fanout_deliver_batch(fc_fanout *f, uint64_t until_ns);
/* Read a batch of messages from the shared ring buffer and find their subscribers. Returns false if there is nothing
 * new. */
bool fanout_read_batch(fc_fanout *f);

/* --- encodings.c */
static inline bool is_stream(const fc_client *c) { return c->policy->encoding && !c->policy->encoding->byte0; }
/* Return the encoding of the client's subscription that has the settings `custom`, which may be NULL. */
static inline fc_encoding *encoding_of(const fc_client *c, const fc_custom_delivery *custom)
{
    if (custom && custom->encoding)
        return custom->encoding;
    return c->policy->encoding ? c->policy->encoding : &c->fanout->unchanged;
}
/* Return the payload of an unmasked frame. */
static inline fc_slice frame_payload(fc_slice frame)
{
    uint8_t len = (uint8_t)frame.p[1] & 127;
    size_t head = len < 126 ? 2 : len == 126 ? 4 : 10;
    return (fc_slice){frame.p + head, frame.n - head};
}
static inline fc_slice published_frame(const fc_fanout *f, uint32_t i)
{
    const record *r = &f->batch.records[i];
    return (fc_slice){f->batch.frames.p + r->begin, r->end - r->begin};
}
/* Initialize the buffers of the fan-out, and free them together with its encodings. */
void fanout_init_buffers(fc_fanout *f);
void fanout_free_buffers(fc_fanout *f);
/* Empty the batch, and release scratch memory that unusually large messages have left allocated. */
void fanout_reset_buffers(fc_fanout *f);
/* Compress a payload into f->compressed. Returns false if it should be sent uncompressed. */
bool fanout_compress(fc_fanout *f, uint8_t byte0, const char *p, size_t n);
/* Copy the message at `position` of the ring buffer to f->copied and return its payload. The slice's pointer is NULL if
 * the message has been overwritten or memory ran out. */
fc_slice fanout_copy_message(fc_fanout *f, uint64_t position);
/* Append the frame for `message` in encoding `e` to `out`. Returns false on failure. */
bool fanout_encode(fc_fanout *f, const fc_encoding *e, fc_slice message, fc_slice previous, bool is_shared,
                   fc_grow *out);
/* Return the frame of record `i` of the current batch, or an empty slice on failure. `has_previous` tells whether the
 * recipient has the channel's previous message. The slice is valid until the next call. */
fc_slice fanout_frame(fc_fanout *f, fc_encoding *e, uint32_t i, bool has_previous, bool compressed);
/* Like fanout_frame, but concatenate the frames of the records in the bitmask `records`. */
fc_slice fanout_frames(fc_fanout *f, fc_encoding *e, uint64_t records, bool compressed);

/* --- slow_clients.c */
/* Mark the client as having fallen behind. Once its socket is writable, delivery resumes from ring buffer offset
 * `position`. */
void fanout_start_lagging(fc_client *c, uint64_t position);
/* Send a client that has fallen behind the messages that it missed. Stops early if its socket is full, or after
 * examining SCAN_RECORDS ring buffer records. */
void fanout_catch_up(fc_client *c);
/* Clear the client's lagging state. */
void fanout_stop_lagging(fc_client *c);

/* --- client.c */
/* Set the connection's deadline to the next ping or write timeout. */
void fanout_arm_deadline(fc_client *c);
/* Restart the write timeout, after write progress or when output becomes pending. */
void fanout_note_progress(fc_client *c);
/* Close the client after a connection reset or a failed write. If c->policy->reads_to_end is set, messages that have
 * already arrived from the client are first passed to the application. */
void fanout_stop_writing(fc_client *c);
/* Queue the unsent remainder of a frame. Aborts the client if out of memory. */
void fanout_queue_remainder(fc_client *c, const char *p, size_t n);
