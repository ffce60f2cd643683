/* Tests string storage against an array model, the command table, and individual commands. */
#include "keyspace_calls.h"

#define KEYS 20000

static void test_random_set_get_del_match_model(void)
{
    static int model[KEYS];
    calls c = calls_new(1);
    uint64_t state = check_seed(7), key_count = 0;
    char text[256], reply[128];
    for (int step = 0; step < 400000; step++) {
        uint64_t r = fc_hash_next(&state);
        /* Alternate growth and shrinking. */
        int i = (int)(r % KEYS), op = (int)(r >> 32) % 100, delete_bias = step / 100000 % 2 * 50;
        if (op < 25 + delete_bias) {
            snprintf(text, sizeof text, "del key:%d", i);
            CHECK(replies_with(&c, text, model[i] ? ":1\r\n" : ":0\r\n"));
            key_count -= model[i] != 0;
            model[i] = 0;
        } else if (op < 75) {
            key_count += model[i] == 0;
            model[i] = step + 1;
            snprintf(text, sizeof text, "set key:%d %0*d", i, 9 + i % 50, step + 1);
            CHECK(replies_with(&c, text, "+OK\r\n"));
        } else {
            snprintf(text, sizeof text, "get key:%d", i);
            if (model[i])
                snprintf(reply, sizeof reply, "$%d\r\n%0*d\r\n", 9 + i % 50, 9 + i % 50, model[i]);
            CHECK(replies_with(&c, text, model[i] ? reply : "$-1\r\n"));
        }
    }
    CHECK(fc_keyspace_stats_of(c.k).keys == key_count);
    for (int i = 0; i < KEYS; i++) {
        snprintf(text, sizeof text, "del key:%d", i);
        CHECK(replies_with(&c, text, model[i] ? ":1\r\n" : ":0\r\n"));
    }
    CHECK(fc_keyspace_stats_of(c.k).keys == 0 && fc_keyspace_stats_of(c.k).bytes == 0);
    calls_free(&c);
}

/* Sizes range from empty to far above INLINE_MAX, with and without a TTL. */
static void test_string_contents_survive_resizing(void)
{
    static char value[20000];
    calls c = calls_new(2);
    uint64_t state = check_seed(3);
    for (int step = 0; step < 20000; step++) {
        uint64_t r = fc_hash_next(&state);
        char key[8];
        size_t n = r % 3 ? r % 200 : r % sizeof value, add = (r >> 20) % 5000;
        fc_slice name = {key, (size_t)snprintf(key, sizeof key, "k%d", (int)(r >> 40) % 7)}, got;
        memset(value, (char)('a' + step % 26), n);
        run_words(&c, (fc_slice[]){{"set", 3}, name, {value, n}}, 3);
        if (r >> 50 & 1)
            run_words(&c, (fc_slice[]){{"expire", 6}, name, {"100", 3}}, 3);
        if (r >> 51 & 1) {
            run_words(&c, (fc_slice[]){{"append", 6}, name, {value, n < add ? n : add}}, 3);
            n += n < add ? n : add;
        }
        CHECK(fc_keyspace_get(c.k, 0, name, BEGIN_MS, &got) == 0 && got.n == n);
        for (size_t i = 0; i < n; i += 1 + n / 50)
            CHECK(got.p[i] == 'a' + step % 26);
    }
    CHECK(replies_with(&c, "flushall", "+OK\r\n") && fc_keyspace_stats_of(c.k).bytes == 0);
    calls_free(&c);
}

