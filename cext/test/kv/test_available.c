/* Keys that can always be written: what commands answer, and what becomes of the keys of nodes that are cut off, that
 * come and go, and whose disk is an old copy. */
#include "available_sim.h"

/* --- commands ----------------------------------------------------------------------------------------------------- */

static void test_registers(void)
{
    CHECK(is(SAY(0, "GET", "r:a"), "$-1\r\n"));
    CHECK(is(SAY(0, "set", "r:a", "one"), "+OK\r\n"));
    CHECK(is(SAY(0, "GET", "r:a"), "$3\r\none\r\n"));
    CHECK(is(SAY(0, "SET", "r:a", "two", "GET"), "$3\r\none\r\n"));
    CHECK(is(SAY(0, "TTL", "r:a"), ":-1\r\n") && is(SAY(0, "PTTL", "r:none"), ":-2\r\n"));
    CHECK(is(SAY(0, "SET", "r:a", "three", "EX", "100"), "+OK\r\n") && is(SAY(0, "TTL", "r:a"), ":100\r\n"));
    CHECK(is(SAY(0, "SET", "r:a", "four", "KEEPTTL"), "+OK\r\n") && is(SAY(0, "TTL", "r:a"), ":100\r\n"));
    CHECK(is(SAY(0, "PERSIST", "r:a"), ":1\r\n") && is(SAY(0, "PERSIST", "r:a"), ":0\r\n"));
    CHECK(is(SAY(0, "EXPIRE", "r:a", "7"), ":1\r\n") && is(SAY(0, "TTL", "r:a"), ":7\r\n"));
    CHECK(is(SAY(0, "EXPIRE", "r:none", "7"), ":0\r\n"));
    CHECK(is(SAY(0, "GET", "r:a"), "$4\r\nfour\r\n") && is(SAY(0, "TYPE", "r:a"), "+string\r\n"));
    CHECK(is(SAY(0, "EXPIRE", "r:a", "0"), ":1\r\n") && is(SAY(0, "GET", "r:a"), "$-1\r\n"));
    CHECK(is(SAY(0, "PSETEX", "r:b", "200", "x"), "+OK\r\n") && is(SAY(0, "EXISTS", "r:b"), ":1\r\n"));
    run_for(300);
    CHECK(is(SAY(0, "EXISTS", "r:b"), ":0\r\n") && is(SAY(0, "DEL", "r:b"), ":0\r\n"));
    CHECK(is(SAY(0, "SET", "r:a", "x", "EX", "0"), "-ERR invalid expire time\r\n"));
    CHECK(is(SAY(0, "SET", "r:a", "x", "EX", "9223372036854775807"), "-ERR invalid expire time\r\n"));
    CHECK(is(SAY(0, "SET", "r:a", "x", "EX", "1", "PX", "1"), "-ERR syntax error\r\n"));
    CHECK(strstr(SAY(0, "SET", "r:a", "x", "NX"), "-ERR SET has no NX"));
}

