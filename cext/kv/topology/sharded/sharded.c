/* The topology of a sharded cluster. A key belongs to the Raft group that owns its hash slot. That group's leader
 * serves it, and other nodes redirect clients with MOVED, as in Redis Cluster. Keys with a leaderless prefix belong to
 * no group (leaderless_keys.c). */
#include <stdio.h>

#include "coverage.h"
#include "cross_shard.h"
#include "follower_memory.h"
#include "kv/core/dispatch.h"
#include "kv/core/pause.h"
#include "kv/core/propose.h"
#include "kv/core/reply.h"
#include "kv/topology/cluster/leaders.h"
#include "kv/topology/cluster/node.h"
#include "kv/topology/cluster/replica.h"
#include "kv/topology/cluster/routing.h"
#include "leaderless_keys.h"
#include "node_lists.h"
#include "one_database.h"
#include "roll_call.h"
#include "sharded.h"
#include "slots.h"

#define REDIRECT_PAUSE_MS_MAX 3000u

/* --- requests ----------------------------------------------------------------------------------------------------- */

static bool is_leaderless_request(const client *c, const fc_command *command, const fc_slice *args, uint32_t argc)
{
    if (!kvs_leaderless_store(c->s))
        return false;
    bool may_only_subscribe = c->protocol < 3 && subscription_count(c);
    return !may_only_subscribe && kvs_has_leaderless_key(c->s, command, args, argc);
}

/* Returns false if the request must wait. */
static bool run_leaderless(client *c, const fc_command *command, fc_slice *args, uint32_t argc)
{
    /* `command` is NULL for commands that exist only for leaderless keys; all of those except SIBLINGS are writes. */
    bool writes = command ? command->flags & FC_COMMAND_WRITES : !arg_is(args[0], "siblings");
    if (kvs_is_paused(c->s, writes))
        return defer_request(c, HELD_RETRY);
    if (cluster_of(c->s)->wrong_cluster)
        return kvs_reject(c, command, WRONG_CLUSTER, args, argc);
    return kvs_leaderless_run(c, args, argc);
}

static const peer_info *redirect_target(server *s, uint32_t number);
static const char *redirect_error(server *s, uint32_t slot);

/* Returns the redirect for SPUBLISH, or NULL. As in Redis Cluster, it needs a replica of the channel's slot. A client
 * that only publishes would otherwise keep its list of nodes, and use this one after it has stopped or been removed. */
static const char *find_publish_redirect(server *s, const fc_command *command, const fc_slice *args, uint32_t argc)
{
    if (FC_LIKELY(!command || !(command->flags & FC_COMMAND_PUBSUB)) || argc < 2 || !arg_is(args[0], "spublish"))
        return NULL;
    uint32_t slot = kvs_slot_of_key(args[1]);
    const shard *sh = kvs_shard_of_slot(s, slot);
    bool is_leaving = sh && s->draining_ms && redirect_target(s, sh->number);
    return !sh || is_leaving ? redirect_error(s, slot) : NULL;
}

/* Takes the requests on leaderless keys, and those that must be refused before they are routed. Returns whether it took
 * this one, and then sets *done to false if the request must wait and be dispatched again. */
static bool intercept(client *c, const fc_command *command, fc_slice *args, uint32_t argc, bool *done)
{
    const char *refusal = cluster_of(c->s)->refused_count ? kvs_find_prefix_error(c->s, command, args, argc) : NULL;
    if (!refusal)
        refusal = find_publish_redirect(c->s, command, args, argc);
    if (refusal) {
        *done = kvs_reject(c, command, refusal, args, argc);
        return true;
    }
    if (!is_leaderless_request(c, command, args, argc))
        return false;
    *done = run_leaderless(c, command, args, argc);
    return true;
}

/* Returns whether the client is queueing a transaction whose keys are in another slot. */
static bool leaves_transaction_slot(const client *c, uint32_t slot)
{
    if (!c->multi.commands || c->multi.slot == NO_SLOT)
        return false;
    return slot != NO_SLOT && slot != c->multi.slot;
}

