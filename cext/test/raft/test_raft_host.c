/* Hosts with real sockets and logs: what is decided, what is read, what survives, and who leads when a disk fails. */
#include "raft_hosts.h"

static void decides_and_starts_again(void)
{
    begin(3, 1);
    AWAIT(leader_of(1));
    for (uint64_t i = 0; i < 1000; i++)
        CHECK(write_one(1, i));
    AWAIT(have_all(1, 1000));
    CHECK(nodes[leader_of(1)].owners[1].ours == 1000);
    for (uint64_t id = 1; id <= 3; id++)
        stop(id, true);
    for (uint64_t id = 1; id <= 3; id++)
        start(id);
    AWAIT(leader_of(1));
    AWAIT(write_one(1, 7));
    AWAIT(have_all(1, 1001));
    end();
}

static void leader_dies_and_comes_back(void)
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
    AWAIT(nodes[leader_of(1)].owners[1].effects.count == 101);
    start(first);
    AWAIT(have_all(1, 101));
    end();
}

/* A fourth node joins a group whose first entries are gone. */
static void newcomer_gets_a_copy(void)
{
    begin(3, 1);
    host_options.kept_bytes = 1;
    AWAIT(leader_of(1));
    for (uint64_t i = 0; i < 500; i++)
        CHECK(write_one(1, i));
    AWAIT(have_all(1, 500));
    for (uint64_t id = 1; id <= 3; id++)
        make_copy(&nodes[id].owners[1]);
    run_for(50);
    fc_raft_members founders = members_of_all, four = members_of_all;
    members_of_all.len = 0;
    start(4);
    members_of_all = founders;
    four.all[four.len++] = (fc_raft_member){4, FC_RAFT_VOTER};
    fc_raft_group *g = nodes[leader_of(1)].owners[1].g;
    refuses_copies = true;
    CHECK(fc_raft_group_change(g, &four) == 0);
    CHECK(fc_raft_group_status_of(g).changing);
    AWAIT(nodes[4].owners[1].copies_begun == 2); /* it is asked again, now and then */
    run_for(50);
    CHECK(nodes[4].owners[1].copies_begun == 2);
    refuses_copies = false;
    AWAIT(have_all(1, 500));
    CHECK(nodes[4].owners[1].copies_taken == 1);
    AWAIT(!fc_raft_group_status_of(g).changing);
    AWAIT(write_one(1, 7));
    AWAIT(have_all(1, 501));
    stop(4, true);
    start(4);
    AWAIT(have_all(1, 501));
    host_options.kept_bytes = 0;
    end();
}

/* --- reads, and handing over -------------------------------------------------------------------------------------- */

typedef struct reader {
    fc_raft_reading reading;
    int answer; /* 1: none yet */
    const owner *o;
    uint64_t saw;
} reader;

static void on_read(fc_raft_reading *reading, int error)
{
    reader *r = FC_CONTAINER_OF(reading, reader, reading);
    r->answer = error;
    r->saw = r->o->effects.count;
}

static void reads_are_never_from_the_past(void)
{
    host_options.lease = true;
    begin(3, 1);
    AWAIT(leader_of(1));
    uint64_t leader = leader_of(1), follower = leader % 3 + 1;
    owner *o = &nodes[leader].owners[1];
    for (uint64_t i = 1; i <= 20; i++) {
        CHECK(write_one(1, i));
        AWAIT(o->ours == i);
        reader r = {.reading.done = on_read, .answer = 1, .o = o};
        CHECK(fc_raft_group_read(o->g, &r.reading) == 0);
        AWAIT(r.answer != 1);
        CHECK(r.answer == 0 && r.saw >= i);
    }
    AWAIT(fc_raft_group_lease(o->g));
    reader r = {.reading.done = on_read, .answer = 1, .o = o};
    CHECK(fc_raft_group_read(nodes[follower].owners[1].g, &r.reading) == FC_RAFT_ENOTLEADER);
    CHECK(!fc_raft_group_lease(nodes[follower].owners[1].g));
    /* Nobody is left who could confirm that he still leads. */
    stop(follower, false);
    stop(6 - leader - follower, false);
    CHECK(fc_raft_group_read(o->g, &r.reading) == 0);
    AWAIT(r.answer != 1);
    CHECK(r.answer == FC_RAFT_ENOTLEADER && !fc_raft_group_lease(o->g));
    host_options.lease = false;
    AWAIT(fc_raft_group_status_of(o->g).raft.role != FC_RAFT_LEADS);
    end();

    begin(1, 1);
    o = &nodes[1].owners[1];
    AWAIT(leader_of(1));
    reader last = {.reading.done = on_read, .answer = 1, .o = o};
    CHECK(fc_raft_group_read(o->g, &last.reading) == 0);
    fc_raft_host_forget(nodes[1].h, 1); /* reads end with it */
    CHECK(last.answer == FC_RAFT_ENOTLEADER);
    end();
}