static void test_others(void)
{
    CHECK(is(SAY(0, "INCR", "c:a"), ":1\r\n") && is(SAY(0, "DECRBY", "c:a", "5"), ":-4\r\n"));
    CHECK(is(SAY(0, "INCRBY", "c:a", "x"), "-ERR value is not an integer or out of range\r\n"));
    CHECK(is(SAY(0, "INCRBY", "c:a", "9223372036854775807"), ":9223372036854775803\r\n"));
    CHECK(is(SAY(0, "INCRBY", "c:a", "5"), "-ERR increment or decrement would overflow\r\n"));
    CHECK(is(SAY(0, "GET", "c:a"), "$19\r\n9223372036854775803\r\n") && is(SAY(0, "GET", "c:none"), "$-1\r\n"));
    CHECK(is(SAY(0, "DEL", "c:a"), ":1\r\n") && is(SAY(0, "INCR", "c:a"), ":1\r\n"));

    CHECK(is(SAY(0, "SADD", "m:a", "x", "y", "x"), ":2\r\n") && is(SAY(0, "SADD", "m:a", "y", "z"), ":1\r\n"));
    CHECK(is(SAY(0, "SMEMBERS", "m:a"), "*3\r\n$1\r\nx\r\n$1\r\ny\r\n$1\r\nz\r\n"));
    CHECK(is(SAY(0, "SREM", "m:a", "x", "nobody"), ":1\r\n") && is(SAY(0, "SREM", "m:a", "x"), ":0\r\n"));
    CHECK(is(SAY(0, "SISMEMBER", "m:a", "x"), ":0\r\n") && is(SAY(0, "SCARD", "m:a"), ":2\r\n"));
    CHECK(is(SAY(0, "SMISMEMBER", "m:a", "x", "y"), "*2\r\n:0\r\n:1\r\n") && is(SAY(0, "TYPE", "m:a"), "+set\r\n"));
    CHECK(is(SAY(0, "SREM", "m:a", "y", "z"), ":2\r\n") && is(SAY(0, "EXISTS", "m:a"), ":0\r\n"));

    CHECK(is(SAY(0, "MSET", "r:a", "x"), "-ERR keys that begin with 'r:' are registers, which have no 'MSET' but DEL "
                                         "UNLINK EXISTS TYPE TTL PTTL MGET GET SET SETEX PSETEX EXPIRE PEXPIRE PERSIST"
                                         "\r\n"));
    CHECK(is(SAY(0, "GET", "r:a", "x"), "-ERR wrong number of arguments for 'GET' command\r\n"));
    SAY(0, "SET", "r:1", "one");
    CHECK(is(SAY(0, "MGET", "r:1", "r:2", "c:a"), "*3\r\n$3\r\none\r\n$-1\r\n$1\r\n1\r\n"));
    CHECK(is(SAY(0, "EXISTS", "r:1", "r:2", "r:1"), ":2\r\n") && is(SAY(0, "DEL", "r:1", "r:2", "c:a"), ":2\r\n"));
    CHECK(strstr(SAY(0, "DEL", "r:1", "elsewhere"), "-CROSSSLOT"));
}

/* The first thing that SIBLINGS answers. */
static fc_slice seen_in(const char *answer, char room[512])
{
    const char *p = strchr(strchr(answer, '$') + 1, '\n') + 1;
    size_t n = strtoul(strchr(answer, '$') + 1, NULL, 10);
    memcpy(room, p, n < 512 ? n : 0);
    return (fc_slice){room, n};
}

static void test_siblings(void)
{
    char room[512];
    CHECK(is(SAY(0, "SIBLINGS", "s:a"), "*1\r\n$0\r\n\r\n"));
    CHECK(is(SAY(0, "SET", "s:a", "x"), "+OK\r\n") && is(SAY(0, "GET", "s:a"), "$1\r\nx\r\n"));
    CHECK(is(SAY(0, "SET", "s:a", "y"), "+OK\r\n") && strstr(SAY(0, "GET", "s:a"), "-CONFLICT"));
    const char *all = SAY(0, "SIBLINGS", "s:a");
    CHECK(strncmp(all, "*3\r\n", 4) == 0);
    fc_slice seen = seen_in(all, room);
    CHECK(is(SAY(0, "SET", "s:a", "late"), "+OK\r\n"));
    const fc_slice set[] = {text_of("SET"), text_of("s:a"), text_of("both"), text_of("SEEN"), seen};
    CHECK(is(say_words(0, set, 5), "+OK\r\n") && strncmp(SAY(0, "SIBLINGS", "s:a"), "*3\r\n", 4) == 0);
    const fc_slice del[] = {text_of("DELSEEN"), text_of("s:a"), seen_in(SAY(0, "SIBLINGS", "s:a"), room)};
    CHECK(is(say_words(0, del, 3), ":1\r\n") && is(SAY(0, "GET", "s:a"), "$-1\r\n"));
    CHECK(is(SAY(0, "SET", "s:a", "x", "SEEN", "nonsense"),
             "-ERR what was seen is the first thing that SIBLINGS answers\r\n"));
}

