/* Publish/subscribe between the processes of one host, through a shared ring buffer of encoded frames.
 *
 * A publisher writes each frame once, regardless of the number of subscribers. Each process with clients (a reader)
 * follows the ring at its own position (fc/net/fanout.h). It is notified only if it subscribes to the channel and has
 * no notification pending.
 *
 *     header    magic, version, sizes, hash key, lock, write position
 *     readers   one cache line each: PID and notification state
 *     slots     one cache line per channel: ID, epoch, last offset, bitmap of subscribed readers
 *     ring      records: a 32-byte header and the frame, padded to 32 bytes
 *
 * A channel with history numbers its publications from 1 within an epoch, and stores them in a cache (fc/shm/cache.h)
 * under (channel, epoch, offset). Expired or evicted publications leave detectable gaps, so partial history is never
 * mistaken for complete history. A payload for many channels is stored once, and costs each of them eight bytes.
 *
 * All channels share one ring. Several rings would allow parallel publishing, but the lock is held for under a
 * microsecond, and one ring gives a total order and a single position per client.
 *
 * Invariants
 *   1. Records are written under the lock and published by a release store to `written`. `oldest_valid` advances before
 *      records are overwritten. A reader must discard a copied record whose position is then below `oldest_valid`.
 *   2. A channel with subscribers is never evicted. Other channels can be, and then restart in a new epoch: first
 *      those without unexpired history, then those of the publisher with the most candidate slots, and within each
 *      group the least recently used. A subscription never evicts history from the last quarter of its candidate slots.
 *      Three quarters of the slots can have subscribers at a time, and about half if all other slots hold history;
 *      beyond that, some new channels are rejected.
 *   3. The lock owner may crash at any instruction. It records each update in `intent` before applying it, and the next
 *      owner replays it. A publication, its offset and its version therefore appear atomically. Only
 *      the reference to a shared payload can be missing, which is a gap like any other.
 *   4. Notifications are datagrams to abstract Unix sockets, because the workers of a new master would not inherit an
 *      eventfd. If a publisher dies just before sending one, delivery waits for the reader's next poll (within 1 s).
 *   5. All processes share the PID and network namespaces.
 *
 * Any number of processes may use the channels, from one thread each. */
#pragma once

#include "fc/base/grow.h"
#include "fc/shm/cache.h"

#define FC_CHANNELS_VERSION 2
#define FC_CHANNELS_READERS 64u
#define FC_CHANNELS_FRAME_MAX_DIVISOR 8u /* The maximum frame size is the ring size divided by this value. */
#define FC_CHANNELS_WAIT_NS 100000000ull /* Lock timeout, so that a stopped owner cannot block all processes. */

enum {
    FC_CHANNELS_ESIZE = -1,    /* An option is out of range, or the memory is too small. */
    FC_CHANNELS_EVERSION = -2, /* The memory has an incompatible layout version. */
    FC_CHANNELS_EBUSY = -3,    /* The lock was not released within FC_CHANNELS_WAIT_NS. */
    FC_CHANNELS_EFULL = -4,    /* The channel table has no free or evictable slot for this channel. */
    FC_CHANNELS_EBIG = -5,     /* The frame exceeds fc_channels_frame_max. */
    FC_CHANNELS_EREADERS = -6, /* FC_CHANNELS_READERS processes have already joined. */
    FC_CHANNELS_ESYS = -7,     /* A system call failed; see errno. */
};

typedef struct fc_channels_options {
    uint64_t ring;     /* Ring size in bytes: a power of two from 64 KB to 64 GB. */
    uint32_t channels; /* Number of channel slots: a power of two from 64 to 2^26. */
} fc_channels_options;

typedef struct fc_channels {
    struct fc_channels_head *head;
    struct fc_channels_slot *slots;
    char *ring;
    uint64_t mask; /* Ring size minus 1. */
    uint32_t slots_mask;
    int32_t reader;    /* This process's reader index, or -1 before joining. */
    int fd;            /* Notification socket, or -1 before joining. */
    fc_cache *history; /* Cache that stores the channels' history, or NULL to disable history. */
} fc_channels;

/* The current stream position of a channel. */
typedef struct fc_channels_position {
    uint64_t offset; /* Offset of the last publication; 0 if there is none or history is disabled. */
    uint64_t ring;   /* Write position of the shared ring buffer when this struct was filled in. */
    /* Random ID that changes whenever the channel's message numbering restarts. 0 if the channel does not exist. */
    uint32_t epoch;
    uint32_t slot;
} fc_channels_position;

typedef struct fc_publication {
    /* The payload is `head`, `before`, the offset in decimal, and `after`. The offset, which is assigned during
     * publishing, is omitted if `after` is empty. The history keeps neither `head` nor the last `tail` bytes of
     * `after`. */
    fc_slice head, before, after;
    uint32_t tail;
    uint32_t shared;     /* The result of fc_channels_share for this payload, or 0 to store a copy. */
    uint8_t byte0;       /* First byte of the WebSocket frame: FC_WS_FIN and an opcode. */
    uint32_t history;    /* Number of publications to retain; 0 disables history and offsets. */
    uint64_t history_ms; /* TTL of the history entry. */
    uint32_t delay_ms;   /* How long readers may delay delivery for batching. */
    /* Publisher-defined version, or 0. The message is skipped if the channel already had an equal or higher version
     * with the same version_epoch. */
    uint64_t version;
    uint32_t version_epoch;
    /* The message's sequence number if an external broker assigned one, or 0 to use the channel's next number. */
    uint64_t offset;
    uint32_t epoch;
    /* Identity of the publisher; empty for the server itself. When memory is full, the publisher that uses the most
     * loses history first. */
    fc_slice publisher;
    /* The publisher is anonymous. All such publishers share a single publisher's portion of the history memory. */
    bool is_anonymous;
} fc_publication;

