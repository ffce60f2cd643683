/* zset.h - names with scores, in order of scores, then of names: a sorted set.
 *
 * A pack of entries in order while small (8 bytes of score, then the name), later a table of members and a skip list
 * of the same ones (members.h, ranks.h). All ranges are ranges of ranks: what a command is about lies between two
 * edges, and zset_below turns an edge into a rank.
 */
#ifndef FC_KV_KEYSPACE_ZSET_H
#define FC_KV_KEYSPACE_ZSET_H

#include "pack.h"
#include "rank_list.h"

/* Redis' own limits. */
#define ZSET_PACK_COUNT 128u
#define ZSET_PACK_TEXT 64u

typedef struct zset {
    pack *pack; /* NULL: it is a table */
    union {
        members *table;
        const fc_hash_key *key; /* of the table that a pack may become */
    };
    ranks *ranks; /* of a table */
} zset;

typedef struct zset_item {
    fc_slice name;
    double score;
} zset_item;

zset *zset_new(const fc_hash_key *key);
bool zset_free(void *z, uint32_t items); /* as collection_ops.free */
uint64_t zset_bytes(const void *z);

static inline uint32_t zset_count(const zset *z) { return z->pack ? z->pack->count : z->table->count; }

bool zset_find(const zset *z, fc_slice name, double *score);
/* A name that is there gets another score. The name may not lie in z. */
void zset_put(zset *z, fc_slice name, double score);
bool zset_remove(zset *z, fc_slice name);
/* Items of ranks from .. to - 1. */
void zset_remove_ranks(zset *z, uint32_t from, uint32_t to);

/* How many are before the edge. */
uint32_t zset_below(const zset *z, const edge *e);

/* Items from a rank on, upwards or downwards: zset_walk w = zset_from(z, rank, reverse);
 * while (zset_next(&w, &item)) ... */
typedef struct zset_walk {
    const zset *z;
    const ranked *at;
    uint32_t place, left;
    bool reverse;
} zset_walk;
zset_walk zset_from(const zset *z, uint32_t rank, bool reverse);
bool zset_next(zset_walk *w, zset_item *item);

/* In the order in which they came, as in a dict: for drawing and scanning. Items of a pack are in that of scores. */
zset_item zset_member(const zset *z, uint32_t index);

#endif
