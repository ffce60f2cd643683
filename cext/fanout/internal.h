/* Internal types of the fan-out, which delivers published messages to subscribed WebSocket clients. */
#ifndef FC_FANOUT_INTERNAL_H
#define FC_FANOUT_INTERNAL_H

#include "fc/net/fanout.h"

#define BATCH_RECORDS 64u  /* Maximum records per batch, so that a set of them fits in a uint64_t bitmask. */
#define BATCH_BYTES 65536u /* A batch ends once its frames reach this size. */
#define INPUT_BYTES 65536u

/* One subscribed client in a channel's subscriber array. Four entries fit in a cache line. */
typedef struct member {
    fc_client *client;
    /* Set while the subscription is new and messages from before its start must still be filtered out; then NULL. */
    fc_subscription *fresh;
} member;

struct fc_subscription {
    fc_topic *topic;
    fc_subscription *next; /* The client's next subscription. */
    uint32_t at;           /* Index in topic->members. */
    uint32_t epoch;
    /* The subscription receives messages from ring buffer position `ring` on, if their sequence number is above
     * `offset`. `offset` does not apply to unnumbered messages, or once the channel's history has been reset. */
    uint64_t ring, offset;
};

struct fc_topic {
    uint32_t slot, len, cap;
    uint64_t due; /* Bit i is set if message i of the batch being delivered belongs to this channel. */
    /* Ring buffer position at which this process subscribed to the channel. Earlier messages are ignored, because the
     * channel's numeric ID (`slot`) may have belonged to another channel then. */
    uint64_t ring;
    uint64_t offset; /* Sequence number, within the channel, of the last message seen. */
    uint32_t epoch;
    bool has_listener; /* The process itself receives this channel's messages (fc_fanout_listen). */
    member *members;
};

typedef struct record {
    uint64_t position, offset, at_ns;
    uint32_t slot, epoch;
    uint32_t begin, end;                       /* Byte range of this record's WebSocket frame in batch.frames. */
    uint32_t compressed_begin, compressed_end; /* Range in batch.compressed; empty if the frame is sent uncompressed. */
    bool compression_tried;
} record;

typedef struct batch {
    record records[BATCH_RECORDS];
    uint32_t len;
    fc_grow frames, compressed, assembled;
    uint64_t assembled_mask; /* Bitmask of the records whose frames are concatenated in `assembled`; 0 if none. */
    bool assembled_compressed;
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
    fc_grow compressed; /* Scratch buffer for one compressed message. */
    fc_grow missed;     /* Scratch buffer for a lagging client's frames. */
    fc_io io;
    fc_timer timer; /* Delays delivery to coalesce publications. */
    fc_timer watch; /* Polls the shared ring buffer periodically, in case a publisher's wake-up signal is lost. */
    fc_task again;
    bool freed;
    batch batch;
    fc_client_link lagging;    /* Clients that have fallen behind and can now be sent the messages that they missed. */
    fc_client_link incomplete; /* Clients from which a large message has been partly received, oldest first. */
    uint64_t incomplete_bytes;
    fc_fanout_stats stats;
    char input[INPUT_BYTES];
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
/* Compress a payload into f->compressed. Returns false if it should be sent uncompressed. */
bool fanout_compress(fc_fanout *f, uint8_t byte0, const char *p, size_t n);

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

#endif
