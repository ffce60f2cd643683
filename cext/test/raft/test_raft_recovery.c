/* A leader fails while other members have much longer election timeouts. */
#include <stdlib.h>

#include "fc/raft/raft.h"
#include "raft/core/internal.h"
#include "test/support/check.h"

enum { OLD_LEADER = 1, HAS_ENTRY, LACKS_ENTRY, MEMBERS = LACKS_ENTRY };
enum { SHORT_MS = 750, LONG_MS = 60000, TICK_MS = 50 };

static fc_raft *members[MEMBERS + 1];
static fc_raft_state saved[MEMBERS + 1];
static uint64_t now_ms, disconnected, sync_ms;
static struct {
    uint64_t number, done_ms;
} syncing[MEMBERS + 1];

static fc_raft *start(uint64_t id, uint32_t election_ms, uint64_t boot, uint64_t seed)
{
    fc_raft_options options = {.id = id, .election_ms = election_ms, .boot_id = boot, .seed = seed};
    syncing[id].number = 0;
    return fc_raft_new(&options, &saved[id], now_ms);
}

/* Save the member's changes one at a time. Each takes `sync_ms`. */
static void run_disk(uint64_t id)
{
    for (fc_raft_save save; !syncing[id].number || now_ms >= syncing[id].done_ms;) {
        if (syncing[id].number)
            fc_raft_saved(members[id], syncing[id].number);
        syncing[id].number = 0;
        if (!fc_raft_to_save(members[id], &save))
            return;
        saved[id] = save.state;
        syncing[id].number = save.number;
        syncing[id].done_ms = now_ms + sync_ms;
    }
}

/* Save the member's changes and deliver its messages. Returns whether it sent any. */
static bool run_member(uint64_t id)
{
    fc_raft *r = members[id];
    fc_raft_flush(r);
    run_disk(id);
    bool sent = false;
    for (const fc_raft_message *out; (out = fc_raft_outgoing(r)); sent = true) {
        fc_grow bytes;
        fc_raft_message in;
        fc_grow_init(&bytes, SIZE_MAX);
        CHECK(fc_raft_message_write(r, out, &bytes) == 0 && fc_raft_message_read(&in, bytes.p, bytes.len) == 0);
        if (in.to != disconnected && id != disconnected)
            fc_raft_step(members[in.to], now_ms, &in);
        free(bytes.p);
    }
    return sent;
}

static void pass_time(uint64_t ms)
{
    for (uint64_t end = now_ms + ms; now_ms < end; now_ms += TICK_MS) {
        for (uint64_t id = 1; id <= MEMBERS; id++)
            fc_raft_tick(members[id], now_ms);
        for (int quiet = 0, id = 1; quiet < MEMBERS; id = id % MEMBERS + 1)
            quiet = run_member((uint64_t)id) ? 0 : quiet + 1;
    }
}

/* OLD_LEADER has the short timeout and is elected. HAS_ENTRY has the long one, and LACKS_ENTRY has `third_ms`. */
static void start_group(uint32_t third_ms, uint64_t seed)
{
    const uint32_t election_ms[] = {[OLD_LEADER] = SHORT_MS, [HAS_ENTRY] = LONG_MS, [LACKS_ENTRY] = third_ms};
    fc_raft_state fresh = {.members = {MEMBERS, {{1, FC_RAFT_VOTER}, {2, FC_RAFT_VOTER}, {3, FC_RAFT_VOTER}}},
                           .promise_ms = SHORT_MS};
    sync_ms = 0;
    for (uint64_t id = 1; id <= MEMBERS; id++) {
        saved[id] = fresh;
        members[id] = start(id, election_ms[id], 2, seed);
    }
    disconnected = LACKS_ENTRY;
    pass_time(4 * SHORT_MS);
    disconnected = 0;
    pass_time(SHORT_MS);
    CHECK(fc_raft_status_of(members[OLD_LEADER]).role == FC_RAFT_LEADER);
}

