/* The conditions under which the nodes' parts of a whole-keyspace command add up (coverage.h).
 *
 * 1. Every group has a leader that responds (roll_call.h), and this node really leads those that it believes to lead.
 * 2. All parts run under the same leaders, which the epoch identifies. A node cannot tell which requests belong
 *    together, so it announces each part, and refuses to start one for a while if the parts of another epoch have not
 *    covered all groups equally often. An announcement precedes its sender's answer to the next node's roll call, so it
 *    is never late.
 * 3. The client knows all primaries (node_lists.h). */
#include <string.h>

#include "coverage.h"
#include "fc/base/hash.h"
#include "kv/core/dispatch.h"
#include "kv/core/levels.h"
#include "kv/topology/cluster/leaders.h"
#include "kv/topology/cluster/replica.h"
#include "node_lists.h"
#include "roll_call.h"
#include "slots.h"

/* The longest time that a client may take between one node's reply and the next request. */
#define PARTS_APART_MS 5000u
/* The same before a request to a node without slots. It is shorter, because few clients ask such a node, and because
 * they would only get keys twice. */
#define SLOTLESS_PART_MS 1000u
#define ANNOUNCE_INTERVAL_MS 250u

#define NO_LEADER "CLUSTERDOWN A group has no leader, so the command would miss its keys"
/* The code is ERR, because a client that repeated only this node's part would get the wrong result in the end. */
#define LEADER_CHANGED                                                                                          \
    "ERR A group has just changed its leader, so the nodes' replies might not cover each key once. Repeat the " \
    "command on all nodes in 5 seconds"
#define SILENT_LEADER                                                                                              \
    "ERR Another primary has not responded for 15 seconds, so the command might miss its keys. It is busy, or it " \
    "runs an older release"
#define NEW_PRIMARY                                                                                                \
    "CLUSTERDOWN A node has joined or returned since this client has asked for the nodes. Refresh that list, and " \
    "repeat the command on all of them"

/* The parts that have run in one epoch. */
typedef struct part_tally {
    uint64_t epoch;
    uint64_t at_ms;  /* Loop time of the last one, or 0 if there was none. */
    uint64_t weight; /* The sum of their weights (weight_of). It is 0 if no command is waiting for further parts. */
    /* Whether the weight of an incomplete command was dropped, because no part followed in time. Most such commands
     * were meant for one node only, but a scan may merely have paused between two pages. */
    bool has_dropped_parts;
    /* Whether a recent part was a later page of what may be such a scan. Restoring the dropped weight instead could
     * cancel that of another command. */
    bool has_resumed_scan;
} part_tally;

typedef struct coverage_state {
    uint64_t announced_ms; /* When this node has last announced a later page of a scan. */
    part_tally latest;     /* Those of all nodes, in the epoch of the last announcement. */
    uint64_t conflict_ms;  /* The time of the last part of an earlier tally that was left incomplete. */
    uint64_t slotless_ms;  /* The time of the last part while this node led no group. */
} coverage_state;

typedef struct client_coverage {
    uint64_t wait_until_ms; /* When the current request stops waiting for leaders, or 0. */
} client_coverage;

extern feature kvs_coverage_feature;

static coverage_state *state_of(const server *s) { return server_state(s, &kvs_coverage_feature); }
static client_coverage *client_of(const client *c) { return client_state(c, &kvs_coverage_feature); }

/* --- 1: every group has a leader ---------------------------------------------------------------------------------- */

/* Returns whether Raft has changed the leader of the shard, which may be NULL, but has yet to tell it. Its term is
 * then newer than its leader. */
static bool has_untold_change(const shard *sh)
{
    const replica *r = sh ? replica_of(sh) : NULL;
    return r && r->group && fc_raft_group_status_of(r->group).raft.leader != r->leader;
}

/* Returns the epoch, or 0 if some group cannot serve clients. */
static uint64_t find_epoch(const server *s)
{
    uint32_t terms = 0;
    uint64_t digest = 0;
    for (uint32_t number = FIRST_DATA_GROUP; number < FC_KV_GROUPS_MAX; number++) {
        if (!cluster_of(s)->groups[number].replica_count)
            continue;
        group_leader leader = kvs_find_leader(s, number);
        bool is_applying = leader.id == s->settings.id && !s->shards[number]->is_leader;
        if (!leader.id || is_applying || has_untold_change(s->shards[number]))
            return 0;
        terms += (uint32_t)leader.term;
        digest = fc_hash_mix(digest + leader.term);
    }
    return digest << 32 | terms;
}

