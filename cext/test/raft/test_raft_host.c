/* Tests of Raft hosts over real sockets: commits, reads, restarts and disk failures. */
#include "raft_hosts.h"

static void committed_entries_survive_power_loss_of_all_nodes(void)
{
    begin(3, 1);
    AWAIT(leader_of(1));
    for (uint64_t i = 0; i < 1000; i++)
        CHECK(write_one(1, i));
    AWAIT(have_all(1, 1000));
    CHECK(nodes[leader_of(1)].owners[1].local_commits == 1000);
    for (uint64_t id = 1; id <= 3; id++)
        stop(id, true);
    for (uint64_t id = 1; id <= 3; id++)
        start(id);
    AWAIT(leader_of(1));
    AWAIT(write_one(1, 7));
    AWAIT(have_all(1, 1001));
    end();
}

static void crashed_leader_is_replaced_and_catches_up(void)
{
    begin(3, 1);
    AWAIT(leader_of(1));
    CHECK(write_one(1, 1));
    AWAIT(have_all(1, 1));
    uint64_t first = leader_of(1);
    stop(first, true);
    nodes[first].owners[1].leader = 0;
    AWAIT(leader_of(1));
    for (uint64_t i = 0; i < 100; i++)
        CHECK(write_one(1, i));
    AWAIT(nodes[leader_of(1)].owners[1].applied_state.count == 101);
    start(first);
    AWAIT(have_all(1, 101));
    end();
}

/* A fourth node joins a group whose log has been compacted. */
static void new_member_catches_up_from_snapshot(void)
{
    begin(3, 1);
    host_options.retained_bytes = 1;
    AWAIT(leader_of(1));
    for (uint64_t i = 0; i < 500; i++)
        CHECK(write_one(1, i));
    AWAIT(have_all(1, 500));
    for (uint64_t id = 1; id <= 3; id++)
        take_snapshot(&nodes[id].owners[1]);
    run_for(50);
    fc_raft_members initial = members_of_all, four = members_of_all;
    members_of_all.len = 0;
    start(4);
    members_of_all = initial;
    four.all[four.len++] = (fc_raft_member){4, FC_RAFT_VOTER};
    fc_raft_group *g = nodes[leader_of(1)].owners[1].g;
    reject_snapshots = true;
    uint64_t changed_at = fc_monotonic_ns();
    CHECK(fc_raft_group_change(g, &four) == 0);
    CHECK(fc_raft_group_status_of(g).changing);
    /* A rejected snapshot is offered again after an election timeout. A slow machine only adds to that. */
    AWAIT(nodes[4].owners[1].snapshots_begun >= 3);
    CHECK(fc_monotonic_ns() - changed_at >= host_options.election_ms * FC_NS_PER_MS);
    reject_snapshots = false;
    AWAIT(have_all(1, 500));
    CHECK(nodes[4].owners[1].snapshots_installed == 1);
    AWAIT(!fc_raft_group_status_of(g).changing);
    AWAIT(write_one(1, 7));
    AWAIT(have_all(1, 501));
    stop(4, true);
    start(4);
    AWAIT(have_all(1, 501));
    host_options.retained_bytes = 0;
    end();
}

/* --- reads and leadership transfer -------------------------------------------------------------------------------- */

typedef struct reader {
    fc_raft_pending_read reading;
    int result; /* 1 while the read is pending. */
    const owner *o;
    uint64_t saw;
} reader;

static void on_read(fc_raft_pending_read *reading, int error)
{
    reader *r = FC_CONTAINER_OF(reading, reader, reading);
    r->result = error;
    r->saw = r->o->applied_state.count;
}

