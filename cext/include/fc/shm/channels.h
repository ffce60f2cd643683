/* fc/shm/channels.h - publish and subscribe between the processes of a machine: one ring of finished frames in shared
 * memory.
 *
 * Who publishes puts the bytes that go to subscribers into the ring once, however many processes and clients listen.
 * Each process that has clients (a reader) follows the ring with a position of its own (fc/net/fanout.h). It is woken
 * only when it has subscribers of the channel and has not been woken already.
 *
 *     head         magic, version, sizes, key, lock, how far the ring is written
 *     readers      a cache line each: pid, whether it is awake
 *     slots        a cache line for each channel: identity, epoch, last offset, which readers have subscribers
 *     ring         records: 32 bytes, the frame, padding to 32
 *
 * A channel with history numbers its publications (offset 1, 2, ...) within an epoch; they are kept in a cache
 * (fc/shm/cache.h) under (channel, epoch, offset). A publication that has gone from there, by age or for want of room,
 * is told from one that never was, so who reads history never gets a part of it for the whole.
 *
 * One ring for all channels, though one for each of several groups would let more processes publish at once: the lock
 * is held for less than a microsecond, and with one position for everything, order is total and a client's place is one
 * number.
 *
 * Invariants
 *  1. Records are written under the lock, and seen once `written` has been moved past them by one release store. `kept`
 *     is moved on before old ones are overwritten: who has copied a record and finds it behind `kept` has copied
 *     nothing.
 *  2. A slot with a bit in `readers` keeps its channel. Other channels can be evicted, and then restart in a new epoch:
 *     first those without unexpired history, then those of the publisher with the most candidate slots, and within each
 *     group the least recently used. A subscription never evicts history from the last quarter of its candidate slots.
 *     Three quarters of the slots can have subscribers at a time, and about half if all other slots hold history;
 * beyond that, some new channels are rejected.
 *  3. The owner of the lock may die at any instruction. He writes down what becomes of the slot and the ring, then does
 *     it (`intent`); whoever takes the lock next does it again. A publication is there whole, with its offset and its
 *     version, or never was.
 *  4. Waking is a datagram to an abstract address, not an eventfd: a worker of the master that came after ours has none
 *     of our descriptors. A publisher killed just before he sent it leaves a reader that seems to be awake: what is
 *     published until it looks by itself (fc/net/fanout.h: within a second) waits for that.
 *  5. All processes see the same pid and network namespace.
 *
 * Thread and process safety: any number of processes, one thread of each.
 */
#ifndef FC_SHM_CHANNELS_H
#define FC_SHM_CHANNELS_H

#include "fc/base/grow.h"
#include "fc/shm/cache.h"

#define FC_CHANNELS_VERSION 1
#define FC_CHANNELS_READERS 64u
#define FC_CHANNELS_FRAME_MAX_DIVISOR 8u /* a frame fits into this part of the ring */
#define FC_CHANNELS_WAIT_NS 100000000ull /* for the lock: an owner who is stopped must not stop all */

enum {
    FC_CHANNELS_ESIZE = -1,    /* options out of range, or memory smaller than they need */
    FC_CHANNELS_EVERSION = -2, /* prepared by another version of this code */
    FC_CHANNELS_EBUSY = -3,    /* a live process kept the lock for FC_CHANNELS_WAIT_NS */
    FC_CHANNELS_EFULL = -4,    /* no slot: all near it have subscribers */
    FC_CHANNELS_EBIG = -5,     /* the frame is over fc_channels_frame_max */
    FC_CHANNELS_EREADERS = -6, /* FC_CHANNELS_READERS processes have clients already */
    FC_CHANNELS_ESYS = -7,     /* no socket: see errno */
};

typedef struct fc_channels_options {
    uint64_t ring;     /* bytes, a power of two, 64 KB to 64 GB */
    uint32_t channels; /* slots, a power of two, 64 to 2^26 */
} fc_channels_options;

typedef struct fc_channels {
    struct fc_channels_head *head;
    struct fc_channels_slot *slots;
    char *ring;
    uint64_t mask; /* of the ring */
    uint32_t slots_mask;
    int32_t reader;    /* our place, -1: none */
    int fd;            /* readable when there is something new for us; -1 without a place */
    fc_cache *history; /* NULL: no channel has any */
} fc_channels;

/* Where a channel stands. */
typedef struct fc_channels_position {
    uint64_t offset; /* of the last publication; 0: none yet, or no history */
    uint64_t ring;   /* how far the ring was written at that instant */
    uint32_t epoch;  /* never 0; 0: there is no such channel */
    uint32_t slot;
} fc_channels_position;

