/* Tests streams against an array model, and loading of corrupt snapshots. tests/kv/integration compares replies with
 * Redis. */
#include "keyspace_calls.h"
#include "test/support/check.h"

#define ENTRIES 20000

static uint64_t state;

static uint32_t random_below(uint32_t n) { return (uint32_t)(fc_hash_next(&state) % n); }

/* Entry i has the ID i-0 and the value i, and is present if exists[i] is set. */
static void check_ranges(calls *c, const bool *exists)
{
    char text[128], entries[1024];
    for (int round = 0; round < 2000; round++) {
        uint32_t from = 1 + random_below(ENTRIES), to = from + random_below(40), found = 0;
        size_t n = 0;
        for (uint32_t i = from; i <= to && i <= ENTRIES && found < 3; i++)
            if (exists[i]) {
                int digits = snprintf(NULL, 0, "%u", i);
                n += (size_t)snprintf(entries + n, sizeof entries - n,
                                      "*2\r\n$%d\r\n%u-0\r\n*2\r\n$1\r\nv\r\n$%d\r\n%u\r\n", digits + 2, i, digits, i);
                found++;
            }
        char whole[1100];
        snprintf(whole, sizeof whole, "*%u\r\n%.*s", found, (int)n, entries);
        snprintf(text, sizeof text, "xrange s %u %u count 3", from, to);
        CHECK(replies_with(c, text, whole));
    }
}

static void test_xrange_matches_model_after_deletes_and_trims(void)
{
    static bool exists[ENTRIES + 50];
    calls c = calls_new(1);
    char text[128];
    for (uint32_t i = 1; i <= ENTRIES; i++) {
        snprintf(text, sizeof text, "xadd s %u v %u", i, i);
        run(&c, text);
        exists[i] = true;
        if (i % 3 == 0) {
            uint32_t deleted = 1 + random_below(i);
            snprintf(text, sizeof text, "xdel s %u", deleted);
            CHECK(replies_with(&c, text, exists[deleted] ? ":1\r\n" : ":0\r\n"));
            exists[deleted] = false;
        }
    }
    check_ranges(&c, exists);
    run(&c, "xtrim s minid 5000");
    memset(exists, 0, 5000);
    check_ranges(&c, exists);
    run(&c, "xtrim s maxlen 0");
    CHECK(replies_with(&c, "xlen s", ":0\r\n") && replies_with(&c, "exists s", ":1\r\n") &&
          replies_with(&c, "xrange s - +", "*0\r\n"));
    CHECK(run(&c, "xadd s 20000 v 1")[0] == '-');
    calls_free(&c);
}

static void test_corrupt_stream_snapshot_does_not_crash(void)
{
    calls from = calls_new(1);
    fc_grow copy;
    fc_grow_init(&copy, 1 << 20);
    for (int i = 0; i < 20; i++)
        run(&from, i % 5 ? "xadd s * field value other more" : "xadd t * field value");
    run(&from, "xgroup create s g 0");
    run(&from, "xreadgroup group g alice count 2 streams s >");
    run(&from, "xreadgroup group g bob count 2 streams s >");
    run(&from, "xtrim s maxlen 15");
    CHECK(fc_keyspace_snapshot_begin(from.k) == 0 && fc_keyspace_snapshot_next(from.k, 1 << 20, &copy) == 0);
    fc_keyspace_snapshot_end(from.k);
    for (int round = 0; round < 8000; round++) {
        calls to = calls_new(2);
        size_t at = random_below((uint32_t)copy.len), used;
        char original = copy.p[at];
        copy.p[at] = (char)random_below(256);
        fc_keyspace_load(to.k, copy.p, copy.len, &used);
        to.call.index = from.call.index + 1000;
        run(&to, "xrange s - +");
        run(&to, "xadd s * a b");
        run(&to, "xread streams s t 0 0");
        run(&to, "xinfo stream s full");
        run(&to, "xpending s g");
        run(&to, round % 2 ? "xautoclaim s g bob 0 0" : "xgroup delconsumer s g alice");
        run(&to, "xreadgroup group g carol streams s >");
        run(&to, "xgroup destroy s g");
        calls_free(&to);
        copy.p[at] = original;
    }
    fc_grow_reset(&copy, 0);
    calls_free(&from);
}