static void reads_are_linearizable_and_fail_without_quorum(void)
{
    host_options.lease = true;
    begin(3, 1);
    AWAIT(leader_of(1));
    uint64_t leader = leader_of(1), follower = leader % 3 + 1;
    owner *o = &nodes[leader].owners[1];
    for (uint64_t i = 1; i <= 20; i++) {
        CHECK(write_one(1, i));
        AWAIT(o->local_commits == i);
        reader r = {.reading.done = on_read, .result = 1, .o = o};
        CHECK(fc_raft_group_read(o->g, &r.reading) == 0);
        AWAIT(r.result != 1);
        CHECK(r.result == 0 && r.saw >= i);
    }
    AWAIT(fc_raft_group_lease(o->g));
    reader r = {.reading.done = on_read, .result = 1, .o = o};
    CHECK(fc_raft_group_read(nodes[follower].owners[1].g, &r.reading) == FC_RAFT_ENOTLEADER);
    CHECK(!fc_raft_group_lease(nodes[follower].owners[1].g));
    /* With both followers down, the leader cannot confirm its leadership. */
    stop(follower, false);
    stop(6 - leader - follower, false);
    CHECK(fc_raft_group_read(o->g, &r.reading) == 0);
    AWAIT(r.result != 1);
    CHECK(r.result == FC_RAFT_ENOTLEADER && !fc_raft_group_lease(o->g));
    host_options.lease = false;
    AWAIT(fc_raft_group_status_of(o->g).raft.role != FC_RAFT_LEADER);
    end();

    begin(1, 1);
    o = &nodes[1].owners[1];
    AWAIT(leader_of(1));
    reader last = {.reading.done = on_read, .result = 1, .o = o};
    CHECK(fc_raft_group_read(o->g, &last.reading) == 0);
    fc_raft_host_delete_group(nodes[1].h, 1); /* Deleting the group fails its pending reads. */
    CHECK(last.result == FC_RAFT_ENOTLEADER);
    end();
}

/* A node transfers leadership before it stops, so no write waits for an election timeout or has an unknown outcome. */
static void leadership_transfer_before_shutdown_is_fast_and_loses_no_writes(void)
{
    uint64_t shortest = UINT64_MAX; /* Check only the fastest of three runs, to tolerate a loaded machine. */
    begin(3, 8);
    for (uint64_t number = 1; number <= 8; number++)
        AWAIT(leader_of(number));
    for (uint64_t id = 1; id <= 3; id++) {
        for (uint64_t number = 1; number <= 8; number++)
            for (uint64_t value = 0; value < 50; value++)
                AWAIT(write_one(number, value));
        uint64_t began = fc_monotonic_ns();
        fc_raft_host_transfer_all(nodes[id].h);
        AWAIT(fc_raft_host_leader_count(nodes[id].h) == 0);
        for (uint64_t number = 1; number <= 8; number++)
            AWAIT(write_one(number, id));
        uint64_t took = fc_monotonic_ns() - began;
        shortest = took < shortest ? took : shortest;
        for (uint64_t number = 1; number <= 8; number++)
            CHECK(nodes[id].owners[number].lost == 0);
        stop(id, false);
        start(id);
        AWAIT(have_all(1, 51 * id) && have_all(8, 51 * id));
    }
    CHECK(shortest < 100 * FC_NS_PER_MS);
    end();
}

static bool is_ready(uint64_t leader, uint64_t id)
{
    fc_raft_peer peer;
    return fc_raft_group_peer_of(nodes[leader].owners[1].g, id, &peer) && peer.is_ready;
}

/* Keep node `id` from applying group `number`, and wait until the leader of group 1 has noticed. */
static void fall_behind(uint64_t id, uint64_t number)
{
    fc_raft_group_pause(nodes[id].owners[number].g, true);
    AWAIT(write_one(number, 1));
    AWAIT(fc_raft_host_stats_of(nodes[id].h).applying);
    AWAIT(!is_ready(leader_of(1), id));
}

