/* The conditions under which the nodes' parts of a whole-keyspace command add up (coverage.h).
 *
 * 1. Every group has a leader, and this node really leads those that it believes to lead.
 * 2. All parts run under the same leaders. The epoch, which is the sum of the leaders' terms, identifies them. A node
 *    cannot tell which requests belong together, so it announces each part, and refuses to start one for a while if
 *    the parts of another epoch have not covered all groups equally often. If a group moves between two nodes, the
 *    announcement precedes the election's messages on their connection, so it is never late.
 * 3. The client knows all primaries. A node cannot see a client's list, and most clients do not refresh it after an
 *    error. So when another node has become a primary, it refuses the parts on each older connection until there is
 *    evidence of a refresh (may_lack_primary). */
#include <string.h>

#include "coverage.h"
#include "fc/base/hash.h"
#include "kv/core/dispatch.h"
#include "kv/core/levels.h"
#include "kv/topology/cluster/leaders.h"
#include "kv/topology/cluster/replica.h"
#include "slots.h"

#define PARTS_APART_MS \
    5000u /* The longest time that a client may take between one node's reply and the next request. */
/* The same before a request to a node without slots. It is shorter, because few clients ask such a node, and because
 * they would only get keys twice. */
#define SLOTLESS_PART_MS 1000u
#define ANNOUNCE_INTERVAL_MS 250u
#define ADDRESS_BUCKETS 4096u
#define SLOTS_UNTIL_REDIRECT 16u /* With five nodes, 97% of the clients that use this many have met a moved one. */

#define NO_LEADER "CLUSTERDOWN A group has no leader, so the command would miss its keys"
/* The code is ERR, because a client that repeated only this node's part would get the wrong result in the end. */
#define LEADER_CHANGED                                                                                          \
    "ERR A group has just changed its leader, so the nodes' replies might not cover each key once. Repeat the " \
    "command "                                                                                                  \
    "on all nodes in 5 seconds"
#define NEW_PRIMARY                                                                                                \
    "CLUSTERDOWN A node has joined or returned since this client has asked for the nodes. Refresh that list, and " \
    "repeat "                                                                                                      \
    "the command on all of them"

/* The parts that have run in one epoch. */
typedef struct part_tally {
    uint64_t epoch;
    uint64_t at_ms;  /* Loop time of the last one, or 0 if there was none. */
    uint64_t weight; /* The sum of their weights (weight_of). It is 0 if no command is waiting for further parts. */
} part_tally;

/* The lists of nodes that were sent to the clients with one IP address and library. */
typedef struct address_record {
    uint32_t generation; /* This node's generation at the time of the latest list, or 0. */
    uint32_t lists_sent; /* By all nodes, since this one has started. */
} address_record;

typedef struct coverage_state {
    uint64_t announced_ms;      /* When this node has last announced a part. */
    part_tally latest;          /* Those of all nodes, in the epoch of the last announcement. */
    uint64_t conflict_ms;       /* The time of the last part of an earlier tally that was left incomplete. */
    uint64_t slotless_ms;       /* The time of the last part while this node led no group. */
    bool is_primary[PEERS_MAX]; /* For each of cluster_state.peers. */
    uint32_t generation;        /* It starts at 1, and grows whenever another node becomes a primary. */
    address_record addresses[ADDRESS_BUCKETS]; /* See bucket_of. */
} coverage_state;

typedef struct client_coverage {
    uint32_t generation;    /* The generation of primaries that the client is assumed to know. */
    uint64_t wait_until_ms; /* When the current request stops waiting for leaders, or 0. */
    /* How often the slot of its commands has changed during `slots_generation`. */
    uint32_t slots_used, slots_generation, last_slot;
    /* The generation in which it was last refused, and address_record.lists_sent at the first such refusal. */
    uint32_t refused_generation, lists_sent_at_refusal;
} client_coverage;

extern feature kvs_coverage_feature;

static coverage_state *state_of(const server *s) { return server_state(s, &kvs_coverage_feature); }
static client_coverage *client_of(const client *c) { return client_state(c, &kvs_coverage_feature); }

