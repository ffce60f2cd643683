/* The topology of replicated mode, in which every node serves all keys. forward.h explains how a follower does that. */
#include <errno.h>
#include <openssl/hmac.h>
#include <string.h>

#include "catch_up.h"
#include "fc/net/accept.h"
#include "forward.h"
#include "kv/core/broadcast.h"
#include "kv/core/dispatch.h"
#include "kv/core/propose.h"
#include "kv/core/routing.h"
#include "kv/core/subcommands.h"
#include "kv/topology/cluster/node.h"
#include "kv/topology/cluster/routing.h"
#include "relay.h"
#include "replicated.h"
#include "shared_registry.h"

/* Returns whether another node must log the shard's writes. The group of the cluster metadata does not forward. */
static bool is_forwarding(const shard *sh) { return sh->forwards && !sh->is_leader; }

/* --- requests ----------------------------------------------------------------------------------------------------- */

/* Decides how this node executes a command. A follower queues requests even during an election, after which it submits
 * them; it sends clients away only if it has failed or is cut off. */
static exec_mode choose_mode(const server *s, const shard *sh, bool writes, fc_kv_read read)
{
    if (!sh || !replica_of(sh)->group)
        return kvs_is_starting(s) ? EXEC_WAIT : EXEC_REDIRECT;
    if (sh->is_leader)
        return kvs_leader_exec_mode(sh, writes, read);
    if (sh->error || !is_forwarding(sh))
        return EXEC_REDIRECT;
    if (!writes && read == FC_KV_ANY)
        return EXEC_LOCAL;
    return sh->is_cut_off ? EXEC_REDIRECT : EXEC_VIA_LOG;
}

static shard *find_shard(const server *s, uint32_t slot) { return data_shard(s); }

/* Returns whether subscriptions may be waiting, because they do so in the read queue. */
static bool has_queued_reads(const server *s) { return data_shard(s) && data_shard(s)->reads.first; }

/* Returns whether a command on keys may cause Pub/Sub messages now. Inside MULTI, only EXEC does. */
static bool may_publish(const client *c, const fc_command *command, const fc_slice *args)
{
    bool notifies = c->s->writes_may_publish && (command->flags & FC_COMMAND_WRITES);
    return !c->multi.commands && (notifies || needs_interpreter(command, args));
}

static bool run_keyed(client *c, const fc_command *command, fc_slice *args, uint32_t argc)
{
    if (FC_UNLIKELY(cluster_of(c->s)->wrong_cluster))
        return kvs_reject(c, command, WRONG_CLUSTER, args, argc);
    if (FC_UNLIKELY(has_queued_reads(c->s)) && may_publish(c, command, args) && kvs_must_follow_subscriptions(c))
        return false;
    return kvs_run_in_slot(c, data_shard(c->s), NO_SLOT, command, args, argc);
}

/* Queues a CMD_BROADCAST command. Returns false if it must wait. */
static bool broadcast(client *c, const fc_command *command, const fc_slice *args, uint32_t argc)
{
    server *s = c->s;
    shard *sh = data_shard(s);
    exec_mode mode = exec_mode_of(c, sh, /* writes */ true, FC_KV_LINEARIZABLE);
    if (mode == EXEC_REDIRECT)
        return kvs_reject(c, command, s->topology->redirect_error(s, NO_SLOT), args, argc);
    if (mode == EXEC_WAIT || (is_loggable_publish(s, command) && kvs_relay_is_congested(sh)))
        return defer_request(c, HELD_RETRY);
    return kvs_enqueue_command(c, sh, command, ITEM_COMMAND, args, argc, FC_KV_QUORUM);
}

/* Runs a server command, through the log if every node must execute it, and after catching up with the leader if it
 * reads replicated state. Returns false if it must wait. */
static bool run_server_command(client *c, const server_command *handler, const fc_slice *args, uint32_t argc)
{
    bool publishes = is_loggable_publish(c->s, &handler->c) || c->multi.commands; /* The latter may be EXEC. */
    if (publishes && has_queued_reads(c->s) && kvs_must_follow_subscriptions(c))
        return false;
    /* HELP needs no log entry. Nor do commands such as SCRIPT KILL, which must work while a script holds up the log. */
    if ((handler->flags & CMD_BROADCAST) && !kvs_is_help(handler, args, argc) &&
        kvs_script_blocks(&handler->c, args, argc))
        return broadcast(c, &handler->c, args, argc);
    if ((handler->flags & CMD_READS_STATE) && !c->pending && kvs_must_catch_up(c, &handler->c, args, argc))
        return false;
    return kvs_run_server_command(c, handler, args, argc);
}

