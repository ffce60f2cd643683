/* Last-writer-wins register, encoded as timestamp, writer ID, expiry and value. If a tombstone and a value have the
 * same timestamp and writer, the tombstone wins. */
#include "fc/kv/hlc.h"
#include "internal.h"

#define UNTIL_MAX (UINT64_MAX / FC_HLC_MS)
#define DELETED 1u /* Expiry value that marks a tombstone. */

typedef struct content {
    uint64_t time, actor;
    uint64_t until_ms; /* Expiry in Unix milliseconds, or 0 for none. */
    fc_slice value;
} content;

static bool read_content(fc_slice body, content *c)
{
    bool valid =
        crdt_get_varint(&body, &c->time) && crdt_get_varint(&body, &c->actor) && crdt_get_varint(&body, &c->until_ms);
    c->value = body;
    return valid;
}

static bool write_content(content c, fc_grow *out)
{
    return crdt_put_varint(out, c.time) && crdt_put_varint(out, c.actor) && crdt_put_varint(out, c.until_ms) &&
           fc_grow_add(out, c.value.p, c.value.n);
}

static int check(fc_slice body, uint64_t latest)
{
    content c;
    if (!read_content(body, &c) || !c.time || !c.actor || c.until_ms > UNTIL_MAX)
        return FC_CRDT_EFORMAT;
    if (c.until_ms == DELETED && c.value.n > 0)
        return FC_CRDT_EFORMAT;
    return c.time > latest ? FC_CRDT_EFUTURE : 0;
}

/* Order two writes so that the greater wins: by time, then by writer. The remaining rules break ties alike on all
 * replicas, in favour of a tombstone. */
static int compare(const content *a, const content *b)
{
    if (a->time != b->time)
        return a->time < b->time ? -1 : 1;
    if (a->actor != b->actor)
        return a->actor < b->actor ? -1 : 1;
    if (a->until_ms != b->until_ms) {
        if (a->until_ms == DELETED)
            return 1;
        if (b->until_ms == DELETED)
            return -1;
        return a->until_ms < b->until_ms ? -1 : 1;
    }
    return fc_slice_compare(a->value, b->value);
}

/* Return the value `c`, or a tombstone if the other replica has deleted it and already purged its own tombstone. That
 * replica has seen all updates up to the timestamp `horizon`, so it must have deleted any such update that it lacks.
 * `other` is that replica's value, or NULL. */
static content apply_horizon(content c, const content *other, uint64_t horizon)
{
    if (c.time <= horizon && (!other || other->time < c.time))
        return (content){c.time, c.actor, DELETED, {0}};
    return c;
}

/* Write the later of two registers to `out`, or a tombstone if the other replica must have deleted it
 * (apply_horizon). */
static bool merge(fc_slice a, uint64_t a_horizon, fc_slice b, uint64_t b_horizon, fc_grow *out)
{
    content from_a, from_b;
    bool has_a = read_content(a, &from_a);
    bool has_b = read_content(b, &from_b);
    bool b_wins = !has_a || (has_b && compare(&from_a, &from_b) < 0);
    if (b_wins)
        return write_content(apply_horizon(from_b, has_a ? &from_a : NULL, a_horizon), out);
    return write_content(apply_horizon(from_a, has_b ? &from_b : NULL, b_horizon), out);
}

static uint64_t expires_at(fc_slice body)
{
    content c;
    if (!read_content(body, &c) || c.until_ms == DELETED)
        return 0;
    return c.until_ms ? c.until_ms * FC_HLC_MS : UINT64_MAX;
}

static uint64_t latest(fc_slice body)
{
    content c;
    read_content(body, &c);
    return c.time;
}

static bool delete(fc_slice body, fc_stamp stamp, fc_grow *delta)
{
    return write_content((content){stamp.time, stamp.actor, DELETED, {0}}, delta);
}

const crdt_ops crdt_register_ops = {check, merge, expires_at, latest, delete};

int fc_register_write(fc_stamp stamp, fc_slice value, uint64_t until_ms, fc_grow *delta)
{
    size_t begin = delta->len;
    uint64_t stored_until_ms = until_ms < UNTIL_MAX ? until_ms : 0; /* A time that far away is stored as no expiry. */
    const content c = {stamp.time, stamp.actor, stored_until_ms, value};
    if (crdt_put_kind(delta, FC_CRDT_REGISTER) && write_content(c, delta))
        return 0;
    delta->len = begin;
    return FC_CRDT_ENOMEM;
}

bool fc_register_read(fc_slice state, uint64_t now_ms, fc_slice *value, uint64_t *until_ms)
{
    content c;
    if (!fc_crdt_exists(state, now_ms) || !read_content(body_of(state), &c))
        return false;
    *value = c.value;
    *until_ms = c.until_ms;
    return true;
}
