/* Causal contexts, which record the updates that a CRDT state has seen. Unlike a version vector, a context may have
 * gaps. A delta, which contains only some updates, can therefore use the same format as a full state. */
#include "internal.h"

static dot_range *ranges_of(const context *c, size_t *count)
{
    *count = c->all.len / sizeof(dot_range);
    return (dot_range *)(void *)c->all.p;
}

context crdt_context_empty(void) { return (context){.all.max = SIZE_MAX / 2}; }

void crdt_context_free(context *c) { fc_grow_reset(&c->all, 0); }

void crdt_context_add(context *c, dot_range range)
{
    if (!fc_grow_add(&c->all, (const char *)&range, sizeof range))
        c->error = FC_CRDT_ENOMEM;
}

/* Decode a causal context, which is sorted triples (actor, from, length) up to the actor 0, and advance `s`. Malformed
 * input sets the result's `error`. */
context crdt_context_read(fc_slice *s)
{
    context c = crdt_context_empty();
    dot_range last = {0};
    uint64_t actor, from, length;
    if (s->n == 0)
        return c;
    while (crdt_get_varint(s, &actor)) {
        if (actor == 0)
            return c;
        if (!crdt_get_varint(s, &from) || !crdt_get_varint(s, &length))
            break;
        bool is_valid = length > 0 && length <= UINT64_MAX - from;
        bool is_in_order = actor > last.actor || (actor == last.actor && from > last.to);
        if (!is_valid || !is_in_order)
            break;
        last = (dot_range){actor, from, from + length};
        crdt_context_add(&c, last);
    }
    c.error = FC_CRDT_EFORMAT;
    return c;
}

static int by_actor_and_time(const void *a, const void *b)
{
    const dot_range *left = a;
    const dot_range *right = b;
    if (left->actor != right->actor)
        return left->actor < right->actor ? -1 : 1;
    if (left->from != right->from)
        return left->from < right->from ? -1 : 1;
    return 0;
}

void crdt_context_normalize(context *c)
{
    size_t count;
    dot_range *ranges = ranges_of(c, &count);
    if (count < 2)
        return;
    qsort(ranges, count, sizeof *ranges, by_actor_and_time);
    size_t last = 0; /* The last range that is kept. It absorbs the ranges that touch it. */
    for (size_t i = 1; i < count; i++) {
        if (ranges[i].actor != ranges[last].actor || ranges[i].from > ranges[last].to) {
            last++;
            ranges[last] = ranges[i];
        } else if (ranges[i].to > ranges[last].to) {
            ranges[last].to = ranges[i].to;
        }
    }
    c->all.len = (last + 1) * sizeof *ranges;
}

/* Return the number of ranges that start before the update ID `dot`, in (actor, time) order. */
static size_t count_ranges_before(const dot_range *ranges, size_t count, fc_stamp dot)
{
    size_t low = 0;
    size_t high = count;
    while (low < high) {
        size_t middle = low + (high - low) / 2;
        const dot_range *range = &ranges[middle];
        if (range->actor < dot.actor || (range->actor == dot.actor && range->from < dot.time))
            low = middle + 1;
        else
            high = middle;
    }
    return low;
}

/* Return whether a range (from, to] of the normalized context covers `dot`. Only the last range that starts before it
 * can. */
bool crdt_context_contains(const context *c, fc_stamp dot)
{
    size_t count;
    const dot_range *ranges = ranges_of(c, &count);
    size_t before = count_ranges_before(ranges, count, dot);
    if (before == 0)
        return false;
    const dot_range *nearest = &ranges[before - 1];
    return nearest->actor == dot.actor && dot.time <= nearest->to;
}

/* Return the actor's latest timestamp, which ends its last range, or 0 if it has none. */
uint64_t crdt_context_latest_of(const context *c, uint64_t actor)
{
    size_t count;
    const dot_range *ranges = ranges_of(c, &count);
    size_t before = count_ranges_before(ranges, count, (fc_stamp){.time = UINT64_MAX, .actor = actor});
    if (before == 0)
        return 0;
    const dot_range *nearest = &ranges[before - 1];
    return nearest->actor == actor ? nearest->to : 0;
}

uint64_t crdt_context_latest(const context *c)
{
    size_t count;
    const dot_range *ranges = ranges_of(c, &count);
    uint64_t latest = 0;
    for (size_t i = 0; i < count; i++)
        latest = ranges[i].to > latest ? ranges[i].to : latest;
    return latest;
}

bool crdt_context_write(const context *c, fc_grow *out)
{
    size_t count;
    const dot_range *ranges = ranges_of(c, &count);
    for (size_t i = 0; i < count; i++) {
        const dot_range *range = &ranges[i];
        if (!crdt_put_varint(out, range->actor) || !crdt_put_varint(out, range->from) ||
            !crdt_put_varint(out, range->to - range->from))
            return false;
    }
    return !c->error && crdt_put_end(out);
}