/* Returns the error for a request that this node cannot serve. It also closes the current client after that reply, so
 * that the client reconnects to another node. */
static const char *redirect_error(server *s, uint32_t slot)
{
    if (s->current)
        kvs_client_close_after_reply(s->current);
    /* Clients that are unaware of clusters reconnect after LOADING, whereas CLUSTERDOWN stops a Celery worker. */
    return "LOADING This node cannot reach a majority of the nodes, so the command was not executed. Connect to "
           "another node or try again later";
}

/* Returns the error for a request of a rejected batch, or NULL to close its connection instead. Clients recover from a
 * closed connection by reconnecting, but often not from an error that they do not know. */
static const char *rejection(server *s, const batch *b, const item *it, const char *reason)
{
    /* A suspect request may have stopped the leader, so it must get a final error. After LOADING or a closed
     * connection, the client would send it to the next leader. */
    if (batch_is_suspect(b))
        return reason ? reason : KV_UNKNOWN_LEADER;
    bool is_unknown = reason && !strcmp(reason, KV_UNKNOWN_LEADER);
    bool may_have_written = b->entry.len || b->state == BATCH_FORWARDED;
    bool is_internal = it->client->call != NULL; /* There is no connection to close. */
    if (is_unknown && may_have_written)
        return is_internal ? reason : NULL;
    if (reason && !is_unknown)
        return reason;
    /* The request was not executed. Its client reconnects, and is told to use another node if this one is cut off. */
    bool is_cut_off = data_shard(s) && data_shard(s)->is_cut_off;
    return is_internal || is_cut_off ? redirect_error(s, NO_SLOT) : NULL;
}

/* --- the log ------------------------------------------------------------------------------------------------------ */

static int submit(shard *sh, batch *b)
{
    if (is_forwarding(sh))
        return kvs_forward_submit(sh, b);
    int error = kvs_shard_submit(sh, b);
    return error == -EREMOTE && sh->forwards ? -EAGAIN : error; /* The batch goes to the next leader. */
}

static void start_scripts(shard *sh)
{
    if (is_forwarding(sh))
        kvs_forward_scripts(sh);
    else if (sh->committed >= sh->last_proposed) /* The followers' entries are not among the proposed batches. */
        kvs_shard_start_scripts(sh);
}

static bool finish_scripts(shard *sh, batch *output)
{
    kvs_forward_announce_script(sh);
    bool is_from_follower = output->source->origin;
    return is_from_follower ? kvs_forward_return_results(sh, output) : true;
}

/* --- other nodes -------------------------------------------------------------------------------------------------- */

static void publish(server *s, bool sharded, fc_slice channel, fc_slice text)
{
    kvs_relay_publish(data_shard(s), sharded, channel, text);
}

static void send_to_monitors(server *s, uint64_t node, fc_slice line) { kvs_peers_send(s, PEER_MONITOR, node, line); }

static void publish_read_event(server *s, fc_slice channel, fc_slice text)
{
    kvs_peers_send_publish(s, false, channel, text);
}

static void flush_registry(server *s) { fc_raft_host_flush(raft_host(s)); }

static void receive(server *s, uint64_t from, peer_message_type type, fc_slice payload)
{
    if (type == PEER_FORWARD)
        kvs_forward_receive(s, from, payload);
    else if (type == PEER_RELAY)
        kvs_relay_receive(s, payload);
    else if (type == PEER_REGISTRY)
        kvs_shared_registry_receive(s, from, payload);
}

/* --- the replica -------------------------------------------------------------------------------------------------- */

static void init_shard(shard *sh)
{
    kvs_replica_init_shard(sh);
    sh->forwards = !sh->is_metadata;
}

/* Derives a hash seed that all nodes share, so that a SCAN cursor is valid on each of them. It depends on the peer
 * secret, because the cluster ID is public, and keys that collide can be computed from the seed. */
static bool derive_seed(const server *s, fc_keyspace_options *options)
{
    const fc_kv_settings *settings = &s->settings;
    unsigned char digest[EVP_MAX_MD_SIZE];
    if (!HMAC(EVP_sha256(), settings->secret, (int)strlen(settings->secret),
              (const unsigned char *)settings->cluster_id, sizeof settings->cluster_id, digest, NULL))
        return false;
    memcpy(options->seed, digest, sizeof options->seed);
    return true;
}

