#include "fc/storage/compaction.h"

#include <errno.h>
#include <stdlib.h>

/* A table is compacted to reclaim space once 1 / GARBAGE_DIVISOR of its entries are obsolete, or as many have
 * expired. */
#define GARBAGE_DIVISOR 2u
/* An empty level starts to receive data once its target size reaches the option level_bytes divided by this value. The
 * level that level 0 is compacted into then holds 0.3 to 3.3 times level_bytes.
 *
 * The value was measured with test_compaction_picker.c, on 25 to 250 times level_bytes of data. Write amplification was
 * between 11 and 14 with a divisor of 3, 14.2 with a divisor of 10, and 13.8 with a divisor of 1. A divisor of 1 also
 * caused single compactions as large as 10 times level_bytes. */
#define BASE_LEVEL_DIVISOR 3u
/* Maximum input size of one manual compaction job, in units of level_factor * table_bytes. Jobs run one at a time, so a
 * larger one would delay urgent level 0 compactions. */
#define MANUAL_INPUT_FACTOR 2u

/* --- levels ------------------------------------------------------------------------------------------------------- */

static uint64_t bytes_of(const fc_pick_level *l)
{
    uint64_t bytes = 0;
    for (size_t i = 0; i < l->n; i++)
        bytes += l->tables[i].meta->bytes;
    return bytes;
}

size_t fc_pick_find(const fc_pick_level *l, fc_slice key)
{
    size_t from = 0, to = l->n;
    while (from < to) {
        size_t middle = from + (to - from) / 2;
        if (fc_key_compare(l->tables[middle].meta->largest, key) < 0)
            from = middle + 1;
        else
            to = middle;
    }
    return from;
}

bool fc_pick_overlaps(const fc_pick_level *l, fc_slice from, fc_slice to)
{
    size_t i = fc_pick_find(l, from);
    return i < l->n && fc_key_compare(l->tables[i].meta->smallest, to) <= 0;
}

/* Find the tables [*first, *end) that overlap [from, to]. Tables that only touch the boundary are harmlessly
 * included. */
static void find_overlapping(const fc_pick_level *l, fc_slice from, fc_slice to, size_t *first, size_t *end)
{
    *first = *end = fc_pick_find(l, from);
    while (*end < l->n && fc_key_compare(l->tables[*end].meta->smallest, to) <= 0)
        ++*end;
}

static bool is_bottommost(const fc_pick_level *levels, const fc_pick_options *o, unsigned level, const fc_table_meta *t)
{
    for (unsigned i = level + 1; i < o->levels; i++)
        if (fc_pick_overlaps(&levels[i], t->smallest, t->largest))
            return false;
    return true;
}

/* Target size of each level */

void fc_compaction_targets(const fc_pick_level *levels, const fc_pick_options *o, uint64_t *targets,
                           unsigned *base_level)
{
    unsigned last = o->levels - 1, base = last, used = last;
    uint64_t size = 0;
    for (unsigned i = o->levels; i-- > 1;) {
        uint64_t bytes = bytes_of(&levels[i]);
        size = bytes > size ? bytes : size;
        used = levels[i].n ? i : used;
        targets[i] = 0;
    }
    targets[0] = 0;
    targets[last] = size > o->level_bytes ? size : o->level_bytes;
    /* To avoid flapping, a level stays in use until its target size falls to half of the size at which it was added. */
    while (base > 1) {
        uint64_t least = o->level_bytes / (levels[base - 1].n ? 2 * BASE_LEVEL_DIVISOR : BASE_LEVEL_DIVISOR);
        size /= o->level_factor;
        if (size < least)
            break;
        targets[--base] = size;
    }
    *base_level = used < base ? used : base;
}

/* Estimate how many bytes compaction must rewrite to bring all levels down to their target sizes. Moving a fraction of
 * one level down is assumed to rewrite the same fraction of the next level. */
uint64_t fc_compaction_debt(const fc_pick_level *levels, const fc_pick_options *o)
{
    uint64_t targets[FC_LEVELS_MAX];
    unsigned base;
    fc_compaction_targets(levels, o, targets, &base);
    double debt = 0, carried = 0, below = (double)bytes_of(&levels[base]);
    if (levels[0].n >= o->level0_tables) {
        carried = (double)bytes_of(&levels[0]);
        debt = carried + below;
    }
    for (unsigned i = base; i + 1 < o->levels; i++) {
        double size = below + carried, over = size - (double)targets[i];
        below = (double)bytes_of(&levels[i + 1]);
        carried = over > 0 ? over : 0;
        if (carried > 0)
            debt += carried * (1 + below / size);
    }
    return (uint64_t)debt;
}

