/* Consistency check for an unlocked shared cache. Each block must belong to exactly one entry, insertion or free list,
 * and the counters and eviction queues must match the index. */
#pragma once

#include <stdlib.h>

#include "shm/cache/internal.h"

static inline uint32_t cache_chain(const fc_cache *c, const cache_shard *s, uint32_t b, uint32_t n, char *seen)
{
    uint32_t count = 0;
    for (; count < n && b != 0 && b <= s->top && !seen[b]; count++, b = cache_meta_of(c, s)[b].next)
        seen[b] = 1;
    return count;
}

static inline unsigned cache_shard_faults(const fc_cache *c, const cache_shard *s)
{
    const cache_word *index = cache_index_of(c, s);
    const cache_meta *meta = cache_meta_of(c, s);
    char *seen = calloc(c->blocks + 1, 1);
    uint32_t used = 0, entries = 0, pending = 0, listed = 0, free_blocks = 0;
    unsigned faults = (uint32_t)s->lock != 0 || s->top > c->blocks;
    for (uint32_t i = 0; i < c->buckets * CACHE_WAYS; i++) {
        uint32_t b = (uint32_t)(index[i] >> 32);
        if (b == 0)
            continue;
        const cache_entry *e = cache_entry_of(c, s, b);
        faults += cache_chain(c, s, b, e->blocks, seen) != e->blocks || meta[b].role != CACHE_FIRST;
        used += e->blocks;
        entries++;
    }
    for (int i = 0; i < FC_CACHE_INSERTIONS; i++) {
        const cache_record *r = &s->records[i];
        if (r->owner != 0) {
            faults += cache_chain(c, s, r->first, r->blocks, seen) != r->blocks;
            pending += r->blocks;
        }
    }
    for (uint32_t b = s->free; b != 0 && free_blocks <= c->blocks; b = meta[b].next, free_blocks++) {
        faults += seen[b] || (meta[b].version & 1) || meta[b].role != CACHE_NONE;
        seen[b] = 1;
    }
    for (uint32_t tenant = 0; tenant <= s->last_tenant; tenant++) {
        const cache_queue *q = &s->queues[tenant];
        uint32_t blocks = 0;
        for (uint32_t b = q->oldest, before = 0; b != 0 && listed <= entries; listed++) {
            const cache_entry *e = cache_entry_of(c, s, b);
            faults += e->older != before || meta[b].role != CACHE_FIRST || (e->newer == 0 && q->newest != b);
            faults += meta[b].tenant != tenant;
            blocks += e->blocks;
            before = b;
            b = e->newer;
        }
        faults += blocks != q->blocks;
    }
    free(seen);
    return faults + (entries != s->entries) + (listed != entries) + (used != s->used) + (pending != s->pending) +
           (used + pending + free_blocks != s->top);
}

static inline unsigned cache_faults(const fc_cache *c)
{
    unsigned faults = 0;
    for (uint32_t no = 0; no < c->options.shards; no++)
        faults += cache_shard_faults(c, cache_shard_of(c, no));
    return faults;
}