#define PENDING 30000u

/* Creates the stream "s", whose entries 1 to PENDING are pending for two consumers in turns of 1000. */
static calls with_long_pending_list(uint64_t seed)
{
    calls c = calls_new(seed);
    char text[128];
    run(&c, "xgroup create s g 0 mkstream");
    for (uint32_t i = 1; i <= PENDING; i++) {
        snprintf(text, sizeof text, "xadd s %u v 1", i);
        run(&c, text);
        if (i % 1000 == 0)
            run(&c, i % 2000 ? "xreadgroup group g alice streams s >" : "xreadgroup group g bob streams s >");
    }
    return c;
}

static void acknowledge_random_entry(calls *c)
{
    char text[64];
    snprintf(text, sizeof text, "xack s g %u", 1 + random_below(PENDING));
    run(c, text);
}

static void test_xack_in_a_trial_saves_only_a_few_nodes(calls *c)
{
    fc_keyspace_trial_begin(c->k);
    CHECK(replies_with(c, "xack s g 15000", ":1\r\n"));
    CHECK(fc_keyspace_trial_stats(c->k).bytes < 64 << 10);
    fc_keyspace_trial_rollback(c->k);
    CHECK(strstr(run(c, "xpending s g"), ":30000\r\n") != NULL);
}

static uint64_t checksum_of(calls *c)
{
    uint64_t sum;
    CHECK(fc_keyspace_checksum_begin(c->k, c->call.now_ms) == 0);
    while (fc_keyspace_checksum_next(c->k, 10000, &sum))
        ;
    fc_keyspace_snapshot_end(c->k);
    return sum;
}

static void test_pending_list_is_snapshotted_in_steps_while_it_changes(calls *c)
{
    calls to = calls_new(2);
    fc_grow chunk;
    size_t used;
    fc_grow_init(&chunk, SIZE_MAX);
    run(c, "xdel s 17");
    uint64_t checksum = checksum_of(c), bytes = fc_keyspace_stats_of(c->k).logical_bytes;
    char *info = strdup(run(c, "xinfo stream s full count 0"));
    CHECK(fc_keyspace_snapshot_begin(c->k) == 0);
    for (int more = 1; more == 1; chunk.len = 0) {
        acknowledge_random_entry(c);
        more = fc_keyspace_snapshot_next(c->k, 10000, &chunk);
        CHECK(chunk.len < 40000 && fc_keyspace_load(to.k, chunk.p, chunk.len, &used) == 0);
    }
    fc_keyspace_snapshot_end(c->k);
    CHECK(strcmp(run(&to, "xinfo stream s full count 0"), info) == 0);
    CHECK(checksum_of(&to) == checksum && fc_keyspace_stats_of(to.k).logical_bytes == bytes);
    CHECK(checksum_of(c) != checksum);
    free(info);
    fc_grow_reset(&chunk, 0);
    calls_free(&to);
}

static void test_checksum_covers_the_counters_behind_the_lag(void)
{
    calls a = calls_new(1), b = calls_new(2);
    for (calls *c = &a; c != NULL; c = c == &a ? &b : NULL) {
        run(c, "xadd s 5 f v");
        run(c, c == &a ? "xsetid s 5 entriesadded 9 maxdeletedid 3" : "xsetid s 5");
    }
    CHECK(checksum_of(&a) != checksum_of(&b));
    run(&b, "xsetid s 5 entriesadded 9 maxdeletedid 3");
    CHECK(checksum_of(&a) == checksum_of(&b));
    run(&a, "xgroup create s g 0 entriesread 1");
    run(&b, "xgroup create s g 0 entriesread 2");
    CHECK(checksum_of(&a) != checksum_of(&b));
    calls_free(&a);
    calls_free(&b);
}

int main(void)
{
    state = check_seed(7);
    test_xrange_matches_model_after_deletes_and_trims();
    test_corrupt_stream_snapshot_does_not_crash();
    calls c = with_long_pending_list(1);
    test_xack_in_a_trial_saves_only_a_few_nodes(&c);
    test_pending_list_is_snapshotted_in_steps_while_it_changes(&c);
    calls_free(&c);
    test_checksum_covers_the_counters_behind_the_lag();
    return check_done("kv_stream");
}
