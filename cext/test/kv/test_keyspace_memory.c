/* Compact collections, memory accounting and the choice of keys to evict. */
#include "fc/base/varint.h"
#include "keyspace_calls.h"
#include "kv/keyspace/dict.h"
#include "kv/keyspace/entry.h"
#include "kv/keyspace/list.h"

#define RUN(c, ...) run(c, (snprintf(command_text, sizeof command_text, __VA_ARGS__), command_text))

static char command_text[512];
static uint64_t rng;

static uint32_t below(uint32_t n) { return (uint32_t)(fc_hash_next(&rng) % n); }
static entry *peek(calls *c, const char *key) { return ks_peek(c->k, (fc_slice){key, strlen(key)}, 0); }
static void compact_all(calls *c) { fc_keyspace_sweep(c->k, c->call.now_ms, 1); }

static void check_totals(calls *c)
{
    uint64_t at = 0, bytes = 0, footprint = 0;
    do
        for (const bucket *b = table_bucket_at(c->k->t, at, &at); b != NULL; b = b->next)
            for (uint32_t i = 0; i < b->used; i++) {
                bytes += entry_bytes(b->slot[i]);
                footprint += entry_footprint(b->slot[i]);
            }
    while (at != 0);
    fc_keyspace_stats stats = fc_keyspace_stats_of(c->k);
    CHECK(stats.logical_bytes == bytes && stats.bytes == footprint);
}

static const char *const TEXTS[] = {"0",
                                    "-0",
                                    "7",
                                    "007",
                                    "-1",
                                    "+1",
                                    "1.5",
                                    "",
                                    "a",
                                    "999999999999999999",
                                    "-99999999999999999",
                                    "-999999999999999999",
                                    "9223372036854775807",
                                    "9223372036854775808",
                                    "-9223372036854775808",
                                    "this-text-is-too-long-for-the-packed-encoding-of-hashes-and-of-sorted-sets"};
static const char *const SCORES[] = {
    "0",    "-0",    "1",   "-3",   "0.25",   "-19.99",           "0.001", "999999999999999",
    "1e15", "1e300", "inf", "-inf", "5e-324", "99999999999999.98"};

static void random_command(char *text, size_t capacity)
{
    static const char *const FORMATS[] = {"hset h%u %s %s",
                                          "hdel h%u %s %s",
                                          "sadd s%u %s %s",
                                          "srem s%u %s %s",
                                          "rpush l%u %s %s",
                                          "lrem l%u 0 %s",
                                          "zrem z%u %s %s",
                                          "hgetall h%u",
                                          "smembers s%u",
                                          "lrange l%u 0 -1",
                                          "zrange z%u 0 -1 withscores",
                                          "spop s%u",
                                          "object encoding h%u",
                                          "pexpire z%u 100000",
                                          "persist z%u",
                                          "rename h%u h0",
                                          "copy l%u l1 replace",
                                          "del s%u",
                                          "ltrim l%u 3 -1",
                                          "sort l%u by nosort get h0->a get *->a",
                                          "lmove l%u l0 left right",
                                          "set z%u x",
                                          "del z%u"};
    uint32_t n = below(FC_ARRAY_LEN(FORMATS) + 3);
    const char *a = TEXTS[below(FC_ARRAY_LEN(TEXTS))], *b = TEXTS[below(FC_ARRAY_LEN(TEXTS))];
    if (n < FC_ARRAY_LEN(FORMATS))
        snprintf(text, capacity, FORMATS[n], below(3), a, b);
    else
        snprintf(text, capacity, "zadd z%u %s %s", below(3), SCORES[below(FC_ARRAY_LEN(SCORES))], a);
}

/* One keyspace is compacted after most commands and runs trials that are rolled back; the other has too few keys to be
 * compacted at all. */
static void test_compaction_changes_neither_replies_nor_logical_sizes(void)
{
    calls compacted = calls_new(1), plain = calls_new(2);
    char text[256];
    for (uint32_t step = 0; step < 20000; step++) {
        random_command(text, sizeof text);
        fc_grow_reset(&plain.k->expanded, 0);
        CHECK(strcmp(run(&compacted, text), run(&plain, text)) == 0);
        CHECK(total_bytes(compacted.k) == total_bytes(plain.k));
        if (below(4))
            compact_all(&compacted);
        if (below(8) == 0) {
            fc_keyspace_trial_begin(compacted.k);
            for (uint32_t i = below(20); i > 0; i--) {
                random_command(text, sizeof text);
                run(&compacted, text);
                ks_compact_queued(compacted.k, below(2));
            }
            fc_keyspace_trial_rollback(compacted.k);
        }
        check_totals(&compacted);
    }
    calls_free(&compacted);
    calls_free(&plain);
}

