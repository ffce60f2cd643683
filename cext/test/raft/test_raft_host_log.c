/* Tests of truncation and recovery of the WAL that a host's groups share. */
#include "raft/host/internal.h"
#include "raft_hosts.h"

/* One group writes heavily and another only once. The WAL must stay short, and both groups must survive a restart. */
static void idle_group_does_not_block_wal_truncation(void)
{
    begin(1, 2);
    AWAIT(leader_of(1) && leader_of(2));
    CHECK(write_one(2, 5));
    static char text[200000];
    uint64_t index;
    owner *o = &nodes[1].owners[1];
    for (uint64_t i = 0; i < 150; i++) {
        AWAIT(fc_raft_group_propose(o->g, text, sizeof text, false, &index) == 0);
        AWAIT(o->applied_state.count == i + 1);
        if (i % 20 == 19)
            take_snapshot(o);
    }
    AWAIT(fc_raft_host_stats_of(nodes[1].h).log_bytes < 12 << 20);
    stop(1, true);
    start(1);
    AWAIT(o->applied_state.count == 150 && nodes[1].owners[2].applied_state.count == 1);
    AWAIT(write_one(2, 6));
    AWAIT(nodes[1].owners[2].applied_state.count == 2);
    end();
}

static void wal_is_not_truncated_until_the_live_records_copied_to_its_end_are_durable(void)
{
    begin(1, 2);
    AWAIT(leader_of(1) && leader_of(2));
    CHECK(write_one(2, 5));
    static char text[200000];
    uint64_t index;
    owner *o = &nodes[1].owners[1];
    journal *j = &nodes[1].h->journal;
    for (uint64_t i = 0; i < 40; i++) {
        j->truncate_at_ms = UINT64_MAX;
        AWAIT(fc_raft_group_propose(o->g, text, sizeof text, false, &index) == 0);
        AWAIT(o->applied_state.count == i + 1);
    }
    take_snapshot(o);
    run_for(50);
    fc_disk_sim_set(nodes[1].disk, &(fc_disk_sim_options){.seed = 1, .sync_stall_ms = 400});
    fc_wal_report before, after;
    fc_wal_get_report(j->wal, &before);
    fc_wal_pos old_end = j->end;
    for (int i = 0; i < 3; i++) {
        j->truncate_at_ms = 0;
        run_for(50);
    }
    fc_wal_get_report(j->wal, &after);
    CHECK(j->end > old_end);
    /* The sync is still in progress, unless this thread was descheduled. Truncation must wait for it. */
    CHECK(after.first == before.first || fc_wal_durable(j->wal) > old_end);
    stop(1, true);
    start(1);
    AWAIT(have_all(1, 40) && have_all(2, 1));
    end();
}

static void entry_rejected_by_wal_is_not_committed(void)
{
    begin(1, 1);
    AWAIT(leader_of(1));
    CHECK(write_one(1, 5));
    AWAIT(have_all(1, 1));
    CHECK(fc_wal_stop(nodes[1].h->journal.wal) == 0);
    CHECK(write_one(1, 6));
    AWAIT(fc_raft_host_stats_of(nodes[1].h).error);
    stop(1, false);
    CHECK(nodes[1].owners[1].applied_state.count == 1);
    end();
}

/* Power fails after a snapshot is saved but before the WAL records it. */
static void restart_uses_snapshot_that_is_ahead_of_the_log(void)
{
    begin(1, 1);
    owner *o = &nodes[1].owners[1];
    AWAIT(leader_of(1));
    for (uint64_t i = 0; i < 10; i++)
        CHECK(write_one(1, i));
    AWAIT(o->applied_state.count == 10);
    stop(1, true);
    o->snapshot = (fc_raft_snapshot_meta){.index = 100, .term = 9, .members = members_of_all};
    o->snapshot_state.count = 70;
    start(1);
    for (uint64_t count = 71; count < 74; count++) {
        AWAIT(leader_of(1));
        CHECK(write_one(1, 1));
        AWAIT(o->applied_state.count == count);
        CHECK(fc_raft_group_status_of(o->g).raft.term > 9);
        stop(1, true);
        start(1);
    }
    stop(1, true);
    group_count = 0;
    start(1);
    o->snapshot.index = 50; /* This leaves a gap between the snapshot and the log. */
    CHECK(fc_raft_host_next_group(nodes[1].h, 0) == 1 && open_group(&nodes[1], 1, &members_of_all) == -EINVAL);
    fc_raft_host_delete_group(nodes[1].h, 1);
    CHECK(fc_raft_host_next_group(nodes[1].h, 0) == 0);
    stop(1, false);
    start(1);
    CHECK(fc_raft_host_next_group(nodes[1].h, 0) == 0);
    memset(o, 0, sizeof *o);
    end();
}

/* A deposed leader's entries extend beyond a snapshot from its successor. If they were kept, the member would report
 * too low a last_log_term, and could vote for a candidate that lacks committed entries. */
