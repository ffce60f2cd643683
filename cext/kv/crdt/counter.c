/* Counters: for each actor the sum of all he ever added, and how much of it has been deleted. Only he changes the
 * first, so the later one is right; deletions say up to which of his changes they had seen. As bytes, by actor: actor,
 * time, time - gone_time, sum, gone_sum. */
#include "internal.h"

typedef struct part {
    uint64_t actor;
    uint64_t time, gone_time; /* gone_time <= time */
    int64_t sum, gone_sum;
} part;

/* Small numbers of either sign become small ones. */
static uint64_t fold(int64_t v) { return ((uint64_t)v << 1) ^ (uint64_t)(v >> 63); }
static int64_t unfold(uint64_t v) { return (int64_t)(v >> 1) ^ -(int64_t)(v & 1); }

/* False: that was the last, or it is malformed and `s` still there. */
static bool next_part(fc_slice *s, part *p)
{
    uint64_t age, sum, gone;
    fc_slice at = *s;
    if (!get_number(&at, &p->actor) || !get_number(&at, &p->time) || !get_number(&at, &age) || age > p->time ||
        !get_number(&at, &sum) || !get_number(&at, &gone))
        return false;
    p->gone_time = p->time - age;
    p->sum = unfold(sum);
    p->gone_sum = unfold(gone);
    *s = at;
    return true;
}

static bool put_part(fc_grow *out, part p)
{
    return put_number(out, p.actor) && put_number(out, p.time) && put_number(out, p.time - p.gone_time) &&
           put_number(out, fold(p.sum)) && put_number(out, fold(p.gone_sum));
}

static int check(fc_slice body, uint64_t latest)
{
    uint64_t actor = 0;
    for (part p; body.n; actor = p.actor) {
        if (!next_part(&body, &p) || p.actor <= actor || p.time == 0)
            return FC_CRDT_EFORMAT;
        if (p.time > latest)
            return FC_CRDT_EFUTURE;
    }
    return 0;
}

/* All of it that this state knows. */
static part delete_part(part p)
{
    p.gone_time = p.time;
    p.gone_sum = p.sum;
    return p;
}

/* Of equal times the greater number: no two changes make such states, but what a broken peer sends must not keep
 * replicas apart for ever. */
static part join(part a, part b)
{
    if (b.time > a.time || (b.time == a.time && b.sum > a.sum)) {
        a.time = b.time;
        a.sum = b.sum;
    }
    if (b.gone_time > a.gone_time || (b.gone_time == a.gone_time && b.gone_sum > a.gone_sum)) {
        a.gone_time = b.gone_time;
        a.gone_sum = b.gone_sum;
    }
    return a;
}

/* A side's horizon speaks for what is newer than what it has: it had that, and forgot it. What it has then came back by
 * an old message. NULL: it has nothing of this actor. */
static part seen_by(part p, const part *other, uint64_t horizon)
{
    return p.time <= horizon && (!other || other->time < p.time) ? delete_part(p) : p;
}

static bool merge(fc_slice a, uint64_t a_horizon, fc_slice b, uint64_t b_horizon, fc_grow *out)
{
    part x, y;
    bool has_x = next_part(&a, &x), has_y = next_part(&b, &y), written = true;
    while (written && (has_x || has_y)) {
        int order = !has_y ? -1 : !has_x ? 1 : x.actor < y.actor ? -1 : x.actor > y.actor;
        if (order == 0)
            written = put_part(out, join(seen_by(x, &y, b_horizon), seen_by(y, &x, a_horizon)));
        else
            written = put_part(out, order < 0 ? seen_by(x, NULL, b_horizon) : seen_by(y, NULL, a_horizon));
        has_x = order <= 0 ? next_part(&a, &x) : has_x;
        has_y = order >= 0 ? next_part(&b, &y) : has_y;
    }
    return written;
}

static uint64_t over(fc_slice body)
{
    for (part p; next_part(&body, &p);)
        if (p.gone_time < p.time)
            return UINT64_MAX;
    return 0;
}

static uint64_t latest(fc_slice body)
{
    uint64_t time = 0;
    for (part p; next_part(&body, &p);)
        time = p.time > time ? p.time : time;
    return time;
}

/* The actor's part as it is. Of one that is all gone a new one begins: the old may have been forgotten and have come
 * back by an old message, and then its sum is not the last. No two parts have the same gone_time and another gone_sum:
 * between a change and the next after its deletion is the deletion's time, and who deletes leaves no sum. */
static part own_part(fc_slice body, fc_stamp stamp)
{
    for (part p; next_part(&body, &p);)
        if (p.actor == stamp.actor && p.gone_time < p.time)
            return p;
    return (part){.actor = stamp.actor, .gone_time = stamp.time - 1};
}

/* Who deletes begins again, at the time of the deletion. */
static bool delete(fc_slice body, fc_stamp stamp, fc_grow *delta)
{
    const part own = {.actor = stamp.actor, .time = stamp.time, .gone_time = stamp.time};
    bool written = true, own_written = false;
    for (part p; written && next_part(&body, &p);) {
        if (!own_written && p.actor >= own.actor) {
            written = put_part(delta, own);
            own_written = true;
        }
        if (written && p.actor != own.actor)
            written = put_part(delta, delete_part(p));
    }
    return written && (own_written || put_part(delta, own));
}

const crdt_ops counter_ops = {check, merge, over, latest, delete};

static __int128 total(fc_slice body)
{
    __int128 sum = 0;
    for (part p; next_part(&body, &p);)
        sum += (__int128)p.sum - p.gone_sum;
    return sum;
}

int fc_counter_add(fc_slice mine, fc_stamp stamp, int64_t by, fc_grow *delta)
{
    fc_slice body = body_of(mine);
    part own = own_part(body, stamp);
    __int128 after = total(body) + by;
    if (after > INT64_MAX || after < INT64_MIN || __builtin_add_overflow(own.sum, by, &own.sum))
        return FC_CRDT_ERANGE;
    own.time = stamp.time;
    size_t begin = delta->len;
    if (put_kind(delta, FC_CRDT_COUNTER) && put_part(delta, own))
        return 0;
    delta->len = begin;
    return FC_CRDT_ENOMEM;
}

int64_t fc_counter_read(fc_slice state)
{
    __int128 sum = total(body_of(state));
    return sum > INT64_MAX ? INT64_MAX : sum < INT64_MIN ? INT64_MIN : (int64_t)sum;
}
