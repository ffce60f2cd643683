/* Tests of leaderless keys: commands, network partitions, membership changes, wrong clocks and restored disks. */
#include "leaderless_sim.h"

/* --- commands ----------------------------------------------------------------------------------------------------- */

static void test_registers_support_get_set_and_expiry(void)
{
    CHECK(is(RUN(0, "GET", "r:a"), "$-1\r\n"));
    CHECK(is(RUN(0, "set", "r:a", "one"), "+OK\r\n"));
    CHECK(is(RUN(0, "GET", "r:a"), "$3\r\none\r\n"));
    CHECK(is(RUN(0, "SET", "r:a", "two", "GET"), "$3\r\none\r\n"));
    CHECK(is(RUN(0, "TTL", "r:a"), ":-1\r\n") && is(RUN(0, "PTTL", "r:none"), ":-2\r\n"));
    CHECK(is(RUN(0, "SET", "r:a", "three", "EX", "100"), "+OK\r\n") && is(RUN(0, "TTL", "r:a"), ":100\r\n"));
    CHECK(is(RUN(0, "SET", "r:a", "four", "KEEPTTL"), "+OK\r\n") && is(RUN(0, "TTL", "r:a"), ":100\r\n"));
    CHECK(is(RUN(0, "PERSIST", "r:a"), ":1\r\n") && is(RUN(0, "PERSIST", "r:a"), ":0\r\n"));
    CHECK(is(RUN(0, "EXPIRE", "r:a", "7"), ":1\r\n") && is(RUN(0, "TTL", "r:a"), ":7\r\n"));
    CHECK(is(RUN(0, "EXPIRE", "r:none", "7"), ":0\r\n"));
    CHECK(is(RUN(0, "GET", "r:a"), "$4\r\nfour\r\n") && is(RUN(0, "TYPE", "r:a"), "+string\r\n"));
    CHECK(is(RUN(0, "EXPIRE", "r:a", "0"), ":1\r\n") && is(RUN(0, "GET", "r:a"), "$-1\r\n"));
    CHECK(is(RUN(0, "PSETEX", "r:b", "200", "x"), "+OK\r\n") && is(RUN(0, "EXISTS", "r:b"), ":1\r\n"));
    run_for(300);
    CHECK(is(RUN(0, "EXISTS", "r:b"), ":0\r\n") && is(RUN(0, "DEL", "r:b"), ":0\r\n"));
    CHECK(is(RUN(0, "SET", "r:a", "x", "EX", "0"), "-ERR invalid expire time\r\n"));
    CHECK(is(RUN(0, "SET", "r:a", "x", "EX", "9223372036854775807"), "-ERR invalid expire time\r\n"));
    CHECK(is(RUN(0, "SET", "r:a", "x", "EX", "1", "PX", "1"), "-ERR syntax error\r\n"));
    CHECK(strstr(RUN(0, "SET", "r:a", "x", "NX"), "-ERR SET NX and XX are not supported"));
}