/* The backlog is in group 1 or in group 2, and on the first or on the second follower. */
static void leadership_passes_over_a_node_that_has_not_applied_its_log(uint64_t number, uint64_t follower, bool removed)
{
    begin(3, 2);
    AWAIT(leader_of(1) && leader_of(2));
    uint64_t leader = leader_of(1);
    uint64_t behind = (leader + follower - 1) % 3 + 1;
    uint64_t successor = 6 - leader - behind;
    fc_raft_group *g = nodes[leader].owners[1].g;
    AWAIT(is_ready(leader, behind));
    fall_behind(behind, number);
    AWAIT(is_ready(leader, successor));
    CHECK(fc_raft_group_transfer(g, behind) == FC_RAFT_EBUSY);
    if (removed) {
        fc_raft_members others = members_of_all;
        others.all[leader - 1].role = FC_RAFT_LEARNER;
        AWAIT(fc_raft_group_change(g, &others) == 0);
    } else {
        fc_raft_host_transfer_all(nodes[leader].h);
    }
    AWAIT(leader_of(1) && leader_of(1) != leader);
    CHECK(leader_of(1) == successor);
    fc_raft_group_pause(nodes[behind].owners[number].g, false);
    AWAIT(fc_raft_group_transfer(nodes[successor].owners[1].g, behind) == 0);
    AWAIT(leader_of(1) == behind);
    end();
}

/* Make node `id` report that it is leaving, and wait until the leader of group 1 has had a response from it. */
static void announce_leaving(uint64_t id)
{
    fc_raft_host_set_leaving(nodes[id].h, true);
    fc_raft_group *g = nodes[leader_of(1)].owners[1].g;
    AWAIT(write_one(1, 1));
    uint64_t index = fc_raft_group_status_of(g).raft.last_log_index;
    fc_raft_peer peer;
    AWAIT(fc_raft_group_peer_of(g, id, &peer) && peer.match_index >= index);
    AWAIT(have_all(1, 1));
}

/* The leader stops, or its disk stalls. The first or the second follower is leaving. */
static void leadership_passes_over_a_node_that_is_leaving(uint64_t follower, bool stalls)
{
    host_options.stall_ms = stalls ? 25 : 0;
    begin(3, 1);
    AWAIT(leader_of(1));
    uint64_t leader = leader_of(1);
    uint64_t leaving = (leader + follower - 1) % 3 + 1;
    uint64_t successor = 6 - leader - leaving;
    announce_leaving(leaving);
    AWAIT(is_ready(leader, leaving) && is_ready(leader, successor));
    if (stalls) {
        fc_disk_sim_set(nodes[leader].disk, &(fc_disk_sim_options){.seed = 9, .sync_stall_ms = 1500});
        AWAIT(write_one(1, 2));
    } else {
        fc_raft_host_transfer_all(nodes[leader].h);
    }
    AWAIT(leader_of(1) && leader_of(1) != leader);
    CHECK(leader_of(1) == successor);
    host_options.stall_ms = 0;
    fc_disk_sim_set(nodes[leader].disk, &(fc_disk_sim_options){.seed = 9});
    end();
}

static void stopping_leader_falls_back_on_a_node_that_is_leaving(void)
{
    begin(2, 1);
    AWAIT(leader_of(1));
    uint64_t leader = leader_of(1);
    announce_leaving(3 - leader);
    fc_raft_host_transfer_all(nodes[leader].h);
    AWAIT(leader_of(1) == 3 - leader);
    end();
}

static void stopping_leader_falls_back_on_a_node_that_has_not_applied_its_log(void)
{
    begin(2, 1);
    AWAIT(leader_of(1));
    uint64_t leader = leader_of(1);
    fall_behind(3 - leader, 1);
    fc_raft_host_transfer_all(nodes[leader].h);
    AWAIT(leader_of(1) == 3 - leader);
    end();
}

/* --- unsynced entries --------------------------------------------------------------------------------------------- */

static bool all_equal(void) { return leader_of(1) && have_all(1, nodes[1].owners[1].applied_state.count); }