typedef struct fc_publication {
    /* The payload: `before`, and if `after` is not empty the digits of the offset and then `after`. */
    fc_slice before, after;
    uint8_t byte0;       /* of the frame: FC_WS_FIN and an opcode */
    uint32_t entry_at;   /* history keeps the payload from here */
    uint32_t entry_tail; /* to so many bytes before its end */
    uint32_t history;    /* how many publications are kept; 0: none, and offsets are not counted */
    uint64_t history_ms; /* for how long */
    uint32_t delay_ms;   /* readers may wait so long for others to send with it */
    uint64_t version;    /* not sent unless above the last one of the same version_epoch; 0: always */
    uint32_t version_epoch;
    uint64_t offset; /* given by somebody else who counts, in `epoch`; 0: the next one */
    uint32_t epoch;
    fc_slice publisher; /* Eviction takes from the publisher that occupies the most. Empty for the server itself. */
    bool is_anonymous;  /* Anonymous publishers are guest tenants of the cache. */
} fc_publication;

uint64_t fc_channels_size(const fc_channels_options *o);
/* Prepares zeroed memory, aligned to a page, or attaches to what another process has prepared. 0 or an error. */
int fc_channels_open(fc_channels *c, void *base, uint64_t size, const fc_channels_options *o, fc_cache *history);
const char *fc_channels_strerror(int64_t error);
uint64_t fc_channels_frame_max(const fc_channels *c);

/* Become a reader, after fork: c->fd is readable from now on whenever there is something to look at. 0 or an error. */
int fc_channels_join(fc_channels *c);
void fc_channels_leave(fc_channels *c);
/* How many readers there are that live. */
uint32_t fc_channels_readers(const fc_channels *c);

/* Where the channel stands now; epoch 0 when nobody knows it. Takes the lock. */
int fc_channels_look(fc_channels *c, fc_slice name, uint64_t now_ms, fc_channels_position *where);
/* This reader has subscribers of the channel from now on, until fc_channels_exit. */
int fc_channels_enter(fc_channels *c, fc_slice name, uint64_t now_ms, fc_channels_position *where);
void fc_channels_exit(fc_channels *c, uint32_t slot);

/* 1, or 0 for a version that was not newer; with the channel's position (epoch 0: it has no history and nobody
 * listens). Or an error. */
int fc_channels_publish(fc_channels *c, fc_slice name, const fc_publication *p, uint64_t now_ms,
                        fc_channels_position *where);
/* Begin again at offset 0 in a new epoch: what was published cannot be had any more. 0 or an error. */
int fc_channels_forget(fc_channels *c, fc_slice name, uint64_t now_ms);
/* Somebody else who counts (publication.offset) says where the channel stands. Subscribers who have got to another
 * place have missed something (ops->gap of fc/net/fanout.h). 0 or an error. */
int fc_channels_move(fc_channels *c, fc_slice name, uint64_t offset, uint32_t epoch, uint64_t now_ms);

/* The entry of one publication, added to `out`: 1, or 0 when it is gone. */
int fc_channels_entry(const fc_channels *c, fc_slice name, uint32_t epoch, uint64_t offset, uint64_t now_ms,
                      fc_grow *out);

/* --- reading the ring --------------------------------------------------------------------------------------------- */

typedef struct fc_channels_record {
    uint32_t size;  /* with its head and padding */
    uint32_t slot;  /* FC_CHANNELS_PADDING: nothing, up to the end of the ring */
    uint32_t frame; /* bytes behind the head; 0: it only says that the channel stands at `offset` (fc_channels_move) */
    uint32_t epoch;
    uint64_t offset; /* 0 without history */
    uint64_t at_ns;  /* monotonic */
} fc_channels_record;

#define FC_CHANNELS_PADDING UINT32_MAX

/* Before looking: whoever publishes from now on wakes us again. */
void fc_channels_awake(const fc_channels *c);
/* Woken by somebody who can wait: so many milliseconds, 0 when there is a hurry. */
uint32_t fc_channels_patience(const fc_channels *c);
uint64_t fc_channels_written(const fc_channels *c);
uint64_t fc_channels_kept(const fc_channels *c);
/* The record at a position below fc_channels_written. What has been read of it counts if fc_channels_kept is not above
 * the position afterwards. */
const fc_channels_record *fc_channels_at(const fc_channels *c, uint64_t position);

#endif
