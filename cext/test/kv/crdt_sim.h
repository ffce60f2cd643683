/* Simulated CRDT replicas on a network that drops, duplicates, reorders and delays messages. A reference model tracks
 * the operations that each replica has observed. */
#pragma once

#include "fc/base/hash.h"
#include "fc/kv/crdt.h"
#include "fc/kv/hashtree.h"
#include "fc/kv/hlc.h"
#include "fc/kv/horizon.h"
#include "test/support/check.h"

#define REPLICAS 5u
#define KEYS 8u  /* Two keys per CRDT kind. */
#define OPS 512u /* Maximum operations per key. */
#define MESSAGES 200u
#define AHEAD_MS 10u
#define STATE_MAX (1u << 16)

static const fc_slice WORDS[] = {{"x", 1}, {"yy", 2}, {"", 0}, {"zebra", 5}};

/* Bit set of the operations on a key that have been observed, directly or transitively. */
typedef struct op_set {
    uint64_t bits[OPS / 64];
} op_set;

typedef enum op_kind { WRITE, ADD, REMOVE, DELETE, COUNT } op_kind;

typedef struct op {
    op_kind kind;
    uint32_t word; /* Index into WORDS of the value or member. */
    int64_t by;
    uint64_t until_ms; /* Expiry of a register write. */
    fc_stamp stamp;
    op_set seen; /* Operations that the writer had observed. */
} op;

static op ops[KEYS][OPS];
static uint32_t ops_len[KEYS];

typedef struct value {
    char *p;
    size_t n;
    op_set observed;
} value;

typedef struct replica {
    value values[KEYS];
    fc_horizon horizon;
    fc_hlc clock;
    fc_hash_tree *tree;
    uint64_t actor;
    int32_t skew_ms;
    /* Persisted state. */
    value saved[KEYS];
    uint64_t saved_horizon;
} replica;

typedef struct message {
    uint64_t to, from;
    value values[KEYS];
    uint32_t key; /* Key of a delta, or KEYS for a full anti-entropy response. */
    uint64_t time, low, horizon;
    uint64_t arrives_ms;
} message;

static replica replicas[REPLICAS];
static uint64_t replicas_len, rng, wall_ms, next_actor;
static message messages[MESSAGES];
static uint32_t messages_len;

static uint64_t pick(uint64_t n) { return fc_hash_next(&rng) % n; }
static fc_crdt_kind kind_of(uint32_t key) { return FC_CRDT_REGISTER + key % 4; }
static fc_slice key_name(uint32_t key) { return (fc_slice){&"ABCDEFGH"[key], 1}; }
static fc_slice state_of(const value *v) { return (fc_slice){v->p, v->n}; }
static uint64_t now_of(const replica *r) { return wall_ms + (uint64_t)r->skew_ms; }

static bool has(const op_set *h, uint32_t i) { return h->bits[i / 64] >> (i % 64) & 1; }
static void op_set_union(op_set *h, const op_set *more)
{
    for (uint32_t i = 0; i < OPS / 64; i++)
        h->bits[i] |= more->bits[i];
}

static value copy_value(const value *v)
{
    value copy = *v;
    copy.p = malloc(v->n + 1);
    if (v->n)
        memcpy(copy.p, v->p, v->n);
    return copy;
}

static void copy_all(value *to, const value *from)
{
    for (uint32_t key = 0; key < KEYS; key++) {
        free(to[key].p);
        to[key] = copy_value(&from[key]);
    }
}

static void free_all(value *values)
{
    for (uint32_t key = 0; key < KEYS; key++)
        free(values[key].p);
    memset(values, 0, KEYS * sizeof *values);
}

/* --- replicas ----------------------------------------------------------------------------------------------------- */

/* Store a key's state, taking ownership of `p`. */
static void put(replica *r, uint32_t key, char *p, size_t n)
{
    value *v = &r->values[key];
    if (fc_crdt_purgeable((fc_slice){p, n}, r->horizon.horizon))
        n = 0;
    fc_hash_tree_change(r->tree, key_name(key), state_of(v), (fc_slice){p, n});
    free(v->p);
    v->p = p;
    v->n = n;
}

static void merge_value(replica *r, uint32_t key, const value *remote, uint64_t horizon)
{
    value *v = &r->values[key];
    fc_grow next;
    fc_grow_init(&next, STATE_MAX);
    if (remote->n)
        CHECK(fc_crdt_check(state_of(remote), kind_of(key), fc_hlc_latest(&r->clock, now_of(r))) == 0);
    CHECK(fc_crdt_merge((fc_crdt_side){state_of(v), r->horizon.horizon}, (fc_crdt_side){state_of(remote), horizon},
                        &next) == 0);
    op_set_union(&v->observed, &remote->observed);
    put(r, key, next.p, next.len);
}

/* Check that the replica has every update up to its horizon that any replica has. */
static void check_horizon(const replica *r)
{
    for (uint32_t key = 0; key < KEYS; key++) {
        op_set all = {{0}};
        for (uint64_t i = 0; i < replicas_len; i++)
            op_set_union(&all, &replicas[i].values[key].observed);
        for (uint32_t i = 0; i < ops_len[key]; i++)
            CHECK(!has(&all, i) || ops[key][i].stamp.time > r->horizon.horizon || has(&r->values[key].observed, i));
    }
}