/* Routes a keyspace command to the shard of its keys' hash slot or, if it covers the whole keyspace, to all shards.
 * Returns false if it must wait. */
static bool run_keyed(client *c, const fc_command *command, fc_slice *args, uint32_t argc)
{
    if (FC_UNLIKELY(cluster_of(c->s)->wrong_cluster))
        return kvs_reject(c, command, WRONG_CLUSTER, args, argc);
    const char *reason = kvs_find_database_error(command, args, argc);
    if (!reason && (command->flags & FC_COMMAND_ALL)) {
        if (!c->multi.commands)
            return kvs_run_cross_shard(c, command, args, argc);
        reason = "ERR Commands on the whole keyspace are not allowed in a cluster transaction, which must use one slot";
    }
    if (reason)
        return kvs_reject(c, command, reason, args, argc);
    uint32_t slot;
    if (!kvs_slot_of_keys(command, args, argc, &slot) || leaves_transaction_slot(c, slot))
        return kvs_reject(c, command, "CROSSSLOT Keys in request don't hash to the same slot", args, argc);
    kvs_node_lists_note_slot(c, slot);
    return kvs_run_in_slot(c, kvs_shard_of_slot(c->s, slot), slot, command, args, argc);
}

/* Decides how this node executes a command of a shard. Only the leader serves it, except for stale reads. A request
 * waits instead of being redirected while the node is starting or an election is about to end. */
static exec_mode choose_mode(const server *s, const shard *sh, bool writes, fc_kv_read read)
{
    if (!sh)
        return kvs_is_starting(s) ? EXEC_WAIT : EXEC_REDIRECT;
    const replica *r = replica_of(sh);
    if (sh->is_leader)
        return kvs_leader_exec_mode(sh, writes, read);
    if (!writes && read == FC_KV_ANY && r->group && !sh->error)
        return EXEC_LOCAL;
    /* If this node has been elected, it is still applying the entries of earlier terms. */
    uint64_t leader = kvs_leader_of(s, sh->number);
    if (leader == s->settings.id)
        return EXEC_WAIT;
    if (kvs_peers_find(s, leader))
        return EXEC_REDIRECT;
    return kvs_replica_is_electing(sh) ? EXEC_WAIT : EXEC_REDIRECT;
}

/* Returns the node to which clients of Raft group `number` are redirected, or NULL. A node with a replica redirects
 * only to the leader, so that two followers do not send a client back and forth. */
static const peer_info *redirect_target(server *s, uint32_t number)
{
    uint64_t target = s->shards[number] ? kvs_leader_of(s, number) : kvs_primary_of(s, number);
    return kvs_is_node_up(s, target) ? kvs_peers_find(s, target) : NULL;
}

/* A client that keeps asking for one slot does not follow redirects, so a shutdown need not wait for it. */
static void note_redirect(server *s, uint32_t slot)
{
    cluster_state *cluster = cluster_of(s);
    if (slot != cluster->redirected_slot)
        cluster->redirected_ms = fc_loop_now_ms(s->loop);
    cluster->redirected_slot = slot;
}

/* Returns the error for a request on a slot that this node cannot serve: MOVED if it knows where to send the client,
 * TRYAGAIN if a leader is expected soon, and otherwise CLUSTERDOWN. */
static const char *redirect_error(server *s, uint32_t slot)
{
    if (slot == NO_SLOT) /* MOVED must name a slot. */
        slot = 0;
    uint32_t number = cluster_of(s)->group_of[slot];
    const shard *sh = s->shards[number];
    if (!number) /* The slot is not assigned to any group. */
        return "CLUSTERDOWN Hash slot not served";
    const peer_info *peer = redirect_target(s, number);
    if (peer) {
        note_redirect(s, slot);
        snprintf(cluster_of(s)->redirect, sizeof cluster_of(s)->redirect, "MOVED %u %s:%u", slot, peer->host,
                 peer->port);
        return cluster_of(s)->redirect;
    }
    if ((sh && kvs_replica_is_electing(sh)) || kvs_leader_of(s, number))
        return "TRYAGAIN A leader election is in progress";
    return "CLUSTERDOWN The slot has no leader because a majority of its replicas is unreachable";
}

