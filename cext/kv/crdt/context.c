/* Contexts: version vectors that may have gaps, so that a delta is a state like any other. */
#include "internal.h"

static known *all_of(const context *c, size_t *n)
{
    *n = c->all.len / sizeof(known);
    return (known *)(void *)c->all.p;
}

void context_begin(context *c)
{
    fc_grow_init(&c->all, SIZE_MAX / 2);
    c->error = 0;
}

void context_end(context *c) { fc_grow_reset(&c->all, 0); }

void context_add(context *c, known k)
{
    if (!fc_grow_add(&c->all, (const char *)&k, sizeof k))
        c->error = FC_CRDT_ENOMEM;
}

void context_read(context *c, fc_slice *s)
{
    known last = {0};
    uint64_t actor, from, length;
    if (s->n == 0)
        return;
    while (get_number(s, &actor)) {
        if (actor == 0)
            return;
        if (!get_number(s, &from) || !get_number(s, &length) || !length || length > UINT64_MAX - from ||
            actor < last.actor || (actor == last.actor && from <= last.to))
            break;
        last = (known){actor, from, from + length};
        context_add(c, last);
    }
    c->error = FC_CRDT_EFORMAT;
}

static int by_actor_and_time(const void *a, const void *b)
{
    const known *x = a, *y = b;
    if (x->actor != y->actor)
        return x->actor < y->actor ? -1 : 1;
    return x->from < y->from ? -1 : x->from > y->from;
}

void context_settle(context *c)
{
    size_t n, kept = 0;
    known *all = all_of(c, &n);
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

/* How many of them begin before this time of this actor. */
static size_t begun(const known *all, size_t n, fc_stamp dot)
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

bool context_knows(const context *c, fc_stamp dot)
{
    size_t n;
    const known *all = all_of(c, &n);
    size_t i = begun(all, n, dot);
    return i && all[i - 1].actor == dot.actor && dot.time <= all[i - 1].to;
}

uint64_t context_latest_of(const context *c, uint64_t actor)
{
    size_t n;
    const known *all = all_of(c, &n);
    size_t i = begun(all, n, (fc_stamp){UINT64_MAX, actor});
    return i && all[i - 1].actor == actor ? all[i - 1].to : 0;
}

uint64_t context_latest(const context *c)
{
    size_t n;
    const known *all = all_of(c, &n);
    uint64_t latest = 0;
    for (size_t i = 0; i < n; i++)
        latest = all[i].to > latest ? all[i].to : latest;
    return latest;
}

bool context_write(const context *c, fc_grow *out)
{
    size_t n;
    const known *all = all_of(c, &n);
    for (size_t i = 0; i < n; i++) {
        const known *k = &all[i];
        if (!put_number(out, k->actor) || !put_number(out, k->from) || !put_number(out, k->to - k->from))
            return false;
    }
    return !c->error && put_number(out, 0);
}