static void test_small_collections_take_one_allocation_and_emptied_ones_none(void)
{
    calls c = calls_new(1);
    run(&c, "rpush l a b c d e");
    run(&c, "hset h a 1 b 2");
    run(&c, "zadd z 1 a 2 b");
    run(&c, "sadd s 1 2 3");
    compact_all(&c);
    CHECK(!peek(&c, "l")->value && !peek(&c, "h")->value && !peek(&c, "z")->value && !peek(&c, "s")->value);
    CHECK(fc_keyspace_stats_of(c.k).bytes < 4 * 90);
    run(&c, "lpop l 5");
    run(&c, "hdel h a b");
    run(&c, "zpopmin z 2");
    run(&c, "srem s 1 2 3");
    CHECK(fc_keyspace_stats_of(c.k).bytes == 0 && fc_keyspace_stats_of(c.k).logical_bytes == 0);
    calls_free(&c);
}

static bool are_serialized_alike(calls *a, calls *b, const char *key)
{
    fc_grow x, y;
    fc_grow_init(&x, SIZE_MAX);
    fc_grow_init(&y, SIZE_MAX);
    bool alike = ks_write_collection(peek(a, key), &x) == 0 && ks_write_collection(peek(b, key), &y) == 0 &&
                 x.len == y.len && memcmp(x.p, y.p, x.len) == 0;
    free(x.p);
    free(y.p);
    return alike;
}

/* The number of nodes is part of the logical size, which decides whether a logged write exceeds the memory limit. */
static void test_compaction_keeps_the_nodes_of_a_list(void)
{
    calls compacted = calls_new(1), plain = calls_new(2);
    for (uint32_t step = 0; step < 1500; step++) {
        fc_grow_reset(&plain.k->expanded, 0);
        if (step < 250 || step % 2)
            RUN(&plain, "rpush l 1%0*u", step % 50 == 25 ? 400 : 18, step);
        else
            RUN(&plain, "lpop l %u", 1 + (step % 8 == 0));
        CHECK(strcmp(run(&compacted, command_text), plain.out.p) == 0);
        compact_all(&compacted);
        CHECK(total_bytes(compacted.k) == total_bytes(plain.k) && are_serialized_alike(&compacted, &plain, "l"));
        check_totals(&compacted);
    }
    calls_free(&compacted);
    calls_free(&plain);
}

/* The hash grows to `fields` and shrinks again. One long value has made the other keyspace's hash a hash table. */
static void test_large_hash_in_a_pack_behaves_like_a_hash_table(uint32_t fields, int width)
{
    static const char *const READS[] = {"hgetall h", "hscan h 0", "hscan h 70 count 50", "hrandfield h -9 withvalues",
                                        "object encoding h"};
    calls packed = calls_new(1), table = calls_new(2);
    RUN(&table, "hset h 0 %0100u", 0u);
    for (uint32_t i = 0; i <= DICT_SMALL_COUNT; i++) {
        RUN(&table, "hset h %u v", i);
        run(&packed, command_text);
    }
    CHECK(((const dict *)peek(&packed, "h")->value)->pack && !((const dict *)peek(&table, "h")->value)->pack);
    for (uint32_t step = 0; step < 6 * fields; step++) {
        fc_keyspace_trial_begin(packed.k);
        RUN(&packed, "hdel h %u", below(fields));
        RUN(&packed, "hset h %u %0*u", below(fields), (int)below(80), step);
        fc_keyspace_trial_rollback(packed.k);
        if (below(8) < (step < 4 * fields ? 7 : 1))
            RUN(&table, "hset h %0*u %0*u", width, below(fields), width, step);
        else
            RUN(&table, "hdel h %0*u", width, below(fields));
        CHECK(strcmp(run(&packed, command_text), table.out.p) == 0);
        const char *read = READS[below(FC_ARRAY_LEN(READS))];
        CHECK(strcmp(run(&packed, read), run(&table, read)) == 0);
        CHECK(!((const dict *)peek(&packed, "h")->value)->pack || entry_value_bytes(peek(&packed, "h")) <= VIEW_MIN);
        compact_all(&packed);
        CHECK(total_bytes(packed.k) == total_bytes(table.k) && are_serialized_alike(&packed, &table, "h"));
        check_totals(&packed);
    }
    calls_free(&packed);
    calls_free(&table);
}

static void test_members_take_little_more_than_their_data(const char *format, uint32_t count, uint32_t bytes_each)
{
    calls c = calls_new(1);
    for (uint32_t i = 0; i < count; i++) {
        RUN(&c, format, i, i);
        compact_all(&c);
    }
    CHECK(fc_keyspace_stats_of(c.k).bytes <= 128 + count * bytes_each);
    calls_free(&c);
}

static void test_set_that_loses_most_members_releases_their_slots(void)
{
    calls c = calls_new(1);
    for (uint32_t i = 0; i < 600; i++)
        RUN(&c, "sadd s %u", i);
    fc_keyspace_trial_begin(c.k);
    run(&c, "spop s 599");
    fc_keyspace_trial_rollback(c.k);
    for (uint32_t i = 0; i < 580; i++)
        CHECK(strcmp(RUN(&c, "srem s %u", i), ":1\r\n") == 0);
    CHECK(((const dict *)peek(&c, "s")->value)->table->capacity == 32);
    check_totals(&c);
    calls_free(&c);
}

