/* The consumer groups of a stream: groups, their consumers, and their pending entries lists.
 *
 * The structs below are copies of the stored state, so a change to one takes effect only when it is saved. Names that
 * these functions return are valid until the stream's groups next change, and must not be passed to a function that
 * changes them. All lookups take logarithmic time.
 *
 * To build a stream: stream_new, stream_add for each entry, stream_set_last, and set `counters`. Then for each group:
 * stream_group_create, stream_consumer_create and stream_pending_put as needed, and finally stream_group_save. */
#pragma once

#include "stream.h"

#define STREAM_READ_UNKNOWN (-1)

typedef struct stream_group {
    uint64_t number;   /* Identifies the group within its stream. */
    stream_id last_id; /* The last delivered ID. */
    uint64_t pending;
    int64_t entries_read; /* Number of entries ever added up to last_id, or STREAM_READ_UNKNOWN. */
} stream_group;

typedef struct stream_consumer {
    uint64_t number; /* Identifies the consumer within its group. Never 0. */
    uint64_t seen_ms, pending;
} stream_consumer;

/* An entry that was delivered but not acknowledged. The entry itself may have been deleted since. */
typedef struct stream_pending {
    stream_id id;
    uint64_t consumer; /* The owner's stream_consumer.number. */
    uint64_t delivered_ms, deliveries;
} stream_pending;

/* An iterator over groups or consumers in order of name, or over pending entries in order of ID. Any change to the
 * stream's groups invalidates it. */
typedef struct stream_iter {
    const list *records;
    list_pos at;
    uint64_t group, consumer;
} stream_iter;

/* --- groups ------------------------------------------------------------------------------------------------------- */

bool stream_group_find(const stream *s, fc_slice name, stream_group *g);
/* REQUIRES: the stream has no group called `name`. */
stream_group stream_group_create(stream *s, fc_slice name, stream_id last_id, int64_t entries_read);
/* Stores `g`. Call it after changing `g` directly, or through a function that takes a mutable pointer to it. */
void stream_group_save(stream *s, const stream_group *g);
void stream_group_destroy(stream *s, const stream_group *g, fc_slice name);
stream_iter stream_groups(const stream *s);
bool stream_next_group(stream_iter *it, fc_slice *name, stream_group *g);
/* Returns the number of groups or consumers that a new iterator has. */
uint64_t stream_count_names(stream_iter it);

/* Returns whether the stream has entries that were not delivered to the group yet. */
static inline bool stream_group_has_new(const stream *s, const stream_group *g)
{
    return stream_compare(stream_top(s), g->last_id) > 0;
}
/* Records in `g` that `id`, the next entry after g->last_id, was delivered. */
void stream_group_advance(const stream *s, stream_group *g, stream_id id);
/* Stores the number of undelivered entries in *lag. Returns false if deletions have made it unknown. */
bool stream_group_lag(const stream *s, const stream_group *g, int64_t *lag);

/* --- consumers ---------------------------------------------------------------------------------------------------- */

bool stream_consumer_find(const stream *s, const stream_group *g, fc_slice name, stream_consumer *c);
/* Returns the new consumer's number. REQUIRES: the group has no consumer called `name`. */
uint64_t stream_consumer_create(stream *s, const stream_group *g, fc_slice name, uint64_t seen_ms);
/* Sets the time at which a consumer was last seen, creating it if necessary. Returns its number. */
uint64_t stream_consumer_touch(stream *s, const stream_group *g, fc_slice name, uint64_t seen_ms, bool *created);
/* Deletes a consumer with its pending entries. */
void stream_consumer_delete(stream *s, stream_group *g, const stream_consumer *c, fc_slice name);
fc_slice stream_consumer_name(const stream *s, const stream_group *g, uint64_t number);
stream_iter stream_consumers(const stream *s, const stream_group *g);
bool stream_next_consumer(stream_iter *it, fc_slice *name, stream_consumer *c);

/* --- pending entries ---------------------------------------------------------------------------------------------- */

bool stream_pending_find(const stream *s, const stream_group *g, stream_id id, stream_pending *p);
/* Adds a pending entry, or replaces the one with the same ID. REQUIRES: the consumer p->consumer exists. */
void stream_pending_put(stream *s, stream_group *g, const stream_pending *p);
bool stream_pending_remove(stream *s, stream_group *g, stream_id id);
/* Iterates over the pending entries from the ID `from` on: those of one consumer, or all if `consumer` is 0. */
stream_iter stream_pending_from(const stream *s, const stream_group *g, uint64_t consumer, stream_id from);
bool stream_next_pending(stream_iter *it, stream_pending *p);
/* Returns the highest pending ID. REQUIRES: g->pending > 0. */
stream_id stream_pending_last(const stream *s, const stream_group *g);
/* Returns roughly how many bytes it takes to add `entries` pending entries, and their consumer if it is new. */
uint64_t stream_pending_growth(const stream *s, const stream_group *g, fc_slice consumer, uint64_t entries);

/* --- serialization ------------------------------------------------------------------------------------------------ */

/* Returns whether s->groups, which was loaded from a snapshot, is well-formed and consistent. */
bool stream_groups_are_valid(const stream *s);