/* LACKS_ENTRY stays disconnected for `disconnected_ms` after the old leader has restarted. */
static void unflushed_entry_survives_the_leaders_power_loss(uint64_t seed, uint64_t disconnected_ms)
{
    start_group(LONG_MS, seed);
    fc_raft *old = members[OLD_LEADER];
    CHECK(fc_raft_propose(old, "first", 5, true) >
          0); /* The first unflushed entry makes the member save its boot ID. */
    pass_time(SHORT_MS);

    fc_raft_state on_disk = saved[OLD_LEADER];
    disconnected = LACKS_ENTRY;
    uint64_t index = (uint64_t)fc_raft_propose(old, "kept", 4, true);
    pass_time(TICK_MS);
    CHECK(fc_raft_status_of(old).commit_index == index);

    saved[OLD_LEADER] = on_disk;
    members[OLD_LEADER] = start(OLD_LEADER, SHORT_MS, 3, seed);
    for (uint64_t i = on_disk.snapshot_index + 1; i < index; i++) {
        fc_raft_entry entry = fc_raft_entry_at(old, i);
        CHECK(fc_raft_load(members[OLD_LEADER], &entry) == 0);
    }
    fc_raft_free(old);
    pass_time(disconnected_ms);
    disconnected = 0;
    pass_time(3 * LONG_MS);

    for (uint64_t id = 1; id <= MEMBERS; id++) {
        CHECK(fc_raft_status_of(members[id]).commit_index > index);
        CHECK(fc_raft_entry_at(members[id], index).n == 4);
        fc_raft_free(members[id]);
    }
}

/* LACKS_ENTRY sends pre-vote requests more often than a vote can be saved. */
static void frequent_pre_votes_do_not_prevent_an_election_on_slow_disks(uint64_t seed)
{
    start_group(SHORT_MS, seed);
    disconnected = LACKS_ENTRY;
    CHECK(fc_raft_propose(members[OLD_LEADER], "kept", 4, false) > 0);
    pass_time(TICK_MS);
    disconnected = OLD_LEADER;
    sync_ms = 5 * SHORT_MS;
    pass_time(3 * LONG_MS);
    CHECK(fc_raft_status_of(members[HAS_ENTRY]).role == FC_RAFT_LEADER);
    for (uint64_t id = 1; id <= MEMBERS; id++)
        fc_raft_free(members[id]);
}

static void follower_that_loses_power_twice_is_not_recovered_until_it_regains_all_entries_it_had_acknowledged(void)
{
    static fc_raft leader = {.term_start_index = 2};
    progress follower = {.match_index = 100};
    CHECK(raft_check_loss_count(&leader, &follower, &(fc_raft_message){.loss_count = 1}));
    follower.match_index = 50;
    CHECK(raft_check_loss_count(&leader, &follower, &(fc_raft_message){.loss_count = 2}));
    follower.match_index = 99;
    CHECK(!raft_is_recovered(&follower));
}

/* Loading a snapshot takes long enough for a follower to lose its leader and start a campaign. */
static void candidate_that_installs_a_snapshot_with_more_members_stops_its_campaign(void)
{
    fc_raft_members grown = {.len = 5};
    for (uint32_t i = 0; i < grown.len; i++)
        grown.all[i] = (fc_raft_member){i + 1, FC_RAFT_VOTER};
    start_group(SHORT_MS, 1);
    fc_raft *candidate = members[LACKS_ENTRY];
    disconnected = LACKS_ENTRY;
    pass_time(4 * SHORT_MS);
    CHECK(fc_raft_status_of(candidate).role != FC_RAFT_FOLLOWER);

    CHECK(fc_raft_restore(candidate, 100, fc_raft_status_of(candidate).term, &grown) == 0);
    CHECK(fc_raft_status_of(candidate).role == FC_RAFT_FOLLOWER);
    for (uint64_t id = 1; id <= MEMBERS; id++)
        fc_raft_free(members[id]);
}

static void leader_that_is_cut_off_confirms_no_read(void)
{
    start_group(SHORT_MS, 1);
    fc_raft *leader = members[OLD_LEADER];
    disconnected = OLD_LEADER;
    fc_raft_read_request read;
    CHECK(fc_raft_read_index(leader, &read) == 0);
    pass_time(2 * TICK_MS);
    CHECK(fc_raft_read_ready(leader, &read) == 0);

    disconnected = 0;
    pass_time(SHORT_MS);
    CHECK(fc_raft_read_ready(leader, &read) == 1);
    for (uint64_t id = 1; id <= MEMBERS; id++)
        fc_raft_free(members[id]);
}

int main(void)
{
    leader_that_is_cut_off_confirms_no_read();
    candidate_that_installs_a_snapshot_with_more_members_stops_its_campaign();
    follower_that_loses_power_twice_is_not_recovered_until_it_regains_all_entries_it_had_acknowledged();
    FOR_SEEDS (seed, 50) {
        unflushed_entry_survives_the_leaders_power_loss(seed, 0);
        unflushed_entry_survives_the_leaders_power_loss(seed, 20 * SHORT_MS); /* The old leader has stopped waiting. */
        frequent_pre_votes_do_not_prevent_an_election_on_slow_disks(seed);
    }
    return check_done("raft_recovery");
}