static void purge(replica *r)
{
    fc_horizon_of(&r->horizon, r->clock.last);
    check_horizon(r);
    for (uint32_t key = 0; key < KEYS; key++) {
        value copy = copy_value(&r->values[key]);
        put(r, key, copy.p, copy.n);
    }
}

static message sync_response(replica *r, uint64_t to)
{
    message m = {.to = to, .from = (uint64_t)(r - replicas), .key = KEYS};
    m.time = fc_hlc_next(&r->clock, now_of(r), 1);
    m.low = fc_horizon_low(&r->horizon, m.time);
    m.horizon = r->horizon.horizon;
    copy_all(m.values, r->values);
    return m;
}

static void receive(const message *m)
{
    replica *r = &replicas[m->to];
    CHECK(fc_hlc_observe(&r->clock, now_of(r), m->time) == 0);
    for (uint32_t key = 0; key < KEYS; key++)
        if (m->key == KEYS || m->key == key)
            merge_value(r, key, &m->values[key], m->horizon);
    if (m->key < KEYS)
        return;
    fc_horizon_synced(&r->horizon, m->from + 1, m->time, m->low);
    purge(r);
}

static void exchange(uint64_t from, uint64_t to)
{
    message m = sync_response(&replicas[from], to);
    receive(&m);
    free_all(m.values);
}

static void save(replica *r)
{
    copy_all(r->saved, r->values);
    r->saved_horizon = r->horizon.horizon;
}

static void start(replica *r)
{
    uint64_t ids[REPLICAS];
    uint32_t n = 0;
    for (uint64_t i = 0; i < replicas_len; i++)
        if (&replicas[i] != r)
            ids[n++] = i + 1;
    r->clock = (fc_hlc){.ahead_ms = AHEAD_MS};
    r->actor = ++next_actor;
    fc_horizon_init(&r->horizon, r->saved_horizon);
    fc_horizon_set_peers(&r->horizon, ids, n);
    fc_hash_tree_free(r->tree);
    r->tree = fc_hash_tree_new(2, (fc_hash_key){1, 2});
    free_all(r->values);
    /* Assign the saved state; a merge would treat it as deleted by the horizon. */
    for (uint32_t key = 0; key < KEYS; key++) {
        value copy = copy_value(&r->saved[key]);
        put(r, key, copy.p, copy.n);
        r->values[key].observed = copy.observed;
    }
}

/* Restart a replica from its saved state. Its acknowledged writes are first persisted on another replica. */
static void restart(uint64_t i)
{
    uint64_t other = (i + 1 + pick(replicas_len - 1)) % replicas_len;
    exchange(i, other);
    save(&replicas[other]);
    wall_ms += 2 * AHEAD_MS + 1;
    start(&replicas[i]);
}

/* --- the network -------------------------------------------------------------------------------------------------- */

static void send_message(message m)
{
    m.arrives_ms = wall_ms + pick(pick(8) ? 20 : 1000);
    if (pick(5) == 0 || messages_len == MESSAGES)
        free_all(m.values);
    else
        messages[messages_len++] = m;
}

/* Deliver a random message if it is due, and sometimes schedule a duplicate. */
static void deliver_one(void)
{
    uint32_t i = messages_len ? (uint32_t)pick(messages_len) : 0;
    if (i == messages_len || messages[i].arrives_ms > wall_ms)
        return;
    receive(&messages[i]);
    if (pick(8) == 0) {
        messages[i].arrives_ms = wall_ms + pick(1000);
        return;
    }
    free_all(messages[i].values);
    messages[i] = messages[--messages_len];
}

/* --- changes ------------------------------------------------------------------------------------------------------ */

/* Causal context from an earlier client read, possibly on another replica. */
static struct {
    char text[4096];
    size_t n;
    op_set observed;
} read_before[KEYS];

static void read_siblings(const replica *r, uint32_t key)
{
    fc_slice seen = fc_siblings_context(state_of(&r->values[key]));
    CHECK(seen.n <= sizeof read_before[key].text);
    if (seen.n)
        memcpy(read_before[key].text, seen.p, seen.n);
    read_before[key].n = seen.n;
    read_before[key].observed = r->values[key].observed;
}

static int write_siblings(replica *r, uint32_t key, op *o, fc_slice local, fc_grow *delta)
{
    fc_slice seen = {read_before[key].text, read_before[key].n};
    CHECK(fc_hlc_observe(&r->clock, now_of(r), fc_siblings_latest(seen)) == 0);
    o->seen = read_before[key].observed;
    o->stamp.time = fc_hlc_next(&r->clock, now_of(r), 1);
    if (o->kind == DELETE)
        return fc_siblings_delete(local, seen, o->stamp, delta);
    return fc_siblings_write(local, seen, o->stamp, WORDS[o->word], 100, delta);
}