/* A node that stands alone. */
static void test_commands(void)
{
    begin_world(1, 1);
    test_registers();
    test_others();
    test_siblings();
    run_for(2000);
    CHECK(keys_of(0) == 0); /* all were deleted, and nobody else has to know */
    end_world();
}

static void test_options(void)
{
    fc_available_trouble trouble;
    fc_available *a;
    fc_available_options o = {.id = 1, .spaces_count = 2};
    fc_disk *disk = fc_disk_sim_new(&(fc_disk_sim_options){.seed = 1});
    o.spaces[0] = space_of("cart:", FC_CRDT_SET, 3, 2, 2);
    o.spaces[1] = space_of("cart", FC_CRDT_SET, 3, 2, 2);
    CHECK(fc_available_open(disk, &o, &trouble, &a) == -EINVAL && strstr(trouble.text, "'cart': one prefix begins"));
    o.spaces[1] = space_of("x", FC_CRDT_SET, 3, 4, 2);
    CHECK(fc_available_open(disk, &o, &trouble, &a) == -EINVAL && strstr(trouble.text, "'x': reads need"));
    o.spaces_count = 1;
    CHECK(fc_available_open(disk, &o, &trouble, &a) == 0 && fc_available_close(a) == 0);
    o.spaces[0].kind = FC_CRDT_COUNTER;
    CHECK(fc_available_open(disk, &o, &trouble, &a) == 0 && fc_available_close(a) == 0);
    fc_disk_close(disk);
}

/* --- several nodes ------------------------------------------------------------------------------------------------ */

static void test_partition(void)
{
    char room[512];
    begin_world(2, 3);
    CHECK(is(SAY(0, "SET", "R:a", "old"), "+OK\r\n") && is(SAY(2, "GET", "R:a"), "$3\r\nold\r\n"));
    CHECK(is(SAY(0, "SET", "r:gone", "x"), "+OK\r\n") && is(SAY(0, "SADD", "m:gone", "x"), ":1\r\n"));
    CHECK(ms_until_equal() < 1000);
    cut((uint32_t[NODES]){0, 0, 1});
    for (int i = 0; i < 50; i++) {
        CHECK(SAY((uint32_t)i % 3, "INCRBY", "c:a", "2")[0] == ':');
        const char *member = (const char *[]){"x", "y", "z"}[i % 3];
        CHECK(is(SAY((uint32_t)i % 3, "SADD", "m:a", member), i < 3 ? ":1\r\n" : ":0\r\n"));
    }
    CHECK(is(SAY(0, "SET", "s:a", "left"), "+OK\r\n") && is(SAY(2, "SET", "s:a", "right"), "+OK\r\n"));
    CHECK(is(SAY(1, "DEL", "r:gone", "m:gone"), ":2\r\n") && is(SAY(2, "GET", "r:gone"), "$1\r\nx\r\n"));
    CHECK(is(SAY(1, "SET", "R:a", "new"), "+OK\r\n"));
    CHECK(is(SAY(2, "SET", "R:a", "no"), "-CLUSTERDOWN 1 of the 3 nodes that have this key can be reached, 2 are "
                                         "needed: nothing was changed\r\n"));
    CHECK(strstr(SAY(2, "GET", "R:a"), "-CLUSTERDOWN"));
    heal();
    CHECK(is(SAY(2, "GET", "R:a"), "$3\r\nnew\r\n") && fc_available_stats_of(nodes[2].a).repairs == 1);
    CHECK(ms_until_equal() < 10000);
    run_for(100);
    CHECK(fc_available_stats_of(nodes[2].a).hints_delivered > 0 && fc_available_stats_of(nodes[2].a).hints == 0);
    for (uint32_t i = 0; i < 3; i++) {
        CHECK(is(SAY(i, "GET", "c:a"), "$3\r\n100\r\n") && is(SAY(i, "SCARD", "m:a"), ":3\r\n"));
        CHECK(is(SAY(i, "EXISTS", "r:gone", "m:gone"), ":0\r\n") && is(SAY(i, "GET", "R:a"), "$3\r\nnew\r\n"));
        SAY(i, "SIBLINGS", "s:a"); /* what was seen may hold any byte */
        CHECK(memmem(last_answer.text, last_answer.n, "\nleft\r", 6));
        CHECK(memmem(last_answer.text, last_answer.n, "\nright\r", 7));
    }
    const fc_slice set[] = {text_of("SET"), text_of("s:a"), text_of("both"), text_of("SEEN"),
                            seen_in(SAY(1, "SIBLINGS", "s:a"), room)};
    CHECK(is(say_words(1, set, 5), "+OK\r\n") && ms_until_equal() < 1000 && is(SAY(2, "GET", "s:a"), "$4\r\nboth\r\n"));
    run_for(8000);
    CHECK(keys_of(0) == 4 && keys_of(1) == 4 && keys_of(2) == 4); /* tombstones are forgotten */
    end_world();
}

