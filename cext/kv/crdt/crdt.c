/* Encoding helpers, and operations that dispatch on the CRDT kind. */
#include "fc/base/varint.h"
#include "fc/kv/hlc.h"
#include "internal.h"

static const crdt_ops *const OPS[] = {
    [FC_CRDT_REGISTER] = &crdt_register_ops,
    [FC_CRDT_SIBLINGS] = &crdt_members_ops,
    [FC_CRDT_SET] = &crdt_members_ops,
    [FC_CRDT_COUNTER] = &crdt_counter_ops,
};

static const crdt_ops *ops_of(fc_slice state) { return OPS[(uint8_t)state.p[0]]; }

bool crdt_get_varint(fc_slice *s, uint64_t *v)
{
    if (s->n == 0)
        return false;
    const char *end = s->p + s->n;
    const char *p = fc_get_varint(s->p, end, v);
    if (p == NULL)
        return false;
    bool is_padded = p - s->p > 1 && p[-1] == 0; /* Equal states must have equal encodings. */
    if (is_padded)
        return false;
    *s = (fc_slice){p, (size_t)(end - p)};
    return true;
}

bool crdt_get_bytes(fc_slice *s, uint64_t n, fc_slice *bytes)
{
    if (n > s->n)
        return false;
    *bytes = (fc_slice){s->p, n};
    *s = (fc_slice){s->p + n, s->n - n};
    return true;
}

bool crdt_put_kind(fc_grow *out, fc_crdt_kind kind) { return fc_grow_add(out, &(char){(char)kind}, 1); }

bool crdt_put_varint(fc_grow *out, uint64_t v)
{
    char text[FC_VARINT64_MAX];
    return fc_grow_add(out, text, (size_t)(fc_put_varint(text, v) - text));
}

const char *fc_crdt_kind_name(fc_crdt_kind kind)
{
    static const char *const NAMES[] = {[FC_CRDT_REGISTER] = "register",
                                        [FC_CRDT_SIBLINGS] = "siblings",
                                        [FC_CRDT_SET] = "set",
                                        [FC_CRDT_COUNTER] = "counter"};
    return NAMES[kind];
}

int fc_crdt_check(fc_slice state, fc_crdt_kind kind, uint64_t latest)
{
    /* A state is one byte for its kind, followed by a body that is not empty. */
    if (state.n < 2 || state.p[0] < FC_CRDT_REGISTER || state.p[0] > FC_CRDT_COUNTER)
        return FC_CRDT_EFORMAT;
    if (state.p[0] != (char)kind)
        return FC_CRDT_EKIND;
    return ops_of(state)->check(body_of(state), latest);
}

/* Append the merge of two states, whose first byte is their kind, to `out`. An empty state is an absent key. Returns 0,
 * or an FC_CRDT_E* code with `out` unchanged. */
int fc_crdt_merge(fc_crdt_side a, fc_crdt_side b, fc_grow *out)
{
    if (a.state.n == 0 && b.state.n == 0)
        return 0;
    if (a.state.n && b.state.n && a.state.p[0] != b.state.p[0])
        return FC_CRDT_EKIND;
    fc_slice present = a.state.n ? a.state : b.state;
    size_t begin = out->len;
    if (crdt_put_kind(out, (fc_crdt_kind)present.p[0]) &&
        ops_of(present)->merge(body_of(a.state), a.horizon, body_of(b.state), b.horizon, out))
        return 0;
    out->len = begin;
    return FC_CRDT_ENOMEM;
}

bool fc_crdt_exists(fc_slice state, uint64_t now_ms)
{
    return state.n && ops_of(state)->expires_at(body_of(state)) > now_ms * FC_HLC_MS;
}

bool fc_crdt_purgeable(fc_slice state, uint64_t horizon)
{
    if (state.n == 0)
        return false;
    const crdt_ops *ops = ops_of(state);
    return ops->expires_at(body_of(state)) <= horizon && ops->latest(body_of(state)) <= horizon;
}

uint64_t fc_crdt_latest(fc_slice state) { return state.n ? ops_of(state)->latest(body_of(state)) : 0; }

int fc_crdt_delete(fc_slice local, fc_crdt_kind kind, fc_stamp stamp, fc_grow *delta)
{
    size_t begin = delta->len;
    if (crdt_put_kind(delta, kind) && OPS[kind]->delete(body_of(local), stamp, delta))
        return 0;
    delta->len = begin;
    return FC_CRDT_ENOMEM;
}