static int make_delta(replica *r, uint32_t key, op *o, fc_grow *delta)
{
    fc_slice local = state_of(&r->values[key]);
    fc_crdt_kind kind = kind_of(key);
    if (kind == FC_CRDT_SIBLINGS)
        return write_siblings(r, key, o, local, delta);
    o->stamp.time = fc_hlc_next(&r->clock, now_of(r), 1);
    if (o->kind == DELETE)
        return fc_crdt_delete(local, kind, o->stamp, delta);
    if (kind == FC_CRDT_REGISTER)
        return fc_register_write(o->stamp, WORDS[o->word], o->until_ms, delta);
    if (kind == FC_CRDT_COUNTER)
        return fc_counter_add(local, o->stamp, o->by, delta);
    return (o->kind == REMOVE ? fc_set_remove : fc_set_add)(local, o->stamp, &WORDS[o->word], 1, delta);
}

static void change(replica *r, uint32_t key)
{
    static const op_kind KINDS[][3] = {
        {WRITE, WRITE, WRITE}, {WRITE, WRITE, WRITE}, {ADD, ADD, REMOVE}, {COUNT, COUNT, COUNT}};
    if (ops_len[key] == OPS)
        return;
    uint32_t number = ops_len[key]++;
    op *o = &ops[key][number];
    *o = (op){.kind = pick(6) ? KINDS[key % 4][pick(3)] : DELETE,
              .word = (uint32_t)pick(FC_ARRAY_LEN(WORDS)),
              .by = (int64_t)pick(100) - 30,
              .until_ms = pick(3) ? 0 : wall_ms + (pick(2) ? pick(100) : 1000000),
              .stamp = {0, r->actor},
              .seen = r->values[key].observed};
    fc_grow delta;
    fc_grow_init(&delta, STATE_MAX);
    CHECK(make_delta(r, key, o, &delta) == 0);
    value v = {delta.p, delta.len, {{0}}};
    for (uint32_t i = 0; i <= number; i++) /* A counter delta includes all earlier increments of its actor. */
        if (i == number || (o->kind == COUNT && ops[key][i].kind == COUNT && ops[key][i].stamp.actor == r->actor))
            v.observed.bits[i / 64] |= 1ull << (i % 64);
    merge_value(r, key, &v, 0);
    for (uint64_t to = 0; to < replicas_len; to++) {
        if (&replicas[to] == r)
            continue;
        message m = {.to = to, .key = key, .time = o->stamp.time};
        m.values[key] = copy_value(&v);
        send_message(m);
    }
    free(v.p);
}

/* --- reference model ---------------------------------------------------------------------------------------------- */

/* Return whether operation `number` was superseded by a later operation that had observed it. */
static bool replaced(uint32_t key, uint32_t number, const op_set *all)
{
    const op *o = &ops[key][number];
    for (uint32_t i = 0; i < ops_len[key]; i++) {
        const op *by = &ops[key][i];
        if (has(all, i) && has(&by->seen, number) &&
            (by->kind == DELETE || by->kind == WRITE || (by->kind != COUNT && by->word == o->word)))
            return true;
    }
    return false;
}

static bool later(fc_stamp a, fc_stamp b) { return a.time > b.time || (a.time == b.time && a.actor > b.actor); }

static void check_register(const value *v, uint32_t key, const op_set *all)
{
    const op *last = NULL;
    for (uint32_t i = 0; i < ops_len[key]; i++)
        if (has(all, i) && (!last || later(ops[key][i].stamp, last->stamp)))
            last = &ops[key][i];
    fc_slice text = {0};
    uint64_t until_ms;
    bool exists = fc_register_read(state_of(v), wall_ms, &text, &until_ms);
    CHECK(exists == (last && last->kind == WRITE && (last->until_ms == 0 || last->until_ms > wall_ms)));
    CHECK(!exists || until_ms == last->until_ms);
    CHECK(!exists || (text.n == WORDS[last->word].n && memcmp(text.p, WORDS[last->word].p, text.n) == 0));
}

static void check_value(const value *v, uint32_t key, const op_set *all)
{
    if (kind_of(key) == FC_CRDT_REGISTER) {
        check_register(v, key, all);
        return;
    }
    uint32_t words = 0, found = 0;
    int64_t sum = 0;
    bool exists = false;
    for (uint32_t i = 0; i < ops_len[key]; i++) {
        const op *o = &ops[key][i];
        if (!has(all, i) || o->kind == DELETE || o->kind == REMOVE || replaced(key, i, all))
            continue;
        exists = true;
        sum += o->by;
        words |= 1u << o->word;
    }
    CHECK(fc_crdt_exists(state_of(v), wall_ms) == exists);
    if (kind_of(key) == FC_CRDT_COUNTER) {
        CHECK(fc_counter_read(state_of(v)) == sum);
        return;
    }
    fc_slice text;
    for (size_t at = 0; v->n && fc_members_next(state_of(v), &at, &text);)
        for (uint32_t w = 0; w < FC_ARRAY_LEN(WORDS); w++)
            if (text.n == WORDS[w].n && memcmp(text.p, WORDS[w].p, text.n) == 0)
                found |= 1u << w;
    CHECK(found == words);
}