/* --- 1: every group has a leader ---------------------------------------------------------------------------------- */

/* Returns the epoch, or 0 if some group cannot serve clients. */
static uint64_t find_epoch(const server *s)
{
    uint64_t epoch = 0;
    for (uint32_t number = FIRST_DATA_GROUP; number < FC_KV_GROUPS_MAX; number++) {
        if (!cluster_of(s)->groups[number].replica_count)
            continue;
        group_leader leader = kvs_find_leader(s, number);
        bool is_applying = leader.id == s->settings.id && !s->shards[number]->is_leader;
        if (!leader.id || is_applying)
            return 0;
        epoch += leader.term;
    }
    return epoch;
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

static void add_part(server *s, uint64_t epoch, uint64_t weight)
{
    coverage_state *state = state_of(s);
    part_tally *latest = &state->latest;
    if (epoch != latest->epoch || !is_recent(s, latest->at_ms)) {
        if (latest->weight)
            state->conflict_ms = latest->at_ms;
        *latest = (part_tally){.epoch = epoch};
    }
    latest->at_ms = fc_loop_now_ms(s->loop);
    latest->weight += weight;
    if (!leads_slots(s))
        state->slotless_ms = latest->at_ms;
}

void kvs_announce_coverage(client *c, const fc_command *command, uint64_t epoch, bool is_start)
{
    server *s = c->s;
    uint64_t now = fc_loop_now_ms(s->loop);
    /* The later pages of a scan only keep the tally recent. */
    if (!is_start && now < state_of(s)->announced_ms + ANNOUNCE_INTERVAL_MS)
        return;
    state_of(s)->announced_ms = now;
    uint64_t weight = is_start ? weight_of(c, command) : 0;
    add_part(s, epoch, weight);
    kvs_peers_send_fields(s, PEER_COVERAGE, ALL_NODES, (uint64_t *const[]){&epoch, &weight}, 2, (fc_slice){"", 0});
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
    bool is_incomplete = state->latest.epoch != epoch && state->latest.weight;
    return is_recent(s, state->conflict_ms) || (is_incomplete && is_recent(s, state->latest.at_ms));
}

/* --- 3: the client knows all primaries ---------------------------------------------------------------------------- */

/* A node becomes a primary when it leads a group. It stays one for as long as the lists of nodes name it, which they
 * may do in place of a missing leader. */
static void update_generation(server *s)
{
    const cluster_state *cluster = cluster_of(s);
    coverage_state *state = state_of(s);
    bool is_primary[PEERS_MAX] = {0};
    for (uint32_t number = FIRST_DATA_GROUP; number < FC_KV_GROUPS_MAX; number++) {
        if (!cluster->groups[number].replica_count)
            continue;
        const peer_info *peer = kvs_peers_find(s, kvs_primary_of(s, number));
        if (!peer)
            continue;
        ptrdiff_t i = peer - cluster->peers;
        is_primary[i] |= state->is_primary[i] || peer->id == kvs_leader_of(s, number);
    }
    for (uint32_t i = 0; i < PEERS_MAX; i++) {
        state->generation += is_primary[i] && !state->is_primary[i];
        state->is_primary[i] = is_primary[i];
    }
}

void kvs_coverage_tick(server *s) { update_generation(s); }

/* The library's name (CLIENT SETINFO) tells apart the clients at one address that refresh at different times. */
static uint64_t bucket_of(const client *c)
{
    const fc_hash_key key = {0}; /* All nodes must agree on it. */
    const char *library = c->info.lib_name ? c->info.lib_name : "";
    uint64_t hash = fc_hash(&key, c->peer.ip, sizeof c->peer.ip) ^ fc_hash(&key, library, strlen(library));
    return hash % ADDRESS_BUCKETS;
}

static void note_list_sent(server *s, uint64_t bucket)
{
    update_generation(s);
    address_record *address = &state_of(s)->addresses[bucket];
    address->generation = state_of(s)->generation;
    address->lists_sent++;
}

/* All nodes must hear of it, because a client may ask any of them, even one that the list does not name yet. */
void kvs_coverage_note_topology_sent(client *c)
{
    server *s = c->s;
    uint64_t bucket = bucket_of(c);
    note_list_sent(s, bucket);
    client_of(c)->generation = state_of(s)->generation;
    kvs_peers_send_fields(s, PEER_TOPOLOGY_SENT, ALL_NODES, (uint64_t *const[]){&bucket}, 1, (fc_slice){"", 0});
}

void kvs_coverage_receive_topology_sent(server *s, fc_slice payload)
{
    uint64_t bucket;
    if (!kvs_peers_read_fields(payload, (uint64_t *const[]){&bucket}, 1).p || bucket >= ADDRESS_BUCKETS)
        return;
    note_list_sent(s, bucket);
}

/* A client that uses many slots is redirected to a new primary, and refreshes its list then. */
void kvs_coverage_note_slot(client *c, uint32_t slot)
{
    client_coverage *own = client_of(c);
    uint32_t current = state_of(c->s)->generation;
    if (FC_LIKELY(own->generation == current) || slot == own->last_slot)
        return;
    if (own->slots_generation != current)
        own->slots_used = 0;
    own->slots_generation = current;
    own->last_slot = slot;
    own->slots_used++;
    if (own->slots_used >= SLOTS_UNTIL_REDIRECT)
        own->generation = current;
}

/* Returns whether the last list that was sent to the address is older. That holds only once, because the connection
 * may also belong to a tool that has no list. It detects the clients that reconnect without asking again. */
static bool take_outdated_address(address_record *address, uint32_t current)
{
    bool is_outdated = address->generation && address->generation != current;
    if (is_outdated)
        address->generation = current;
    return is_outdated;
}

/* Returns whether the client's list of nodes may lack a primary.
 *
 * A connection that is older than that primary is trusted again once it has asked for the list or used many slots, or
 * once its address has asked after a refusal. An earlier request may have come from another process on that host. */
static bool may_lack_primary(client *c)
{
    update_generation(c->s);
    uint32_t current = state_of(c->s)->generation;
    client_coverage *own = client_of(c);
    address_record *address = &state_of(c->s)->addresses[bucket_of(c)];
    if (own->slots_generation == current && own->slots_used >= SLOTS_UNTIL_REDIRECT)
        return false;
    bool is_address_outdated = take_outdated_address(address, current);
    if (own->generation == current)
        return is_address_outdated;
    if (own->refused_generation != current) {
        own->refused_generation = current;
        own->lists_sent_at_refusal = address->lists_sent;
        return true;
    }
    /* An address that has never asked has no cluster client, so nothing would ever end the refusals. */
    if (address->lists_sent && address->lists_sent == own->lists_sent_at_refusal)
        return true;
    own->generation = current;
    return false;
}

static void init(server *s) { state_of(s)->generation = 1; }

static void on_client_open(client *c) { client_of(c)->generation = state_of(c->s)->generation; }

/* --- all three ---------------------------------------------------------------------------------------------------- */

coverage kvs_check_coverage(client *c, const fc_command *command, const fc_slice *args, uint32_t argc, bool is_start)
{
    server *s = c->s;
    uint64_t epoch = find_epoch(s);
    if (!epoch)
        return await_leaders(c);
    client_of(c)->wait_until_ms = 0;
    if (confirm_leaderships(c, command, args, argc))
        return (coverage){.must_wait = true};
    if (!is_start)
        return (coverage){.epoch = epoch};
    if (follows_other_epoch(s, epoch))
        return (coverage){.error = LEADER_CHANGED};
    if (may_lack_primary(c))
        return (coverage){.error = NEW_PRIMARY};
    return (coverage){.epoch = epoch};
}

feature kvs_coverage_feature = {
    .server_bytes = sizeof(coverage_state),
    .client_bytes = sizeof(client_coverage),
    .init = init,
    .client_open = on_client_open,
};