/* Returns the error for a request of a rejected batch. One that never reached the log is safe to retry, so its client
 * gets a redirect. */
static const char *rejection(server *s, const batch *b, const item *it, const char *reason)
{
    bool is_plain_read = it->kind == ITEM_COMMAND && !it->logged && !it->script;
    /* A suspect request may have stopped the leader. It gets no redirect, because it could stop the next one too. */
    if (batch_is_suspect(b) && !is_plain_read)
        return reason ? reason : KV_UNKNOWN_LEADER;
    if (reason && it->logged)
        return reason;
    return redirect_error(s, kvs_slot_of_batch(s, b, it));
}

/* --- scripts ------------------------------------------------------------------------------------------------------ */

/* Returns whether the running script may issue a command: its keys must be in the script's slot or, with `any_slot`, in
 * another slot of the same shard. */
static bool is_within_slot(const server *s, uint32_t script_slot, bool any_slot, const fc_command *command,
                           const fc_slice *args, uint32_t argc)
{
    uint32_t slot;
    if (!kvs_slot_of_keys(command, args, argc, &slot))
        return false;
    if (slot == NO_SLOT || slot == script_slot)
        return true;
    return any_slot && kvs_shard_of_slot(s, slot) == s->scripting;
}

/* Returns the pattern of KEYS or SCAN, or "*" for any other command. */
static fc_slice pattern_of(const fc_slice *args, uint32_t argc)
{
    fc_slice pattern = {"*", 1};
    if (arg_is(args[0], "keys"))
        return args[1];
    if (!arg_is(args[0], "scan"))
        return pattern;
    for (uint32_t i = 2; i + 1 < argc; i += 2) /* The cursor is followed by options, each with a value. */
        if (arg_is(args[i], "match"))
            pattern = args[i + 1];
    return pattern;
}

/* Returns the error for a script's command on the whole keyspace, or NULL. A script sees one shard, so the result would
 * be partial, unless all keys that can match are in that shard. */
static const char *find_partial_result_error(const server *s, const fc_slice *args, uint32_t argc)
{
    if (arg_is(args[0], "randomkey")) /* Any key is a right answer. */
        return NULL;
    uint32_t slot = kvs_slot_of_pattern(pattern_of(args, argc));
    if (slot != NO_SLOT && kvs_shard_of_slot(s, slot) == s->scripting)
        return NULL;
    return "ERR A script cannot cover the whole keyspace of a sharded cluster. It may call KEYS or SCAN with a pattern "
           "that begins with the {hash tag} of its declared keys";
}

/* Returns the error for a command that a script may not run in a sharded cluster, or NULL. */
static const char *script_command_error(const server *s, uint32_t slot, bool any_slot, const fc_command *command,
                                        const fc_slice *args, uint32_t argc)
{
    const char *error = kvs_find_database_error(command, args, argc);
    if (!error && cluster_of(s)->refused_count)
        error = kvs_find_prefix_error(s, command, args, argc);
    if (error)
        return error;
    if (kvs_has_leaderless_key(s, command, args, argc))
        return "ERR Leaderless keys cannot be used in scripts";
    if (command->flags & FC_COMMAND_ALL)
        return find_partial_result_error(s, args, argc);
    if (!is_within_slot(s, slot, any_slot, command, args, argc))
        return "ERR Script attempted to access a key outside the slot of its declared keys";
    return NULL;
}

static void start_scripts(shard *sh)
{
    if (!replica_of(sh)->awaits_successor)
        kvs_shard_start_scripts(sh);
}

/* --- the server's life -------------------------------------------------------------------------------------------- */

