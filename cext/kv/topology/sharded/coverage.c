/* The conditions under which the nodes' parts of a whole-keyspace command add up (coverage.h).
 *
 * 1. Every group has a leader, and this node really leads those that it believes to lead.
 * 2. All parts run under the same leaders. The epoch, which is the sum of the leaders' terms, identifies them. A node
 *    cannot tell which requests belong together, so it announces the epoch of each part, and refuses to start a part
 *    for a while after another node has run one in another epoch. If a group moves between two nodes, the announcement
 *    precedes the election's messages on their connection, so it is never late.
 * 3. The client knows all primaries. A node cannot tell that either, so when another node has become a primary, it
 *    refuses the next part on each older connection. Clients also reconnect without asking again, so it refuses the
 *    next part from each address to which it last sent an older list. CLUSTERDOWN makes clients refresh their list. */
#include "coverage.h"
#include "fc/base/hash.h"
#include "kv/core/dispatch.h"
#include "kv/core/levels.h"
#include "kv/topology/cluster/leaders.h"
#include "kv/topology/cluster/replica.h"
#include "slots.h"

#define PARTS_APART_MS \
    5000u /* The longest time that a client may take between one node's reply and the next request. */
#define ANNOUNCE_INTERVAL_MS 250u
#define ADDRESS_BUCKETS 4096u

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

/* The last part that ran in an epoch. */
typedef struct part {
    uint64_t epoch;
    uint64_t at_ms; /* Loop time, or 0 if there was none. */
} part;

typedef struct coverage_state {
    part announced;             /* This node's last announcement. */
    part latest;                /* The last announcement of any other node. */
    uint64_t conflict_ms;       /* When the last announcement arrived whose epoch differs from that of `latest`. */
    bool is_primary[PEERS_MAX]; /* For each of cluster_state.peers. */
    uint32_t generation;        /* It starts at 1, and grows whenever another node becomes a primary. */
    /* By the hash of a client's IP address: the generation that was last sent there, or 0. */
    uint32_t sent_generations[ADDRESS_BUCKETS];
} coverage_state;

typedef struct client_coverage {
    uint32_t generation;    /* The generation of primaries that the client is assumed to know. */
    uint64_t wait_until_ms; /* When the current request stops waiting for leaders, or 0. */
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

void kvs_announce_coverage(server *s, uint64_t epoch)
{
    part *announced = &state_of(s)->announced;
    uint64_t now = fc_loop_now_ms(s->loop);
    if (announced->epoch == epoch && now < announced->at_ms + ANNOUNCE_INTERVAL_MS)
        return;
    *announced = (part){epoch, now};
    kvs_peers_send_fields(s, PEER_COVERAGE, ALL_NODES, (uint64_t *const[]){&epoch}, 1, (fc_slice){"", 0});
}

void kvs_coverage_receive(server *s, fc_slice payload)
{
    coverage_state *state = state_of(s);
    uint64_t epoch;
    if (!kvs_peers_read_fields(payload, (uint64_t *const[]){&epoch}, 1).p)
        return;
    if (epoch != state->latest.epoch)
        state->conflict_ms = state->latest.at_ms;
    state->latest = (part){epoch, fc_loop_now_ms(s->loop)};
}

/* Returns whether another node has recently run a part in another epoch. */
static bool follows_other_epoch(const server *s, uint64_t epoch)
{
    const coverage_state *state = state_of(s);
    uint64_t at_ms = state->latest.epoch == epoch ? state->conflict_ms : state->latest.at_ms;
    return at_ms && fc_loop_now_ms(s->loop) < at_ms + PARTS_APART_MS;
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

static uint32_t *generation_sent_to(const client *c)
{
    uint64_t hash = fc_hash(&(fc_hash_key){0}, c->peer.ip, sizeof c->peer.ip);
    return &state_of(c->s)->sent_generations[hash % ADDRESS_BUCKETS];
}

void kvs_coverage_note_topology_sent(client *c)
{
    update_generation(c->s);
    client_of(c)->generation = state_of(c->s)->generation;
    *generation_sent_to(c) = state_of(c->s)->generation;
}

/* Returns whether the client's list of nodes may lack a primary. If so, it is assumed to refresh that list. */
static bool take_outdated_list(client *c)
{
    update_generation(c->s);
    uint32_t current = state_of(c->s)->generation;
    uint32_t *sent = generation_sent_to(c);
    bool is_outdated = client_of(c)->generation != current || (*sent && *sent != current);
    client_of(c)->generation = current;
    *sent = *sent ? current : 0;
    return is_outdated;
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
    if (take_outdated_list(c))
        return (coverage){.error = NEW_PRIMARY};
    return (coverage){.epoch = epoch};
}

feature kvs_coverage_feature = {
    .server_bytes = sizeof(coverage_state),
    .client_bytes = sizeof(client_coverage),
    .init = init,
    .client_open = on_client_open,
};
