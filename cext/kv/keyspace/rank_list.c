#include "rank_list.h"

#include <string.h>

#include "internal.h"

static int compare_names(fc_slice a, fc_slice b)
{
    int order = memcmp(a.p, b.p, a.n < b.n ? a.n : b.n);
    return order ? order : (a.n > b.n) - (a.n < b.n);
}

bool is_before(double score, fc_slice name, const edge *e)
{
    if (e->by == THE_END)
        return true;
    if (e->by != BY_NAME && score != e->score)
        return score < e->score;
    int order = e->by == BY_SCORE ? 0 : compare_names(name, e->name);
    return order < 0 || (order == 0 && e->after);
}

ranked *ranked_new(ranks *r, double score, fc_slice name)
{
    uint32_t height = 1;
    for (uint64_t chance = fc_hash_next(&r->chance); height < RANKS_HEIGHT && (chance & 3) == 0; chance >>= 2)
        height++;
    uint32_t names = (uint32_t)(offsetof(ranked, links) + height * sizeof(ranked_link));
    ranked *m = take_memory(names + name.n);
    m->member = (member){.n = (uint32_t)name.n, .name = names};
    m->score = score;
    m->height = height;
    if (name.n)
        memcpy((char *)m + names, name.p, name.n);
    return m;
}

/* The last links before an edge on each level, and how many members are before what each of them starts from. */
typedef struct path {
    ranked_link *links[RANKS_HEIGHT];
    uint32_t ranks[RANKS_HEIGHT];
    ranked *before;
} path;

static path path_to(ranks *r, const edge *e)
{
    path way = {0};
    ranked_link *links = r->head;
    uint32_t rank = 0;
    for (uint32_t level = RANKS_HEIGHT; level-- > 0;) {
        for (ranked *m; (m = links[level].next) && is_before(m->score, member_name(&m->member), e);) {
            rank += links[level].passes;
            links = m->links;
            way.before = m;
        }
        way.links[level] = &links[level];
        way.ranks[level] = rank;
    }
    return way;
}

static edge edge_at(const ranked *m)
{
    return (edge){.by = BY_BOTH, .score = m->score, .name = member_name(&m->member)};
}

void ranks_add(ranks *r, ranked *m)
{
    edge e = edge_at(m);
    path way = path_to(r, &e);
    for (uint32_t level = 0; level < RANKS_HEIGHT; level++) {
        ranked_link *link = way.links[level];
        uint32_t passes = way.ranks[0] - way.ranks[level]; /* members between the link's start and the new one */
        if (level >= m->height) {
            link->passes++;
            continue;
        }
        m->links[level] = (ranked_link){link->next, link->passes - passes};
        *link = (ranked_link){m, passes + 1};
    }
    m->before = way.before;
    if (m->links[0].next)
        m->links[0].next->before = m;
    else
        r->last = m;
}

void ranks_remove(ranks *r, ranked *m)
{
    edge e = edge_at(m);
    path way = path_to(r, &e);
    for (uint32_t level = 0; level < RANKS_HEIGHT; level++) {
        ranked_link *link = way.links[level];
        if (level < m->height)
            *link = (ranked_link){m->links[level].next, link->passes + m->links[level].passes - 1};
        else
            link->passes--;
    }
    if (m->links[0].next)
        m->links[0].next->before = m->before;
    else
        r->last = m->before;
}

uint32_t ranks_below(const ranks *r, const edge *e) { return path_to((ranks *)(uintptr_t)r, e).ranks[0]; }

ranked *ranks_at(const ranks *r, uint32_t rank)
{
    const ranked_link *links = r->head;
    ranked *m = NULL;
    uint32_t left = rank + 1;
    for (uint32_t level = RANKS_HEIGHT; level-- > 0;)
        while (links[level].next && links[level].passes <= left) {
            left -= links[level].passes;
            m = links[level].next;
            links = m->links;
        }
    return m;
}