/* Estimates of how much obsolete data a compaction would remove */

/* Estimate the droppable entries: tombstones, plus overwritten versions if the table is bottommost. */
static uint64_t count_garbage(const fc_pick_table *t, const fc_pick_options *o, bool bottom)
{
    const fc_table_meta *m = t->meta;
    if (m->last_seq > o->oldest_snapshot)
        return 0;
    return m->deletes + (bottom && t->keys ? m->entries - t->keys : 0);
}

/* Estimate the expired entries, assuming uniformly distributed expiry times. */
static uint64_t count_expired(const fc_pick_table *t, const fc_pick_options *o)
{
    const fc_table_meta *m = t->meta;
    if (m->expiring == 0 || m->first_expiry > o->now_ms)
        return 0;
    if (t->last_expiry <= o->now_ms)
        return m->expiring;
    double part = (double)(o->now_ms - m->first_expiry) / (double)(t->last_expiry - m->first_expiry);
    return (uint64_t)(part * (double)m->expiring);
}

static fc_pick_reason garbage_reason(const fc_pick_table *t, const fc_pick_options *o, bool bottom)
{
    const fc_table_meta *m = t->meta;
    uint64_t dropped = count_garbage(t, o, bottom), expired_entries = count_expired(t, o);
    /* Compact a bottommost table that has range tombstones as soon as no snapshot predates it. Even one such tombstone
     * may free a lot of data. */
    bool ranges = bottom && m->ranges && m->last_seq <= o->oldest_snapshot;
    if (ranges || (dropped && dropped * GARBAGE_DIVISOR >= m->entries))
        return FC_PICK_DELETIONS;
    return expired_entries && expired_entries * GARBAGE_DIVISOR >= m->entries ? FC_PICK_EXPIRED : FC_PICK_NOTHING;
}

/* Building and freeing fc_pick, the description of a chosen compaction */

void fc_pick_free(fc_pick *p)
{
    free(p->upper);
    free(p->lower);
    *p = (fc_pick){0};
}

static bool fill_indexes(size_t **out, size_t *n, size_t from, size_t to)
{
    *n = to - from;
    if (*n == 0)
        return true;
    *out = malloc(*n * sizeof **out);
    for (size_t i = 0; *out && i < *n; i++)
        (*out)[i] = from + i;
    return *out != NULL;
}

/* Return whether the input tables can move down a level without being rewritten. A table with many droppable entries is
 * rewritten instead. */
static bool is_trivial_move(const fc_pick_level *levels, const fc_pick_options *o, const fc_pick *p)
{
    if (p->lower_n || p->level == p->output_level || p->reason == FC_PICK_DELETIONS || p->reason == FC_PICK_EXPIRED)
        return false;
    const fc_pick_table *tables = levels[p->level].tables;
    for (size_t i = 0; i < p->upper_n; i++) {
        const fc_pick_table *t = &tables[p->upper[i]];
        if (garbage_reason(t, o, is_bottommost(levels, o, p->output_level, t->meta)) != FC_PICK_NOTHING)
            return false;
    }
    return p->level > 0 || p->upper_n == 1;
}

static int finish(const fc_pick_level *levels, const fc_pick_options *o, fc_pick *p)
{
    for (size_t i = 0; i < p->upper_n; i++)
        p->bytes += levels[p->level].tables[p->upper[i]].meta->bytes;
    for (size_t i = 0; i < p->lower_n; i++)
        p->bytes += levels[p->output_level].tables[p->lower[i]].meta->bytes;
    p->move = is_trivial_move(levels, o, p);
    return 0;
}

/* Choosing compactions for levels 1 and deeper */

/* Input tables [from, to) and the overlapping tables [lower, lower_to) in the next level. */
typedef struct span {
    size_t from, to, lower, lower_to;
    uint64_t upper_bytes, lower_bytes;
} span;