static void entries_replicated_without_fsync_survive_power_loss_of_the_leader(void)
{
    begin(3, 1);
    write_flags = FC_RAFT_UNSYNCED;
    AWAIT(leader_of(1));
    uint64_t first = leader_of(1), syncs = 0;
    for (uint64_t i = 0; i < 200; i++) {
        syncs = i == 20 ? fc_raft_host_stats_of(nodes[first].h).syncs : syncs;
        CHECK(write_one(1, i));
        AWAIT(nodes[first].owners[1].local_commits == i + 1);
    }
    CHECK(fc_raft_host_stats_of(nodes[first].h).syncs - syncs < 50);
    stop(first, true);
    nodes[first].owners[1].leader = 0;
    AWAIT(leader_of(1));
    AWAIT(nodes[leader_of(1)].owners[1].applied_state.count == 200);
    start(first);
    AWAIT(write_one(1, 1));
    AWAIT(have_all(1, 201));
    AWAIT(!fc_raft_group_status_of(nodes[first].owners[1].g).raft.recovering);
    for (uint64_t id = 1; id <= 3; id++) /* If all nodes lose power, entries may be lost, but the group must recover. */
        stop(id, true);
    for (uint64_t id = 1; id <= 3; id++)
        start(id);
    AWAIT(leader_of(1));
    AWAIT(write_one(1, 2));
    AWAIT(all_equal());
    write_flags = 0;
    end();
}

/* --- disks that fail ---------------------------------------------------------------------------------------------- */

static void wal_failure_moves_leadership_to_other_nodes(void)
{
    begin(3, 8);
    for (uint64_t number = 1; number <= 8; number++)
        AWAIT(leader_of(number));
    uint64_t bad = leader_of(1);
    node *n = &nodes[bad];
    fc_disk_sim_set(n->disk, &(fc_disk_sim_options){.seed = 9, .sync_fail_ppm = 1000000});
    CHECK(write_one(1, 1));
    AWAIT(n->owners[1].failed == 1);
    CHECK(fc_raft_host_stats_of(n->h).error < 0);
    for (uint64_t number = 1; number <= 8; number++) {
        AWAIT(n->owners[number].failed == 1);
        n->owners[number].leader = 0;
        AWAIT(leader_of(number));
        AWAIT(write_one(number, 2));
    }
    uint64_t index;
    CHECK(fc_raft_group_propose(n->owners[1].g, "x", 1, false, &index) == FC_RAFT_ENOTLEADER);
    stop(bad, true);
    start(bad);
    AWAIT(have_all(1, 2)); /* The first write was replicated despite the leader's failed fsync. */
    AWAIT(have_all(8, 1));
    end();
}

static void stalled_leader_disk_moves_leadership_without_blocking_writes(void)
{
    host_options.stall_ms = 25;
    begin(3, 1);
    AWAIT(leader_of(1));
    uint64_t slow = leader_of(1), began = fc_monotonic_ns(), longest = 0;
    fc_disk_sim_set(nodes[slow].disk, &(fc_disk_sim_options){.seed = 9, .sync_stall_ms = 1500});
    uint64_t last = began;
    for (uint64_t i = 0; leader_of(1) == slow || i < 100; i++) {
        uint64_t before = 0, now;
        for (uint64_t id = 1; id <= 3; id++)
            before =
                nodes[id].owners[1].applied_state.count > before ? nodes[id].owners[1].applied_state.count : before;
        AWAIT(write_one(1, i));
        AWAIT(nodes[1].owners[1].applied_state.count > before || nodes[2].owners[1].applied_state.count > before);
        now = fc_monotonic_ns();
        longest = now - last > longest ? now - last : longest;
        last = now;
        if (now - began > 5 * FC_NS_PER_S)
            break;
    }
    AWAIT(leader_of(1) && leader_of(1) != slow);
    CHECK(longest < 1000 * FC_NS_PER_MS); /* No write waited for the stalled disk. */
    owner *o = &nodes[leader_of(1)].owners[1];
    /* A transfer back to the stalled node would block writes. */
    CHECK(fc_raft_group_transfer(o->g, slow) == FC_RAFT_EBUSY);
    host_options.stall_ms = 0;
    fc_disk_sim_set(nodes[slow].disk, &(fc_disk_sim_options){.seed = 9});
    end();
}

