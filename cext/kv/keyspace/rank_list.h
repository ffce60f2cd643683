/* ranks.h - members by score, then by name, each of whose place in the order can be told and found: a skip list (Pugh
 * 1990) whose links know how many members they pass.
 *
 * fc/ds/skiplist.h serves what many processes read: it has memory of its own for each list, one mapping at least, and a
 * bound on a key's length. Here are many lists, and members that a table (members.h) has already.
 */
#ifndef FC_KV_KEYSPACE_RANK_LIST_H
#define FC_KV_KEYSPACE_RANK_LIST_H

#include "member_table.h"

#define RANKS_HEIGHT 16u /* enough for 4**16 members */

typedef struct ranked ranked;

typedef struct ranked_link {
    ranked *next;
    uint32_t passes; /* how much larger the rank of `next` is, if there is one */
} ranked_link;

struct ranked {
    member member; /* the name lies behind the links */
    double score;
    ranked *before;
    uint32_t height;
    ranked_link links[];
};

typedef struct ranks {
    ranked_link head[RANKS_HEIGHT];
    ranked *last;
    uint64_t chance; /* begins with a secret: who knows the heights can make a list that is slow */
} ranks;

/* What a range begins or ends with. Of members in order those before an edge are counted: `after` tells whether what
 * equals it is before it, too. */
typedef struct edge {
    enum { BY_SCORE, BY_NAME, BY_BOTH, THE_END } by; /* THE_END: everything is before it */
    bool after;
    double score;
    fc_slice name;
} edge;

/* Is a member with this score and name before the edge? */
bool is_before(double score, fc_slice name, const edge *e);

/* A member of no table yet. */
ranked *ranked_new(ranks *r, double score, fc_slice name);

void ranks_add(ranks *r, ranked *m);
void ranks_remove(ranks *r, ranked *m);
/* How many are before the edge. */
uint32_t ranks_below(const ranks *r, const edge *e);
ranked *ranks_at(const ranks *r, uint32_t rank);

#endif
