/* Checks that a snapshot captures the state at its start. Two keyspaces receive the same commands until then; one keeps
 * changing, and the other serves as the reference. */
#include "keyspace_calls.h"

#define KEYS 3000

static void random_command(uint64_t *state, char text[128])
{
    static const char *const WORDS[] = {
        "set %s v%d",     "set %s v%d",       "append %s %d",     "del %s",           "expire %s 1",
        "persist %s",     "rpush %s a b %d",  "lpop %s",          "sadd %s %d x",     "spop %s",
        "hset %s f %d",   "hincrby %s f 7",   "zadd %s 2 m 3 %d", "zincrby %s 1.5 m", "rename %s key:%d",
        "copy %s key:%d", "set %s %d px 500", "getdel %s",
    };
    uint64_t r = fc_hash_next(state);
    char key[16];
    snprintf(key, sizeof key, "key:%d", (int)(r % KEYS));
    if (r >> 40 == 0x1234)
        strcpy(text, "flushall");
    else
        snprintf(text, 128, WORDS[(r >> 20) % FC_ARRAY_LEN(WORDS)], key, (int)(r >> 32) % KEYS);
}

/* Runs n random commands on `live` and, unless it is NULL, on `mirror`. */
static void run_random_commands(calls *live, calls *mirror, uint64_t *state, int n)
{
    char text[128], actual[4096];
    while (n-- > 0) {
        random_command(state, text);
        live->call.now_ms += *state % 4 == 0;
        live->call.seed = *state;
        snprintf(actual, sizeof actual, "%s", run(live, text));
        if (mirror != NULL) {
            mirror->call = live->call;
            mirror->call.index--;
            CHECK(replies_with(mirror, text, actual));
        }
    }
}

static const char *const READS[] = {
    "get %s",         "lrange %s 0 -1", "smembers %s",       "hgetall %s", "zrange %s 0 -1 withscores",
    "pexpiretime %s", "type %s",        "object encoding %s"};

static void compare(calls *a, calls *b)
{
    char text[128], actual[4096];
    CHECK(fc_keyspace_index(a->k) == fc_keyspace_index(b->k));
    b->call = a->call;
    for (int i = 0; i < KEYS; i++) {
        char key[16];
        fc_slice name = {key, (size_t)snprintf(key, sizeof key, "key:%d", i)};
        CHECK(fc_keyspace_version(a->k, 0, name, a->call.now_ms) == fc_keyspace_version(b->k, 0, name, b->call.now_ms));
        for (size_t r = 0; r < FC_ARRAY_LEN(READS); r++) {
            snprintf(text, sizeof text, READS[r], key);
            snprintf(actual, sizeof actual, "%s", run(a, text));
            CHECK(replies_with(b, text, actual));
        }
    }
}

/* Commands for collections that are written in parts. They use separate keys because their contents exceed the buffer
 * in compare(). */
static const char *const LARGE[] = {"rpush large:list %d %d", "sadd large:set %d %d", "hset large:hash %d %d",
                                    "zadd large:zset %d %d",  "lpop large:list",      "srem large:set %d",
                                    "hdel large:hash %d",     "zrem large:zset %d",   "lset large:list 7 x%d",
                                    "hincrby large:hash %d 1"};

static void change_large(calls *live, calls *mirror, uint64_t *state, int n)
{
    char text[128];
    while (n-- > 0) {
        uint64_t r = fc_hash_next(state);
        const char *command = LARGE[(r >> 40) % (n % 3 ? 4 : FC_ARRAY_LEN(LARGE))];
        snprintf(text, sizeof text, command, (int)(r % 9000), (int)(r >> 20) % 9000);
        run(live, text);
        if (mirror != NULL) {
            mirror->call = live->call;
            mirror->call.index--;
            run(mirror, text);
        }
    }
}

static void compare_large(calls *a, calls *b)
{
    static const char *const ALL[] = {"lrange large:list 0 -1", "smembers large:set", "hgetall large:hash",
                                      "zrange large:zset 0 -1 withscores",
                                      "exists large:list large:set large:hash large:zset"};
    for (size_t i = 0; i < FC_ARRAY_LEN(ALL); i++) {
        char *actual = strdup(run(a, ALL[i]));
        CHECK(strcmp(run(b, ALL[i]), actual) == 0 && (i == 4 || strlen(actual) > 100000));
        free(actual);
    }
}

static void test_snapshot_of_large_collections_ignores_later_writes(uint64_t seed, int busy, size_t piece_bytes,
                                                                    const char *in_the_middle)
{
    calls live = calls_new(seed), reference = calls_new(seed), loaded = calls_new(seed);
    uint64_t state = seed, pieces = 0;
    change_large(&live, &reference, &state, 50000);
    fc_grow piece;
    fc_grow_init(&piece, 1 << 24);
    CHECK(fc_keyspace_snapshot_begin(live.k) == 0);
    for (int more = 1; more == 1; pieces++) {
        size_t used;
        change_large(&live, NULL, &state, busy);
        if (pieces == 5)
            run(&live, in_the_middle);
        piece.len = 0;
        more = fc_keyspace_snapshot_next(live.k, piece_bytes, &piece);
        CHECK(more >= 0 && piece.len < piece_bytes + 70000);
        CHECK(fc_keyspace_load(loaded.k, piece.p, piece.len, &used) == 0 && used == piece.len);
    }
    CHECK(pieces > 10);
    fc_keyspace_snapshot_end(live.k);
    loaded.call = reference.call;
    compare_large(&reference, &loaded);
    change_large(&reference, &loaded, &state, 5000);
    compare_large(&reference, &loaded);
    fc_grow_reset(&piece, 0);
    calls_free(&live);
    calls_free(&reference);
    calls_free(&loaded);
}