/* --- nodes that come and go --------------------------------------------------------------------------------------- */

static void fill(uint32_t node, int count)
{
    char key[32];
    for (int i = 0; i < count; i++) {
        snprintf(key, sizeof key, "c:%d", i);
        CHECK(SAY(node, "INCR", key)[0] == ':');
    }
}

static bool all_are(uint32_t node, int count, const char *value)
{
    char key[32];
    bool right = true;
    for (int i = 0; i < count && right; i++) {
        snprintf(key, sizeof key, "c:%d", i);
        right = is(SAY(node, "GET", key), value);
    }
    return right;
}

static void test_moves(void)
{
    begin_world(3, 3);
    fill(0, 300);
    start(3);
    start(4);
    run_for(600);
    nodes[3].member = nodes[4].member = true;
    tell_nodes();
    CHECK(all_are(3, 300, "$1\r\n1\r\n")); /* who is new does not answer from what he has not got yet */
    fill(3, 300);
    CHECK(ms_until_equal() < 10000 && all_are(4, 300, "$1\r\n2\r\n"));
    uint64_t all = 0;
    for (uint32_t i = 0; i < NODES; i++) {
        CHECK(keys_of(i) > 90 && keys_of(i) < 270);
        all += keys_of(i);
    }
    CHECK(all == 900);
    nodes[0].leaves = true;
    tell_nodes();
    fill(0, 300);
    CHECK(ms_until_equal() < 10000 && keys_of(0) == 0);
    nodes[0].member = false;
    stop(0, false);
    tell_nodes();
    CHECK(all_are(1, 300, "$1\r\n3\r\n") && ms_until_equal() < 1000);
    end_world();
}

/* A disk is replaced by what it held some time ago. */
static void test_old_copy(void)
{
    begin_world(4, 3);
    for (int i = 0; i < 3; i++)
        SAY(2, "SET", (const char *[]){"r:a", "r:b", "s:a"}[i], "x");
    SAY(2, "SADD", "m:a", "x", "y");
    SAY(2, "INCRBY", "c:gone", "5");
    CHECK(is(SAY(2, "INCRBY", "c:a", "10"), ":10\r\n") && ms_until_equal() < 1000);
    stop(2, false);
    keep_copy(&nodes[2]);
    start(2);
    tell_nodes();
    CHECK(is(SAY(2, "INCRBY", "c:a", "10"), ":20\r\n"));
    CHECK(is(SAY(0, "DEL", "r:a", "r:b", "s:a", "m:a", "c:gone"), ":5\r\n"));
    run_for(8000);
    CHECK(keys_of(0) == 1 && keys_of(1) == 1 && keys_of(2) == 1);
    stop(2, false);
    put_copy_back(&nodes[2]);
    start(2);
    CHECK(keys_of(2) == 6);
    cut((uint32_t[NODES]){0, 0, 1});
    CHECK(is(SAY(2, "INCRBY", "c:a", "10"), ":20\r\n")); /* it has lost the second ten */
    heal();
    run_for(8000);
    for (uint32_t i = 0; i < 3; i++)
        CHECK(keys_of(i) == 1 && is(SAY(i, "GET", "c:a"), "$2\r\n30\r\n"));
    end_world();
}