/* Holds the client for as long as a command on a key would wait for an election. */
static coverage await_leaders(client *c)
{
    client_coverage *own = client_of(c);
    uint64_t now = fc_loop_now_ms(c->s->loop);
    if (!own->wait_until_ms)
        own->wait_until_ms = now + ELECTIONS_TO_WAIT * c->s->settings.election_ms;
    if (now >= own->wait_until_ms) {
        own->wait_until_ms = 0;
        return (coverage){.error = NO_LEADER};
    }
    c->pipeline.caught_up = false; /* A confirmation from before the wait would be outdated. */
    kvs_client_hold(c, HELD_RETRY);
    return (coverage){.must_wait = true};
}

/* Starts a ReadIndex round in each shard that this node leads without a lease, as after a pause of its process. Returns
 * whether the client is held until they have ended. */
static bool confirm_leaderships(client *c, const fc_command *command, const fc_slice *args, uint32_t argc)
{
    server *s = c->s;
    /* A write is confirmed by its commit. */
    if (c->pipeline.caught_up || is_logged(command) || kvs_levels_of(c, (fc_slice){NULL, 0}).read == FC_KV_ANY)
        return false;
    size_t from = s->out.n;
    bool must_wait = false;
    FOR_SHARDS (s, sh)
        if (!sh->is_metadata && sh->is_leader && !fc_raft_group_lease(replica_of(sh)->group)) {
            kvs_enqueue_command(c, sh, command, ITEM_BARRIER, args, argc, FC_KV_QUORUM);
            must_wait = true;
        }
    s->out.n = from; /* This discards any OOM error for a barrier, because the request is tried again. */
    if (must_wait)
        kvs_client_hold(c, c->pending ? HELD_ORDER : HELD_RETRY);
    return must_wait;
}

/* --- 2: all parts run in one epoch -------------------------------------------------------------------------------- */

static uint64_t hash_slot_boundary(uint64_t seed, uint32_t slot) { return fc_hash_mix(seed + slot % FC_CRC16_SLOTS); }

/* Returns a pseudorandom number for the groups that this node leads, which also depends on the client's address and on
 * the command. Each group adds the hash of its first slot and subtracts that of the next group's, so the weights of all
 * parts of a command cancel out, and any other sum is practically never 0. */
static uint64_t weight_of(const client *c, const fc_command *command)
{
    const server *s = c->s;
    const fc_hash_key key = {0}; /* All nodes must agree on it. */
    uint64_t seed = fc_hash(&key, c->peer.ip, sizeof c->peer.ip) ^ fc_hash(&key, command->name, strlen(command->name));
    uint64_t weight = 0;
    FOR_SHARDS (s, sh)
        if (!sh->is_metadata && sh->is_leader) {
            const slot_group *g = &cluster_of(s)->groups[sh->number];
            weight += hash_slot_boundary(seed, g->first) - hash_slot_boundary(seed, g->last + 1u);
        }
    return weight;
}

static bool is_recent(const server *s, uint64_t at_ms)
{
    return at_ms && fc_loop_now_ms(s->loop) < at_ms + PARTS_APART_MS;
}

static bool leads_slots(const server *s)
{
    FOR_SHARDS (s, sh)
        if (!sh->is_metadata && sh->is_leader)
            return true;
    return false;
}

static bool leads_all_slots(const server *s)
{
    for (uint32_t number = FIRST_DATA_GROUP; number < FC_KV_GROUPS_MAX; number++)
        if (cluster_of(s)->groups[number].replica_count && !(s->shards[number] && s->shards[number]->is_leader))
            return false;
    return true;
}

static bool is_incomplete(const part_tally *tally) { return tally->weight || tally->has_resumed_scan; }

static void add_part(server *s, uint64_t epoch, uint64_t weight)
{
    coverage_state *state = state_of(s);
    part_tally *latest = &state->latest;
    if (epoch != latest->epoch) {
        if (is_incomplete(latest))
            state->conflict_ms = latest->at_ms;
        *latest = (part_tally){.epoch = epoch};
    }
    if (!is_recent(s, latest->at_ms)) {
        latest->has_dropped_parts |= latest->weight != 0;
        latest->weight = 0;
        latest->has_resumed_scan = false;
    }
    bool may_be_later_page = weight == 0;
    if (may_be_later_page && latest->has_dropped_parts)
        latest->has_resumed_scan = true;
    latest->at_ms = fc_loop_now_ms(s->loop);
    latest->weight += weight;
    if (!leads_slots(s))
        state->slotless_ms = latest->at_ms;
}

