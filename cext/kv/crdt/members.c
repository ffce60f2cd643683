/* Merging what has members, and reading it. */
#include "members.h"

bool next_dot(fc_slice *s, fc_stamp *dot)
{
    if (get_number(s, &dot->actor) && (dot->actor == 0 || get_number(s, &dot->time)))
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

bool next_member(fc_slice *s, member *m)
{
    uint64_t n;
    *m = (member){0};
    if (!get_number(s, &n) || !get_bytes(s, n, &m->text))
        return false;
    m->dots = *s;
    for (fc_stamp dot; next_dot(s, &dot);)
        ;
    return true;
}

bool put_text(fc_grow *out, fc_slice text) { return put_number(out, text.n) && fc_grow_add(out, text.p, text.n); }

bool put_dot(fc_grow *out, fc_stamp dot) { return put_number(out, dot.actor) && put_number(out, dot.time); }

/* --- any state ---------------------------------------------------------------------------------------------------- */

static bool sound_member(fc_slice *s, const context *known, fc_slice *text)
{
    uint64_t n;
    fc_stamp dot, last = {0};
    if (!get_number(s, &n) || !get_bytes(s, n, text))
        return false;
    for (; next_dot(s, &dot); last = dot)
        if (compare_dots(last, dot) >= 0 || !context_knows(known, dot))
            return false;
    return s->p && last.actor;
}

static int check(fc_slice body, uint64_t latest)
{
    context known;
    context_begin(&known);
    context_read(&known, &body);
    int error = known.error ? known.error : context_latest(&known) > latest ? FC_CRDT_EFUTURE : 0;
    fc_slice last = {0}, text;
    for (bool first = true; !error && body.n; first = false, last = text)
        if (!sound_member(&body, &known, &text) || (!first && compare_bytes(last, text) >= 0))
            error = FC_CRDT_EFORMAT;
    context_end(&known);
    return error;
}

/* One side of a merge. */
typedef struct side {
    context known;
    uint64_t horizon;
    fc_slice rest;
    member at;
    bool more;
} side;

static void side_begin(side *s, fc_slice body, uint64_t horizon)
{
    context_begin(&s->known);
    context_read(&s->known, &body);
    s->horizon = horizon;
    s->rest = body;
    s->more = next_member(&s->rest, &s->at);
}

static bool is_new(const side *to, fc_stamp dot) { return dot.time > to->horizon && !context_knows(&to->known, dot); }

/* The member with those dots that remain, if any do. */
static bool merge_member(const side *a, fc_slice a_dots, const side *b, fc_slice b_dots, fc_slice text, fc_grow *out)
{
    size_t begin = out->len;
    if (!put_text(out, text))
        return false;
    size_t empty = out->len;
    fc_stamp x, y;
    bool has_x = next_dot(&a_dots, &x), has_y = next_dot(&b_dots, &y), written = true;
    while (written && (has_x || has_y)) {
        int order = !has_y ? -1 : !has_x ? 1 : compare_dots(x, y);
        if (order == 0 || (order < 0 ? is_new(b, x) : is_new(a, y)))
            written = put_dot(out, order <= 0 ? x : y);
        has_x = order <= 0 ? next_dot(&a_dots, &x) : has_x;
        has_y = order >= 0 ? next_dot(&b_dots, &y) : has_y;
    }
    if (out->len > empty)
        return written && put_number(out, 0);
    out->len = begin;
    return written;
}

static bool merge_contexts(const side *a, const side *b, fc_grow *out)
{
    context both;
    context_begin(&both);
    both.error = a->known.error ? a->known.error : b->known.error;
    if (!fc_grow_add(&both.all, a->known.all.p, a->known.all.len) ||
        !fc_grow_add(&both.all, b->known.all.p, b->known.all.len))
        both.error = FC_CRDT_ENOMEM;
    context_settle(&both);
    bool written = context_write(&both, out);
    context_end(&both);
    return written;
}

static bool merge(fc_slice a_body, uint64_t a_horizon, fc_slice b_body, uint64_t b_horizon, fc_grow *out)
{
    side a, b;
    side_begin(&a, a_body, a_horizon);
    side_begin(&b, b_body, b_horizon);
    bool written = merge_contexts(&a, &b, out);
    while (written && (a.more || b.more)) {
        int order = !b.more ? -1 : !a.more ? 1 : compare_bytes(a.at.text, b.at.text);
        written = merge_member(&a, order <= 0 ? a.at.dots : (fc_slice){0}, &b, order >= 0 ? b.at.dots : (fc_slice){0},
                               order <= 0 ? a.at.text : b.at.text, out);
        a.more = order <= 0 ? next_member(&a.rest, &a.at) : a.more;
        b.more = order >= 0 ? next_member(&b.rest, &b.at) : b.more;
    }
    context_end(&a.known);
    context_end(&b.known);
    return written;
}

fc_slice take_context(fc_slice *body)
{
    const char *begin = body->p;
    uint64_t number;
    while (get_number(body, &number) && number) {
        get_number(body, &number);
        get_number(body, &number);
    }
    return (fc_slice){begin, begin ? (size_t)(body->p - begin) : 0};
}

static uint64_t over(fc_slice body)
{
    take_context(&body);
    return body.n ? UINT64_MAX : 0;
}

static uint64_t latest(fc_slice body)
{
    context known;
    context_begin(&known);
    context_read(&known, &body);
    uint64_t time = known.error ? UINT64_MAX : context_latest(&known);
    context_end(&known);
    return time;
}

/* --- changes ------------------------------------------------------------------------------------------------------ */

void add_own(context *seen, fc_slice body, fc_stamp stamp)
{
    context mine;
    context_begin(&mine);
    context_read(&mine, &body);
    seen->error = seen->error ? seen->error : mine.error;
    context_add(seen, (known){stamp.actor, context_latest_of(&mine, stamp.actor), stamp.time});
    context_end(&mine);
}

static bool delete(fc_slice body, fc_stamp stamp, fc_grow *delta)
{
    context seen;
    context_begin(&seen);
    add_own(&seen, body, stamp);
    context_read(&seen, &body);
    context_settle(&seen);
    bool written = context_write(&seen, delta);
    context_end(&seen);
    return written;
}

const crdt_ops members_ops = {check, merge, over, latest, delete};

bool fc_members_next(fc_slice state, size_t *at, fc_slice *text)
{
    fc_slice rest = body_of(state);
    if (*at == 0)
        take_context(&rest);
    else
        rest = (fc_slice){state.p + *at, state.n - *at};
    member m;
    bool more = next_member(&rest, &m);
    *at = state.n - rest.n;
    *text = m.text;
    return more;
}