static void receive(server *s, uint64_t from, peer_message_type type, fc_slice payload)
{
    if (type == PEER_LEADERLESS)
        kvs_leaderless_receive(s, from, payload);
    else if (type == PEER_COVERAGE)
        kvs_coverage_receive(s, payload);
    else if (type == PEER_ROLL_CALL)
        kvs_roll_call_receive(s, from, payload);
    else if (type == PEER_ROLL_CALL_ANSWER)
        kvs_roll_call_receive_answer(s, from, payload);
    else if (type == PEER_TOPOLOGY_SENT)
        kvs_node_lists_receive(s, payload);
    else if (type == PEER_CLIENT_ADDRESSES)
        kvs_node_lists_receive_addresses(s, payload);
    else if (type == PEER_MEMORY)
        kvs_follower_memory_receive(s, from, payload);
}

static int open_node(server *s, fc_kv_diagnostic *diagnostic)
{
    static const cluster_mode mode = {.receive = receive};
    return kvs_cluster_open(s, &mode, diagnostic);
}

static void transfer_leaderships(server *s) { fc_raft_host_transfer_all(raft_host(s)); }

static void tick(server *s)
{
    kvs_cluster_tick(s);
    kvs_node_lists_tick(s);
    kvs_follower_memory_tick(s);
    if (s->stats.error || s->draining_ms)
        transfer_leaderships(s);
}

/* A client counts as active for one election timeout after its last command, because a leadership transfer can delay
 * the redirect for that long. */
static bool has_been_redirected(const client *c)
{
    if (fc_loop_now_ms(c->s->loop) < c->info.last_input_ms + c->s->settings.election_ms)
        return false;
    return c->blocked || (!c->pending && !c->in.len);
}

/* Returns whether clients still take this node for the leader of some slots. Most ask for all leaders after one
 * redirect, but valkey-glide does that only every 15 seconds, and its commands time out if this node leaves earlier.
 * The longer the redirects have continued, the longer the pause that counts as their end. */
static bool is_redirecting(const server *s)
{
    uint64_t last_ms = cluster_of(s)->redirected_ms;
    if (last_ms < s->draining_ms || fc_raft_host_leader_count(raft_host(s)))
        return false;
    uint64_t continued_ms = last_ms - s->draining_ms;
    uint64_t pause_ms = continued_ms < REDIRECT_PAUSE_MS_MAX ? continued_ms : REDIRECT_PAUSE_MS_MAX;
    return fc_loop_now_ms(s->loop) < last_ms + pause_ms;
}

/* The owner of the server limits the wait to `timeouts.drain`. The node accepts connections until it stops, because a
 * client that still takes it for a leader needs a redirect on a new connection too. */
static bool is_drained(const server *s) { return !is_redirecting(s) && kvs_cluster_is_drained(s, has_been_redirected); }

static int stop(server *s)
{
    int error = kvs_cluster_stop(s);
    int leaderless_error = kvs_leaderless_stop(s);
    return error ? error : leaderless_error;
}

const topology kvs_sharded = {
    .redis_mode = "cluster",
    .cluster_enabled = true,
    .tries_expensive_writes = true,
    .queued_copies = QUEUED_COPIES,
    .open = open_node,
    .start = kvs_cluster_start,
    .tick = tick,
    .drain = transfer_leaderships,
    .is_drained = is_drained,
    .stop = stop,
    .add_stats = kvs_cluster_add_stats,
    .report_log = kvs_cluster_report_log,
    .is_own_disk_full = kvs_cluster_is_own_disk_full,
    .init_shard = kvs_replica_init_shard,
    .locate_snapshot = kvs_replica_locate_snapshot,
    .compact_log = kvs_replica_compact_log,
    .slot_of_key = kvs_slot_of_key,
    .slot_of_request = kvs_slot_of_batch,
    .shard_of_slot = kvs_shard_of_slot,
    .exec_mode = choose_mode,
    .redirect_error = redirect_error,
    .select_error = kvs_find_select_error,
    .intercept = intercept,
    .has_intercepted_key = kvs_has_leaderless_key,
    .run_keyed = run_keyed,
    .run_server_command = kvs_run_server_command,
    .finish_part = kvs_cross_shard_part_done,
    .rejection = rejection,
    .submit = kvs_shard_submit,
    .start_scripts = start_scripts,
    .script_command_error = script_command_error,
    .median_clock_base = kvs_median_clock_base,
    .publish = kvs_peers_send_publish,
};