/* `busy` is the number of commands between snapshot chunks. */
static void test_snapshot_ignores_later_writes(uint64_t seed, int busy, size_t piece_bytes, bool flushes)
{
    calls live = calls_new(seed), reference = calls_new(seed + 100), loaded = calls_new(seed + 200);
    uint64_t state = seed;
    run_random_commands(&live, &reference, &state, 30000);
    fc_grow piece;
    fc_grow_init(&piece, 1 << 24);
    CHECK(fc_keyspace_snapshot_begin(live.k) == 0 && fc_keyspace_snapshot_begin(live.k) == -1);
    int more = 1;
    for (int n = 0; more == 1; n++) {
        size_t used;
        run_random_commands(&live, NULL, &state, busy);
        if (flushes && n == 3)
            run(&live, "flushall");
        if (n % 4 == 0)
            fc_keyspace_sweep(live.k, live.call.now_ms, 100000);
        piece.len = 0;
        more = fc_keyspace_snapshot_next(live.k, piece_bytes, &piece);
        CHECK(more >= 0 && piece.len < piece_bytes + 60000);
        CHECK(fc_keyspace_load(loaded.k, piece.p, piece.len, &used) == 0 && used == piece.len);
    }
    fc_keyspace_snapshot_end(live.k);
    compare(&reference, &loaded);
    run_random_commands(&reference, &loaded, &state, 5000); /* Both must also behave alike afterwards. */
    compare(&reference, &loaded);
    fc_grow_reset(&piece, 0);
    calls_free(&live);
    calls_free(&reference);
    calls_free(&loaded);
}

/* The before-change hook runs twice: before the edit, and again when the empty key is removed. */
static void test_snapshot_contains_all_members_of_a_large_sorted_set_that_is_emptied_after_the_snapshot_began(void)
{
    calls c = calls_new(1), loaded = calls_new(2);
    char text[64];
    size_t used;
    fc_grow snapshot;
    fc_grow_init(&snapshot, SIZE_MAX);
    for (int i = 0; i < 5000; i++) {
        snprintf(text, sizeof text, "zadd z 1 member-%d", i);
        run(&c, text);
    }
    CHECK(fc_keyspace_snapshot_begin(c.k) == 0);
    CHECK(replies_with(&c, "zremrangebyrank z 0 -1", ":5000\r\n"));
    while (fc_keyspace_snapshot_next(c.k, 4096, &snapshot) == 1)
        ;
    CHECK(fc_keyspace_load(loaded.k, snapshot.p, snapshot.len, &used) == 0);
    CHECK(replies_with(&loaded, "zcard z", ":5000\r\n"));
    free(snapshot.p);
    calls_free(&c);
    calls_free(&loaded);
}

static void test_command_that_exceeds_the_limit_of_old_values_succeeds_and_only_that_snapshot_fails(void)
{
    calls c = calls_new(1);
    calls loaded = calls_new(2);
    fc_grow snapshot;
    fc_grow_init(&snapshot, SIZE_MAX);
    run(&c, "setrange a 9999 x");
    run(&c, "setrange b 9999 x");
    run(&c, "rpush l x");
    CHECK(fc_keyspace_snapshot_begin(c.k) == 0);
    fc_keyspace_snapshot_limit(c.k, 15000);
    CHECK(replies_with(&c, "append a y", ":10001\r\n"));
    CHECK(replies_with(&c, "append b y", ":10001\r\n"));
    CHECK(replies_with(&c, "rpush l y", ":2\r\n"));
    CHECK(fc_keyspace_snapshot_next(c.k, 1 << 20, &snapshot) == -1);
    fc_keyspace_snapshot_end(c.k);

    CHECK(fc_keyspace_snapshot_begin(c.k) == 0);
    fc_keyspace_snapshot_limit(c.k, 15000);
    CHECK(replies_with(&c, "append a z", ":10002\r\n"));
    CHECK(fc_keyspace_snapshot_next(c.k, 1 << 20, &snapshot) == 0);
    size_t used;
    CHECK(fc_keyspace_load(loaded.k, snapshot.p, snapshot.len, &used) == 0);
    CHECK(replies_with(&loaded, "strlen a", ":10001\r\n"));
    CHECK(replies_with(&loaded, "strlen b", ":10001\r\n"));
    free(snapshot.p);
    calls_free(&c);
    calls_free(&loaded);
}

int main(void)
{
    test_command_that_exceeds_the_limit_of_old_values_succeeds_and_only_that_snapshot_fails();
    test_snapshot_contains_all_members_of_a_large_sorted_set_that_is_emptied_after_the_snapshot_began();
    test_snapshot_ignores_later_writes(check_seed(1), 0, 1 << 20, false);
    test_snapshot_ignores_later_writes(check_seed(2), 50, 500, false);
    test_snapshot_ignores_later_writes(check_seed(3), 500, 2000, false);
    test_snapshot_ignores_later_writes(check_seed(4), 100, 1000, true);
    test_snapshot_ignores_later_writes(check_seed(5), 3000, 5000, true);
    test_snapshot_of_large_collections_ignores_later_writes(check_seed(1), 0, 10000, "ping");
    test_snapshot_of_large_collections_ignores_later_writes(check_seed(2), 300, 10000, "flushall");
    test_snapshot_of_large_collections_ignores_later_writes(check_seed(3), 300, 10000,
                                                            "del large:list large:set large:hash large:zset");
    test_snapshot_of_large_collections_ignores_later_writes(check_seed(4), 300, 10000, "rename large:list large:set");
    return check_done("keyspace_snapshot");
}