static void test_commands_on_counters_on_sets_and_on_multiple_keys_reply_like_redis(void)
{
    CHECK(is(RUN(0, "INCR", "c:a"), ":1\r\n") && is(RUN(0, "DECRBY", "c:a", "5"), ":-4\r\n"));
    CHECK(is(RUN(0, "INCRBY", "c:a", "x"), "-ERR value is not an integer or out of range\r\n"));
    CHECK(is(RUN(0, "INCRBY", "c:a", "9223372036854775807"), ":9223372036854775803\r\n"));
    CHECK(is(RUN(0, "INCRBY", "c:a", "5"), "-ERR increment or decrement would overflow\r\n"));
    CHECK(is(RUN(0, "GET", "c:a"), "$19\r\n9223372036854775803\r\n") && is(RUN(0, "GET", "c:none"), "$-1\r\n"));
    CHECK(is(RUN(0, "DEL", "c:a"), ":1\r\n") && is(RUN(0, "INCR", "c:a"), ":1\r\n"));

    CHECK(is(RUN(0, "SADD", "m:a", "x", "y", "x"), ":2\r\n") && is(RUN(0, "SADD", "m:a", "y", "z"), ":1\r\n"));
    CHECK(is(RUN(0, "SMEMBERS", "m:a"), "*3\r\n$1\r\nx\r\n$1\r\ny\r\n$1\r\nz\r\n"));
    CHECK(is(RUN(0, "SREM", "m:a", "x", "nobody"), ":1\r\n") && is(RUN(0, "SREM", "m:a", "x"), ":0\r\n"));
    CHECK(is(RUN(0, "SISMEMBER", "m:a", "x"), ":0\r\n") && is(RUN(0, "SCARD", "m:a"), ":2\r\n"));
    CHECK(is(RUN(0, "SMISMEMBER", "m:a", "x", "y"), "*2\r\n:0\r\n:1\r\n") && is(RUN(0, "TYPE", "m:a"), "+set\r\n"));
    CHECK(is(RUN(0, "SREM", "m:a", "y", "z"), ":2\r\n") && is(RUN(0, "EXISTS", "m:a"), ":0\r\n"));

    CHECK(is(RUN(0, "MSET", "r:a", "x"),
             "-ERR keys with prefix 'r:' are registers and do not support 'MSET'; supported commands: DEL "
             "UNLINK EXISTS TYPE TTL PTTL MGET GET SET SETEX PSETEX EXPIRE PEXPIRE PERSIST"
             "\r\n"));
    CHECK(is(RUN(0, "GET", "r:a", "x"), "-ERR wrong number of arguments for 'GET' command\r\n"));
    RUN(0, "SET", "r:1", "one");
    CHECK(is(RUN(0, "MGET", "r:1", "r:2", "c:a"), "*3\r\n$3\r\none\r\n$-1\r\n$1\r\n1\r\n"));
    CHECK(is(RUN(0, "EXISTS", "r:1", "r:2", "r:1"), ":2\r\n") && is(RUN(0, "DEL", "r:1", "r:2", "c:a"), ":2\r\n"));
    CHECK(strstr(RUN(0, "DEL", "r:1", "elsewhere"), "-CROSSSLOT"));
}

/* Copy the causal context out of a SIBLINGS reply. */
static fc_slice context_from(const char *response, char buffer[512])
{
    const char *p = strchr(strchr(response, '$') + 1, '\n') + 1;
    size_t n = strtoul(strchr(response, '$') + 1, NULL, 10);
    memcpy(buffer, p, n < 512 ? n : 0);
    return (fc_slice){buffer, n};
}

static void test_conflicting_values_are_kept_until_a_write_with_their_causal_context_replaces_them(void)
{
    char buffer[512];
    CHECK(is(RUN(0, "SIBLINGS", "s:a"), "*1\r\n$0\r\n\r\n"));
    CHECK(is(RUN(0, "SET", "s:a", "x"), "+OK\r\n") && is(RUN(0, "GET", "s:a"), "$1\r\nx\r\n"));
    CHECK(is(RUN(0, "SET", "s:a", "y"), "+OK\r\n") && strstr(RUN(0, "GET", "s:a"), "-CONFLICT"));
    const char *all = RUN(0, "SIBLINGS", "s:a");
    CHECK(strncmp(all, "*3\r\n", 4) == 0);
    fc_slice seen = context_from(all, buffer);
    CHECK(is(RUN(0, "SET", "s:a", "late"), "+OK\r\n"));
    const fc_slice set[] = {text_of("SET"), text_of("s:a"), text_of("both"), text_of("SEEN"), seen};
    CHECK(is(run_args(0, set, 5), "+OK\r\n") && strncmp(RUN(0, "SIBLINGS", "s:a"), "*3\r\n", 4) == 0);
    const fc_slice del[] = {text_of("DELSEEN"), text_of("s:a"), context_from(RUN(0, "SIBLINGS", "s:a"), buffer)};
    CHECK(is(run_args(0, del, 3), ":1\r\n") && is(RUN(0, "GET", "s:a"), "$-1\r\n"));
    CHECK(is(RUN(0, "SET", "s:a", "x", "SEEN", "nonsense"),
             "-ERR invalid causal context: it must be the first element of a SIBLINGS reply\r\n"));
}

static void test_single_node_cluster_serves_commands_and_keeps_no_tombstones_for_deleted_keys(void)
{
    start_cluster(1, 1);
    test_registers_support_get_set_and_expiry();
    test_commands_on_counters_on_sets_and_on_multiple_keys_reply_like_redis();
    test_conflicting_values_are_kept_until_a_write_with_their_causal_context_replaces_them();
    run_for(2000);
    CHECK(keys_of(0) == 0); /* All keys were deleted, and a single replica need not keep tombstones. */
    stop_cluster();
}

