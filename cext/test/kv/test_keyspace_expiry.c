/* Tests key expiry and versions. */
#include "keyspace_calls.h"

static uint64_t version(calls *c, const char *key)
{
    return fc_keyspace_version(c->k, 0, (fc_slice){key, strlen(key)}, c->call.now_ms);
}

/* A read whose clock is ahead sees the key as expired, but a write with an earlier timestamp must still find it. */
static void test_read_treats_an_expired_key_as_missing_without_deleting_it(void)
{
    calls c = calls_new(1);
    run(&c, "set k 1 px 100");
    c.call.now_ms += 100;
    CHECK(replies_with(&c, "get k", "$-1\r\n") && replies_with(&c, "exists k", ":0\r\n") &&
          replies_with(&c, "ttl k", ":-2\r\n"));
    CHECK(replies_with(&c, "keys *", "*0\r\n") && replies_with(&c, "scan 0", "*2\r\n$1\r\n0\r\n*0\r\n"));
    CHECK(replies_with(&c, "randomkey", "$-1\r\n"));
    CHECK(version(&c, "k") == 0);
    c.call.now_ms -= 1;
    CHECK(replies_with(&c, "incr k", ":2\r\n") && replies_with(&c, "pttl k", ":1\r\n"));
    c.call.now_ms += 1;
    CHECK(replies_with(&c, "incr k", ":1\r\n") && replies_with(&c, "ttl k", ":-1\r\n"));
    calls_free(&c);
}

static void test_sweep_removes_only_expired_keys(void)
{
    calls c = calls_new(2);
    char text[64];
    for (int i = 0; i < 5000; i++) {
        snprintf(text, sizeof text, "set k%d value px %d", i, 1 + i % 1000);
        run(&c, text);
    }
    CHECK(fc_keyspace_stats_of(c.k).expires == 5000);
    for (int ms = 1; ms <= 1000; ms += 3) {
        fc_keyspace_sweep(c.k, BEGIN_MS + (uint64_t)ms, UINT64_MAX / 2);
        CHECK(fc_keyspace_stats_of(c.k).keys == 5000 - 5 * (uint64_t)ms);
        c.call.now_ms = BEGIN_MS + (uint64_t)ms;
        snprintf(text, sizeof text, "exists k%d k%d", ms - 1, ms);
        CHECK(replies_with(&c, text, ms < 1000 ? ":1\r\n" : ":0\r\n"));
    }
    CHECK(fc_keyspace_stats_of(c.k).expired == 5000 && fc_keyspace_stats_of(c.k).bytes == 0);
    calls_free(&c);
}

static void test_key_version_changes_only_when_the_key_is_modified(void)
{
    static const char *const CHANGES[] = {"set k 2",      "append k x",     "expire k 100", "persist k", "incr k",
                                          "getex k ex 9", "rename j k",     "del k",        "copy j k",  "rpush k a",
                                          "set k 1 ex 1", "setrange k 0 a", "lpop k",       "getdel k",  "flushall"};
    static const char *const NO_OPS[] = {"get k",   "set k 3 nx", "set k 3 ifeq 9", "expire k 100 xx",
                                         "getex k", "del i",      "renamenx j k",   "copy j k",
                                         "type k",  "lpop k",     "setrange k 0 "};
    for (size_t i = 0; i < FC_ARRAY_LEN(CHANGES); i++) {
        calls c = calls_new(3);
        CHECK(version(&c, "k") == 0);
        run(&c, strcmp(CHANGES[i], "lpop k") == 0 ? "rpush k a b" : "set k 1");
        run(&c, "set j 1");
        if (strcmp(CHANGES[i], "persist k") == 0)
            run(&c, "expire k 10");
        if (strcmp(CHANGES[i], "copy j k") == 0 || strcmp(CHANGES[i], "rpush k a") == 0)
            run(&c, "del k");
        uint64_t before = version(&c, "k");
        run(&c, CHANGES[i]);
        CHECK(version(&c, "k") != before);
        CHECK(version(&c, "k") == 0 || version(&c, "k") == c.call.index);
        calls_free(&c);
    }
    for (size_t i = 0; i < FC_ARRAY_LEN(NO_OPS); i++) {
        calls c = calls_new(4);
        run(&c, "set k 1");
        run(&c, "set j 1");
        run(&c, NO_OPS[i]);
        CHECK(version(&c, "k") == 1);
        calls_free(&c);
    }
}

int main(void)
{
    test_read_treats_an_expired_key_as_missing_without_deleting_it();
    test_sweep_removes_only_expired_keys();
    test_key_version_changes_only_when_the_key_is_modified();
    return check_done("keyspace_expiry");
}