static void announce_part(server *s, uint64_t epoch, uint64_t weight)
{
    add_part(s, epoch, weight);
    kvs_peers_send_fields(s, PEER_COVERAGE, ALL_NODES, (uint64_t *const[]){&epoch, &weight}, 2, (fc_slice){"", 0});
}

void kvs_announce_coverage(client *c, const fc_command *command, uint64_t epoch, bool is_start)
{
    server *s = c->s;
    uint64_t now = fc_loop_now_ms(s->loop);
    /* The later pages of a scan only keep the tally recent. */
    if (!is_start) {
        if (now < state_of(s)->announced_ms + ANNOUNCE_INTERVAL_MS)
            return;
        state_of(s)->announced_ms = now;
    }
    announce_part(s, epoch, is_start ? weight_of(c, command) : 0);
}

void kvs_coverage_receive(server *s, fc_slice payload)
{
    uint64_t epoch, weight;
    if (kvs_peers_read_fields(payload, (uint64_t *const[]){&epoch, &weight}, 2).p)
        add_part(s, epoch, weight);
}

/* Returns whether a command that has recently begun in another epoch may still have parts to run. */
static bool follows_other_epoch(const server *s, uint64_t epoch)
{
    const coverage_state *state = state_of(s);
    /* A tally is complete without the part of a node that has no slots. That node may have gained some since. */
    if (state->slotless_ms && fc_loop_now_ms(s->loop) < state->slotless_ms + SLOTLESS_PART_MS && leads_slots(s))
        return true;
    bool is_interrupted = state->latest.epoch != epoch && is_incomplete(&state->latest);
    return is_recent(s, state->conflict_ms) || (is_interrupted && is_recent(s, state->latest.at_ms));
}

/* Returns whether some command has recently run on only some of the leaders of `epoch`. */
static bool awaits_parts(const server *s, uint64_t epoch)
{
    const part_tally *latest = &state_of(s)->latest;
    return latest->epoch == epoch && latest->weight && is_recent(s, latest->at_ms);
}

/* Returns whether the client has evidently reached all leaders, once this part has run. */
static bool completes_command(const client *c, const fc_command *command, uint64_t epoch)
{
    if (leads_all_slots(c->s))
        return true;
    return awaits_parts(c->s, epoch) && state_of(c->s)->latest.weight + weight_of(c, command) == 0;
}

/* A client may start a refused command again, with the nodes in another order. The parts that it has abandoned would
 * then cancel out the first ones of the new command, so a random weight keeps the tally from ever being complete. */
static void announce_refusal(server *s, uint64_t epoch)
{
    if (awaits_parts(s, epoch))
        announce_part(s, epoch, fc_hash_next(&s->rng));
}

/* --- all three ---------------------------------------------------------------------------------------------------- */

static coverage decide(client *c, const fc_command *command, const fc_slice *args, uint32_t argc, bool is_start)
{
    server *s = c->s;
    uint64_t epoch = find_epoch(s);
    if (!epoch)
        return await_leaders(c);
    client_of(c)->wait_until_ms = 0;
    if (is_start && !kvs_roll_call_is_answered(c)) {
        if (kvs_roll_call_is_overdue(c))
            return (coverage){.error = SILENT_LEADER};
        c->pipeline.caught_up = false; /* A confirmation from before the wait would be outdated. */
        kvs_client_hold(c, HELD_RETRY);
        return (coverage){.must_wait = true};
    }
    if (confirm_leaderships(c, command, args, argc))
        return (coverage){.must_wait = true};
    if (!is_start)
        return (coverage){.epoch = epoch};
    if (follows_other_epoch(s, epoch)) {
        announce_refusal(s, epoch);
        return (coverage){.error = LEADER_CHANGED};
    }
    if (!completes_command(c, command, epoch) && kvs_may_lack_primary(c)) {
        announce_refusal(s, epoch);
        return (coverage){.error = NEW_PRIMARY};
    }
    return (coverage){.epoch = epoch};
}

coverage kvs_check_coverage(client *c, const fc_command *command, const fc_slice *args, uint32_t argc, bool is_start)
{
    coverage decision = decide(c, command, args, argc, is_start);
    if (!decision.must_wait)
        kvs_roll_call_end(c);
    return decision;
}

feature kvs_coverage_feature = {
    .server_bytes = sizeof(coverage_state),
    .client_bytes = sizeof(client_coverage),
};