static span span_of(const fc_pick_level *levels, const fc_pick_options *o, unsigned level, size_t from, size_t to)
{
    const fc_pick_level *l = &levels[level];
    span s = {.from = from, .to = to};
    for (size_t i = from; i < to; i++)
        s.upper_bytes += l->tables[i].meta->bytes;
    if (level + 1 == o->levels)
        return s;
    const fc_pick_level *next = &levels[level + 1];
    find_overlapping(next, l->tables[from].meta->smallest, l->tables[to - 1].meta->largest, &s.lower, &s.lower_to);
    for (size_t i = s.lower; i < s.lower_to; i++)
        s.lower_bytes += next->tables[i].meta->bytes;
    return s;
}

static int take_span(const fc_pick_level *levels, const fc_pick_options *o, unsigned level, const span *s,
                     fc_pick_reason reason, fc_pick *out)
{
    *out = (fc_pick){.reason = reason, .level = level, .output_level = level + 1 < o->levels ? level + 1 : level};
    if (!fill_indexes(&out->upper, &out->upper_n, s->from, s->to) ||
        !fill_indexes(&out->lower, &out->lower_n, s->lower, s->lower_to)) {
        fc_pick_free(out);
        return -ENOMEM;
    }
    return finish(levels, o, out);
}

/* Add adjacent input tables as long as the overlap with the next level does not grow. */
static span expand_inputs(const fc_pick_level *levels, const fc_pick_options *o, unsigned level, span s)
{
    bool grown = s.lower < s.lower_to;
    while (grown) {
        grown = false;
        for (int side = 0; side < 2; side++) {
            if (side ? s.to == levels[level].n : s.from == 0)
                continue;
            span wider = span_of(levels, o, level, s.from - !side, s.to + (size_t)side);
            if (wider.lower < s.lower || wider.lower_to > s.lower_to)
                continue;
            s = wider;
            grown = true;
        }
    }
    return s;
}

/* Pick the table that is cheapest to compact: the one that overlaps the fewest bytes in the next level per byte of its
 * own. Tables with many tombstones are favored, because compacting them also removes older data. */
static int pick_cheapest(const fc_pick_level *levels, const fc_pick_options *o, unsigned level, fc_pick *out)
{
    const fc_pick_level *l = &levels[level];
    span best = {0};
    double least = 0;
    for (size_t i = 0; i < l->n; i++) {
        span s = span_of(levels, o, level, i, i + 1);
        const fc_table_meta *m = l->tables[i].meta;
        double gain = 1 + 2 * (double)count_garbage(&l->tables[i], o, false) / (double)(m->entries + 1);
        double cost = (double)s.lower_bytes / ((double)s.upper_bytes * gain + 1);
        if (best.to && cost >= least)
            continue;
        best = s;
        least = cost;
    }
    if (best.to == 0)
        return 0;
    best = expand_inputs(levels, o, level, best);
    return take_span(levels, o, level, &best, FC_PICK_SIZE, out);
}

static int pick_by_garbage(const fc_pick_level *levels, const fc_pick_options *o, fc_pick *out)
{
    for (unsigned level = 1; level < o->levels; level++)
        for (size_t i = 0; i < levels[level].n; i++) {
            const fc_pick_table *t = &levels[level].tables[i];
            fc_pick_reason reason = garbage_reason(t, o, level + 1 == o->levels);
            if (reason == FC_PICK_NOTHING)
                continue;
            span s = span_of(levels, o, level, i, i + 1);
            return take_span(levels, o, level, &s, reason, out);
        }
    return 0;
}

/* --- level 0 ------------------------------------------------------------------------------------------------------ */

static bool chosen(const fc_pick *p, size_t i)
{
    for (size_t k = 0; k < p->upper_n; k++)
        if (p->upper[k] == i)
            return true;
    return false;
}

static int ascending(const void *a, const void *b)
{
    const size_t *x = a, *y = b;
    return (*x > *y) - (*x < *y);
}

/* Pick the inputs for compacting level 0 into the level `base`. The key range starts as [from, to] and grows to include
 * every level 0 table that overlaps it. The tables of `base` in the final range are picked too. */
