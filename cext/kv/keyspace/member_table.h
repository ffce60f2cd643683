/* members.h - a hash table whose entries also have an order, and which never stops to grow.
 *
 * With n members there are n slots, no more: slot i names member i of the order, and the chain of bucket i. A new
 * member adds one slot, which takes over its part of one bucket's chain (linear hashing, Litwin 1980); one that leaves
 * gives the last slot's chain back, and the last member takes its place in the order. So each change touches two
 * chains, at any size, and the order depends on what was done alone, never on the hash: it can be walked, scanned and
 * drawn from, and each copy of a keyspace does it alike. A table twice the size, filled step by step beside the old
 * one, lost: it has two places to look at, and no order.
 *
 * Scanning from the last member to the first finds each member that is there all the time: what leaves is replaced
 * by one from behind, which was seen, or is yet to be.
 *
 * Members are their owner's memory, and begin with a `member`; their name lies in them. At most UINT32_MAX of
 * them.
 */
#ifndef FC_KV_KEYSPACE_MEMBER_TABLE_H
#define FC_KV_KEYSPACE_MEMBER_TABLE_H

#include "fc/base/grow.h"
#include "fc/base/hash.h"

typedef struct member {
    struct member *next; /* in the chain of a bucket */
    uint32_t hash;
    uint32_t at;   /* in the order */
    uint32_t n;    /* bytes of the name */
    uint32_t name; /* where it lies, from the beginning of the member */
} member;

typedef struct member_slot {
    member *member;
    member *chain;
} member_slot;

#define MEMBER_SLOTS 512u /* of a piece: the first one grows up to it, the others are made as large */

typedef struct members_picture members_picture;

typedef struct members {
    member_slot **pieces;
    const fc_hash_key *key; /* the keyspace's */
    uint32_t count, room;
    uint64_t bytes;           /* what members cost; their owner counts them */
    members_picture *picture; /* NULL: nobody writes one */
    bool tracked;             /* The owner adds each change to the undo log (undo.h). */
} members;

static inline fc_slice member_name(const member *m) { return (fc_slice){(const char *)m + m->name, m->n}; }

static inline member_slot *members_slot(const members *t, uint32_t at)
{
    return &t->pieces[at / MEMBER_SLOTS][at % MEMBER_SLOTS];
}

static inline member *members_at(const members *t, uint32_t at) { return members_slot(t, at)->member; }

members *members_new(const fc_hash_key *key);

member *members_find(const members *t, fc_slice name);
/* A member whose name is not there yet; it becomes the last. */
void members_add(members *t, member *m);
void members_remove(members *t, member *m);
/* Reverses members_remove: puts the member back at its position, and the one that took it back at the end. */
void members_restore(members *t, member *m);
/* Sets `tracked` until the trial is rolled back, which also restores `bytes`. */
void members_track(members *t);
/* m is a copy of old, with the same name, and takes its place. */
void members_replace(members *t, const member *old, member *m);

/* --- copies: how many members there are, and then each, in their order */

typedef bool member_writer(const member *m, fc_grow *out);
bool members_write(const members *t, member_writer *write, fc_grow *out);

/* A picture is the same, written piece by piece while the table changes: what is about to change is kept as it would
 * have been written. */
void members_picture_begin(members *t, member_writer *write);
/* Adds about `bytes` of it. 1: there is more; 0: that was all; -1: no room in `out`. */
int members_picture_write(members *t, size_t bytes, fc_grow *out);
void members_picture_end(members *t); /* also to give it up */
/* Before a member's value is changed. The table itself sees to members that come and go. */
void members_keep(members *t, uint32_t at);

/* Gives back up to `items` members, each a piece of memory, and the table with the last one. False: call again, now or
 * later, and do nothing else; or somebody writes a picture. */
bool members_free(members *t, uint32_t items);

#endif
