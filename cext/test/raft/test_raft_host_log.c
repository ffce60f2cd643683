/* The log that a host's groups share: how it is cut, and what a start makes of it. */
#include "raft/host/internal.h"
#include "raft_hosts.h"

/* One group writes much, another wrote once: the log stays short, and both are there after a start. */
static void log_is_cut(void)
{
    begin(1, 2);
    AWAIT(leader_of(1) && leader_of(2));
    CHECK(write_one(2, 5));
    static char text[200000];
    uint64_t index;
    owner *o = &nodes[1].owners[1];
    for (uint64_t i = 0; i < 150; i++) {
        AWAIT(fc_raft_group_propose(o->g, text, sizeof text, false, &index) == 0);
        AWAIT(o->effects.count == i + 1);
        if (i % 20 == 19)
            make_copy(o);
    }
    AWAIT(fc_raft_host_stats_of(nodes[1].h).log_bytes < 12 << 20);
    stop(1, true);
    start(1);
    AWAIT(o->effects.count == 150 && nodes[1].owners[2].effects.count == 1);
    AWAIT(write_one(2, 6));
    AWAIT(nodes[1].owners[2].effects.count == 2);
    end();
}

/* What is written once more takes the place of older records when it is durable, not before. */
static void nothing_is_cut_too_early(void)
{
    begin(1, 2);
    AWAIT(leader_of(1) && leader_of(2));
    CHECK(write_one(2, 5));
    static char text[200000];
    uint64_t index;
    owner *o = &nodes[1].owners[1];
    journal *j = &nodes[1].h->journal;
    for (uint64_t i = 0; i < 40; i++) {
        j->cut_at_ms = UINT64_MAX;
        AWAIT(fc_raft_group_propose(o->g, text, sizeof text, false, &index) == 0);
        AWAIT(o->effects.count == i + 1);
    }
    make_copy(o);
    run_for(50);
    fc_disk_sim_set(nodes[1].disk, &(fc_disk_sim_options){.seed = 1, .sync_stall_ms = 400});
    fc_wal_report before, after;
    fc_wal_get_report(j->wal, &before);
    fc_wal_pos old_end = j->end;
    for (int i = 0; i < 3; i++) {
        j->cut_at_ms = 0;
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

/* Nothing counts as saved that the log has refused, though all it has taken is on the disk. */
static void refused_is_not_saved(void)
{
    begin(1, 1);
    AWAIT(leader_of(1));
    CHECK(write_one(1, 5));
    AWAIT(have_all(1, 1));
    CHECK(fc_wal_stop(nodes[1].h->journal.wal) == 0);
    CHECK(write_one(1, 6));
    AWAIT(fc_raft_host_stats_of(nodes[1].h).error);
    stop(1, false);
    CHECK(nodes[1].owners[1].effects.count == 1);
    end();
}

/* The copy was on the disk, and the log had not heard of it when the power went. */
static void copy_ahead_of_the_log(void)
{
    begin(1, 1);
    owner *o = &nodes[1].owners[1];
    AWAIT(leader_of(1));
    for (uint64_t i = 0; i < 10; i++)
        CHECK(write_one(1, i));
    AWAIT(o->effects.count == 10);
    stop(1, true);
    o->copy = (fc_raft_copy){.index = 100, .term = 9, .members = members_of_all};
    o->copied.count = 70;
    start(1);
    for (uint64_t count = 71; count < 74; count++) {
        AWAIT(leader_of(1));
        CHECK(write_one(1, 1));
        AWAIT(o->effects.count == count);
        CHECK(fc_raft_group_status_of(o->g).raft.term > 9);
        stop(1, true);
        start(1);
    }
    stop(1, true);
    group_count = 0;
    start(1);
    o->copy.index = 50; /* behind which the log has nothing */
    CHECK(fc_raft_host_next_group(nodes[1].h, 0) == 1 && open_group(&nodes[1], 1, &members_of_all) == -EINVAL);
    fc_raft_host_forget(nodes[1].h, 1);
    CHECK(fc_raft_host_next_group(nodes[1].h, 0) == 0);
    stop(1, false);
    start(1);
    CHECK(fc_raft_host_next_group(nodes[1].h, 0) == 0);
    memset(o, 0, sizeof *o);
    end();
}

/* Entries of a leader who was deposed stand behind the place of a copy that came from his successor: they are gone, or
 * this member would take its log for an older one than it is, and vote for who lacks what the copy has. */
static void nothing_stale_behind_a_copy(void)
{
    begin(1, 0);
    group_count = 1;
    members_of_all = (fc_raft_members){.len = 3, .all = {{1, FC_RAFT_VOTER}, {2, FC_RAFT_VOTER}, {3, FC_RAFT_VOTER}}};
    owner *o = &nodes[1].owners[1];
    CHECK(open_group(&nodes[1], 1, &members_of_all) == 0);
    peer *old = peer_known(nodes[1].h, 2), *new = peer_known(nodes[1].h, 3);

    fc_raft_message m = {.kind = FC_RAFT_APPEND, .to = 1, .from = 1, .term = 2, .index = 1, .log_term = 1};
    fc_grow text, frame;
    fc_grow_init(&text, SIZE_MAX);
    fc_grow_init(&frame, SIZE_MAX);
    CHECK(fc_raft_message_write(o->g->r, &m, &text) == 0);
    text.p[text.len - 1] = 9; /* entries follow: each of term 2, and one byte */
    for (int i = 0; i < 9; i++)
        CHECK(fc_grow_add(&text, (char[]){FC_RAFT_DATA, 2, 1, 'x'}, 4));
    CHECK(fc_grow_add(&frame, (char[]){1, (char)text.len}, 2) && fc_grow_add(&frame, text.p, text.len));
    CHECK(frame_heed(old, FRAME_MESSAGES, (fc_slice){frame.p, frame.len}));
    AWAIT(fc_raft_group_status_of(o->g).raft.durable == 10);

    fc_raft_copy copy = {.index = 5, .term = 4, .members = members_of_all};
    char place[FC_RAFT_COPY_TEXT];
    frame.len = 0;
    CHECK(fc_grow_add(&frame, (char[]){1, 4}, 2) && fc_grow_add(&frame, place, fc_raft_copy_write(&copy, place)));
    CHECK(frame_heed(new, FRAME_OFFER, (fc_slice){frame.p, frame.len}));
    static effects piece = {.count = 3};
    frame.len = 0;
    CHECK(fc_grow_add(&frame, (char[]){1, 5, 0, 1}, 4) && fc_grow_add(&frame, (char *)&piece, sizeof piece));
    CHECK(frame_heed(new, FRAME_PIECE, (fc_slice){frame.p, frame.len}));
    CHECK(o->copies_taken == 1 && fc_raft_group_status_of(o->g).raft.last == 5);
    run_for(50);
    stop(1, true);
    start(1);
    CHECK(fc_raft_group_status_of(o->g).raft.last == 5 && o->effects.count == 3);
    free(text.p);
    free(frame.p);
    end();
}

int main(void)
{
    log_is_cut();
    nothing_is_cut_too_early();
    refused_is_not_saved();
    copy_ahead_of_the_log();
    nothing_stale_behind_a_copy();
    return check_done("raft_host_log");
}
