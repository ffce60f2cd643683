/* A skip list (Pugh 1990) ordered by score, then name. Links store their span, which allows lookups by rank.
 *
 * fc/ds/skiplist.h does not fit here: it needs a memory mapping per list and limits the key length. A keyspace has many
 * sorted sets, whose nodes also belong to a member table. */
#pragma once

#include "member_table.h"

#define RANKS_HEIGHT 16u /* Maximum height of the skip list, enough for 4**16 members. */

typedef struct rank_node rank_node;

typedef struct rank_link {
    rank_node *next;
    uint32_t span; /* Number of positions by which this link advances. Meaningless if `next` is NULL. */
} rank_link;

struct rank_node {
    member member; /* The node's hash table header. The member's name is stored after `links`. */
    double score;
    rank_node *before;
    uint32_t height;
    rank_link links[];
};

typedef struct ranks {
    rank_link head[RANKS_HEIGHT];
    rank_node *last;
    uint64_t rng; /* Seeded with a secret, because an attacker could exploit predictable node heights. */
} ranks;

/* A range bound. If `after` is set, members equal to the bound sort before it. */
typedef struct zset_bound {
    /* What to compare with the bound. AFTER_ALL is a bound above every member. */
    enum { BY_SCORE, BY_NAME, BY_BOTH, AFTER_ALL } by;
    bool after;
    double score;
    fc_slice name;
} zset_bound;

/* Returns whether a member with this score and name sorts before the bound. */
bool ranks_is_before(double score, fc_slice name, const zset_bound *bound);

/* Allocates an unlinked node with a random height. */
rank_node *ranks_new_node(ranks *r, double score, fc_slice name);

void ranks_add(ranks *r, rank_node *m);
void ranks_remove(ranks *r, rank_node *m);
/* Returns the number of members before the bound. */
uint32_t ranks_below(const ranks *r, const zset_bound *bound);
rank_node *ranks_at(const ranks *r, uint32_t rank);
