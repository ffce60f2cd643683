/* A sorted set: members ordered by score, then by name.
 *
 * A small set is stored in order in one buffer (pack.h, like a Redis listpack), with an 8-byte score and the name in
 * each entry. A large set uses a hash table and a skip list that share their nodes. Range operations take ranks;
 * zset_below converts a score or name bound to a rank. */
#pragma once

#include "pack.h"
#include "rank_list.h"

/* Maximum member count and name length of the compact (listpack-like) encoding, equal to the Redis defaults. */
#define ZSET_PACK_COUNT 128u
#define ZSET_PACK_TEXT 64u

typedef struct zset {
    pack *pack; /* The compact encoding of a small set; NULL once it has grown into a hash table. */
    union {
        members *table;
        const fc_hash_key *key; /* Secret key of the hash function, kept for when the set grows into a hash table. */
    };
    ranks *ranks; /* The skip list, or NULL while the set uses the compact encoding (pack.h). */
} zset;

typedef struct zset_item {
    fc_slice name;
    double score;
} zset_item;

zset *zset_new(const fc_hash_key *key);
/* Creates a sorted set that owns the entries in `p`, which must be in order. */
zset *zset_from_pack(pack *p, const fc_hash_key *key);
/* Frees up to `items` members, and finally the set itself. Returns false if another call is needed. */
bool zset_free(void *z, uint32_t items);

static inline uint32_t zset_count(const zset *z) { return z->pack ? z->pack->count : z->table->count; }

bool zset_find(const zset *z, fc_slice name, double *score);
/* Inserts a member or updates its score. `name` must not point into `z`. */
void zset_put(zset *z, fc_slice name, double score);
bool zset_remove(zset *z, fc_slice name);
/* Removes the members with ranks in [from, to). */
void zset_remove_ranks(zset *z, uint32_t from, uint32_t to);

/* Returns the number of members before the bound. */
uint32_t zset_below(const zset *z, const zset_bound *bound);

/* An iterator that starts at a rank.
 * Usage: zset_iter iter = zset_from(z, rank, reverse); while (zset_next(&iter, &item)) ... */
typedef struct zset_iter {
    const zset *z;
    const rank_node *at;
    uint32_t offset, left;
    bool reverse;
} zset_iter;
zset_iter zset_from(const zset *z, uint32_t rank, bool reverse);
bool zset_next(zset_iter *iter, zset_item *item);

/* Returns a member by storage index, for sampling and scanning. The index equals the member's rank only in the compact
 * encoding of small sets. */
zset_item zset_member(const zset *z, uint32_t index);
