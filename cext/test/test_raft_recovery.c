/* A leader loses power while the other members have much longer election timeouts. */
#include <stdlib.h>

#include "check.h"
#include "fc/raft.h"

enum { OLD_LEADER = 1, HAS_ENTRY, LACKS_ENTRY, MEMBERS = LACKS_ENTRY };
enum { SHORT_MS = 750, LONG_MS = 60000, TICK_MS = 50 };

static fc_raft *members[MEMBERS + 1];
static fc_raft_state saved[MEMBERS + 1];
static uint64_t now_ms, disconnected;

static fc_raft *start(uint64_t id, uint32_t election_ms, uint64_t boot, uint64_t seed)
{
    fc_raft_options options = {.id = id, .election_ms = election_ms, .boot = boot, .seed = seed};
    return fc_raft_new(&options, &saved[id], now_ms);
}

/* Save the member's changes and deliver its messages. Returns whether it sent any. */
static bool run_member(uint64_t id)
{
    fc_raft *r = members[id];
    fc_raft_flush(r);
    for (fc_raft_save save; fc_raft_to_save(r, &save);) {
        saved[id] = save.state;
        fc_raft_saved(r, save.number);
    }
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

/* LACKS_ENTRY stays disconnected for `away_ms` after the old leader has restarted. */
static void unflushed_entry_survives_the_leaders_power_loss(uint64_t seed, uint64_t away_ms)
{
    fc_raft_state fresh = {.members = {MEMBERS, {{1, FC_RAFT_VOTER}, {2, FC_RAFT_VOTER}, {3, FC_RAFT_VOTER}}},
                           .promise_ms = SHORT_MS};
    for (uint64_t id = 1; id <= MEMBERS; id++) {
        saved[id] = fresh;
        members[id] = start(id, id == OLD_LEADER ? SHORT_MS : LONG_MS, 2, seed);
    }
    pass_time(4 * SHORT_MS);
    fc_raft *old = members[OLD_LEADER];
    CHECK(fc_raft_propose(old, "first", 5, true) > 0); /* The first unflushed entry makes the member save its boot ID. */
    pass_time(SHORT_MS);

    fc_raft_state on_disk = saved[OLD_LEADER];
    disconnected = LACKS_ENTRY;
    uint64_t index = (uint64_t)fc_raft_propose(old, "kept", 4, true);
    pass_time(TICK_MS);
    CHECK(fc_raft_status_of(old).commit == index);

    saved[OLD_LEADER] = on_disk;
    members[OLD_LEADER] = start(OLD_LEADER, SHORT_MS, 3, seed);
    for (uint64_t i = on_disk.base + 1; i < index; i++) {
        fc_raft_entry entry = fc_raft_entry_at(old, i);
        CHECK(fc_raft_load(members[OLD_LEADER], &entry) == 0);
    }
    fc_raft_free(old);
    pass_time(away_ms);
    disconnected = 0;
    pass_time(3 * LONG_MS);

    for (uint64_t id = 1; id <= MEMBERS; id++) {
        CHECK(fc_raft_status_of(members[id]).commit > index);
        CHECK(fc_raft_entry_at(members[id], index).n == 4);
        fc_raft_free(members[id]);
    }
}

int main(void)
{
    for (uint64_t seed = 1; seed <= 50; seed++) {
        unflushed_entry_survives_the_leaders_power_loss(seed, 0);
        unflushed_entry_survives_the_leaders_power_loss(seed, 20 * SHORT_MS); /* The old leader has stopped waiting. */
    }
    return check_done("raft_recovery");
}
