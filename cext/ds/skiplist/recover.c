#include <stdlib.h>

#include "layout.h"

static bool marked(const skip_marks *m, uint64_t unit) { return m->bits[unit / 8] >> unit % 8 & 1; }

/* Mark a range as reachable. Returns false if it overlaps a marked range. */
static bool mark(skip_marks *m, uint32_t ref, uint64_t units)
{
    for (uint64_t u = ref; u < ref + units; u++) {
        if (marked(m, u))
            return false;
        m->bits[u / 8] |= (unsigned char)(1 << u % 8);
    }
    m->units += units;
    return true;
}

skip_probe skip_probe_of_entry(const fc_skiplist *l, uint32_t ref)
{
    const uint64_t *e = skip_at(l, ref);
    return skip_probe_of((fc_slice){(const char *)(e + 1), (uint32_t)*e});
}

uint32_t skip_leftmost(const fc_skiplist *l, uint32_t level)
{
    uint32_t ref = skip_head_of(l)->root;
    for (const skip_block *b; (b = skip_block_at(l, ref))->level > level;)
        ref = skip_read_slot(b, 0).ref;
    return ref;
}

static uint32_t next_nonempty(const fc_skiplist *l, const skip_block *b)
{
    uint32_t ref = b->next;
    while (ref && skip_count(skip_block_at(l, ref)->order) == 0)
        ref = skip_block_at(l, ref)->next;
    return ref;
}

/* Remove the keys that an interrupted split or merge left in two adjacent leaves. Also repair the `prev` links and
 * increment every version, in case the crashed writer had not done so. */
static void repair_leaves(fc_skiplist *l)
{
    uint32_t before = 0;
    for (uint32_t ref = skip_leftmost(l, 0); ref; before = ref, ref = skip_block_at(l, ref)->next) {
        skip_block *b = skip_block_at(l, ref);
        uint32_t next = next_nonempty(l, b);
        if (next) {
            bool exact;
            skip_probe first = skip_probe_of_entry(l, skip_read_slot(skip_block_at(l, next), 0).ref);
            unsigned keep = skip_search(l, b, b->order, &first, &exact);
            if (keep < skip_count(b->order))
                skip_keep_first(b, keep);
        }
        STORE(&b->prev, before);
        skip_bump_version(b);
    }
}

bool skip_mark_leaves(const fc_skiplist *l, skip_marks *m, uint64_t *keys)
{
    for (uint32_t ref = skip_leftmost(l, 0); ref; ref = skip_block_at(l, ref)->next) {
        const skip_block *b = skip_block_at(l, ref);
        if (!mark(m, ref, SKIP_LEAF_UNITS))
            return false;
        for (unsigned i = 0; i < skip_count(b->order); i++, ++*keys) {
            uint32_t entry = skip_read_slot(b, i).ref;
            if (!mark(m, entry, skip_entry_units(l, entry)))
                return false;
        }
    }
    return true;
}

bool skip_mark_inners(const fc_skiplist *l, skip_marks *m)
{
    for (uint32_t level = skip_block_at(l, skip_head_of(l)->root)->level; level > 0; level--)
        for (uint32_t ref = skip_leftmost(l, level); ref; ref = skip_block_at(l, ref)->next)
            if (!mark(m, ref, SKIP_INNER_UNITS))
                return false;
    return true;
}

/* Rebuild the free lists from all memory that `m` does not mark as reachable, merging adjacent free ranges. Concurrent
 * readers must no longer depend on that memory. */
static void sweep(fc_skiplist *l, const skip_marks *m)
{
    skip_head *h = skip_head_of(l);
    uint64_t unit = SKIP_HEAD_UNITS, end = h->top;
    skip_reset_free_lists(l);
    h->used = (unit + m->units) * 8;
    while (unit < end) {
        uint64_t begin = unit;
        while (unit < end && !marked(m, unit))
            unit++;
        if (unit == end)
            STORE(&h->top, (uint32_t)begin);
        else if (unit > begin)
            skip_release(l, (uint32_t)begin, unit - begin);
        while (unit < end && marked(m, unit))
            unit++;
    }
}

/* Build a parent level over the blocks that start at `ref`, and store its head in `*first`. Returns false if the list
 * is full. */