static void test_opening_a_leaderless_store_fails_if_configured_key_prefixes_overlap_or_a_quorum_is_invalid(void)
{
    fc_leaderless_error detail;
    fc_leaderless *a;
    fc_leaderless_options o = {.id = 1, .spaces_count = 2};
    fc_disk *disk = fc_disk_sim_new(&(fc_disk_sim_options){.seed = 1});
    o.spaces[0] = space_of("cart:", FC_CRDT_SET, 3, 2, 2);
    o.spaces[1] = space_of("cart", FC_CRDT_SET, 3, 2, 2);
    CHECK(fc_leaderless_open(disk, &o, &detail, &a) == -EINVAL &&
          strstr(detail.text, "'cart': prefixes must not overlap"));
    o.spaces[1] = space_of("x", FC_CRDT_SET, 3, 4, 2);
    CHECK(fc_leaderless_open(disk, &o, &detail, &a) == -EINVAL && strstr(detail.text, "'x': the read quorum must be"));
    o.spaces_count = 1;
    CHECK(fc_leaderless_open(disk, &o, &detail, &a) == 0 && fc_leaderless_close(a) == 0);
    o.spaces[0].kind = FC_CRDT_COUNTER;
    CHECK(fc_leaderless_open(disk, &o, &detail, &a) == 0 && fc_leaderless_close(a) == 0);
    fc_disk_close(disk);
}

/* --- several nodes ------------------------------------------------------------------------------------------------ */

static void test_replicas_converge_after_a_network_partition(void)
{
    char buffer[512];
    start_cluster(2, 3);
    CHECK(is(RUN(0, "SET", "R:a", "old"), "+OK\r\n") && is(RUN(2, "GET", "R:a"), "$3\r\nold\r\n"));
    CHECK(is(RUN(0, "SET", "r:gone", "x"), "+OK\r\n") && is(RUN(0, "SADD", "m:gone", "x"), ":1\r\n"));
    CHECK(ms_until_equal() < 1000);
    split_network((uint32_t[NODES]){0, 0, 1});
    for (int i = 0; i < 50; i++) {
        CHECK(RUN((uint32_t)i % 3, "INCRBY", "c:a", "2")[0] == ':');
        const char *member = (const char *[]){"x", "y", "z"}[i % 3];
        CHECK(is(RUN((uint32_t)i % 3, "SADD", "m:a", member), i < 3 ? ":1\r\n" : ":0\r\n"));
    }
    CHECK(is(RUN(0, "SET", "s:a", "left"), "+OK\r\n") && is(RUN(2, "SET", "s:a", "right"), "+OK\r\n"));
    CHECK(is(RUN(1, "DEL", "r:gone", "m:gone"), ":2\r\n") && is(RUN(2, "GET", "r:gone"), "$1\r\nx\r\n"));
    CHECK(is(RUN(1, "SET", "R:a", "new"), "+OK\r\n"));
    CHECK(is(RUN(2, "SET", "R:a", "no"), "-CLUSTERDOWN Only 1 of 3 replicas of this key are reachable, but 2 are "
                                         "required; nothing was changed\r\n"));
    CHECK(strstr(RUN(2, "GET", "R:a"), "-CLUSTERDOWN"));
    heal();
    CHECK(is(RUN(2, "GET", "R:a"), "$3\r\nnew\r\n") && fc_leaderless_stats_of(nodes[2].a).read_repairs == 1);
    CHECK(ms_until_equal() < 10000);
    run_for(100);
    CHECK(fc_leaderless_stats_of(nodes[2].a).hints_delivered > 0 && fc_leaderless_stats_of(nodes[2].a).hints == 0);
    for (uint32_t i = 0; i < 3; i++) {
        CHECK(is(RUN(i, "GET", "c:a"), "$3\r\n100\r\n") && is(RUN(i, "SCARD", "m:a"), ":3\r\n"));
        CHECK(is(RUN(i, "EXISTS", "r:gone", "m:gone"), ":0\r\n") && is(RUN(i, "GET", "R:a"), "$3\r\nnew\r\n"));
        RUN(i, "SIBLINGS", "s:a"); /* The causal context may contain NUL bytes, so use memmem. */
        CHECK(memmem(last_response.text, last_response.n, "\nleft\r", 6));
        CHECK(memmem(last_response.text, last_response.n, "\nright\r", 7));
    }
    const fc_slice set[] = {text_of("SET"), text_of("s:a"), text_of("both"), text_of("SEEN"),
                            context_from(RUN(1, "SIBLINGS", "s:a"), buffer)};
    CHECK(is(run_args(1, set, 5), "+OK\r\n") && ms_until_equal() < 1000 && is(RUN(2, "GET", "s:a"), "$4\r\nboth\r\n"));
    run_for(8000);
    CHECK(keys_of(0) == 4 && keys_of(1) == 4 && keys_of(2) == 4); /* The tombstones have been purged. */
    stop_cluster();
}

