/* channels_internal.h - what the files of the channels share: the layout of the section, its lock, slots, readers. */
#ifndef FC_SHM_CHANNELS_INTERNAL_H
#define FC_SHM_CHANNELS_INTERNAL_H

#include "fc/shm/channels.h"
#include "fc/shm/pidlock.h"
#include "fc/shm/region.h"

#define CHANNELS_NOBODY UINT32_MAX
#define CHANNELS_MS_MAX ((1ull << 48) - 1) /* Almost 9,000 years. */

typedef struct channels_reader {
    uint32_t pid;
    uint32_t patience_ms; /* of who woke it; CHANNELS_NOBODY has since it looked */
    char pad[56];
} channels_reader;

typedef struct fc_channels_slot {
    uint64_t id[2];
    uint64_t top;
    uint64_t readers;
    uint64_t used_ms;
    uint32_t epoch; /* 0: the slot is free */
    uint32_t version_epoch;
    uint64_t version;
    uint64_t history_until_ms : 48; /* When the latest publication in the history expires. */
    uint64_t tenant : 16;           /* The cache tenant of that publication. */
} channels_slot;

/* What the owner of the lock does to a slot and the ring, complete once `is_set` is. To do it twice is to do it once,
 * so whoever takes the lock from a dead owner does it again. */
typedef struct channels_intent {
    uint64_t written, top, version;
    uint32_t slot, epoch, version_epoch;
    uint32_t is_set;
} channels_intent;

struct fc_channels_head {
    uint64_t magic;
    uint32_t version;
    fc_pidlock lock;
    fc_channels_options options;
    fc_hash_key key;
    uint64_t seed; /* of epochs */
    char line1[8];
    uint64_t written; /* a line of its own: readers look at it all the time */
    uint64_t kept;
    channels_intent intent;
    char line2[8];
    channels_reader readers[FC_CHANNELS_READERS];
};

_Static_assert(sizeof(channels_reader) == FC_CACHE_LINE, "a line each");
_Static_assert(sizeof(channels_slot) == FC_CACHE_LINE, "a line each");
_Static_assert(offsetof(struct fc_channels_head, written) % FC_CACHE_LINE == 0, "a line of its own");
_Static_assert(sizeof(fc_channels_record) == 32, "what frames are aligned to");

#define CHANNELS_PAGE 4096u
#define CHANNELS_PAGE_SLOTS (CHANNELS_PAGE / FC_CACHE_LINE)

/* Behind the head: one bit for each page of slots that was ever written to. */
static inline uint8_t *channels_touched(const fc_channels *c) { return (uint8_t *)(c->head + 1); }

/* --- channels_readers.c */
/* Wake those of them who have not been woken, or by somebody who can wait longer than this. */
void channels_wake(const fc_channels *c, uint64_t readers, uint32_t patience_ms);
/* Slots that only dead readers held are free again. */
void channels_bury(const fc_channels *c);

/* --- channels_slots.c: all but the first under the lock */
int channels_lock(const fc_channels *c); /* 0, or FC_CHANNELS_EBUSY */
void channels_unlock(const fc_channels *c);
void channels_commit(const fc_channels *c, const channels_intent *next);
channels_slot *channels_find(const fc_channels *c, const uint64_t id[2]); /* NULL: there is no such channel */
/* Creates a channel, evicting another if necessary. Returns NULL if the table is full. */
channels_slot *channels_make(const fc_channels *c, const uint64_t id[2], uint64_t now_ms, bool is_publishing);
/* slot: NULL is allowed. */
void channels_position(const fc_channels *c, const channels_slot *s, fc_channels_position *where);

#endif