static bool build_level(fc_skiplist *l, uint32_t ref, uint32_t level, uint32_t *first)
{
    uint32_t last = 0;
    for (; ref; ref = skip_block_at(l, ref)->next) {
        const skip_block *b = skip_block_at(l, ref);
        if (skip_count(b->order) == 0)
            continue;
        if (!last || skip_count(skip_block_at(l, last)->order) == SKIP_SLOTS) {
            uint32_t fresh = skip_alloc_block(l, level);
            if (!fresh)
                return false;
            STORE(&skip_block_at(l, fresh)->prev, last);
            if (last)
                STORE(&skip_block_at(l, last)->next, fresh);
            else
                *first = fresh;
            last = fresh;
        }
        skip_slot_value v = skip_read_slot(b, 0);
        v.ref = ref;
        v.count = skip_keys_in(b);
        skip_insert_slot(skip_block_at(l, last), skip_count(skip_block_at(l, last)->order), &v);
    }
    return true;
}

static void free_levels(fc_skiplist *l, const uint32_t *heads, uint32_t height)
{
    for (uint32_t level = 1; level <= height; level++)
        for (uint32_t next, ref = heads[level]; ref; ref = next) {
            next = skip_block_at(l, ref)->next;
            skip_free_block(l, ref);
        }
}

/* Build new upper levels over the leaves, and return their root, which readers cannot see yet. If memory runs out, free
 * the new levels and return 0. */
static uint32_t build(fc_skiplist *l, uint32_t leaves)
{
    uint32_t heads[SKIP_LEVELS] = {leaves}, level = 0;
    while (skip_count(skip_block_at(l, heads[0])->order) == 0 && skip_block_at(l, heads[0])->next)
        heads[0] = skip_block_at(l, heads[0])->next;
    for (; next_nonempty(l, skip_block_at(l, heads[level])); level++)
        if (level + 1 == SKIP_LEVELS || !build_level(l, heads[level], level + 1, &heads[level + 1])) {
            free_levels(l, heads, level + 1 < SKIP_LEVELS ? level + 1 : level);
            return 0;
        }
    return heads[level];
}

int skip_recover(fc_skiplist *l)
{
    skip_head *h = skip_head_of(l);
    skip_marks m = {.bits = calloc(1, h->top / 8 + 1)};
    uint32_t heads[SKIP_LEVELS], height = skip_block_at(l, h->root)->level;
    uint64_t keys = 0;
    if (!m.bits)
        return FC_SKIPLIST_ENOMEM;
    for (uint32_t level = 0; level <= height; level++)
        heads[level] = skip_leftmost(l, level);
    repair_leaves(l);
    bool consistent = skip_mark_leaves(l, &m, &keys) && skip_mark_inners(l, &m);
    if (consistent) {
        STORE(&h->generation, h->generation + 1);
        STORE(&h->count, keys);
        sweep(l, &m);
    }
    free(m.bits);
    if (!consistent)
        return FC_SKIPLIST_EFORMAT;
    uint32_t root = build(l, heads[0]);
    if (!root) { /* Free the old levels to make space. Meanwhile, readers search the leaves linearly. */
        STORE(&h->root, heads[0]);
        free_levels(l, heads, height);
        height = 0;
        root = build(l, heads[0]);
        if (!root)
            return FC_SKIPLIST_EFULL;
    }
    STORE(&h->root, root);
    free_levels(l, heads, height);
    for (uint32_t next, ref = heads[0]; ref; ref = next) {
        next = skip_block_at(l, ref)->next;
        if (skip_count(skip_block_at(l, ref)->order) == 0 && ref != root)
            skip_unlink(l, ref);
    }
    return 0;
}

void fc_skiplist_clear(fc_skiplist *l)
{
    skip_head *h = skip_head_of(l);
    uint32_t ref = skip_leftmost(l, 0), begin = SKIP_HEAD_UNITS;
    skip_block *b = skip_block_at(l, ref);
    STORE(&h->root, ref);
    STORE(&b->next, 0);
    skip_keep_first(b, 0);
    STORE(&h->count, 0);
    STORE(&h->generation, h->generation + 1);
    skip_reset_free_lists(l);
    if (ref > begin)
        skip_release(l, begin, ref - begin);
    STORE(&h->top, ref + SKIP_LEAF_UNITS);
    h->used = ((uint64_t)begin + SKIP_LEAF_UNITS) * 8;
}