/* --- membership changes ------------------------------------------------------------------------------------------- */

static void fill(uint32_t node, int count)
{
    char key[32];
    for (int i = 0; i < count; i++) {
        snprintf(key, sizeof key, "c:%d", i);
        CHECK(RUN(node, "INCR", key)[0] == ':');
    }
}

static bool all_are(uint32_t node, int count, const char *value)
{
    char key[32];
    bool right = true;
    for (int i = 0; i < count && right; i++) {
        snprintf(key, sizeof key, "c:%d", i);
        right = is(RUN(node, "GET", key), value);
    }
    return right;
}

static void test_keys_are_rebalanced_when_nodes_join_and_leave(void)
{
    start_cluster(3, 3);
    fill(0, 300);
    start(3);
    start(4);
    run_for(600);
    nodes[3].member = nodes[4].member = true;
    update_nodes();
    CHECK(all_are(3, 300, "$1\r\n1\r\n")); /* A new replica must not serve partitions that it has not fetched yet. */
    fill(3, 300);
    CHECK(ms_until_equal() < 10000 && all_are(4, 300, "$1\r\n2\r\n"));
    uint64_t all = 0;
    for (uint32_t i = 0; i < NODES; i++) {
        CHECK(keys_of(i) > 90 && keys_of(i) < 270);
        all += keys_of(i);
    }
    CHECK(all == 900);
    nodes[0].leaves = true;
    update_nodes();
    fill(0, 300);
    CHECK(ms_until_equal() < 10000 && keys_of(0) == 0);
    nodes[0].member = false;
    stop(0, false);
    update_nodes();
    CHECK(all_are(1, 300, "$1\r\n3\r\n") && ms_until_equal() < 1000);
    stop_cluster();
}

/* A node that has handed a partition off gets it back, and first reaches only a node that never had it. */
static void test_node_that_regains_a_partition_does_not_take_its_old_keys_for_deleted(void)
{
    for (uint32_t number = 0; number < 8; number++) {
        char key[16];
        snprintf(key, sizeof key, "m:%u", number);
        start_cluster(number, 4);
        CHECK(is(RUN(0, "SADD", key, "x"), ":1\r\n"));
        run_for(8000); /* The horizon passes the write. */
        nodes[4].member = true;
        start(4);
        update_nodes();
        CHECK(ms_until_equal() < 10000);

        const partition *p = leaderless_partition_of(&nodes[4].a->spaces[2], text_of(key));
        uint32_t sides[NODES];
        for (uint32_t i = 0; i < NODES; i++)
            sides[i] = leaderless_is_replica(p, i + 1);
        stop(4, true);
        nodes[4].member = false;
        split_network(sides);
        run_for(8000);
        heal();
        run_for(8000);
        for (uint32_t i = 0; i < 4; i++)
            CHECK(is(RUN(i, "SCARD", key), ":1\r\n"));
        stop_cluster();
    }
}

static void test_restoring_an_old_disk_does_not_resurrect_deleted_keys(void)
{
    start_cluster(4, 3);
    for (int i = 0; i < 3; i++)
        RUN(2, "SET", (const char *[]){"r:a", "r:b", "s:a"}[i], "x");
    RUN(2, "SADD", "m:a", "x", "y");
    RUN(2, "INCRBY", "c:gone", "5");
    CHECK(is(RUN(2, "INCRBY", "c:a", "10"), ":10\r\n") && ms_until_equal() < 1000);
    stop(2, false);
    back_up_disk(&nodes[2]);
    start(2);
    update_nodes();
    CHECK(is(RUN(2, "INCRBY", "c:a", "10"), ":20\r\n"));
    CHECK(is(RUN(0, "DEL", "r:a", "r:b", "s:a", "m:a", "c:gone"), ":5\r\n"));
    run_for(8000);
    CHECK(keys_of(0) == 1 && keys_of(1) == 1 && keys_of(2) == 1);
    stop(2, false);
    restore_disk(&nodes[2]);
    start(2);
    CHECK(keys_of(2) == 6);
    split_network((uint32_t[NODES]){0, 0, 1});
    CHECK(is(RUN(2, "INCRBY", "c:a", "10"), ":20\r\n")); /* The backup lacks the second increment. */
    heal();
    run_for(8000);
    for (uint32_t i = 0; i < 3; i++)
        CHECK(keys_of(i) == 1 && is(RUN(i, "GET", "c:a"), "$2\r\n30\r\n"));
    stop_cluster();
}

