/* Validation, merging and iteration for the set and siblings CRDTs. */
#include "members.h"

bool crdt_next_dot(fc_slice *s, fc_stamp *dot)
{
    if (crdt_get_varint(s, &dot->actor) && (dot->actor == 0 || crdt_get_varint(s, &dot->time)))
        return dot->actor != 0;
    *s = (fc_slice){0};
    return false;
}

static int compare_dots(fc_stamp a, fc_stamp b)
{
    if (a.actor != b.actor)
        return a.actor < b.actor ? -1 : 1;
    return a.time < b.time ? -1 : a.time > b.time;
}

bool crdt_next_member(fc_slice *s, member *m)
{
    uint64_t n;
    *m = (member){0};
    if (!crdt_get_varint(s, &n) || !crdt_get_bytes(s, n, &m->text))
        return false;
    m->dots = *s;
    for (fc_stamp dot; crdt_next_dot(s, &dot);)
        ;
    return true;
}

bool crdt_put_text(fc_grow *out, fc_slice text)
{
    return crdt_put_varint(out, text.n) && fc_grow_add(out, text.p, text.n);
}

bool crdt_put_dot(fc_grow *out, fc_stamp dot)
{
    return crdt_put_varint(out, dot.actor) && crdt_put_varint(out, dot.time);
}

/* --- validation and merging --------------------------------------------------------------------------------------- */

static bool validate_member(fc_slice *s, const context *known, fc_slice *text)
{
    uint64_t n;
    fc_stamp dot, last = {0};
    if (!crdt_get_varint(s, &n) || !crdt_get_bytes(s, n, text))
        return false;
    for (; crdt_next_dot(s, &dot); last = dot)
        if (compare_dots(last, dot) >= 0 || !crdt_context_contains(known, dot))
            return false;
    return s->p && last.actor;
}

static int check(fc_slice body, uint64_t latest)
{
    context known = crdt_context_read(&body);
    int error = known.error ? known.error : crdt_context_latest(&known) > latest ? FC_CRDT_EFUTURE : 0;
    fc_slice last = {0}, text;
    for (bool first = true; !error && body.n; first = false, last = text)
        if (!validate_member(&body, &known, &text) || (!first && fc_slice_compare(last, text) >= 0))
            error = FC_CRDT_EFORMAT;
    crdt_context_free(&known);
    return error;
}

/* One of the two CRDT states that are being merged, with a cursor over its members. */
typedef struct side {
    context known;
    uint64_t horizon;
    fc_slice rest;
    member at;
    bool more;
} side;

static void side_begin(side *s, fc_slice body, uint64_t horizon)
{
    s->known = crdt_context_read(&body);
    s->horizon = horizon;
    s->rest = body;
    s->more = crdt_next_member(&s->rest, &s->at);
}

static bool is_new(const side *to, fc_stamp dot)
{
    return dot.time > to->horizon && !crdt_context_contains(&to->known, dot);
}

/* Write a member with those of its dots (IDs of the updates that added it) that neither side has removed. Writes
 * nothing if none remain. */
static bool merge_member(const side *a, fc_slice a_dots, const side *b, fc_slice b_dots, fc_slice text, fc_grow *out)
{
    size_t begin = out->len;
    if (!crdt_put_text(out, text))
        return false;
    size_t empty = out->len;
    fc_stamp x, y;
    bool has_x = crdt_next_dot(&a_dots, &x), has_y = crdt_next_dot(&b_dots, &y), written = true;
    while (written && (has_x || has_y)) {
        int order = !has_y ? -1 : !has_x ? 1 : compare_dots(x, y);
        if (order == 0 || (order < 0 ? is_new(b, x) : is_new(a, y)))
            written = crdt_put_dot(out, order <= 0 ? x : y);
        has_x = order <= 0 ? crdt_next_dot(&a_dots, &x) : has_x;
        has_y = order >= 0 ? crdt_next_dot(&b_dots, &y) : has_y;
    }
    if (out->len > empty)
        return written && crdt_put_varint(out, 0);
    out->len = begin;
    return written;
}

static bool merge_contexts(const side *a, const side *b, fc_grow *out)
{
    context merged = crdt_context_empty();
    merged.error = a->known.error ? a->known.error : b->known.error;
    if (!fc_grow_add(&merged.all, a->known.all.p, a->known.all.len) ||
        !fc_grow_add(&merged.all, b->known.all.p, b->known.all.len))
        merged.error = FC_CRDT_ENOMEM;
    crdt_context_normalize(&merged);
    bool written = crdt_context_write(&merged, out);
    crdt_context_free(&merged);
    return written;
}

static bool merge(fc_slice a_body, uint64_t a_horizon, fc_slice b_body, uint64_t b_horizon, fc_grow *out)
{
    side a, b;
    side_begin(&a, a_body, a_horizon);
    side_begin(&b, b_body, b_horizon);
    bool written = merge_contexts(&a, &b, out);
    while (written && (a.more || b.more)) {
        int order = !b.more ? -1 : !a.more ? 1 : fc_slice_compare(a.at.text, b.at.text);
        written = merge_member(&a, order <= 0 ? a.at.dots : (fc_slice){0}, &b, order >= 0 ? b.at.dots : (fc_slice){0},
                               order <= 0 ? a.at.text : b.at.text, out);
        a.more = order <= 0 ? crdt_next_member(&a.rest, &a.at) : a.more;
        b.more = order >= 0 ? crdt_next_member(&b.rest, &b.at) : b.more;
    }
    crdt_context_free(&a.known);
    crdt_context_free(&b.known);
    return written;
}

fc_slice crdt_split_context(fc_slice *body)
{
    const char *begin = body->p;
    uint64_t number;
    while (crdt_get_varint(body, &number) && number) {
        crdt_get_varint(body, &number);
        crdt_get_varint(body, &number);
    }
    return (fc_slice){begin, begin ? (size_t)(body->p - begin) : 0};
}

static uint64_t expires_at(fc_slice body)
{
    crdt_split_context(&body);
    return body.n ? UINT64_MAX : 0;
}

static uint64_t latest(fc_slice body)
{
    context known = crdt_context_read(&body);
    uint64_t time = known.error ? UINT64_MAX : crdt_context_latest(&known);
    crdt_context_free(&known);
    return time;
}

/* --- changes ------------------------------------------------------------------------------------------------------ */

void crdt_add_own_range(context *seen, fc_slice body, fc_stamp stamp)
{
    context local = crdt_context_read(&body);
    seen->error = seen->error ? seen->error : local.error;
    crdt_context_add(seen, (dot_range){stamp.actor, crdt_context_latest_of(&local, stamp.actor), stamp.time});
    crdt_context_free(&local);
}

static bool delete(fc_slice body, fc_stamp stamp, fc_grow *delta)
{
    context seen = crdt_context_read(&body);
    crdt_context_add(&seen, (dot_range){stamp.actor, crdt_context_latest_of(&seen, stamp.actor), stamp.time});
    crdt_context_normalize(&seen);
    bool written = crdt_context_write(&seen, delta);
    crdt_context_free(&seen);
    return written;
}

const crdt_ops crdt_members_ops = {check, merge, expires_at, latest, delete};

bool fc_members_next(fc_slice state, size_t *at, fc_slice *text)
{
    fc_slice rest = body_of(state);
    if (*at == 0)
        crdt_split_context(&rest);
    else
        rest = (fc_slice){state.p + *at, state.n - *at};
    member m;
    bool more = crdt_next_member(&rest, &m);
    *at = state.n - rest.n;
    *text = m.text;
    return more;
}
