/* Memory layout and internal functions of the shared-memory channels. */
#pragma once

#include "fc/shm/channels.h"
#include "fc/shm/pidlock.h"
#include "fc/shm/region.h"

#define CHANNELS_DIGITS_MAX 20u
#define CHANNELS_NOT_NOTIFIED UINT32_MAX
/* Largest millisecond timestamp that fits in 48 bits (almost 9,000 years). */
#define CHANNELS_MS_MAX ((1ull << 48) - 1)

typedef struct channels_reader {
    uint32_t pid;
    uint32_t max_delay_ms; /* Shortest delay of any pending notification, or CHANNELS_NOT_NOTIFIED. */
    uint64_t cursor;       /* The ring position up to which it has read. */
    char pad[48];
} channels_reader;

typedef struct fc_channels_slot {
    uint64_t id[2];
    uint64_t last_offset;
    uint64_t readers;
    uint64_t used_ms;
    /* Random ID that changes whenever the channel's message numbering restarts. 0 if the slot is free. */
    uint32_t epoch;
    uint32_t version_epoch;
    uint64_t version;
    /* Time at which the newest message in this channel's history expires. */
    uint64_t history_until_ms : 48;
    uint64_t tenant : 16; /* Identifies the latest publisher to this channel's history, for fair eviction. */
} channels_slot;

/* Redo record for an update to a slot and the ring, valid while `is_set` is non-zero. Applying it is idempotent, so the
 * next lock owner can replay it after a crash. */
typedef struct channels_intent {
    uint64_t written, last_offset, version;
    uint32_t slot, epoch, version_epoch;
    uint32_t is_set;
} channels_intent;

struct fc_channels_head {
    uint64_t magic;
    uint32_t version;
    fc_pidlock lock;
    fc_channels_options options;
    fc_hash_key key;
    /* RNG state for channel epochs, the random IDs that change when a channel's message numbering restarts. */
    uint64_t seed;
    uint32_t last_shared; /* ID of the latest shared payload. */
    char line1[4];
    uint64_t written; /* The ring's write position. It starts a new cache line because readers poll it. */
    uint64_t oldest_valid;
    channels_intent intent;
    char line2[8];
    channels_reader readers[FC_CHANNELS_READERS];
};

_Static_assert(sizeof(channels_reader) == FC_CACHE_LINE, "channels_reader must be one cache line");
_Static_assert(sizeof(channels_slot) == FC_CACHE_LINE, "channels_slot must be one cache line");
_Static_assert(offsetof(struct fc_channels_head, written) % FC_CACHE_LINE == 0, "written must start a cache line");
_Static_assert(sizeof(fc_channels_record) == 32, "the record header must match the 32-byte record alignment");

#define CHANNELS_PAGE 4096u
#define CHANNELS_PAGE_SLOTS (CHANNELS_PAGE / FC_CACHE_LINE)

/* Return the bitmap that records which memory pages of the channel table have ever held a channel. It is stored right
 * after the header. */
static inline uint8_t *channels_touched(const fc_channels *c) { return (uint8_t *)(c->head + 1); }

/* --- readers.c --- */
/* Tell each reader in the bitmap `readers` to read new messages within `max_delay_ms`. Readers already notified with an
 * equal or shorter delay are skipped. */
void channels_wake(const fc_channels *c, uint64_t readers, uint32_t max_delay_ms);
/* Remove the subscriptions of dead readers. */
void channels_reap_readers(const fc_channels *c);

/* --- history.c: these require the lock --- */
uint16_t channels_tenant(const fc_channels *c, const fc_publication *p);
/* Store `p`, or its reference to a shared payload, at `offset`, and delete what no longer fits into the history. */
void channels_store(const fc_channels *c, const channels_slot *s, const fc_publication *p, uint64_t offset,
                    uint64_t now_ms);

/* --- slots.c: all functions except channels_lock require the lock --- */
/* Hash the channel `name` into `id`, and then lock the channel table. Returns false on timeout. */
bool channels_lock(const fc_channels *c, fc_slice name, uint64_t id[2]);
void channels_unlock(const fc_channels *c);
void channels_commit(const fc_channels *c, const channels_intent *next);
channels_slot *channels_find(const fc_channels *c, const uint64_t id[2]); /* Return the channel's slot, or NULL. */
/* Creates a channel, evicting another if necessary. Returns NULL if the table is full. */
channels_slot *channels_create(const fc_channels *c, const uint64_t id[2], uint64_t now_ms, bool is_publishing);
/* Fill *position with the ring buffer's write position and, unless `s` is NULL, with that channel's slot index, epoch
 * and latest message offset. */
void channels_position(const fc_channels *c, const channels_slot *s, fc_channels_position *position);