#define DAY_MS 86400000

static void set_clocks(uint32_t count, int32_t skew_ms)
{
    for (uint32_t i = 0; i < count; i++)
        nodes[i].skew_ms = skew_ms;
}

static void test_new_node_can_join_after_clocks_that_were_ahead_are_corrected(void)
{
    start_cluster(6, 3);
    set_clocks(3, DAY_MS);
    run_for(10);
    fill(0, 100);
    set_clocks(3, 0);
    start(3);
    nodes[3].member = true;
    update_nodes();
    CHECK(ms_until_equal() < 10000 && keys_of(3) > 0 && all_are(3, 100, "$1\r\n1\r\n"));
    stop_cluster();
}

static void test_writes_of_an_isolated_node_with_a_wrong_clock_reach_the_other_replicas(void)
{
    start_cluster(7, 3);
    split_network((uint32_t[NODES]){1, 0, 0});
    set_clocks(1, DAY_MS);
    run_for(10);
    RUN(0, "SET", "r:a", "ahead");
    set_clocks(1, 0);
    heal();
    CHECK(ms_until_equal() < 10000 && is(RUN(1, "GET", "r:a"), "$5\r\nahead\r\n"));
    RUN(1, "SET", "r:a", "later");
    CHECK(ms_until_equal() < 10000 && is(RUN(0, "GET", "r:a"), "$5\r\nlater\r\n"));
    stop_cluster();
}

/* The other replicas would treat a write that is older than their horizon as deleted. */
static void test_write_to_an_isolated_node_is_not_lost_if_all_clocks_were_set_back_while_it_was_down(void)
{
    start_cluster(8, 3);
    set_clocks(3, DAY_MS);
    run_for(8000);
    stop(0, true);
    set_clocks(3, 0);
    nodes[0].side = 1;
    start(0);
    update_nodes();
    CHECK(is(RUN(0, "INCR", "c:a"), ":1\r\n"));
    heal();
    run_for(8000);
    for (uint32_t i = 0; i < 3; i++)
        CHECK(is(RUN(i, "GET", "c:a"), "$1\r\n1\r\n"));
    stop_cluster();
}

static void test_one_wrong_clock_does_not_delete_values_that_have_not_expired(void)
{
    start_cluster(10, 3);
    set_clocks(1, DAY_MS);
    run_for(10);
    RUN(1, "SET", "r:long", "v", "EX", "3600");
    RUN(1, "SET", "r:short", "v", "EX", "1");
    run_for(10000);
    CHECK(is(RUN(1, "GET", "r:long"), "$1\r\nv\r\n"));
    for (uint32_t i = 0; i < 3; i++)
        CHECK(keys_of(i) == 1);
    stop_cluster();
}

static void test_isolated_node_whose_clock_is_a_day_ahead_does_not_expire_the_only_copy_of_a_value(void)
{
    settings.spaces[0].quorum.n = 1;
    start_cluster(11, 3);
    RUN(0, "SET", "r:a", "v", "EX", "3600");
    uint32_t replica = keys_of(0) ? 0 : keys_of(1) ? 1 : 2;
    stop(replica, false);
    nodes[replica].skew_ms = DAY_MS;
    nodes[replica].side = 1;
    start(replica);
    update_nodes();
    /* Advance the hybrid clock, as any write would. */
    fc_hlc_next(&nodes[replica].a->clock, wall_of(&nodes[replica]), 1);
    run_for(3000);
    nodes[replica].skew_ms = 0; /* The server adopts the cluster's time when it connects. */
    heal();
    CHECK(is(RUN(0, "GET", "r:a"), "$1\r\nv\r\n"));
    RUN(0, "EXPIRE", "r:a", "1");
    run_for(4000);
    CHECK(keys_of(replica) == 0);
    stop_cluster();
    choose_settings();
}