/* A node is about to stop: others lead its groups before it does, no write waits for an election, and none is left in
 * doubt. */
static void retires_without_a_gap(void)
{
    uint64_t shortest = UINT64_MAX; /* the others may have waited for a busy machine */
    begin(3, 8);
    for (uint64_t number = 1; number <= 8; number++)
        AWAIT(leader_of(number));
    for (uint64_t id = 1; id <= 3; id++) {
        for (uint64_t number = 1; number <= 8; number++)
            for (uint64_t value = 0; value < 50; value++)
                AWAIT(write_one(number, value));
        uint64_t began = fc_monotonic_ns();
        fc_raft_host_retire(nodes[id].h);
        AWAIT(fc_raft_host_leads(nodes[id].h) == 0);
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

/* --- not flushed, and not decided -----------------------------------------------------------------------------------
 */

static bool all_equal(void) { return leader_of(1) && have_all(1, nodes[1].owners[1].effects.count); }

static void unflushed_survives_one(void)
{
    begin(3, 1);
    write_how = FC_RAFT_UNFLUSHED;
    AWAIT(leader_of(1));
    uint64_t first = leader_of(1), syncs = 0;
    for (uint64_t i = 0; i < 200; i++) {
        syncs = i == 20 ? fc_raft_host_stats_of(nodes[first].h).syncs : syncs;
        CHECK(write_one(1, i));
        AWAIT(nodes[first].owners[1].ours == i + 1);
    }
    CHECK(fc_raft_host_stats_of(nodes[first].h).syncs - syncs < 50);
    stop(first, true);
    nodes[first].owners[1].leader = 0;
    AWAIT(leader_of(1));
    AWAIT(nodes[leader_of(1)].owners[1].effects.count == 200);
    start(first);
    AWAIT(write_one(1, 1));
    AWAIT(have_all(1, 201));
    AWAIT(!fc_raft_group_status_of(nodes[first].owners[1].g).raft.recovers);
    for (uint64_t id = 1; id <= 3; id++) /* now it may be lost, and the group goes on */
        stop(id, true);
    for (uint64_t id = 1; id <= 3; id++)
        start(id);
    AWAIT(leader_of(1));
    AWAIT(write_one(1, 2));
    AWAIT(all_equal());
    write_how = 0;
    end();
}

/* He carries out what nobody else hears of, and is deposed. */
static void who_is_astray_goes_back(bool has_copy)
{
    begin(3, 1);
    owners_run_ahead = true;
    AWAIT(leader_of(1));
    uint64_t first = leader_of(1);
    owner *o = &nodes[first].owners[1];
    for (uint64_t i = 0; i < 10; i++)
        CHECK(write_one(1, i));
    AWAIT(have_all(1, 10) && !o->ahead);
    if (has_copy)
        make_copy(o);
    AWAIT(write_one(1, 10));
    AWAIT(have_all(1, 11));
    for (uint64_t id = 1; id <= 3; id++)
        if (id != first)
            stop(id, true);
    CHECK(write_one(1, 77) && o->effects.count == 12 && o->ahead);
    AWAIT(o->copies_begun == 1 && o->effects.count == 11);
    fc_raft_host_forget(nodes[first].h, 1);
    end();

    begin(1, 1);
    AWAIT(leader_of(1));
    CHECK(write_one(1, 1));
    AWAIT(have_all(1, 1) && !nodes[1].owners[1].ahead);
    fc_raft_group_astray(nodes[1].owners[1].g);
    AWAIT(nodes[1].owners[1].copies_taken == 1 && have_all(1, 1));
    AWAIT(write_one(1, 2));
    AWAIT(have_all(1, 2));
    owners_run_ahead = false;
    end();
}

/* --- disks that fail ---------------------------------------------------------------------------------------------- */

static void failed_log_hands_over(void)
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
    AWAIT(have_all(1, 2)); /* the first was with the others */
    AWAIT(have_all(8, 1));
    end();
}

/* Writes go on while the leader's disk stalls, and somebody else leads soon. */
static void stalled_disk_hands_over(void)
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
            before = nodes[id].owners[1].effects.count > before ? nodes[id].owners[1].effects.count : before;
        AWAIT(write_one(1, i));
        AWAIT(nodes[1].owners[1].effects.count > before || nodes[2].owners[1].effects.count > before);
        now = fc_monotonic_ns();
        longest = now - last > longest ? now - last : longest;
        last = now;
        if (now - began > 5 * FC_NS_PER_S)
            break;
    }
    AWAIT(leader_of(1) && leader_of(1) != slow);
    CHECK(longest < 1000 * FC_NS_PER_MS); /* none waited for that disk */
    owner *o = &nodes[leader_of(1)].owners[1];
    CHECK(fc_raft_group_transfer(o->g, slow) == FC_RAFT_EBUSY); /* writes would wait until his disk is well */
    host_options.stall_ms = 0;
    fc_disk_sim_set(nodes[slow].disk, &(fc_disk_sim_options){.seed = 9});
    end();
}

