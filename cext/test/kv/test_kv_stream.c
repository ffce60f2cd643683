/* Tests streams against an array model, and loading of corrupt snapshots. tests/kv/integration compares replies with
 * Redis. */
#include "keyspace_calls.h"
#include "test/support/check.h"

#define ENTRIES 20000

static uint64_t state = 7;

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
    CHECK(fc_keyspace_snapshot_begin(from.k) == 0 && fc_keyspace_snapshot_next(from.k, 1 << 20, &copy) == 0);
    fc_keyspace_snapshot_end(from.k);
    for (int round = 0; round < 20000; round++) {
        calls to = calls_new(2);
        size_t at = random_below((uint32_t)copy.len), used;
        char original = copy.p[at];
        copy.p[at] = (char)random_below(256);
        fc_keyspace_load(to.k, copy.p, copy.len, &used);
        to.call.index = from.call.index + 1000;
        run(&to, "xrange s - +");
        run(&to, "xadd s * a b");
        run(&to, "xread streams s t 0 0");
        calls_free(&to);
        copy.p[at] = original;
    }
    fc_grow_reset(&copy, 0);
    calls_free(&from);
}

int main(void)
{
    test_xrange_matches_model_after_deletes_and_trims();
    test_corrupt_stream_snapshot_does_not_crash();
    return check_done("kv_stream");
}