static int pick_level0(const fc_pick_level *levels, const fc_pick_options *o, unsigned base, fc_slice from, fc_slice to,
                       fc_pick_reason reason, fc_pick *out)
{
    const fc_pick_level *l = &levels[0];
    if (l->n == 0)
        return 0;
    *out = (fc_pick){.output_level = base};
    out->upper = malloc(l->n * sizeof *out->upper);
    if (out->upper == NULL)
        return -ENOMEM;
    for (size_t i = l->n; i-- > 0;) {
        const fc_table_meta *m = l->tables[i].meta;
        if (chosen(out, i) || fc_key_compare(m->largest, from) < 0 || fc_key_compare(m->smallest, to) > 0)
            continue;
        out->upper[out->upper_n++] = i;
        from = fc_key_compare(m->smallest, from) < 0 ? m->smallest : from;
        to = fc_key_compare(m->largest, to) > 0 ? m->largest : to;
        i = l->n; /* The key range may have grown, so restart the search. */
    }
    size_t first, end;
    find_overlapping(&levels[base], from, to, &first, &end);
    if (out->upper_n == 0) {
        fc_pick_free(out);
        return 0;
    }
    qsort(out->upper, out->upper_n, sizeof *out->upper, ascending);
    if (!fill_indexes(&out->lower, &out->lower_n, first, end)) {
        fc_pick_free(out);
        return -ENOMEM;
    }
    out->reason = reason;
    return finish(levels, o, out);
}

/* Entry points */

int fc_compaction_pick(const fc_pick_level *levels, const fc_pick_options *o, fc_pick *out)
{
    uint64_t targets[FC_LEVELS_MAX];
    unsigned base;
    *out = (fc_pick){0};
    fc_compaction_targets(levels, o, targets, &base);
    unsigned fullest = 0;
    double highest_score = (double)levels[0].n / (double)o->level0_tables;
    for (unsigned i = base; i + 1 < o->levels; i++) {
        double score = (double)bytes_of(&levels[i]) / (targets[i] ? (double)targets[i] : 1);
        if (score > highest_score) {
            fullest = i;
            highest_score = score;
        }
    }
    /* Level 0 is compacted when it reaches its limit, and other levels only when they exceed theirs. */
    if (fullest == 0 && highest_score >= 1) {
        const fc_table_meta *oldest = levels[0].tables[levels[0].n - 1].meta;
        return pick_level0(levels, o, base, oldest->smallest, oldest->largest, FC_PICK_SIZE, out);
    }
    return highest_score > 1 ? pick_cheapest(levels, o, fullest, out) : pick_by_garbage(levels, o, out);
}

/* Return whether compacting the table would drop any entry. A manual compaction rewrites every such table. */
static bool has_garbage(const fc_pick_table *t, const fc_pick_options *o)
{
    bool expired_entries = t->meta->expiring && t->meta->first_expiry <= o->now_ms;
    return expired_entries || count_garbage(t, o, true) || garbage_reason(t, o, true) != FC_PICK_NOTHING;
}

int fc_compaction_pick_range(const fc_pick_level *levels, const fc_pick_options *o, unsigned level, fc_slice begin,
                             fc_slice end, fc_pick *out)
{
    const fc_pick_level *l = &levels[level];
    bool last = level + 1 == o->levels;
    uint64_t targets[FC_LEVELS_MAX], limit = (uint64_t)MANUAL_INPUT_FACTOR * o->level_factor * o->table_bytes;
    unsigned base;
    *out = (fc_pick){0};
    if (level == 0) {
        fc_compaction_targets(levels, o, targets, &base);
        fc_slice to = end;
        for (size_t i = 0; end.n == 0 && i < l->n; i++)
            to = fc_key_compare(l->tables[i].meta->largest, to) > 0 ? l->tables[i].meta->largest : to;
        return pick_level0(levels, o, base, begin, to, FC_PICK_MANUAL, out);
    }
    span s = {0};
    for (size_t i = fc_pick_find(l, begin); i < l->n; i++) {
        if (end.n && fc_key_compare(l->tables[i].meta->smallest, end) >= 0)
            break;
        bool wanted = !last || has_garbage(&l->tables[i], o);
        if (!wanted && s.to)
            break;
        if (!wanted)
            continue;
        span wider = span_of(levels, o, level, s.to ? s.from : i, i + 1);
        if (s.to && wider.upper_bytes + wider.lower_bytes > limit)
            break;
        s = wider;
    }
    return s.to ? take_span(levels, o, level, &s, FC_PICK_MANUAL, out) : 0;
}