static void test_command_table_gives_arity_and_key_positions(void)
{
    uint32_t n, at[4];
    const fc_command *const *all = fc_commands(&n);
    CHECK(n > 100);
    for (uint32_t i = 0; i < n; i++) {
        fc_slice name = {all[i]->name, strlen(all[i]->name)};
        CHECK(fc_command_find(name) == all[i]);
        CHECK(i == 0 || strcmp(all[i - 1]->name, all[i]->name) < 0);
        CHECK(all[i]->run != NULL && all[i]->summary != NULL && all[i]->group != NULL && all[i]->since != NULL);
        CHECK(all[i]->flags & (FC_COMMAND_READS | FC_COMMAND_WRITES));
        CHECK(all[i]->keys[0].flags || all[i]->flags & FC_COMMAND_ALL);
    }
    const fc_command *get = fc_command_find((fc_slice){"gEt", 3}), *mset = fc_command_find((fc_slice){"MSET", 4});
    CHECK(get != NULL && fc_command_check(get, 2) == NULL);
    CHECK(strcmp(fc_command_check(get, 3), "ERR wrong number of arguments for 'get' command") == 0);
    CHECK(fc_command_find((fc_slice){"", 0}) == NULL && fc_command_find((fc_slice){"getx", 4}) == NULL);
    CHECK(fc_command_find((fc_slice){"zrevrangebyscorezrevrangebyscore", 32}) == NULL);
    const fc_slice words[] = {{"x", 1}, {"a", 1}, {"2", 1}, {"c", 1}, {"d", 1}};
    CHECK(fc_command_keys(mset, words, 5, at, 4) == 2 && at[0] == 1 && at[1] == 3);
    const fc_command *ks_cmd_zunionstore = fc_command_find((fc_slice){"zunionstore", 11});
    CHECK(fc_command_keys(ks_cmd_zunionstore, words, 5, at, 4) == 3 && at[0] == 1 && at[2] == 4);
    CHECK(fc_command_keys(ks_cmd_zunionstore, words, 4, at, 4) == -1);
}

/* Compare and set, which Redis 7.0 does not have. */
static void test_set_ifeq_writes_only_when_value_matches(void)
{
    calls c = calls_new(3);
    CHECK(replies_with(&c, "set k 2 ifeq 1", "$-1\r\n") && replies_with(&c, "exists k", ":0\r\n"));
    CHECK(replies_with(&c, "set k 1", "+OK\r\n") && replies_with(&c, "set k 2 IFEQ 1 EX 10", "+OK\r\n"));
    CHECK(replies_with(&c, "ttl k", ":10\r\n"));
    CHECK(replies_with(&c, "set k 3 ifeq 1", "$-1\r\n") && replies_with(&c, "set k 3 ifeq 1 get", "$1\r\n2\r\n"));
    CHECK(replies_with(&c, "set k 3 get ifeq 2 keepttl", "$1\r\n2\r\n") && replies_with(&c, "ttl k", ":10\r\n"));
    CHECK(replies_with(&c, "set k 4 ifeq 3 nx", "-ERR syntax error\r\n") &&
          replies_with(&c, "set k 4 ifeq", "-ERR syntax error\r\n"));
    CHECK(replies_with(&c, "delifeq k 2", ":0\r\n") && replies_with(&c, "delifeq k 3", ":1\r\n") &&
          replies_with(&c, "delifeq k 3", ":0\r\n"));
    run(&c, "rpush l a");
    CHECK(strncmp(run(&c, "set l 4 ifeq a"), "-WRONGTYPE", 10) == 0);
    CHECK(strncmp(run(&c, "delifeq l a"), "-WRONGTYPE", 10) == 0);
    calls_free(&c);
}

static void test_sort_applies_patterns_and_stores_result(void)
{
    calls c = calls_new(4);
    uint32_t at[4];
    const fc_slice words[] = {{"sort", 4}, {"l", 1},     {"by", 2},    {"w*", 2},
                              {"get", 3},  {"h*->f", 5}, {"STORE", 5}, {"l", 1}};
    run(&c, "rpush l 3 1 2 4");
    run(&c, "mset w1 9 w2 8 w3 7");
    run(&c, "hset h2 f two");
    CHECK(replies_with(&c, "sort l limit 1 2 desc", "*2\r\n$1\r\n3\r\n$1\r\n2\r\n"));
    CHECK(strcmp(run_words(&c, words, 8), ":4\r\n") == 0); /* The destination is the source list. */
    CHECK(replies_with(&c, "lrange l 0 -1", "*4\r\n$0\r\n\r\n$0\r\n\r\n$3\r\ntwo\r\n$0\r\n\r\n"));
    CHECK(replies_with(&c, "sort nothing store l", ":0\r\n") && replies_with(&c, "exists l", ":0\r\n"));
    CHECK(fc_command_keys(fc_command_find(words[0]), words, 8, at, 4) == 2 && at[0] == 1 && at[1] == 7);
    calls_free(&c);
}

int main(void)
{
    test_random_set_get_del_match_model();
    test_string_contents_survive_resizing();
    test_command_table_gives_arity_and_key_positions();
    test_set_ifeq_writes_only_when_value_matches();
    test_sort_applies_patterns_and_stores_result();
    return check_done("keyspace");
}
