/* A copy is what the keyspace was when it was begun, whatever happens until it is complete. The same commands on two
 * keyspaces with different seeds: one stops there and tells what the copy must be, the other goes on. */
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

/* Both get the same; `follows` only up to the moment of the copy. */
static void go_on(calls *goes, calls *follows, uint64_t *state, int n)
{
    char text[128], said[4096];
    while (n-- > 0) {
        random_command(state, text);
        goes->call.now_ms += *state % 4 == 0;
        goes->call.chance = *state;
        snprintf(said, sizeof said, "%s", run(goes, text));
        if (follows != NULL) {
            follows->call = goes->call;
            follows->call.index--;
            CHECK(says(follows, text, said));
        }
    }
}

static const char *const READS[] = {
    "get %s",         "lrange %s 0 -1", "smembers %s",       "hgetall %s", "zrange %s 0 -1 withscores",
    "pexpiretime %s", "type %s",        "object encoding %s"};

static void compare(calls *a, calls *b)
{
    char text[128], said[4096];
    CHECK(fc_keyspace_index(a->k) == fc_keyspace_index(b->k));
    b->call = a->call;
    for (int i = 0; i < KEYS; i++) {
        char key[16];
        fc_slice name = {key, (size_t)snprintf(key, sizeof key, "key:%d", i)};
        CHECK(fc_keyspace_version(a->k, name, a->call.now_ms) == fc_keyspace_version(b->k, name, b->call.now_ms));
        for (size_t r = 0; r < FC_ARRAY_LEN(READS); r++) {
            snprintf(text, sizeof text, READS[r], key);
            snprintf(said, sizeof said, "%s", run(a, text));
            CHECK(says(b, text, said));
        }
    }
}

/* Collections too large to be written at once: what they have is too much for `said`, so they have some keys alone. */
static const char *const LARGE[] = {"rpush large:list %d %d", "sadd large:set %d %d", "hset large:hash %d %d",
                                    "zadd large:zset %d %d",  "lpop large:list",      "srem large:set %d",
                                    "hdel large:hash %d",     "zrem large:zset %d",   "lset large:list 7 x%d",
                                    "hincrby large:hash %d 1"};

static void change_large(calls *goes, calls *follows, uint64_t *state, int n)
{
    char text[128];
    while (n-- > 0) {
        uint64_t r = fc_hash_next(state);
        const char *command = LARGE[(r >> 40) % (n % 3 ? 4 : FC_ARRAY_LEN(LARGE))];
        snprintf(text, sizeof text, command, (int)(r % 9000), (int)(r >> 20) % 9000);
        run(goes, text);
        if (follows != NULL) {
            follows->call = goes->call;
            follows->call.index--;
            run(follows, text);
        }
    }
}

static void compare_large(calls *a, calls *b)
{
    static const char *const ALL[] = {"lrange large:list 0 -1", "smembers large:set", "hgetall large:hash",
                                      "zrange large:zset 0 -1 withscores",
                                      "exists large:list large:set large:hash large:zset"};
    for (size_t i = 0; i < FC_ARRAY_LEN(ALL); i++) {
        char *said = strdup(run(a, ALL[i]));
        CHECK(strcmp(run(b, ALL[i]), said) == 0 && (i == 4 || strlen(said) > 100000));
        free(said);
    }
}

static void test_large(uint64_t seed, int busy, size_t piece_bytes, const char *in_the_middle)
{
    calls goes = calls_new(seed), stays = calls_new(seed), loaded = calls_new(seed);
    uint64_t state = seed, pieces = 0;
    change_large(&goes, &stays, &state, 50000);
    fc_grow piece;
    fc_grow_init(&piece, 1 << 24);
    CHECK(fc_keyspace_copy_begin(goes.k) == 0);
    for (int more = 1; more == 1; pieces++) {
        size_t used;
        change_large(&goes, NULL, &state, busy);
        if (pieces == 5)
            run(&goes, in_the_middle);
        piece.len = 0;
        more = fc_keyspace_copy_next(goes.k, piece_bytes, &piece);
        CHECK(more >= 0 && piece.len < piece_bytes + 70000);
        CHECK(fc_keyspace_load(loaded.k, piece.p, piece.len, &used) == 0 && used == piece.len);
    }
    CHECK(pieces > 10);
    fc_keyspace_copy_end(goes.k);
    loaded.call = stays.call;
    compare_large(&stays, &loaded);
    change_large(&stays, &loaded, &state, 5000);
    compare_large(&stays, &loaded);
    fc_grow_reset(&piece, 0);
    calls_free(&goes);
    calls_free(&stays);
    calls_free(&loaded);
}

/* busy: commands between two pieces. */
static void test_copy(uint64_t seed, int busy, size_t piece_bytes, bool flushes)
{
    calls goes = calls_new(seed), stays = calls_new(seed + 100), loaded = calls_new(seed + 200);
    uint64_t state = seed;
    go_on(&goes, &stays, &state, 30000);
    fc_grow piece;
    fc_grow_init(&piece, 1 << 24);
    CHECK(fc_keyspace_copy_begin(goes.k) == 0 && fc_keyspace_copy_begin(goes.k) == -1);
    int more = 1;
    for (int n = 0; more == 1; n++) {
        size_t used;
        go_on(&goes, NULL, &state, busy);
        if (flushes && n == 3)
            run(&goes, "flushall");
        if (n % 4 == 0)
            fc_keyspace_sweep(goes.k, goes.call.now_ms, 100000);
        piece.len = 0;
        more = fc_keyspace_copy_next(goes.k, piece_bytes, &piece);
        CHECK(more >= 0 && piece.len < piece_bytes + 60000);
        CHECK(fc_keyspace_load(loaded.k, piece.p, piece.len, &used) == 0 && used == piece.len);
    }
    fc_keyspace_copy_end(goes.k);
    compare(&stays, &loaded);
    go_on(&stays, &loaded, &state, 5000); /* and both go on in the same way */
    compare(&stays, &loaded);
    fc_grow_reset(&piece, 0);
    calls_free(&goes);
    calls_free(&stays);
    calls_free(&loaded);
}

/* The key is announced twice: before the edit, and again, empty, when it is removed. */
static void large_collection_emptied_by_one_command(void)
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
    CHECK(fc_keyspace_copy_begin(c.k) == 0);
    CHECK(says(&c, "zremrangebyrank z 0 -1", ":5000\r\n"));
    while (fc_keyspace_copy_next(c.k, 4096, &snapshot) == 1)
        ;
    CHECK(fc_keyspace_load(loaded.k, snapshot.p, snapshot.len, &used) == 0);
    CHECK(says(&loaded, "zcard z", ":5000\r\n"));
    free(snapshot.p);
    calls_free(&c);
    calls_free(&loaded);
}

int main(void)
{
    large_collection_emptied_by_one_command();
    test_copy(1, 0, 1 << 20, false);
    test_copy(2, 50, 500, false);
    test_copy(3, 500, 2000, false);
    test_copy(4, 100, 1000, true);
    test_copy(5, 3000, 5000, true);
    test_large(1, 0, 10000, "ping");
    test_large(2, 300, 10000, "flushall");
    test_large(3, 300, 10000, "del large:list large:set large:hash large:zset");
    test_large(4, 300, 10000, "rename large:list large:set");
    return check_done("keyspace_copy");
}
