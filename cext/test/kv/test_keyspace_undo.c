/* A rollback restores the keyspace exactly. Two keyspaces receive the same commands, but only one of them runs trials
 * in between. They must stay equal byte for byte, and so must the snapshots that both write meanwhile. */
#include "keyspace_calls.h"
#include "kv/keyspace/entry.h"
#include "kv/keyspace/stream.h"

#define KEYS 4u /* Keys per type. */
#define DATABASES 3u
#define ROUNDS 2500
#define TRIAL_MAX 24u

static const char TYPES[] = "slhezx";
static uint64_t rng;

/* "$x" is a key of the type x, "$*" any key, "#" a number, "%" a database, "@" a value and "~" a member. */
static const char *const COMMANDS[] = {
    "set $s @",
    "set $s @ px #",
    "set $s @ keepttl",
    "append $s @",
    "append $s @",
    "setrange $s # @",
    "getex $s persist",
    "lpush $l @ ~",
    "rpush $l @ @",
    "lpop $l",
    "rpop $l 3",
    "lset $l # @",
    "linsert $l before ~ @",
    "lrem $l 0 ~",
    "ltrim $l 2 -3",
    "lmove $l $l left right",
    "hset $h ~ @ ~ ~",
    "hsetex $h px 3 fields 2 ~ @ ~ ~",
    "hpexpire $h 40 fields 2 ~ ~",
    "hexpire $h 1000 fields 1 ~",
    "hpersist $h fields 2 ~ ~",
    "hdel $h ~ ~",
    "hincrby $h ~ 1",
    "sadd $e ~ ~ ~",
    "srem $e ~",
    "spop $e 2",
    "smove $e $e ~",
    "zadd $z # ~ # ~",
    "zrem $z ~",
    "zincrby $z # ~",
    "zpopmin $z 2",
    "zremrangebyrank $z 5 7",
    "xadd $x * f @",
    "xadd $x maxlen # * f @",
    "xtrim $x maxlen #",
    "xgroup create $x g 0 mkstream",
    "xgroup create $x ~ 0",
    "xreadgroup group g ~ count # streams $x >",
    "xreadgroup group g ~ count 3 streams $x 0",
    "xack $x g 1000000000000-# 1000000000000-#",
    "xdel $x 1000000000000-#",
    "xautoclaim $x g ~ 0 1000000000000-#",
    "xgroup delconsumer $x g ~",
    "xgroup destroy $x ~",
    "persist $*",
    "move $* %",
    "swapdb % %",
};
/* These would soon leave no large collection if they were frequent. */
static const char *const DESTRUCTIVE[] = {
    "del $*",          "pexpire $* #",
    "rename $* $*",    "copy $* $* replace",
    "set $* @",        "sunionstore $* $e $e",
    "ltrim $l # 600",  "zunionstore $* 2 $z $e",
    "flushall",        "spop $e 5000",
    "zpopmax $z 5000", "sort $l alpha store $*",
    "flushdb",         "copy $* $* db % replace",
};

static uint32_t below(uint64_t n) { return (uint32_t)(fc_hash_next(&rng) % n); }

static void expand(const char *pattern, char *text)
{
    for (const char *p = pattern; *p; p++) {
        if (*p == '$') {
            p++;
            text += sprintf(text, "%c%u", *p == '*' ? TYPES[below(sizeof TYPES - 1)] : *p, below(KEYS));
        } else if (*p == '#') {
            text += sprintf(text, "%u", 1 + below(below(2) ? 50 : 6000));
        } else if (*p == '%') {
            *text++ = (char)('0' + below(DATABASES));
        } else if (*p == '@') {
            size_t n = 1 + below(below(4) ? 40 : 6000);
            text = (char *)memset(text, 'a' + (int)below(26), n) + n;
        } else if (*p == '~') {
            text += sprintf(text, "member-with-a-long-name-%u", below(below(2) ? 20 : 2000));
        } else {
            *text++ = *p;
        }
    }
    *text = 0;
}

