/* Checks that replaying the commands exported from a snapshot recreates all keys. */
#include "fc/base/slice.h"
#include "keyspace_calls.h"

static const char *const SETUP[] = {
    "set plain value",        "set empty {}",     "append edited more",  "set ends x px 5000",
    "rpush list a b c a",     "sadd set a b c",   "sadd numbers 1 2 3",  "hset hash f 1 g 2",
    "zadd zset 1.5 a -inf b", "zadd zset 3 c",    "xadd stream 5-1 f v", "xadd stream 5-2 f v g w",
    "xadd cut 7-1 f v",       "xadd cut 9-3 f v", "xdel cut 9-3",        "xadd hollow 4-4 f v",
    "xdel hollow 4-4",        "rpush brief x",    "pexpire brief 70000",
};
/* Groups with pending entries that were deleted, trimmed, or lie beyond the last ID. */
static const char *const GROUPS[] = {
    "xgroup create unused g $ mkstream",
    "xgroup create jobs a 0 mkstream",
    "xgroup create jobs b 0 entriesread 0",
    "xadd jobs 1 f v",
    "xadd jobs 2 f v",
    "xadd jobs 3 f v",
    "xadd jobs 4 f v",
    "xadd jobs 5 f v",
    "xreadgroup group a alice count 3 streams jobs >",
    "xreadgroup group a bob streams jobs >",
    "xreadgroup group b alice count 2 streams jobs >",
    "xgroup createconsumer jobs b idle",
    "xclaim jobs a bob 0 2 time 7 retrycount 9",
    "xdel jobs 3 5",
    "xtrim jobs minid 2",
    "xsetid jobs 4-7",
};
static const char *const READS[] = {
    "xinfo stream unused full",
    "xinfo stream jobs full",
    "xinfo stream cut",
    "xinfo stream hollow",
    "get plain",
    "get empty",
    "get edited",
    "pexpiretime ends",
    "lrange list 0 -1",
    "scard set",
    "sismember set b",
    "smembers numbers",
    "hget hash f",
    "hget hash g",
    "zrange zset 0 -1 withscores",
    "xrange stream - +",
    "xrange cut - +",
    "xlen hollow",
    "pexpiretime brief",
    "get long",
    "llen large",
    "lindex large 19999",
    "scard many",
    "dbsize",
    "xadd cut 9-3 a b",
    "xadd hollow 4-4 a b",
    "zscore scores m7777",
};

typedef struct replay {
    calls *to;
    uint32_t commands;
    size_t longest;
} replay;

static void on_command(void *owner, uint8_t db, fc_slice key, uint32_t argc, fc_slice text)
{
    replay *r = owner;
    r->to->call.db = db;
    fc_slice *args = calloc(argc, sizeof *args);
    const char *p = text.p;
    for (uint32_t i = 0; i < argc; i++) {
        char *line;
        args[i].n = strtoul(p + 1, &line, 10);
        args[i].p = line + 2;
        p = args[i].p + args[i].n + 2;
    }
    CHECK(p == text.p + text.n && fc_slice_equal(args[fc_command_first_key(fc_command_find(args[0]))], key));
    CHECK(run_words(r->to, args, argc)[0] != '-');
    r->commands++;
    r->longest = text.n > r->longest ? text.n : r->longest;
    free(args);
}

static void run_many(calls *c, const char *format, int count)
{
    char text[96];
    for (int i = 0; i < count; i++) {
        snprintf(text, sizeof text, format, i, i);
        run(c, text);
    }
}

static void fill(calls *c)
{
    for (size_t i = 0; i < FC_ARRAY_LEN(SETUP); i++)
        run(c, SETUP[i]);
    for (size_t i = 0; i < FC_ARRAY_LEN(GROUPS); i++)
        CHECK(run(c, GROUPS[i])[0] != '-');
    run_many(c, "rpush large item:%d", 20000);
    run_many(c, "sadd many member:%d", 20000);
    run_many(c, "zadd scores %d.25 m%d", 10000);
    run(c, "setrange long 3000000 end");
}

/* Loads and exports one snapshot chunk at a time, as a restore from backup does. */
static void copy_by_commands(calls *from, replay *to)
{
    fc_keyspace *staging = fc_keyspace_new(&(fc_keyspace_options){0});
    fc_grow piece;
    size_t used;
    fc_grow_init(&piece, SIZE_MAX);
    CHECK(fc_keyspace_snapshot_begin(from->k) == 0);
    for (int more = 1; more == 1;) {
        piece.len = 0;
        more = fc_keyspace_snapshot_next(from->k, 10000, &piece);
        CHECK(fc_keyspace_load(staging, piece.p, piece.len, &used) == 0);
        fc_keyspace_export(staging, on_command, to);
        CHECK(fc_keyspace_stats_of(staging).keys == 0);
    }
    fc_keyspace_snapshot_end(from->k);
    fc_keyspace_free(staging);
    free(piece.p);
}

static void test_collection_with_a_64_kib_key_is_exported_in_one_command(const char *name)
{
    static const char key[64 << 10];
    fc_slice args[] = {{name, strlen(name)}, {key, sizeof key}, {"1", 1}, {"2", 1}, {"3", 1}, {"4", 1}};
    calls from = calls_new(1), to = calls_new(2);
    replay r = {.to = &to};
    CHECK(run_words(&from, args, FC_ARRAY_LEN(args))[0] == ':');
    fc_keyspace_export(from.k, on_command, &r);
    CHECK(r.commands == 2); /* The first is DEL. */
    calls_free(&from);
    calls_free(&to);
}

int main(void)
{
    calls from = calls_new(1), to = calls_new(2);
    replay r = {.to = &to};
    fill(&from);
    copy_by_commands(&from, &r);
    copy_by_commands(&from, &r); /* A repeated import must be idempotent. */
    CHECK(r.longest < (1u << 20) + 100);
    to.call.now_ms = from.call.now_ms;
    for (size_t i = 0; i < FC_ARRAY_LEN(READS); i++) {
        char *wanted = strdup(run(&from, READS[i]));
        CHECK(replies_with(&to, READS[i], wanted));
        free(wanted);
    }
    calls_free(&from);
    calls_free(&to);
    test_collection_with_a_64_kib_key_is_exported_in_one_command("rpush");
    test_collection_with_a_64_kib_key_is_exported_in_one_command("hset");
    test_collection_with_a_64_kib_key_is_exported_in_one_command("sadd");
    test_collection_with_a_64_kib_key_is_exported_in_one_command("zadd");
    return check_done("keyspace_export");
}
