/* Compares KEYRANGE with an array model before, during and after the sorted index is built. */
#include "keyspace_calls.h"

#define KEYS 3000

static bool model[KEYS];

static void change(calls *c, uint64_t *state, int n)
{
    char text[64];
    while (n-- > 0) {
        uint64_t r = fc_hash_next(state);
        int i = (int)(r % KEYS);
        model[i] = r >> 32 & 1;
        snprintf(text, sizeof text, model[i] ? "append %04d x" : "del %04d", i);
        run(c, text);
    }
}

static void check_range(calls *c, uint64_t *state)
{
    uint64_t r = fc_hash_next(state);
    int a = (int)(r % KEYS), b = (int)((r >> 16) % KEYS), limit = (int)((r >> 32) % 40), n = 0;
    bool back = r >> 40 & 1, in_a = r >> 41 & 1, in_b = r >> 42 & 1, from_start = (r >> 43) % 8 == 0;
    char text[128], expected[1024], *at = expected;
    a = from_start ? 0 : a;
    in_a |= from_start;
    for (int i = 0; i < KEYS && n < limit; i++) {
        int key = back ? KEYS - 1 - i : i;
        if (model[key] && (key > a || (key == a && in_a)) && (key < b || (key == b && in_b))) {
            at += sprintf(at, "$4\r\n%04d\r\n", key);
            n++;
        }
    }
    *at = '\0';
    char low[8], high[8], reply[1100];
    snprintf(low, sizeof low, from_start ? "-" : "%c%04d", in_a ? '[' : '(', a);
    snprintf(high, sizeof high, "%c%04d", in_b ? '[' : '(', b);
    snprintf(text, sizeof text, "keyrange %s %s limit %d%s", back ? high : low, back ? low : high, limit,
             back ? " rev" : "");
    snprintf(reply, sizeof reply, "*%d\r\n%s", n, expected);
    CHECK(replies_with(c, text, reply));
}

static void test_random_key_ranges_match_model(void)
{
    calls c = calls_new(1);
    uint64_t state = 5, before = 0;
    for (int step = 0; step < 3000; step++) {
        change(&c, &state, 20);
        check_range(&c, &state);
        if (step == 1000)
            before = fc_keyspace_stats_of(c.k).bytes;
        if (step > 1000)
            fc_keyspace_sweep(c.k, c.call.now_ms, 0); /* Builds one batch of the index. */
        if (step == 2000) {
            CHECK(fc_keyspace_stats_of(c.k).bytes > before + 10000);
            CHECK(replies_with(&c, "flushall", "+OK\r\n") && replies_with(&c, "keyrange - +", "*0\r\n"));
            memset(model, 0, sizeof model);
        }
    }
    c.call.now_ms += 3600 * 1000 + 1; /* The idle index is dropped. */
    fc_keyspace_sweep(c.k, c.call.now_ms, 0);
    run(&c, "flushall");
    CHECK(fc_keyspace_stats_of(c.k).bytes == 0);
    calls_free(&c);
}

static void test_keyrange_command_gives_the_same_replies_before_and_after_the_key_index_is_built(void)
{
    calls c = calls_new(2);
    run(&c, "mset user:1 a user:2 b users c");
    run(&c, "rpush user:3 x");
    for (int indexed = 0; indexed < 2; indexed++) {
        CHECK(replies_with(&c, "keyrange [user: (user; withvalues",
                           "*6\r\n$6\r\nuser:1\r\n$1\r\na\r\n$6\r\nuser:2\r\n$1\r\nb\r\n$6\r\nuser:3\r\n$-1\r\n"));
        c.out.protocol = 3;
        CHECK(replies_with(&c, "keyrange + - REV limit 1 WITHVALUES", "*1\r\n*2\r\n$5\r\nusers\r\n$1\r\nc\r\n"));
        c.out.protocol = 2;
        CHECK(replies_with(&c, "keyrange + -", "*0\r\n") && replies_with(&c, "keyrange - + limit 0", "*0\r\n"));
        CHECK(replies_with(&c, "keyrange a +", "-ERR min or max not valid string range item\r\n"));
        CHECK(replies_with(&c, "keyrange - + limit", "-ERR syntax error\r\n"));
        fc_keyspace_sweep(c.k, c.call.now_ms, 1000000);
    }
    run(&c, "pexpire user:1 5");
    c.call.now_ms += 5;
    CHECK(replies_with(&c, "keyrange - + limit 1", "*1\r\n$6\r\nuser:2\r\n"));
    calls_free(&c);
}

int main(void)
{
    test_random_key_ranges_match_model();
    test_keyrange_command_gives_the_same_replies_before_and_after_the_key_index_is_built();
    return check_done("keyspace_keyrange");
}
