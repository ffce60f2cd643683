/* Counter CRDT. For each actor, it stores the sum of that actor's increments and the part of the sum that has been
 * deleted. Only the actor updates its sum, so the later sum wins. A deletion records the last increment that it
 * observed.
 *
 * Encoding, sorted by actor: actor, time, time - deleted_time, sum, deleted_sum. */
#include "internal.h"

typedef struct actor_entry {
    uint64_t actor;
    /* Timestamps of the actor's latest increment and of its latest deleted increment. deleted_time <= time. */
    uint64_t time, deleted_time;
    int64_t sum, deleted_sum;
} actor_entry;

/* ZigZag encoding, which gives small negative numbers short varints. */
static uint64_t zigzag_encode(int64_t v) { return ((uint64_t)v << 1) ^ (uint64_t)(v >> 63); }
static int64_t zigzag_decode(uint64_t v) { return (int64_t)(v >> 1) ^ -(int64_t)(v & 1); }

/* Decode the next actor's entry. Returns false, leaving `s` unchanged, at the end or on malformed input. */
static bool next_entry(fc_slice *s, actor_entry *p)
{
    uint64_t age, sum, deleted;
    fc_slice at = *s;
    if (!crdt_get_varint(&at, &p->actor) || !crdt_get_varint(&at, &p->time) || !crdt_get_varint(&at, &age) ||
        age > p->time || !crdt_get_varint(&at, &sum) || !crdt_get_varint(&at, &deleted))
        return false;
    p->deleted_time = p->time - age;
    p->sum = zigzag_decode(sum);
    p->deleted_sum = zigzag_decode(deleted);
    *s = at;
    return true;
}

static bool put_entry(fc_grow *out, actor_entry p)
{
    return crdt_put_varint(out, p.actor) && crdt_put_varint(out, p.time) &&
           crdt_put_varint(out, p.time - p.deleted_time) && crdt_put_varint(out, zigzag_encode(p.sum)) &&
           crdt_put_varint(out, zigzag_encode(p.deleted_sum));
}

static int check(fc_slice body, uint64_t latest)
{
    uint64_t actor = 0;
    for (actor_entry p; body.n; actor = p.actor) {
        if (!next_entry(&body, &p) || p.actor <= actor || p.time == 0)
            return FC_CRDT_EFORMAT;
        if (p.time > latest)
            return FC_CRDT_EFUTURE;
    }
    return 0;
}

/* Mark all of an entry's increments as deleted. */
static actor_entry delete_entry(actor_entry p)
{
    p.deleted_time = p.time;
    p.deleted_sum = p.sum;
    return p;
}

/* Merge two entries of one actor. On equal timestamps the larger sum wins. Valid updates never tie, but replicas must
 * converge even on data from a faulty peer. */
static actor_entry join(actor_entry a, actor_entry b)
{
    if (b.time > a.time || (b.time == a.time && b.sum > a.sum)) {
        a.time = b.time;
        a.sum = b.sum;
    }
    if (b.deleted_time > a.deleted_time || (b.deleted_time == a.deleted_time && b.deleted_sum > a.deleted_sum)) {
        a.deleted_time = b.deleted_time;
        a.deleted_sum = b.deleted_sum;
    }
    return a;
}

/* Return the entry `p`, marked as deleted if the other replica has deleted it and already purged the tombstone. That
 * replica has seen all updates up to the timestamp `horizon`, so it must have deleted any such update that it lacks.
 * `other` is that replica's entry for the same actor, or NULL. */
static actor_entry apply_horizon(actor_entry p, const actor_entry *other, uint64_t horizon)
{
    return p.time <= horizon && (!other || other->time < p.time) ? delete_entry(p) : p;
}

static bool merge(fc_slice a, uint64_t a_horizon, fc_slice b, uint64_t b_horizon, fc_grow *out)
{
    actor_entry x, y;
    bool has_x = next_entry(&a, &x), has_y = next_entry(&b, &y), written = true;
    while (written && (has_x || has_y)) {
        int order = !has_y ? -1 : !has_x ? 1 : x.actor < y.actor ? -1 : x.actor > y.actor;
        if (order == 0)
            written = put_entry(out, join(apply_horizon(x, &y, b_horizon), apply_horizon(y, &x, a_horizon)));
        else
            written = put_entry(out, order < 0 ? apply_horizon(x, NULL, b_horizon) : apply_horizon(y, NULL, a_horizon));
        has_x = order <= 0 ? next_entry(&a, &x) : has_x;
        has_y = order >= 0 ? next_entry(&b, &y) : has_y;
    }
    return written;
}

static uint64_t expires_at(fc_slice body)
{
    for (actor_entry p; next_entry(&body, &p);)
        if (p.deleted_time < p.time)
            return UINT64_MAX;
    return 0;
}

static uint64_t latest(fc_slice body)
{
    uint64_t time = 0;
    for (actor_entry p; next_entry(&body, &p);)
        time = p.time > time ? p.time : time;
    return time;
}

/* Return the counter entry to which the writer stamp.actor adds its next increment.
 *
 * If all of the writer's increments were deleted, return a new entry whose sums are zero. The stored sum may be
 * outdated, because the entry may have been purged and then restored by a delayed message.
 *
 * The new entry's deleted_time is later than all of the writer's previous increments. This preserves a rule that
 * merging relies on: two entries of a writer with the same deleted_time have the same deleted_sum. */
static actor_entry own_entry(fc_slice body, fc_stamp stamp)
{
    for (actor_entry p; next_entry(&body, &p);)
        if (p.actor == stamp.actor && p.deleted_time < p.time)
            return p;
    return (actor_entry){.actor = stamp.actor, .deleted_time = stamp.time - 1};
}

/* Write to `delta` an update that deletes the counter. It marks every known increment as deleted, and gives the
 * deleting writer (stamp.actor) an entry with a sum of zero at stamp.time. */
static bool delete(fc_slice body, fc_stamp stamp, fc_grow *delta)
{
    const actor_entry own = {.actor = stamp.actor, .time = stamp.time, .deleted_time = stamp.time};
    bool written = true, own_written = false;
    for (actor_entry p; written && next_entry(&body, &p);) {
        if (!own_written && p.actor >= own.actor) {
            written = put_entry(delta, own);
            own_written = true;
        }
        if (written && p.actor != own.actor)
            written = put_entry(delta, delete_entry(p));
    }
    return written && (own_written || put_entry(delta, own));
}

const crdt_ops crdt_counter_ops = {check, merge, expires_at, latest, delete};

static __int128 total(fc_slice body)
{
    __int128 sum = 0;
    for (actor_entry p; next_entry(&body, &p);)
        sum += (__int128)p.sum - p.deleted_sum;
    return sum;
}

int fc_counter_add(fc_slice local, fc_stamp stamp, int64_t by, fc_grow *delta)
{
    fc_slice body = body_of(local);
    actor_entry own = own_entry(body, stamp);
    __int128 after = total(body) + by;
    if (after > INT64_MAX || after < INT64_MIN || __builtin_add_overflow(own.sum, by, &own.sum))
        return FC_CRDT_ERANGE;
    own.time = stamp.time;
    size_t begin = delta->len;
    if (crdt_put_kind(delta, FC_CRDT_COUNTER) && put_entry(delta, own))
        return 0;
    delta->len = begin;
    return FC_CRDT_ENOMEM;
}

int64_t fc_counter_read(fc_slice state)
{
    __int128 sum = total(body_of(state));
    return sum > INT64_MAX ? INT64_MAX : sum < INT64_MIN ? INT64_MIN : (int64_t)sum;
}
