/* An indexable hash table with a deterministic order and no rehashing pauses.
 *
 * A table of n members has n slots. Slot i holds the member with index i and the chain of bucket i. An insert adds a
 * slot and splits one bucket (linear hashing, Litwin 1980). A removal merges the last bucket and moves the last member
 * into the gap. Each change thus touches two chains, and the order depends on the operations but not on the hash, so
 * all replicas iterate, scan and sample alike. Incremental rehashing into a second table was rejected because it needs
 * two lookups and provides no order.
 *
 * A scan from the last index to the first visits every member that exists throughout, because members only move to
 * lower indexes.
 *
 * The caller allocates members. Each starts with a `member` and contains its name. The maximum count is UINT32_MAX. */
#pragma once

#include "fc/base/grow.h"
#include "fc/base/hash.h"

typedef struct member {
    struct member *next; /* Next member in the bucket's chain. */
    uint32_t hash;
    uint32_t at;   /* Index in the iteration order. */
    uint32_t n;    /* Length of the name in bytes. */
    uint32_t name; /* Offset of the name from the start of the member. */
} member;

typedef struct member_slot {
    member *member;
    member *chain;
} member_slot;

/* Number of hash table slots in one segment (a separately allocated array). The first segment starts with one slot and
 * doubles up to this size. */
#define MEMBER_SLOTS 512u
#define MEMBERS_LOGICAL_OVERHEAD 48u /* Logical size of an empty table. */

typedef struct members_view members_view;

typedef struct members {
    member_slot **segments;
    const fc_hash_key *key; /* Secret key of the hash function, owned by the keyspace. */
    uint32_t count, capacity;
    uint64_t bytes;     /* Logical size of the members. The dict or sorted set that owns the table updates it. */
    uint64_t allocated; /* Heap memory that the members occupy. */
    members_view *view; /* NULL unless a snapshot is serializing the table. */
    /* Whether the dict or sorted set that owns the table must record its changes in the undo log (undo.h). */
    bool tracked;
} members;

static inline fc_slice member_name(const member *m) { return (fc_slice){(const char *)m + m->name, m->n}; }

static inline member_slot *members_slot(const members *t, uint32_t at)
{
    return &t->segments[at / MEMBER_SLOTS][at % MEMBER_SLOTS];
}

static inline member *members_at(const members *t, uint32_t at) { return members_slot(t, at)->member; }

members *members_new(const fc_hash_key *key);
/* These functions return the size of the table with its members; see collection_ops.bytes and .footprint. */
uint64_t members_bytes(const members *t);
uint64_t members_footprint(const members *t);

member *members_find(const members *t, fc_slice name);
/* Appends a member. Its name must not be in the table. */
void members_add(members *t, member *m);
void members_remove(members *t, member *m);
/* Reverses members_remove: puts `m` back at its old index, and moves the member that filled the gap back to the end. */
void members_restore(members *t, member *m);
/* Enables undo logging for the table. The rollback disables it again and restores t->bytes. */
void members_track(members *t);
/* Replaces `old` with `m`, which must be a copy with the same name. */
void members_replace(members *t, const member *old, member *m);

/* --- snapshots: the member count, then each member in index order ------------------------------------------------- */

/* `owner` is the dict or sorted set that the table belongs to. */
typedef bool member_writer(const void *owner, const member *m, fc_grow *out);
bool members_write(const members *t, member_writer *write, const void *owner, fc_grow *out);

/* Starts serializing the table, as it is now, in steps. If a member changes before it has been serialized, a copy of
 * its old state is kept for the output. */
void members_view_begin(members *t, member_writer *write, const void *owner);
/* Serializes about `bytes` more bytes of the table's point-in-time snapshot to `out`. Returns 1 if more remains, 0 when
 * done, or -1 if `out` cannot grow. */
int members_view_write(members *t, size_t bytes, fc_grow *out);
void members_view_end(members *t); /* Finishes or cancels the incremental snapshot of the table. */
/* Saves the member at index `at` for a snapshot in progress. Call it before changing a value; inserts and removals need
 * no call. */
void members_save_for_view(members *t, uint32_t at);

/* Frees a table incrementally: up to `items` members per call, and then the table itself. Returns false if members
 * remain or a snapshot is still reading the table. A partly freed table may only be passed to this function. */
bool members_free(members *t, uint32_t items);
