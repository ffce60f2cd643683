/* A group's save as bytes: docs/kv/peers.md has the page. */
#include <string.h>

#include "fc/base/varint.h"
#include "internal.h"

#define MEMBERS_MAX 256u

bool save_head_write(fc_grow *out, const save_head *s)
{
    if (!fc_grow_room(out, SAVE_HEAD))
        return false;
    char members[MEMBERS_MAX], *p = out->p + out->len;
    int n = fc_raft_members_write(&s->state.members, members, sizeof members);
    /* The two share a field, so records from before promise_ms existed read as 0. */
    uint64_t promise_recovers = (uint64_t)s->state.promise_ms << 1 | s->state.recovers;
    const uint64_t numbers[] = {s->number,          s->state.term,    s->state.vote, s->state.commit, s->state.base,
                                s->state.base_term, s->first,         s->last,       s->count,        s->state.boot,
                                s->state.losses,    promise_recovers, (uint64_t)n};
    for (size_t i = 0; i < FC_ARRAY_LEN(numbers); i++)
        p = fc_put_varint(p, numbers[i]);
    memcpy(p, members, (size_t)n);
    out->len = (size_t)(p - out->p) + (size_t)n;
    return true;
}

const char *save_head_read(save_head *s, const char *p, const char *end)
{
    uint32_t n = 0, promise_recovers = 0;
    uint64_t *const numbers[] = {&s->number,     &s->state.term,      &s->state.vote, &s->state.commit,
                                 &s->state.base, &s->state.base_term, &s->first,      &s->last};
    for (size_t i = 0; i < FC_ARRAY_LEN(numbers); i++)
        if (!(p = fc_get_varint(p, end, numbers[i])))
            return NULL;
    if (!(p = fc_get_varint32(p, end, &s->count)) || !(p = fc_get_varint(p, end, &s->state.boot)) ||
        !(p = fc_get_varint(p, end, &s->state.losses)) || !(p = fc_get_varint32(p, end, &promise_recovers)) ||
        !(p = fc_get_varint32(p, end, &n)) || n > (size_t)(end - p) ||
        fc_raft_members_read(&s->state.members, p, n) < 0 || !s->number || s->first + s->count > s->last + 1)
        return NULL;
    s->state.recovers = promise_recovers & 1;
    s->state.promise_ms = promise_recovers >> 1;
    return p + n;
}

bool save_entry_write(fc_grow *out, const fc_raft_entry *e)
{
    if (!fc_grow_room(out, 1 + FC_VARINT64_MAX + FC_VARINT32_MAX + e->n))
        return false;
    char *p = out->p + out->len;
    *p++ = (char)e->kind;
    p = fc_put_varint(p, e->term);
    p = fc_put_varint(p, e->n);
    if (e->n)
        memcpy(p, e->p, e->n);
    out->len = (size_t)(p - out->p) + e->n;
    return true;
}

const char *save_entry_read(fc_raft_entry *e, const char *p, const char *end)
{
    if (p == end)
        return NULL;
    e->kind = (uint8_t)*p++;
    if (!(p = fc_get_varint(p, end, &e->term)) || !(p = fc_get_varint32(p, end, &e->n)) || e->n > (size_t)(end - p))
        return NULL;
    e->p = p;
    return p + e->n;
}