#define DAY_MS 86400000

static void set_clocks(uint32_t count, int32_t skew_ms)
{
    for (uint32_t i = 0; i < count; i++)
        nodes[i].skew_ms = skew_ms;
}

static void test_new_node_joins_after_all_clocks_were_ahead(void)
{
    begin_world(6, 3);
    set_clocks(3, DAY_MS);
    run_for(10);
    fill(0, 100);
    set_clocks(3, 0);
    start(3);
    nodes[3].member = true;
    tell_nodes();
    CHECK(ms_until_equal() < 10000 && keys_of(3) > 0 && all_are(3, 100, "$1\r\n1\r\n"));
    end_world();
}

static void test_writes_of_an_isolated_node_with_a_wrong_clock_spread(void)
{
    begin_world(7, 3);
    cut((uint32_t[NODES]){1, 0, 0});
    set_clocks(1, DAY_MS);
    run_for(10);
    SAY(0, "SET", "r:a", "ahead");
    set_clocks(1, 0);
    heal();
    CHECK(ms_until_equal() < 10000 && is(SAY(1, "GET", "r:a"), "$5\r\nahead\r\n"));
    SAY(1, "SET", "r:a", "later");
    CHECK(ms_until_equal() < 10000 && is(SAY(0, "GET", "r:a"), "$5\r\nlater\r\n"));
    end_world();
}

/* The other replicas would treat a write that is older than their horizon as deleted. */
static void test_write_after_a_restart_is_later_than_the_horizon_of_the_others(void)
{
    begin_world(8, 3);
    set_clocks(3, DAY_MS);
    run_for(8000);
    stop(0, true);
    set_clocks(3, 0);
    nodes[0].side = 1;
    start(0);
    tell_nodes();
    CHECK(is(SAY(0, "INCR", "c:a"), ":1\r\n"));
    heal();
    run_for(8000);
    for (uint32_t i = 0; i < 3; i++)
        CHECK(is(SAY(i, "GET", "c:a"), "$1\r\n1\r\n"));
    end_world();
}

static void test_one_wrong_clock_does_not_delete_values_that_have_not_expired(void)
{
    begin_world(10, 3);
    set_clocks(1, DAY_MS);
    run_for(10);
    SAY(1, "SET", "r:long", "v", "EX", "3600");
    SAY(1, "SET", "r:short", "v", "EX", "1");
    run_for(10000);
    CHECK(is(SAY(1, "GET", "r:long"), "$1\r\nv\r\n"));
    for (uint32_t i = 0; i < 3; i++)
        CHECK(keys_of(i) == 1);
    end_world();
}

static void test_only_replica_keeps_values_until_its_clock_has_been_checked(void)
{
    settings.spaces[0].quorum.n = 1;
    begin_world(11, 3);
    SAY(0, "SET", "r:a", "v", "EX", "3600");
    uint32_t replica = keys_of(0) ? 0 : keys_of(1) ? 1 : 2;
    stop(replica, false);
    nodes[replica].skew_ms = DAY_MS;
    nodes[replica].side = 1;
    start(replica);
    tell_nodes();
    fc_hlc_take(&nodes[replica].a->clock, wall_of(&nodes[replica]), 1); /* as any write does */
    run_for(3000);
    nodes[replica].skew_ms = 0; /* The server adopts the cluster's time when it connects. */
    heal();
    CHECK(is(SAY(0, "GET", "r:a"), "$1\r\nv\r\n"));
    SAY(0, "EXPIRE", "r:a", "1");
    run_for(4000);
    CHECK(keys_of(replica) == 0);
    end_world();
    choose_settings();
}