static void test_hybrid_clock_ahead_of_wall_time_rejects_only_timestamps_far_ahead_of_its_own_time(void)
{
    fc_hlc clock = {.last = (uint64_t)DAY_MS * FC_HLC_MS, .ahead_ms = 500};
    CHECK(fc_hlc_observe(&clock, 0, clock.last + 1000) == 0);
    CHECK(fc_hlc_observe(&clock, 0, clock.last + 1000ull * FC_HLC_MS) == FC_HLC_EFUTURE);
}

/* A connected node whose settings lack a prefix ignores all requests about it. */
static void test_unresponsive_peer_does_not_starve_anti_entropy(void)
{
    start_cluster(9, 3);
    stop(2, false);
    settings.spaces[0].quorum.n = 2;
    start(2);
    choose_settings();
    update_nodes();
    loss = 100;
    RUN(0, "INCR", "c:a");
    stop(0, false); /* Its hints are lost, so only anti-entropy can deliver the write. */
    start(0);
    loss = 0;
    update_nodes();
    run_for(10000);
    CHECK(is(RUN(1, "GET", "c:a"), "$1\r\n1\r\n"));
    stop_cluster();
}

/* Different secrets put keys in different Merkle leaves, so anti-entropy would wrongly delete keys older than the
 * horizon. */
static void test_changing_the_cluster_secret_one_node_at_a_time_loses_no_keys(void)
{
    const fc_hash_key old = settings.secret, new = {3, 4};
    settings.alternate_secret = new;
    start_cluster(9, 3);
    fill(0, 50);
    CHECK(is(RUN(0, "SET", "R:kept", "x"), "+OK\r\n"));
    run_for(10000);
    uint64_t keys = keys_of(0);
    settings.secret = new;
    settings.alternate_secret = old;
    for (uint32_t i = 0; i < 3; i++) {
        stop(i, false);
        start(i);
        update_nodes();
        run_for(10000);
        for (uint32_t k = 0; k < 3; k++) {
            CHECK(keys_of(k) == keys && is(RUN(k, "GET", "R:kept"), "$1\r\nx\r\n"));
            CHECK(is(RUN(k, "SET", "R:kept", "x"), "+OK\r\n"));
        }
    }
    CHECK(ms_until_equal() < 5000);
    stop_cluster();
    choose_settings();
}

static void restart(uint32_t node)
{
    stop(node, false);
    start(node);
    update_nodes();
}

/* Node 0 misses writes under the old quorums, and cannot reach the other replicas when it has the new ones. */
static void check_no_stale_reads_after_change(fc_quorum old, fc_quorum new)
{
    settings.spaces[3].quorum = old;
    start_cluster(12, 3);
    split_network((uint32_t[NODES]){1, 0, 0});
    fill(1, 50);
    settings.spaces[3].quorum = new;
    for (uint32_t i = 0; i < 4; i++)
        restart(i % 3); /* Node 0 restarts twice, and must remember that it has not synchronized. */
    uint32_t refused = 0;
    for (int i = 0; i < 50; i++) {
        char key[32];
        snprintf(key, sizeof key, "c:%d", i);
        refused += RUN(0, "GET", key)[0] == '-';
    }
    CHECK(refused == 50);
    heal();
    CHECK(ms_until_equal() < 10000 && all_are(0, 50, "$1\r\n1\r\n"));
    stop_cluster();
    choose_settings();
}

static void test_reads_are_not_stale_after_a_quorum_change(void)
{
    check_no_stale_reads_after_change((fc_quorum){3, 2, 2}, (fc_quorum){2, 1, 2});
    check_no_stale_reads_after_change((fc_quorum){3, 2, 2}, (fc_quorum){1, 1, 1});
    check_no_stale_reads_after_change((fc_quorum){3, 2, 2}, (fc_quorum){3, 1, 3});
}

static void test_isolated_node_accepts_writes_after_restart_if_its_quorums_were_lowered(void)
{
    start_cluster(13, 3);
    split_network((uint32_t[NODES]){1, 0, 0});
    settings.spaces[4].quorum = (fc_quorum){3, 1, 1};
    restart(0);
    CHECK(is(RUN(0, "INCR", "c:a"), ":1\r\n") && is(RUN(0, "SET", "R:a", "x"), "+OK\r\n"));
    stop_cluster();
    choose_settings();
}

static void test_standalone_node_serves_after_replica_count_changes(void)
{
    start_cluster(14, 1);
    fill(0, 1);
    settings.spaces[3].quorum.n = 2;
    restart(0);
    CHECK(all_are(0, 1, "$1\r\n1\r\n"));
    stop_cluster();
    choose_settings();
}

