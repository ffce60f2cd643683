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
static bool next_entry(fc_slice *s, actor_entry *entry)
{
    /* The time of the deletion is stored as its distance (`age`) from the entry's time, which makes a shorter
     * varint. */
    uint64_t age, sum, deleted;
    fc_slice at = *s;
    bool complete = crdt_get_varint(&at, &entry->actor) && crdt_get_varint(&at, &entry->time) &&
                    crdt_get_varint(&at, &age) && crdt_get_varint(&at, &sum) && crdt_get_varint(&at, &deleted);
    if (!complete || age > entry->time)
        return false;
    entry->deleted_time = entry->time - age;
    entry->sum = zigzag_decode(sum);
    entry->deleted_sum = zigzag_decode(deleted);
    *s = at;
    return true;
}

static bool put_entry(fc_grow *out, actor_entry entry)
{
    return crdt_put_varint(out, entry.actor) && crdt_put_varint(out, entry.time) &&
           crdt_put_varint(out, entry.time - entry.deleted_time) && crdt_put_varint(out, zigzag_encode(entry.sum)) &&
           crdt_put_varint(out, zigzag_encode(entry.deleted_sum));
}

/* Validate a counter's encoding: its actors must ascend, and no time may exceed `latest_allowed`. Returns 0 or an
 * FC_CRDT_E* code. */
static int check(fc_slice body, uint64_t latest_allowed)
{
    uint64_t previous_actor = 0;
    while (body.n > 0) {
        actor_entry entry;
        if (!next_entry(&body, &entry) || entry.actor <= previous_actor || entry.time == 0)
            return FC_CRDT_EFORMAT;
        if (entry.time > latest_allowed)
            return FC_CRDT_EFUTURE;
        previous_actor = entry.actor;
    }
    return 0;
}

/* Mark all of an entry's increments as deleted. */
static actor_entry delete_entry(actor_entry entry)
{
    entry.deleted_time = entry.time;
    entry.deleted_sum = entry.sum;
    return entry;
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
static actor_entry apply_horizon(actor_entry entry, const actor_entry *other, uint64_t horizon)
{
    bool other_lacks_it = other == NULL || other->time < entry.time;
    return entry.time <= horizon && other_lacks_it ? delete_entry(entry) : entry;
}

/* Merge two counters, whose entries are sorted by actor, into `out`. Returns false if the result does not fit. */
static bool merge(fc_slice a, uint64_t a_horizon, fc_slice b, uint64_t b_horizon, fc_grow *out)
{
    actor_entry from_a, from_b;
    bool has_a = next_entry(&a, &from_a);
    bool has_b = next_entry(&b, &from_b);
    while (has_a || has_b) {
        actor_entry merged;
        if (!has_b || (has_a && from_a.actor < from_b.actor)) {
            merged = apply_horizon(from_a, NULL, b_horizon);
            has_a = next_entry(&a, &from_a);
        } else if (!has_a || from_b.actor < from_a.actor) {
            merged = apply_horizon(from_b, NULL, a_horizon);
            has_b = next_entry(&b, &from_b);
        } else {
            merged = join(apply_horizon(from_a, &from_b, b_horizon), apply_horizon(from_b, &from_a, a_horizon));
            has_a = next_entry(&a, &from_a);
            has_b = next_entry(&b, &from_b);
        }
        if (!put_entry(out, merged))
            return false;
    }
    return true;
}

static uint64_t expires_at(fc_slice body)
{
    for (actor_entry entry; next_entry(&body, &entry);)
        if (entry.deleted_time < entry.time)
            return UINT64_MAX;
    return 0;
}

static uint64_t latest(fc_slice body)
{
    uint64_t time = 0;
    for (actor_entry entry; next_entry(&body, &entry);)
        time = entry.time > time ? entry.time : time;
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
    for (actor_entry entry; next_entry(&body, &entry);)
        if (entry.actor == stamp.actor && entry.deleted_time < entry.time)
            return entry;
    return (actor_entry){.actor = stamp.actor, .deleted_time = stamp.time - 1};
}

/* Write to `delta` an update that deletes the counter. It marks every known increment as deleted, and gives the
 * deleting writer (stamp.actor) an entry with a sum of zero at stamp.time. */
static bool delete(fc_slice body, fc_stamp stamp, fc_grow *delta)
{
    const actor_entry own = {.actor = stamp.actor, .time = stamp.time, .deleted_time = stamp.time};
    /* Entries are sorted by actor, so the writer's own is inserted at its place, and replaces its earlier one. */
    bool own_written = false;
    for (actor_entry entry; next_entry(&body, &entry);) {
        if (!own_written && entry.actor >= own.actor) {
            if (!put_entry(delta, own))
                return false;
            own_written = true;
        }
        if (entry.actor != own.actor && !put_entry(delta, delete_entry(entry)))
            return false;
    }
    return own_written || put_entry(delta, own);
}

const crdt_ops crdt_counter_ops = {check, merge, expires_at, latest, delete};

static __int128 total(fc_slice body)
{
    __int128 sum = 0;
    for (actor_entry entry; next_entry(&body, &entry);)
        sum += (__int128)entry.sum - entry.deleted_sum;
    return sum;
}

/* Write to `delta` the actor's entry with `increment` added. Returns FC_CRDT_ERANGE if the counter or the actor's own
 * sum would overflow. */
int fc_counter_add(fc_slice local, fc_stamp stamp, int64_t increment, fc_grow *delta)
{
    fc_slice body = body_of(local);
    actor_entry own = own_entry(body, stamp);
    __int128 new_total = total(body) + increment;
    if (new_total > INT64_MAX || new_total < INT64_MIN)
        return FC_CRDT_ERANGE;
    if (__builtin_add_overflow(own.sum, increment, &own.sum))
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
    if (sum > INT64_MAX)
        return INT64_MAX;
    if (sum < INT64_MIN)
        return INT64_MIN;
    return (int64_t)sum;
}