static void test_clock_that_is_far_ahead_accepts_a_slightly_later_client_time(void)
{
    fc_hlc clock = {.last = (uint64_t)DAY_MS * FC_HLC_MS, .ahead_ms = 500};
    CHECK(fc_hlc_observe(&clock, 0, clock.last + 1000) == 0);
    CHECK(fc_hlc_observe(&clock, 0, clock.last + 1000ull * FC_HLC_MS) == FC_HLC_EFUTURE);
}

/* A connected node whose settings lack a prefix ignores all requests about it. */
static void test_unanswered_comparisons_do_not_starve_the_others(void)
{
    begin_world(9, 3);
    stop(2, false);
    settings.spaces[0].quorum.n = 2;
    start(2);
    choose_settings();
    tell_nodes();
    loss = 100;
    SAY(0, "INCR", "c:a");
    stop(0, false); /* Its hints are lost, so only anti-entropy can deliver the write. */
    start(0);
    loss = 0;
    tell_nodes();
    run_for(10000);
    CHECK(is(SAY(1, "GET", "c:a"), "$1\r\n1\r\n"));
    end_world();
}

/* The nodes' trees have keys in different leaves, so comparing them would delete keys that are behind the horizon. */
static void test_rolling_change_of_the_secret(void)
{
    const fc_hash_key old = settings.secret, new = {3, 4};
    settings.alternate_secret = new;
    begin_world(9, 3);
    fill(0, 50);
    CHECK(is(SAY(0, "SET", "R:kept", "x"), "+OK\r\n"));
    run_for(10000);
    uint64_t keys = keys_of(0);
    settings.secret = new;
    settings.alternate_secret = old;
    for (uint32_t i = 0; i < 3; i++) {
        stop(i, false);
        start(i);
        tell_nodes();
        run_for(10000);
        for (uint32_t k = 0; k < 3; k++) {
            CHECK(keys_of(k) == keys && is(SAY(k, "GET", "R:kept"), "$1\r\nx\r\n"));
            CHECK(is(SAY(k, "SET", "R:kept", "x"), "+OK\r\n"));
        }
    }
    CHECK(ms_until_equal() < 5000);
    end_world();
    choose_settings();
}

static void restart(uint32_t node)
{
    stop(node, false);
    start(node);
    tell_nodes();
}

/* Node 0 misses writes under the old quorums, and cannot reach the other replicas when it has the new ones. */
static void check_no_stale_reads_after_change(fc_quorum old, fc_quorum new)
{
    settings.spaces[3].quorum = old;
    begin_world(12, 3);
    cut((uint32_t[NODES]){1, 0, 0});
    fill(1, 50);
    settings.spaces[3].quorum = new;
    for (uint32_t i = 0; i < 4; i++)
        restart(i % 3); /* Node 0 restarts twice, and must remember that it is behind. */
    uint32_t refused = 0;
    for (int i = 0; i < 50; i++) {
        char key[32];
        snprintf(key, sizeof key, "c:%d", i);
        refused += SAY(0, "GET", key)[0] == '-';
    }
    CHECK(refused == 50);
    heal();
    CHECK(ms_until_equal() < 10000 && all_are(0, 50, "$1\r\n1\r\n"));
    end_world();
    choose_settings();
}

static void test_reads_are_not_stale_after_a_quorum_change(void)
{
    check_no_stale_reads_after_change((fc_quorum){3, 2, 2}, (fc_quorum){2, 1, 2});
    check_no_stale_reads_after_change((fc_quorum){3, 2, 2}, (fc_quorum){1, 1, 1});
    check_no_stale_reads_after_change((fc_quorum){3, 2, 2}, (fc_quorum){3, 1, 3});
}

static void test_isolated_node_serves_after_an_upgrade_or_with_lower_quorums(void)
{
    begin_world(13, 3);
    cut((uint32_t[NODES]){1, 0, 0});
    fc_batch b = {0};
    fc_batch_delete(&b, 0, text_of("c:\xff")); /* Older versions do not record n and w. */
    CHECK(fc_store_write(nodes[0].a->store, &b, 0, &(fc_write_result){0}) == 0);
    fc_batch_free(&b);
    settings.spaces[4].quorum = (fc_quorum){3, 1, 1};
    restart(0);
    CHECK(is(SAY(0, "INCR", "c:a"), ":1\r\n") && is(SAY(0, "SET", "R:a", "x"), "+OK\r\n"));
    end_world();
    choose_settings();
}

