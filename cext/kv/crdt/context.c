/* Causal contexts, which record the updates that a CRDT state has seen. Unlike a version vector, a context may have
 * gaps. A delta, which contains only some updates, can therefore use the same format as a full state. */
#include "internal.h"

static dot_range *ranges_of(const context *c, size_t *n)
{
    *n = c->all.len / sizeof(dot_range);
    return (dot_range *)(void *)c->all.p;
}

context crdt_context_empty(void) { return (context){.all.max = SIZE_MAX / 2}; }

void crdt_context_free(context *c) { fc_grow_reset(&c->all, 0); }

void crdt_context_add(context *c, dot_range k)
{
    if (!fc_grow_add(&c->all, (const char *)&k, sizeof k))
        c->error = FC_CRDT_ENOMEM;
}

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
        if (!crdt_get_varint(s, &from) || !crdt_get_varint(s, &length) || !length || length > UINT64_MAX - from ||
            actor < last.actor || (actor == last.actor && from <= last.to))
            break;
        last = (dot_range){actor, from, from + length};
        crdt_context_add(&c, last);
    }
    c.error = FC_CRDT_EFORMAT;
    return c;
}

static int by_actor_and_time(const void *a, const void *b)
{
    const dot_range *x = a, *y = b;
    if (x->actor != y->actor)
        return x->actor < y->actor ? -1 : 1;
    return x->from < y->from ? -1 : x->from > y->from;
}

void crdt_context_normalize(context *c)
{
    size_t n, kept = 0;
    dot_range *all = ranges_of(c, &n);
    if (n < 2)
        return;
    qsort(all, n, sizeof *all, by_actor_and_time);
    for (size_t i = 1; i < n; i++) {
        if (all[i].actor != all[kept].actor || all[i].from > all[kept].to)
            all[++kept] = all[i];
        else if (all[i].to > all[kept].to)
            all[kept].to = all[i].to;
    }
    c->all.len = (kept + 1) * sizeof *all;
}

/* Return the number of ranges that start before the update ID `dot`, in (actor, time) order. */
static size_t count_ranges_before(const dot_range *all, size_t n, fc_stamp dot)
{
    size_t low = 0;
    while (low < n) {
        size_t middle = low + (n - low) / 2;
        if (all[middle].actor < dot.actor || (all[middle].actor == dot.actor && all[middle].from < dot.time))
            low = middle + 1;
        else
            n = middle;
    }
    return low;
}

bool crdt_context_contains(const context *c, fc_stamp dot)
{
    size_t n;
    const dot_range *all = ranges_of(c, &n);
    size_t i = count_ranges_before(all, n, dot);
    return i && all[i - 1].actor == dot.actor && dot.time <= all[i - 1].to;
}

uint64_t crdt_context_latest_of(const context *c, uint64_t actor)
{
    size_t n;
    const dot_range *all = ranges_of(c, &n);
    size_t i = count_ranges_before(all, n, (fc_stamp){UINT64_MAX, actor});
    return i && all[i - 1].actor == actor ? all[i - 1].to : 0;
}

uint64_t crdt_context_latest(const context *c)
{
    size_t n;
    const dot_range *all = ranges_of(c, &n);
    uint64_t latest = 0;
    for (size_t i = 0; i < n; i++)
        latest = all[i].to > latest ? all[i].to : latest;
    return latest;
}

bool crdt_context_write(const context *c, fc_grow *out)
{
    size_t n;
    const dot_range *all = ranges_of(c, &n);
    for (size_t i = 0; i < n; i++) {
        const dot_range *k = &all[i];
        if (!crdt_put_varint(out, k->actor) || !crdt_put_varint(out, k->from) || !crdt_put_varint(out, k->to - k->from))
            return false;
    }
    return !c->error && crdt_put_varint(out, 0);
}
