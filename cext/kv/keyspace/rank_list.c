#include "rank_list.h"

#include <string.h>

#include "fc/base/slice.h"
#include "internal.h"

bool ranks_is_before(double score, fc_slice name, const zset_bound *bound)
{
    if (bound->by == AFTER_ALL)
        return true;
    if (bound->by != BY_NAME && score != bound->score)
        return score < bound->score;
    /* The scores are equal or irrelevant here. On a tie, bound->after tells whether the bound lies after the member. */
    int cmp = bound->by == BY_SCORE ? 0 : fc_slice_compare(name, bound->name);
    return cmp < 0 || (cmp == 0 && bound->after);
}

rank_node *ranks_new_node(ranks *r, double score, fc_slice name)
{
    /* Each further level has a probability of one in four. */
    uint32_t height = 1;
    for (uint64_t rng = fc_hash_next(&r->rng); height < RANKS_HEIGHT && (rng & 3) == 0; rng >>= 2)
        height++;
    /* The name follows the links in the same allocation. */
    uint32_t name_at = (uint32_t)(offsetof(rank_node, links) + height * sizeof(rank_link));
    rank_node *m = ks_malloc(name_at + name.n);
    m->member = (member){.n = (uint32_t)name.n, .name = name_at};
    m->score = score;
    m->height = height;
    if (name.n)
        memcpy((char *)m + name_at, name.p, name.n);
    return m;
}

/* The search path to a bound: on each level, the last link before the bound and the rank at which that link starts. */
typedef struct path {
    rank_link *links[RANKS_HEIGHT];
    uint32_t ranks[RANKS_HEIGHT];
    rank_node *before;
} path;

/* Descends the skip list from its top level, and records where it passes the bound on each level. */
static path path_to(ranks *r, const zset_bound *bound)
{
    path search = {0};
    rank_link *links = r->head;
    uint32_t rank = 0;
    for (uint32_t level = RANKS_HEIGHT; level-- > 0;) {
        while (links[level].next) {
            rank_node *m = links[level].next;
            if (!ranks_is_before(m->score, member_name(&m->member), bound))
                break;
            rank += links[level].span;
            links = m->links;
            search.before = m;
        }
        search.links[level] = &links[level];
        search.ranks[level] = rank;
    }
    return search;
}

static zset_bound bound_at(const rank_node *m)
{
    return (zset_bound){.by = BY_BOTH, .score = m->score, .name = member_name(&m->member)};
}

/* Links `m` into the skip list. On its own levels it splits a link's span in two, and higher links grow by one. */
void ranks_add(ranks *r, rank_node *m)
{
    zset_bound bound = bound_at(m);
    path search = path_to(r, &bound);
    for (uint32_t level = 0; level < RANKS_HEIGHT; level++) {
        rank_link *link = search.links[level];
        /* The number of members between this link's node and the insertion point. */
        uint32_t span = search.ranks[0] - search.ranks[level];
        if (level >= m->height) {
            link->span++;
            continue;
        }
        m->links[level] = (rank_link){link->next, link->span - span};
        *link = (rank_link){m, span + 1};
    }
    m->before = search.before;
    if (m->links[0].next)
        m->links[0].next->before = m;
    else
        r->last = m;
}

/* Unlinks `m` from the skip list. On its own levels two links merge, and higher links shrink by one. */
void ranks_remove(ranks *r, rank_node *m)
{
    zset_bound bound = bound_at(m);
    path search = path_to(r, &bound);
    for (uint32_t level = 0; level < RANKS_HEIGHT; level++) {
        rank_link *link = search.links[level];
        if (level < m->height)
            *link = (rank_link){m->links[level].next, link->span + m->links[level].span - 1};
        else
            link->span--;
    }
    if (m->links[0].next)
        m->links[0].next->before = m->before;
    else
        r->last = m->before;
}

uint32_t ranks_below(const ranks *r, const zset_bound *bound) { return path_to((ranks *)(uintptr_t)r, bound).ranks[0]; }

/* Returns the node with the zero-based `rank`. The head precedes rank 0, so the node is rank + 1 steps away. */
rank_node *ranks_at(const ranks *r, uint32_t rank)
{
    const rank_link *links = r->head;
    rank_node *m = NULL;
    uint32_t steps_left = rank + 1;
    for (uint32_t level = RANKS_HEIGHT; level-- > 0;)
        while (links[level].next && links[level].span <= steps_left) {
            steps_left -= links[level].span;
            m = links[level].next;
            links = m->links;
        }
    return m;
}