static void test_crdt_type_configured_for_a_key_prefix_cannot_change_once_the_node_stores_such_keys(void)
{
    start_cluster(15, 3);
    stop(0, false);
    settings.spaces[3].kind = FC_CRDT_SET;
    start(0);
    choose_settings();
    update_nodes();
    CHECK(nodes[0].a && fc_leaderless_stats_of(nodes[0].a).joining == PARTITIONS);
    fill(1, 50);
    if (nodes[0].a)
        stop(0, false);
    start(0);
    update_nodes();
    CHECK(all_are(0, 50, "$1\r\n1\r\n") && ms_until_equal() < 10000);

    fc_leaderless_error detail;
    fc_leaderless_options o = nodes[0].a->options;
    o.spaces[3].kind = FC_CRDT_SET;
    stop(0, false);
    CHECK(fc_leaderless_open(nodes[0].disk, &o, &detail, &nodes[0].a) == -EINVAL);
    CHECK(strstr(detail.text, "'c:' has kind set, but this node stores keys of kind counter"));
    start(0);
    CHECK(keys_of(0) == 50);
    stop_cluster();
}

static void test_read_error_names_the_setting_when_nodes_disagree_on_the_replica_count(void)
{
    start_cluster(16, 3);
    settings.spaces[3].quorum.n = 2;
    restart(0);
    restart(1);
    fc_leaderless_adjust(nodes[2].a, "c:", 0, 0, true);
    for (uint32_t i = 0; i < 2; i++)
        CHECK(strstr(RUN(i, "GET", "c:a"), "the same `leaderless` setting"));
    stop_cluster();
    choose_settings();
}

static void test_nodes_keep_serving_after_corrupted_peer_messages(void)
{
    start_cluster(5, 3);
    for (int i = 0; i < 3000; i++) {
        fill((uint32_t)pick(3), 1);
        RUN((uint32_t)pick(3), pick(2) ? "SADD" : "SREM", "m:a", "x", "y");
        RUN((uint32_t)pick(3), "SET", pick(2) ? "R:a" : "s:a", "x");
        for (uint32_t k = 0; k < flight_len; k++)
            if (pick(4) == 0)
                flight[k].p[pick(flight[k].n)] ^= (char)(1 << pick(8));
    }
    for (uint32_t i = 0; i < 3; i++)
        CHECK(fc_leaderless_stats_of(nodes[i].a).rejected_messages > 0 && RUN(i, "GET", "r:a")[0] == '$');
    stop_cluster();
}

static void test_set_with_an_expiry_time_in_the_past_expires_the_key_on_all_replicas(void)
{
    start_cluster(2, 3);
    CHECK(is(RUN(0, "SET", "R:a", "old"), "+OK\r\n"));
    CHECK(is(RUN(0, "SET", "R:a", "new", "PXAT", "1"), "+OK\r\n"));
    for (uint32_t i = 0; i < 3; i++)
        CHECK(is(RUN(i, "GET", "R:a"), "$-1\r\n"));
    stop_cluster();
}

static void test_command_in_flight_reaches_its_quorum_when_replicas_are_reordered(void)
{
    const fc_slice set[] = {text_of("SET"), text_of("R:a"), text_of("x")};
    for (phase during = PHASE_READ; during <= PHASE_WRITE; during++) {
        start_cluster(2, 3);
        const partition *p = leaderless_partition_of(&nodes[0].a->spaces[4], set[1]);
        sim_node *first = &nodes[p->replicas[0] - 1];
        leaderless *coordinator = nodes[p->replicas[1] - 1].a;
        response reply = {0};
        first->side = 1;
        fc_leaderless_command(coordinator, set, 3, 2, on_reply, &reply);
        while (coordinator->newest->phase != during)
            run_for(1);
        for (uint32_t i = 0; i < flight_len; i++)
            flight[i].arrives_ms += 100;
        run_for(50);
        CHECK(coordinator->newest->acked == 1u << 1);
        first->leaves = true; /* The third replica moves to the coordinator's index. */
        update_nodes();
        run_for(settings.timeout_ms);
        CHECK(is(reply.text, "+OK\r\n"));
        stop_cluster();
    }
}