static void installing_snapshot_discards_conflicting_entries(void)
{
    begin(1, 0);
    group_count = 1;
    members_of_all = (fc_raft_members){.len = 3, .all = {{1, FC_RAFT_VOTER}, {2, FC_RAFT_VOTER}, {3, FC_RAFT_VOTER}}};
    owner *o = &nodes[1].owners[1];
    CHECK(open_group(&nodes[1], 1, &members_of_all) == 0);
    peer *old = raft_peer_get_or_create(nodes[1].h, 2), *new = raft_peer_get_or_create(nodes[1].h, 3);

    fc_raft_message m = {.kind = FC_RAFT_APPEND_ENTRIES, .to = 1, .from = 1, .term = 2, .index = 1, .log_term = 1};
    fc_grow text, frame;
    fc_grow_init(&text, SIZE_MAX);
    fc_grow_init(&frame, SIZE_MAX);
    CHECK(fc_raft_message_write(o->g->r, &m, &text) == 0);
    text.p[text.len - 1] = 9; /* Set the entry count. Nine one-byte entries of term 2 follow. */
    for (int i = 0; i < 9; i++)
        CHECK(fc_grow_add(&text, (char[]){FC_RAFT_DATA, 2, 1, 'x'}, 4));
    CHECK(fc_grow_add(&frame, (char[]){1, (char)text.len}, 2) && fc_grow_add(&frame, text.p, text.len));
    CHECK(raft_frame_dispatch(old, FRAME_MESSAGES, (fc_slice){frame.p, frame.len}));
    AWAIT(fc_raft_group_status_of(o->g).raft.durable_index == 10);

    fc_raft_snapshot_meta snapshot = {.index = 5, .term = 4, .members = members_of_all};
    char meta[FC_RAFT_SNAPSHOT_META_MAX];
    frame.len = 0;
    CHECK(fc_grow_add(&frame, (char[]){1, 4}, 2) &&
          fc_grow_add(&frame, meta, fc_raft_snapshot_meta_write(&snapshot, meta)));
    CHECK(raft_frame_dispatch(new, FRAME_SNAPSHOT_OFFER, (fc_slice){frame.p, frame.len}));
    static applied_state chunk = {.count = 3};
    frame.len = 0;
    CHECK(fc_grow_add(&frame, (char[]){1, 5, 0, 1}, 4) && fc_grow_add(&frame, (char *)&chunk, sizeof chunk));
    CHECK(raft_frame_dispatch(new, FRAME_SNAPSHOT_CHUNK, (fc_slice){frame.p, frame.len}));
    CHECK(o->snapshots_installed == 1 && fc_raft_group_status_of(o->g).raft.last_log_index == 5);
    run_for(50);
    stop(1, true);
    start(1);
    CHECK(fc_raft_group_status_of(o->g).raft.last_log_index == 5 && o->applied_state.count == 3);
    free(text.p);
    free(frame.p);
    end();
}

/* The leader loses power after only the first parts of a proposal have reached the other nodes. */
static void incomplete_proposal_is_dropped_and_a_complete_one_is_applied_once(void)
{
    large_every = 2;
    large_bytes = 40 << 20;
    begin(3, 1);
    AWAIT(write_one(1, 1));
    AWAIT(have_all(1, 1));
    uint64_t old = leader_of(1);
    owner *o = &nodes[old % 3 + 1].owners[1];
    uint64_t before = fc_raft_group_status_of(o->g).last_applied;
    CHECK(write_one(1, 2));
    AWAIT(fc_raft_group_status_of(o->g).last_applied > before);
    take_snapshot(o);
    CHECK(o->snapshot.index == before);
    stop(old, true);
    AWAIT(write_one(1, 3));
    AWAIT(o->applied_state.count == 2);
    start(old);
    large_bytes = 3 << 20;
    AWAIT(write_one(1, 4));
    AWAIT(have_all(1, 3));
    for (uint64_t id = 1; id <= 3; id++) {
        stop(id, true);
        start(id);
    }
    AWAIT(have_all(1, 3));
    CHECK(!o->applied_state.has[2] && o->applied_state.has[4] == 1);
    large_every = 0;
    end();
}

static void lagging_follower_and_restart_read_evicted_entries_from_the_wal(void)
{
    large_every = 3;
    large_bytes = 100000;
    begin(3, 1);
    AWAIT(leader_of(1));
    uint64_t leader = leader_of(1), absent = leader == 3 ? 2 : 3;
    owner *o = &nodes[leader].owners[1];
    stop(absent, false);
    for (uint64_t value = 1; value <= 600; value++)
        AWAIT(write_one(1, value));
    AWAIT(have_all(1, 600));
    AWAIT(fc_raft_status_of(o->g->r).evicted_index > 300);
    start(absent);
    AWAIT(have_all(1, 600));
    CHECK(nodes[absent].owners[1].snapshots_begun == 0);
    stop(leader, false);
    start(leader);
    CHECK(fc_raft_status_of(o->g->r).evicted_index == fc_raft_status_of(o->g->r).last_log_index);
    AWAIT(have_all(1, 600));
    large_every = 0;
    end();
}

int main(void)
{
    idle_group_does_not_block_wal_truncation();
    wal_is_not_truncated_until_the_live_records_copied_to_its_end_are_durable();
    entry_rejected_by_wal_is_not_committed();
    restart_uses_snapshot_that_is_ahead_of_the_log();
    installing_snapshot_discards_conflicting_entries();
    incomplete_proposal_is_dropped_and_a_complete_one_is_applied_once();
    lagging_follower_and_restart_read_evicted_entries_from_the_wal();
    return check_done("raft_host_log");
}