static void leader_with_a_full_disk_accepts_only_proposals_flagged_urgent(void)
{
    begin(1, 1);
    AWAIT(leader_of(1));
    owner *o = &nodes[1].owners[1];
    static char text[200000];
    uint64_t index, accepted = 0;
    int error = 0;
    fc_disk_sim_set(nodes[1].disk, &(fc_disk_sim_options){.seed = 1, .capacity = 6 << 20});
    while (accepted < 100 && (error = fc_raft_group_propose(o->g, text, sizeof text, false, &index)) == 0) {
        accepted++;
        AWAIT(o->applied_state.count == accepted);
    }
    CHECK(error == -ENOSPC && fc_raft_host_stats_of(nodes[1].h).full);
    CHECK(fc_raft_group_propose(o->g, "less", 4, true, &index) == 0);
    AWAIT(o->applied_state.count == accepted + 1);
    fc_disk_sim_set(nodes[1].disk, &(fc_disk_sim_options){.seed = 1});
    AWAIT(write_one(1, 1));
    AWAIT(o->applied_state.count == accepted + 2);
    CHECK(!fc_raft_host_stats_of(nodes[1].h).full);
    end();
}

static void proposal_that_exceeds_the_reserve_of_a_new_log_does_not_block_later_ones(void)
{
    begin(1, 1);
    AWAIT(leader_of(1));
    owner *o = &nodes[1].owners[1];
    static char text[200000];
    uint64_t index;
    fc_disk_sim_set(nodes[1].disk, &(fc_disk_sim_options){.seed = 1, .capacity = 1});
    CHECK(fc_raft_group_propose(o->g, text, sizeof text, false, &index) == -ENOSPC);
    CHECK(fc_raft_group_propose(o->g, "less", 4, true, &index) == 0);
    AWAIT(o->applied_state.count == 1);
    fc_disk_sim_set(nodes[1].disk, &(fc_disk_sim_options){.seed = 1});
    end();
}

/* The WAL must be truncated after a snapshot without any further proposal, since a full disk rejects them. */
static void snapshot_frees_space_on_full_disk(void)
{
    host_options.retained_bytes = 50000;
    begin(1, 1);
    AWAIT(leader_of(1));
    owner *o = &nodes[1].owners[1];
    static char text[20000];
    uint64_t index, accepted = 0;
    fc_disk_sim_set(nodes[1].disk, &(fc_disk_sim_options){.seed = 1, .capacity = 7 << 19});
    while (fc_raft_group_propose(o->g, text, sizeof text, false, &index) == 0) {
        accepted++;
        AWAIT(o->applied_state.count == accepted);
    }
    CHECK(accepted > 50 && accepted < 180);
    take_snapshot(o);
    AWAIT(fc_raft_group_propose(o->g, text, sizeof text, false, &index) == 0);
    AWAIT(o->applied_state.count == accepted + 1);
    host_options.retained_bytes = 0;
    end();
}

int main(void)
{
    committed_entries_survive_power_loss_of_all_nodes();
    crashed_leader_is_replaced_and_catches_up();
    new_member_catches_up_from_snapshot();
    reads_are_linearizable_and_fail_without_quorum();
    leadership_transfer_before_shutdown_is_fast_and_loses_no_writes();
    for (uint64_t follower = 1; follower <= 2; follower++) {
        leadership_passes_over_a_node_that_has_not_applied_its_log(1, follower, /* removed */ false);
        leadership_passes_over_a_node_that_has_not_applied_its_log(2, follower, /* removed */ false);
        leadership_passes_over_a_node_that_has_not_applied_its_log(1, follower, /* removed */ true);
        leadership_passes_over_a_node_that_is_leaving(follower, /* stalls */ false);
        leadership_passes_over_a_node_that_is_leaving(follower, /* stalls */ true);
    }
    stopping_leader_falls_back_on_a_node_that_is_leaving();
    stopping_leader_falls_back_on_a_node_that_has_not_applied_its_log();
    entries_replicated_without_fsync_survive_power_loss_of_the_leader();
    leader_with_a_full_disk_accepts_only_proposals_flagged_urgent();
    proposal_that_exceeds_the_reserve_of_a_new_log_does_not_block_later_ones();
    snapshot_frees_space_on_full_disk();
    wal_failure_moves_leadership_to_other_nodes();
    stalled_leader_disk_moves_leadership_without_blocking_writes();
    return check_done("raft_host");
}