/* Keys 0 and 1 become large enough to be written to snapshots in parts. */
static void fill(calls *c)
{
    static const char *const FORMATS[] = {
        "rpush l%u member-with-a-long-name-%u", "hset h%u member-with-a-long-name-%u 1",
        "sadd e%u member-with-a-long-name-%u", "zadd z%u 7 member-with-a-long-name-%u",
        "xadd x%u * member-with-a-long-name %u"};
    char text[128];
    for (size_t f = 0; f < FC_ARRAY_LEN(FORMATS); f++)
        for (unsigned i = 0; i < 5000; i++) {
            snprintf(text, sizeof text, FORMATS[f], i % 2, i / 2);
            run(c, text);
        }
}

static void serialize(const entry *e, fc_grow *out)
{
    out->len = 0;
    if (e->type == KV_STRING)
        CHECK(fc_grow_add(out, string_of(e).p, string_of(e).n));
    else
        CHECK(ks_write_collection(e, out) == 0);
    if (e->type == KV_STREAM)
        CHECK(fc_grow_add(out, (const char *)&((const stream *)e->value)->counters, sizeof(stream_counters)));
}

static void compare_selected(fc_keyspace *a, fc_keyspace *b, uint32_t one_in)
{
    fc_grow x, y;
    fc_grow_init(&x, SIZE_MAX);
    fc_grow_init(&y, SIZE_MAX);
    CHECK(a->t->keys == b->t->keys && a->t->bytes == b->t->bytes && a->t->wheel.count == b->t->wheel.count);
    CHECK(total_bytes(a) == total_bytes(b));
    CHECK(a->index == b->index && a->now_ms == b->now_ms && a->stats.expired == b->stats.expired);
    for (uint32_t i = 0; i < KEYS * (sizeof TYPES - 1); i++) {
        char name[2] = {TYPES[i / KEYS], (char)('0' + i % KEYS)};
        const entry *e = ks_peek(a, (fc_slice){name, 2}, 0), *f = ks_peek(b, (fc_slice){name, 2}, 0);
        CHECK(!e == !f);
        if (!e || !f)
            continue;
        CHECK(e->type == f->type && e->version == f->version && e->flags == f->flags);
        CHECK(entry_expires(e) == entry_expires(f) && entry_bytes(e) == entry_bytes(f));
        if (below(one_in))
            continue;
        serialize(e, &x);
        serialize(f, &y);
        CHECK(x.len == y.len && memcmp(x.p, y.p, x.len) == 0);
    }
    free(x.p);
    free(y.p);
}

static void compare(fc_keyspace *a, fc_keyspace *b, uint32_t one_in)
{
    for (uint8_t db = 0; db < DATABASES; db++) {
        ks_select(a, db);
        ks_select(b, db);
        compare_selected(a, b, one_in);
    }
}

static fc_keyspace *load(fc_grow *snapshot)
{
    size_t used;
    fc_keyspace *k = fc_keyspace_new(&(fc_keyspace_options){.seed = {5, 6}});
    CHECK(fc_keyspace_load(k, snapshot->p, snapshot->len, &used) == 0);
    snapshot->len = 0;
    return k;
}

/* The snapshot of `tried` advances a little per round. The other one was completed when both began. */
static void advance_snapshot(calls *tried, calls *plain, fc_grow snapshots[2])
{
    if (fc_keyspace_snapshot_begin(tried->k) == 0) {
        CHECK(fc_keyspace_snapshot_begin(plain->k) == 0);
        while (fc_keyspace_snapshot_next(plain->k, 1 << 20, &snapshots[1]) == 1)
            ;
        fc_keyspace_snapshot_end(plain->k);
    }
    if (fc_keyspace_snapshot_next(tried->k, 16384, &snapshots[0]) == 1)
        return;
    fc_keyspace_snapshot_end(tried->k);
    fc_keyspace *a = load(&snapshots[0]), *b = load(&snapshots[1]);
    compare(a, b, 1);
    fc_keyspace_free(a);
    fc_keyspace_free(b);
}