static void test_spare_capacity_of_list_nodes_is_counted(void)
{
    calls c = calls_new(1);
    for (uint32_t i = 0; i < 600; i++) {
        RUN(&c, "rpush l %0100u", i % 3);
        RUN(&c, "linsert l before %0100u x", 1u);
        RUN(&c, "lset l %u %090u", i / 2, i % 3);
    }
    RUN(&c, "lrem l 0 %0100u", 0u);
    fc_keyspace_trial_begin(c.k);
    run(&c, "ltrim l 100 200");
    fc_keyspace_trial_rollback(c.k);
    const list *l = peek(&c, "l")->value;
    uint64_t nodes = 0, counted = fc_keyspace_stats_of(c.k).bytes;
    for (uint32_t i = 0; i < l->used; i++)
        nodes += pack_footprint(l->packs[l->first + i]);
    CHECK(counted > nodes && counted < nodes + 200 + 16 * l->used);
    check_totals(&c);
    calls_free(&c);
}

static void evict(calls *c, const fc_victim *victim, const char *key)
{
    char version[8];
    fc_put64(version, victim->version);
    const fc_slice args[] = {{"evict", 5}, {key, strlen(key)}, {version, 8}};
    fc_keyspace_run(c->k, &fc_evict_command, args, 3, &c->call, &c->out);
}

static void test_key_that_changes_after_it_was_chosen_is_not_evicted(void)
{
    calls c = calls_new(1);
    fc_victim victim;
    fc_keyspace_set_eviction(c.k, &(fc_eviction_options){.policy = FC_VOLATILE_LRU, .samples = 5});
    for (uint32_t i = 0; i < 1000; i++)
        RUN(&c, "set k%u v", i);
    run(&c, "set rare v ex 100");
    CHECK(fc_keyspace_choose_victim(c.k, &victim) && victim.key.n == 4);
    CHECK(!fc_keyspace_choose_victim(c.k, &(fc_victim){0}));
    run(&c, "expire rare 200");
    evict(&c, &victim, "rare");
    CHECK(peek(&c, "rare") && fc_keyspace_choose_victim(c.k, &victim));
    evict(&c, &victim, "rare");
    CHECK(!peek(&c, "rare") && fc_keyspace_stats_of(c.k).evicted == 1);
    calls_free(&c);
}

static void test_system_database_is_never_evicted(void)
{
    calls c = calls_new(1);
    fc_keyspace_set_eviction(c.k, &(fc_eviction_options){.policy = FC_ALLKEYS_RANDOM, .samples = 5});
    c.call.db = FC_SYSTEM_DB;
    run(&c, "set state v");
    CHECK(fc_keyspace_evictable_keys(c.k) == 0 && !fc_keyspace_choose_victim(c.k, &(fc_victim){0}));
    calls_free(&c);
}

static void test_frequency_decays_and_is_shared_through_reports(void)
{
    calls leader = calls_new(1), follower = calls_new(2);
    fc_eviction_options options = {.policy = FC_ALLKEYS_LFU, .lfu_decay_minutes = 2};
    fc_keyspace_set_eviction(leader.k, &options);
    options.reports_reads = true;
    fc_keyspace_set_eviction(follower.k, &options);
    run(&leader, "set k v");
    run(&follower, "set k v");
    for (uint32_t i = 0; i < 10; i++)
        run(&follower, "get k");
    fc_slice report = fc_keyspace_take_reads(follower.k);
    for (size_t n = 0; n <= report.n; n++)
        fc_keyspace_merge_reads(leader.k, (fc_slice){report.p, n});
    CHECK(replies_with(&leader, "object freq k", ":15\r\n") && fc_keyspace_take_reads(follower.k).n == 0);
    fc_keyspace_set_access_time(leader.k, BEGIN_MS + 6 * 60000);
    CHECK(replies_with(&leader, "object freq k", ":12\r\n"));
    calls_free(&leader);
    calls_free(&follower);
}

int main(void)
{
    rng = check_seed(1);
    test_compaction_changes_neither_replies_nor_logical_sizes();
    test_small_collections_take_one_allocation_and_emptied_ones_none();
    test_compaction_keeps_the_nodes_of_a_list();
    test_large_hash_in_a_pack_behaves_like_a_hash_table(150, 1);
    test_large_hash_in_a_pack_behaves_like_a_hash_table(700, 1);
    test_large_hash_in_a_pack_behaves_like_a_hash_table(500, 64);
    test_members_take_little_more_than_their_data("hset h field%03u value%03u", 512, 22);
    test_members_take_little_more_than_their_data("zadd z %u %024u", 128, 28);
    test_members_take_little_more_than_their_data("rpush l 1%018u", 256, 10);
    test_set_that_loses_most_members_releases_their_slots();
    test_spare_capacity_of_list_nodes_is_counted();
    test_key_that_changes_after_it_was_chosen_is_not_evicted();
    test_system_database_is_never_evicted();
    test_frequency_decays_and_is_shared_through_reports();
    return check_done("keyspace_memory");
}