static void on_entry_applied(shard *sh)
{
    kvs_relay_deliver(sh);
    kvs_forward_advance(sh);
}

static void on_replica_dropped(shard *sh)
{
    kvs_forward_close_listeners(sh->s, true);
    sh->s->remote_script = SCRIPT_IDLE;
}

static const cluster_mode replicated_mode = {
    .receive = receive,
    .leader_changed = kvs_forward_on_leader_changed,
    .became_leader = kvs_forward_resume,
    .claim_entry = kvs_forward_claim,
    .entry_applied = on_entry_applied,
    .snapshot_installed = kvs_forward_on_snapshot,
    .replica_dropped = on_replica_dropped,
};

/* --- the server's life -------------------------------------------------------------------------------------------- */

static int open_node(server *s, fc_kv_diagnostic *diagnostic)
{
    return kvs_cluster_open(s, &replicated_mode, diagnostic);
}

static int start(server *s)
{
    s->users_unconfirmed = true;
    return kvs_cluster_start(s);
}

/* Closes each connection after the replies to its pending commands, and executes no further ones. Replicated mode has
 * no redirects, so closing is the only way to make clients leave a node that is shutting down. */
static void dismiss_clients(server *s)
{
    for (client *c = s->connections.first, *next; c; c = next) {
        next = c->next;
        if (c->blocked && !c->pending && !c->conn.out.len) /* No reply is on its way to this client. */
            kvs_client_close(c);
        else if (!c->closing)
            kvs_client_close_after_reply(c);
    }
}

/* Returns whether this node should give up its leaderships now. During shutdown, a running script first gets a moment
 * to end, because a follower would take it for the cause of the change (batch.is_suspect). */
static bool should_transfer_leadership(const server *s)
{
    if (s->stats.error) /* This node's log has failed. */
        return true;
    if (!s->draining_ms)
        return false;
    return !s->scripting || fc_loop_now_ms(s->loop) >= s->draining_ms + s->settings.election_ms / 2;
}

static void tick(server *s)
{
    kvs_forward_tick(s);
    kvs_shared_registry_tick(s);
    kvs_cluster_tick(s);
    if (kvs_cluster_is_leaving(s)) {
        fc_listeners_close(&s->connections.listeners);
        dismiss_clients(s);
    }
    if (should_transfer_leadership(s))
        fc_raft_host_transfer_all(raft_host(s));
}

static void drain(server *s)
{
    if (data_shard(s))
        s->blocking->dismiss_consumers(data_shard(s));
    if (should_transfer_leadership(s))
        fc_raft_host_transfer_all(raft_host(s));
}

static bool has_been_dismissed(const client *c) { return c->closing && !c->blocked && !c->pending && !c->conn.out.len; }

static bool is_drained(const server *s) { return kvs_cluster_is_drained(s, has_been_dismissed); }

static void add_stats(server *s, fc_kv_stats *stats)
{
    kvs_cluster_add_stats(s, stats);
    stats->ready = data_shard(s) && kvs_forward_is_ready(data_shard(s));
}

const topology kvs_replicated = {
    .redis_mode = "standalone",
    .logs_broadcasts = true,
    .users_may_lag = true,
    .tries_expensive_writes = true,
    .queued_copies = QUEUED_COPIES,
    .open = open_node,
    .start = start,
    .tick = tick,
    .drain = drain,
    .is_drained = is_drained,
    .stop = kvs_cluster_stop,
    .add_stats = add_stats,
    .report_log = kvs_cluster_report_log,
    .is_own_disk_full = kvs_cluster_is_own_disk_full,
    .init_shard = init_shard,
    .choose_seed = derive_seed,
    .locate_snapshot = kvs_replica_locate_snapshot,
    .compact_log = kvs_replica_compact_log,
    .settings_shard = data_shard,
    .shard_of_slot = find_shard,
    .exec_mode = choose_mode,
    .redirect_error = redirect_error,
    .run_keyed = run_keyed,
    .run_server_command = run_server_command,
    .rejection = rejection,
    .submit = submit,
    .start_scripts = start_scripts,
    .finish_scripts = finish_scripts,
    .refuse_forwarded = kvs_forward_refuse,
    .report_trial = kvs_forward_report_trial,
    .kill_remote_script = kvs_forward_kill_script,
    .median_clock_base = kvs_median_clock_base,
    .publish = publish,
    .publish_read_event = publish_read_event,
    .share_registry_entry = kvs_shared_registry_update,
    .flush_registry = flush_registry,
    .send_to_monitors = send_to_monitors,
};