static void test_standalone_node_serves_after_n_changes(void)
{
    begin_world(14, 1);
    fill(0, 1);
    settings.spaces[3].quorum.n = 2;
    restart(0);
    CHECK(all_are(0, 1, "$1\r\n1\r\n"));
    end_world();
    choose_settings();
}

static void test_kind_can_change_only_on_a_node_without_keys(void)
{
    begin_world(15, 3);
    stop(0, false);
    settings.spaces[3].kind = FC_CRDT_SET;
    start(0);
    choose_settings();
    tell_nodes();
    CHECK(nodes[0].a && fc_available_stats_of(nodes[0].a).joining == PARTS);
    fill(1, 50);
    if (nodes[0].a)
        stop(0, false);
    start(0);
    tell_nodes();
    CHECK(all_are(0, 50, "$1\r\n1\r\n") && ms_until_equal() < 10000);

    fc_available_trouble trouble;
    fc_available_options o = nodes[0].a->options;
    o.spaces[3].kind = FC_CRDT_SET;
    stop(0, false);
    CHECK(fc_available_open(nodes[0].disk, &o, &trouble, &nodes[0].a) == -EINVAL);
    CHECK(strstr(trouble.text, "'c:' has kind set, but this node stores keys of kind counter"));
    start(0);
    CHECK(keys_of(0) == 50);
    end_world();
}

static void test_error_during_a_change_of_n_names_the_setting(void)
{
    begin_world(16, 3);
    settings.spaces[3].quorum.n = 2;
    restart(0);
    restart(1);
    fc_available_adjust(nodes[2].a, "c:", 0, 0, true);
    for (uint32_t i = 0; i < 2; i++)
        CHECK(strstr(SAY(i, "GET", "c:a"), "the same `available` setting"));
    end_world();
    choose_settings();
}

/* What nodes say, with bytes that are not as they were: whatever comes of it, they go on. */
static void test_nonsense(void)
{
    begin_world(5, 3);
    for (int i = 0; i < 3000; i++) {
        fill((uint32_t)pick(3), 1);
        SAY((uint32_t)pick(3), pick(2) ? "SADD" : "SREM", "m:a", "x", "y");
        SAY((uint32_t)pick(3), "SET", pick(2) ? "R:a" : "s:a", "x");
        for (uint32_t k = 0; k < flight_len; k++)
            if (pick(4) == 0)
                flight[k].p[pick(flight[k].n)] ^= (char)(1 << pick(8));
    }
    for (uint32_t i = 0; i < 3; i++)
        CHECK(fc_available_stats_of(nodes[i].a).misunderstood > 0 && SAY(i, "GET", "r:a")[0] == '$');
    end_world();
}

int main(void)
{
    choose_settings();
    test_options();
    test_commands();
    test_partition();
    test_moves();
    test_old_copy();
    test_new_node_joins_after_all_clocks_were_ahead();
    test_writes_of_an_isolated_node_with_a_wrong_clock_spread();
    test_write_after_a_restart_is_later_than_the_horizon_of_the_others();
    test_one_wrong_clock_does_not_delete_values_that_have_not_expired();
    test_only_replica_keeps_values_until_its_clock_has_been_checked();
    test_clock_that_is_far_ahead_accepts_a_slightly_later_client_time();
    test_unanswered_comparisons_do_not_starve_the_others();
    test_rolling_change_of_the_secret();
    test_reads_are_not_stale_after_a_quorum_change();
    test_isolated_node_serves_after_an_upgrade_or_with_lower_quorums();
    test_standalone_node_serves_after_n_changes();
    test_kind_can_change_only_on_a_node_without_keys();
    test_error_during_a_change_of_n_names_the_setting();
    test_nonsense();
    return check_done("available");
}