static uint64_t reply_hash(calls *c, uint8_t db, const char *text)
{
    c->call.db = db;
    const char *reply = run(c, text);
    return fc_hash(&(fc_hash_key){0}, reply, strlen(reply));
}

static void run_round(calls *tried, calls *plain)
{
    static char texts[TRIAL_MAX][16384];
    uint64_t replies[TRIAL_MAX];
    uint8_t databases[TRIAL_MAX];
    uint32_t count = 1 + below(TRIAL_MAX);
    bool commits = below(2);
    plain->call.now_ms += below(20);
    plain->call.seed = fc_hash_next(&rng);
    tried->call = plain->call;
    if (!commits && below(4) == 0) { /* The memory limit makes commands remove all expired keys. */
        tried->call.now_ms += (uint64_t)below(6000) - 1000;
        tried->call.memory.soft = total_bytes(tried->k);
    }
    fc_keyspace_trial_begin(tried->k);
    for (uint32_t i = 0; i < count; i++) {
        bool destroys = below(commits ? 200 : 5) == 0;
        expand(destroys ? DESTRUCTIVE[below(FC_ARRAY_LEN(DESTRUCTIVE))] : COMMANDS[below(FC_ARRAY_LEN(COMMANDS))],
               texts[i]);
        databases[i] = (uint8_t)below(DATABASES);
        replies[i] = reply_hash(tried, databases[i], texts[i]);
    }
    CHECK(fc_keyspace_sweep(tried->k, UINT64_MAX / 2, 1000000) == 0 && fc_keyspace_snapshot_begin(tried->k) < 0);
    CHECK(fc_keyspace_stats_of(tried->k).keys == fc_keyspace_stats_of(plain->k).keys);
    fc_keyspace_trial_rollback(tried->k);
    compare(tried->k, plain->k, 16);
    tried->call = plain->call;
    for (uint32_t i = 0; commits && i < count; i++)
        CHECK(reply_hash(tried, databases[i], texts[i]) == replies[i] &&
              reply_hash(plain, databases[i], texts[i]) == replies[i]);
}

/* A few changes to large values must not save the values. */
static void test_undo_log_stays_small_for_changes_to_large_values(void)
{
    static const char *const CHANGES[] = {"lmove l0 l1 left right",
                                          "hdel h0 member-with-a-long-name-5",
                                          "spop e0",
                                          "zpopmin z0",
                                          "xadd x0 * f v",
                                          "setrange s0 5 x",
                                          "rename h1 h2",
                                          "del z1"};
    calls c = calls_new(1);
    fill(&c);
    run(&c, "setrange s0 1000000 x");
    fc_keyspace_trial_begin(c.k);
    for (size_t i = 0; i < FC_ARRAY_LEN(CHANGES); i++)
        run(&c, CHANGES[i]);
    CHECK(c.k->trial.retained < 32768);
    calls_free(&c);
}

int main(void)
{
    rng = check_seed(1);
    calls tried = calls_new(1), plain = calls_new(2);
    fc_grow snapshots[2];
    fc_grow_init(&snapshots[0], SIZE_MAX);
    fc_grow_init(&snapshots[1], SIZE_MAX);
    for (int round = 0; round < check_runs(ROUNDS); round++) {
        if (round % 500 == 0) {
            tried.call = plain.call;
            fill(&tried);
            fill(&plain);
        }
        run_round(&tried, &plain);
        fc_keyspace_sweep(tried.k, plain.call.now_ms, 1000000000);
        fc_keyspace_sweep(plain.k, plain.call.now_ms, 1000000000);
        advance_snapshot(&tried, &plain, snapshots);
    }
    compare(tried.k, plain.k, 1);
    calls_free(&tried);
    calls_free(&plain);
    free(snapshots[0].p);
    free(snapshots[1].p);
    test_undo_log_stays_small_for_changes_to_large_values();
    return check_done("keyspace_undo");
}