static void test_pending_read_succeeds_even_if_its_coordinator_stops_being_a_replica_of_the_key(void)
{
    const fc_slice get[] = {text_of("GET"), text_of("R:a")};
    response reply = {0};
    start_cluster(2, 3);
    CHECK(is(RUN(0, "SET", "R:a", "x"), "+OK\r\n"));
    fc_leaderless_command(nodes[0].a, get, 2, 2, on_reply, &reply);
    nodes[0].leaves = true;
    update_nodes();
    leaderless_drop_partition(nodes[0].a, nodes[0].a->newest->partition);
    run_for(settings.timeout_ms);
    CHECK(is(reply.text, "$1\r\nx\r\n"));
    stop_cluster();
}

static void test_forwarded_command_tries_every_replica_when_replicas_are_reordered(void)
{
    const fc_slice get[] = {text_of("GET"), text_of("r:a")};
    response reply = {0};
    start_cluster(2, 4);
    nodes[0].leaves = true;
    update_nodes();
    CHECK(ms_until_equal() < 10000);
    const partition *p = leaderless_partition_of(&nodes[0].a->spaces[0], get[1]);
    sim_node *first = &nodes[p->replicas[0] - 1];
    fc_leaderless_adjust(nodes[p->replicas[2] - 1].a, "r:", 0, 0, true); /* The third replica rejects the command. */
    fc_leaderless_command(nodes[0].a, get, 2, 2, on_reply, &reply);
    first->leaves = true; /* The second replica moves to the index that was already tried. */
    update_nodes();
    run_for(settings.timeout_ms);
    CHECK(is(reply.text, "$-1\r\n"));
    stop_cluster();
}

static void test_pending_write_gets_a_reply_when_its_quorum_is_raised_above_the_reachable_replicas(void)
{
    const fc_slice set[] = {text_of("SET"), text_of("r:a"), text_of("x")};
    response reply = {0};
    start_cluster(2, 3);
    stop(2, false);
    update_nodes();
    fc_leaderless_command(nodes[0].a, set, 3, 2, on_reply, &reply);
    fc_leaderless_adjust(nodes[0].a, "r:", 1, 3, false);
    run_for(settings.timeout_ms);
    CHECK(strstr(reply.text, "-UNKNOWN") && nodes[0].a->commands_count == 0);
    stop_cluster();
}

int main(void)
{
    choose_settings();
    test_opening_a_leaderless_store_fails_if_configured_key_prefixes_overlap_or_a_quorum_is_invalid();
    test_single_node_cluster_serves_commands_and_keeps_no_tombstones_for_deleted_keys();
    test_replicas_converge_after_a_network_partition();
    test_keys_are_rebalanced_when_nodes_join_and_leave();
    test_node_that_regains_a_partition_does_not_take_its_old_keys_for_deleted();
    test_restoring_an_old_disk_does_not_resurrect_deleted_keys();
    test_new_node_can_join_after_clocks_that_were_ahead_are_corrected();
    test_writes_of_an_isolated_node_with_a_wrong_clock_reach_the_other_replicas();
    test_write_to_an_isolated_node_is_not_lost_if_all_clocks_were_set_back_while_it_was_down();
    test_one_wrong_clock_does_not_delete_values_that_have_not_expired();
    test_isolated_node_whose_clock_is_a_day_ahead_does_not_expire_the_only_copy_of_a_value();
    test_hybrid_clock_ahead_of_wall_time_rejects_only_timestamps_far_ahead_of_its_own_time();
    test_unresponsive_peer_does_not_starve_anti_entropy();
    test_changing_the_cluster_secret_one_node_at_a_time_loses_no_keys();
    test_reads_are_not_stale_after_a_quorum_change();
    test_isolated_node_accepts_writes_after_restart_if_its_quorums_were_lowered();
    test_standalone_node_serves_after_replica_count_changes();
    test_crdt_type_configured_for_a_key_prefix_cannot_change_once_the_node_stores_such_keys();
    test_read_error_names_the_setting_when_nodes_disagree_on_the_replica_count();
    test_nodes_keep_serving_after_corrupted_peer_messages();
    test_set_with_an_expiry_time_in_the_past_expires_the_key_on_all_replicas();
    test_command_in_flight_reaches_its_quorum_when_replicas_are_reordered();
    test_pending_read_succeeds_even_if_its_coordinator_stops_being_a_replica_of_the_key();
    test_forwarded_command_tries_every_replica_when_replicas_are_reordered();
    test_pending_write_gets_a_reply_when_its_quorum_is_raised_above_the_reachable_replicas();
    return check_done("leaderless");
}