/* With a full disk only what makes room is taken; then all goes on. */
static void full_disk_refuses(void)
{
    begin(1, 1);
    AWAIT(leader_of(1));
    owner *o = &nodes[1].owners[1];
    static char text[200000];
    uint64_t index, taken = 0;
    int error = 0;
    fc_disk_sim_set(nodes[1].disk, &(fc_disk_sim_options){.seed = 1, .capacity = 6 << 20});
    while (taken < 100 && (error = fc_raft_group_propose(o->g, text, sizeof text, false, &index)) == 0) {
        taken++;
        AWAIT(o->effects.count == taken);
    }
    CHECK(error == -ENOSPC && fc_raft_host_stats_of(nodes[1].h).full);
    CHECK(fc_raft_group_propose(o->g, "less", 4, true, &index) == 0);
    AWAIT(o->effects.count == taken + 1);
    fc_disk_sim_set(nodes[1].disk, &(fc_disk_sim_options){.seed = 1});
    AWAIT(write_one(1, 1));
    AWAIT(o->effects.count == taken + 2);
    CHECK(!fc_raft_host_stats_of(nodes[1].h).full);
    end();
}

/* It is full of what a copy stands for: that has to go without anybody writing, for nobody can. */
static void full_disk_gives_back(void)
{
    host_options.kept_bytes = 50000;
    begin(1, 1);
    AWAIT(leader_of(1));
    owner *o = &nodes[1].owners[1];
    static char text[20000];
    uint64_t index, taken = 0;
    fc_disk_sim_set(nodes[1].disk, &(fc_disk_sim_options){.seed = 1, .capacity = 7 << 19});
    while (fc_raft_group_propose(o->g, text, sizeof text, false, &index) == 0) {
        taken++;
        AWAIT(o->effects.count == taken);
    }
    CHECK(taken > 50 && taken < 150);
    make_copy(o);
    AWAIT(fc_raft_group_propose(o->g, text, sizeof text, false, &index) == 0);
    AWAIT(o->effects.count == taken + 1);
    host_options.kept_bytes = 0;
    end();
}

int main(void)
{
    decides_and_starts_again();
    leader_dies_and_comes_back();
    newcomer_gets_a_copy();
    reads_are_never_from_the_past();
    retires_without_a_gap();
    unflushed_survives_one();
    who_is_astray_goes_back(false);
    who_is_astray_goes_back(true);
    full_disk_refuses();
    full_disk_gives_back();
    failed_log_hands_over();
    stalled_disk_hands_over();
    return check_done("raft_host");
}
