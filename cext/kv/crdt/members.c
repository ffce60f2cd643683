/* Validation, merging and iteration for the set and siblings CRDTs. */
#include "members.h"

/* Read the next dot of a member. Returns false at the end of the list, and on truncated input, which also sets s->p to
 * NULL. */
bool crdt_next_dot(fc_slice *s, fc_stamp *dot)
{
    if (crdt_get_varint(s, &dot->actor)) {
        if (dot->actor == 0) /* This is the end of the list. */
            return false;
        if (crdt_get_varint(s, &dot->time))
            return true;
    }
    *s = (fc_slice){0};
    return false;
}

static int compare_dots(fc_stamp a, fc_stamp b)
{
    if (a.actor != b.actor)
        return a.actor < b.actor ? -1 : 1;
    if (a.time != b.time)
        return a.time < b.time ? -1 : 1;
    return 0;
}

/* Decode the next member, and advance `s` past its list of dots. Returns false at the end. */
bool crdt_next_member(fc_slice *s, member *m)
{
    uint64_t length;
    *m = (member){0};
    if (!crdt_get_varint(s, &length) || !crdt_get_bytes(s, length, &m->text))
        return false;
    m->dots = *s;
    for (fc_stamp dot; crdt_next_dot(s, &dot);) /* Skip the dots. */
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

/* Read a member into `text`. Returns whether it has at least one dot, and all its dots are sorted and in `known`. */
static bool validate_member(fc_slice *s, const context *known, fc_slice *text)
{
    uint64_t length;
    if (!crdt_get_varint(s, &length) || !crdt_get_bytes(s, length, text))
        return false;
    fc_stamp last = {0};
    for (fc_stamp dot; crdt_next_dot(s, &dot);) {
        if (compare_dots(last, dot) >= 0 || !crdt_context_contains(known, dot))
            return false;
        last = dot;
    }
    bool is_complete = s->p != NULL; /* crdt_next_dot clears `s` if the input is truncated. */
    bool has_dots = last.actor != 0;
    return is_complete && has_dots;
}

/* Validate a state: no time in its context may exceed `latest_allowed`, and its members must be valid and ascend.
 * Returns 0 or an FC_CRDT_E* code. */
static int check(fc_slice body, uint64_t latest_allowed)
{
    context known = crdt_context_read(&body);
    int error = known.error;
    if (!error && crdt_context_latest(&known) > latest_allowed)
        error = FC_CRDT_EFUTURE;
    fc_slice previous = {0};
    for (bool first = true; !error && body.n; first = false) {
        fc_slice text = {0};
        if (!validate_member(&body, &known, &text))
            error = FC_CRDT_EFORMAT;
        else if (!first && fc_slice_compare(previous, text) >= 0)
            error = FC_CRDT_EFORMAT;
        previous = text;
    }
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

/* Return whether the state `to` has never seen the update `dot`. If it has seen a dot that it lacks, it removed it. */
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
    size_t dots_begin = out->len;
    fc_stamp a_dot, b_dot;
    bool has_a = crdt_next_dot(&a_dots, &a_dot);
    bool has_b = crdt_next_dot(&b_dots, &b_dot);
    bool written = true;
    /* Merge the two sorted lists. A dot that only one side has survives if it is new to the other side. Otherwise that
     * side has seen it and removed it. */
    while (written && (has_a || has_b)) {
        if (!has_b || (has_a && compare_dots(a_dot, b_dot) < 0)) {
            if (is_new(b, a_dot))
                written = crdt_put_dot(out, a_dot);
            has_a = crdt_next_dot(&a_dots, &a_dot);
        } else if (!has_a || compare_dots(b_dot, a_dot) < 0) {
            if (is_new(a, b_dot))
                written = crdt_put_dot(out, b_dot);
            has_b = crdt_next_dot(&b_dots, &b_dot);
        } else {
            written = crdt_put_dot(out, a_dot);
            has_a = crdt_next_dot(&a_dots, &a_dot);
            has_b = crdt_next_dot(&b_dots, &b_dot);
        }
    }
    if (out->len > dots_begin)
        return written && crdt_put_end(out);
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

/* Compare the current members of two sides, of which at least one has more. An exhausted side sorts last. */
static int compare_members(const side *a, const side *b)
{
    if (!b->more)
        return -1;
    if (!a->more)
        return 1;
    return fc_slice_compare(a->at.text, b->at.text);
}

/* Merge two states into `out`: first their contexts, and then their sorted members. Returns false if the result does
 * not fit. */
static bool merge(fc_slice a_body, uint64_t a_horizon, fc_slice b_body, uint64_t b_horizon, fc_grow *out)
{
    side a, b;
    side_begin(&a, a_body, a_horizon);
    side_begin(&b, b_body, b_horizon);
    bool written = merge_contexts(&a, &b, out);
    while (written && (a.more || b.more)) {
        int order = compare_members(&a, &b);
        bool in_a = order <= 0;
        bool in_b = order >= 0;
        fc_slice a_dots = in_a ? a.at.dots : (fc_slice){0};
        fc_slice b_dots = in_b ? b.at.dots : (fc_slice){0};
        fc_slice text = in_a ? a.at.text : b.at.text;
        written = merge_member(&a, a_dots, &b, b_dots, text, out);
        if (in_a)
            a.more = crdt_next_member(&a.rest, &a.at);
        if (in_b)
            b.more = crdt_next_member(&b.rest, &b.at);
    }
    crdt_context_free(&a.known);
    crdt_context_free(&b.known);
    return written;
}

fc_slice crdt_split_context(fc_slice *body)
{
    const char *begin = body->p;
    uint64_t actor, from, length;
    while (crdt_get_varint(body, &actor) && actor != 0) {
        crdt_get_varint(body, &from);
        crdt_get_varint(body, &length);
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
    if (!seen->error)
        seen->error = local.error;
    crdt_context_add(seen, (dot_range){stamp.actor, crdt_context_latest_of(&local, stamp.actor), stamp.time});
    crdt_context_free(&local);
}

/* Write an update without members whose context covers all that `body` has seen, so that a merge removes those
 * members. */
static bool delete(fc_slice body, fc_stamp stamp, fc_grow *delta)
{
    context seen = crdt_context_read(&body);
    /* Extend the deleting actor's own range up to the time of this update. */
    crdt_context_add(&seen, (dot_range){stamp.actor, crdt_context_latest_of(&seen, stamp.actor), stamp.time});
    crdt_context_normalize(&seen);
    bool written = crdt_context_write(&seen, delta);
    crdt_context_free(&seen);
    return written;
}

const crdt_ops crdt_members_ops = {check, merge, expires_at, latest, delete};

/* Store the next member in *text, and return false at the end. *at is a byte offset into `state`, which starts at 0. */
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