/* Return the bytes of shared memory that the channels need, or 0 if an option is out of range. */
uint64_t fc_channels_size(const fc_channels_options *o);
/* Initialize zeroed, page-aligned memory, or attach to existing channels. Returns 0 or a negative error code. */
int fc_channels_open(fc_channels *c, void *base, uint64_t size, const fc_channels_options *o, fc_cache *history);
const char *fc_channels_strerror(int64_t error);
uint64_t fc_channels_frame_max(const fc_channels *c);

/* Register this process as a reader; call it after fork. c->fd then becomes readable when new records arrive. Returns 0
 * or a negative error code. */
int fc_channels_join(fc_channels *c);
/* Unregister this reader, remove its subscriptions and close c->fd. */
void fc_channels_leave(fc_channels *c);
/* Return the number of live reader processes. */
uint32_t fc_channels_readers(const fc_channels *c);

/* Get the channel's current stream position. position->epoch is 0 if the channel does not exist. Returns 0 or
 * FC_CHANNELS_EBUSY. */
int fc_channels_lookup(fc_channels *c, fc_slice name, uint64_t now_ms, fc_channels_position *position);
/* Subscribe this process to the channel, creating the channel if needed. `position` receives the channel's current
 * stream position. Returns 0 or a negative error code. */
int fc_channels_subscribe(fc_channels *c, fc_slice name, uint64_t now_ms, fc_channels_position *position);
/* Unsubscribe this reader from the channel in `slot`, without locking. */
void fc_channels_unsubscribe(fc_channels *c, uint32_t slot);

/* Publish message `p` to the channel, and report the channel's resulting stream position. The position's epoch is 0 if
 * the channel has neither history nor subscribers. Returns 1 if published, 0 if skipped because p->version is outdated,
 * or a negative error code. */
int fc_channels_publish(fc_channels *c, fc_slice name, const fc_publication *p, uint64_t now_ms,
                        fc_channels_position *position);
/* Store the payload of `p` once for the histories of many channels. Returns the value for p->shared. */
uint32_t fc_channels_share(fc_channels *c, const fc_publication *p, uint64_t now_ms);
/* Delete the channel's stored publications. Its epoch, offset and version continue. A shared payload stays for the
 * other channels. Returns 0 or FC_CHANNELS_EBUSY. */
int fc_channels_remove_history(fc_channels *c, fc_slice name, uint64_t now_ms);
/* Set the latest offset and the epoch of a channel whose messages an external broker numbers. Subscribers at a
 * different position are told that they missed messages (ops->gap in fc/net/fanout.h). Returns 0 or a negative error
 * code. */
int fc_channels_set_position(fc_channels *c, fc_slice name, uint64_t offset, uint32_t epoch, uint64_t now_ms);

/* Append the history entry at `offset` to `out`, unless that is NULL. Returns 1, or 0 if the entry is unavailable or
 * does not fit. Up to 31 entries beyond the size of the history may be available. */
int fc_channels_entry(const fc_channels *c, fc_slice name, uint32_t epoch, uint64_t offset, uint64_t now_ms,
                      fc_grow *out);

/* --- reading the ring --------------------------------------------------------------------------------------------- */

typedef struct fc_channels_record {
    uint32_t size; /* Record size, including the header and padding. */
    uint32_t slot; /* The channel's slot, or FC_CHANNELS_PADDING for filler up to the end of the ring. */
    /* Length of the frame in bytes. 0 if the record has no message and was written by fc_channels_set_position. */
    uint32_t frame;
    uint32_t epoch;
    uint64_t offset; /* The message's sequence number in its channel; 0 if the channel has no history. */
    uint64_t at_ns;  /* Publication time on the monotonic clock. */
} fc_channels_record;

#define FC_CHANNELS_PADDING UINT32_MAX

/* Re-enable notifications for this reader. Call it before reading the ring. */
void fc_channels_rearm(const fc_channels *c);
/* Return how many milliseconds this process may wait before it delivers newly published messages, in order to batch
 * them. */
uint32_t fc_channels_allowed_delay(const fc_channels *c);
/* Record that this reader has read the ring up to `position`. */
void fc_channels_advance(const fc_channels *c, uint64_t position);
/* Return whether a reader lags by more than a quarter of the ring but has not been overrun, and notify such readers. */
bool fc_channels_congested(const fc_channels *c);
/* Return the ring position after the last published record. */
uint64_t fc_channels_written(const fc_channels *c);
/* Return the lowest ring position that has not been overwritten. */
uint64_t fc_channels_oldest_valid(const fc_channels *c);
/* Return the record at `position`, which must be below fc_channels_written. Data copied from it is valid only if
 * fc_channels_oldest_valid is still at most `position` afterwards. */
const fc_channels_record *fc_channels_at(const fc_channels *c, uint64_t position);
