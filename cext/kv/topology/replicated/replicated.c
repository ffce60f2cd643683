/* The topology of replicated mode, in which every node serves all keys. forward.h explains how a follower does that. */
#include <errno.h>
#include <string.h>

#include "kv/core/dispatch.h"
#include "kv/topology/cluster/routing.h"
#include "shared_registry.h"

static shard *data_shard(const server *s) { return s->shards[FC_KV_REPLICATED_GROUP]; }
/* The group of the cluster metadata does not forward. */
static bool forwards(const shard *sh) { return is_replicated(sh) && !sh->replica.is_leader; }

/* --- requests ----------------------------------------------------------------------------------------------------- */

/* A follower queues requests even during an election, after which it submits them. */
static exec_mode choose_mode(const server *s, const shard *sh, bool writes, fc_kv_read read)
{
    if (!sh || !sh->replica.group)
        return kvs_is_starting(s) ? EXEC_WAIT : EXEC_REDIRECT;
    if (sh->replica.is_leader)
        return kvs_leader_exec_mode(sh, writes, read);
    if (sh->error || !forwards(sh))
        return EXEC_REDIRECT;
    if (!writes && read == FC_KV_ANY)
        return EXEC_LOCAL;
    return sh->replica.forwarder.cut_off ? EXEC_REDIRECT : EXEC_VIA_LOG;
}

static bool run_keyed(client *c, const fc_command *command, fc_slice *args, uint32_t argc)
{
    const char *reason = kvs_find_cluster_error(c->s, command, args, argc);
    return reason ? kvs_reject(c, command, reason, args, argc)
                  : kvs_run_in_slot(c, data_shard(c->s), NO_SLOT, command, args, argc);
}

/* Queues a CMD_BROADCAST command. Returns false if it must wait. */
static bool broadcast(client *c, const fc_command *command, const fc_slice *args, uint32_t argc)
{
    server *s = c->s;
    shard *sh = data_shard(s);
    exec_mode mode = exec_mode_of(c, sh, true, FC_KV_LINEARIZABLE);
    if (mode == EXEC_REDIRECT)
        return kvs_reject(c, command, kvs_redirect_error(s, NO_SLOT), args, argc);
    if (mode == EXEC_WAIT || (is_replicated_publish(s, command) && kvs_relay_is_congested(sh)))
        return defer_request(c, HELD_RETRY);
    return kvs_enqueue_command(c, sh, command, ITEM_COMMAND, args, argc, FC_KV_QUORUM);
}

/* Returns whether a CMD_READS_STATE command must wait, after queueing a barrier that resumes it. A node without a
 * leader uses its own state. */
static bool must_catch_up(client *c, const fc_command *command, const fc_slice *args, uint32_t argc)
{
    shard *sh = data_shard(c->s);
    /* A client must be able to authenticate in order to kill a script, and HELLO reads no state without AUTH. */
    if (c->s->scripting || c->s->cluster.remote_script || (argc < 5 && !strcmp(command->name, "hello")))
        return false;
    if (c->pipeline.caught_up || exec_mode_of(c, sh, false, FC_KV_LINEARIZABLE) != EXEC_VIA_LOG ||
        sh->replica.is_leader)
        return false;
    size_t from = c->s->out.n;
    if (kvs_enqueue_command(c, sh, command, ITEM_BARRIER, args, argc, FC_KV_QUORUM))
        kvs_client_hold(c, c->pending ? HELD_ORDER : HELD_RETRY);
    c->s->out.n = from; /* Without memory for the barrier, the request is tried again. */
    return true;
}

static bool run_server_command(client *c, const server_command *handler, const fc_slice *args, uint32_t argc)
{
    if ((handler->flags & CMD_BROADCAST) && !kvs_is_help(handler, args, argc) &&
        kvs_script_blocks(&handler->c, args, argc))
        return broadcast(c, &handler->c, args, argc);
    if ((handler->flags & CMD_READS_STATE) && !c->pending && must_catch_up(c, &handler->c, args, argc))
        return false;
    return kvs_run_server_command(c, handler, args, argc);
}

/* The current client is closed after the error, so that it reconnects to another node. */
static const char *redirect_error(server *s, uint32_t slot)
{
    if (s->current)
        kvs_client_close_after_reply(s->current);
    /* Clients that are unaware of clusters reconnect after LOADING, whereas CLUSTERDOWN stops a Celery worker. */
    return "LOADING This node cannot reach a majority of the nodes, so the command was not executed. Connect to "
           "another node or try again later";
}

/* Clients recover from a closed connection by reconnecting, but often not from an error that they do not know. */
static const char *rejection(server *s, const batch *b, const item *it, const char *reason)
{
    if (batch_is_suspect(b)) /* After LOADING or a closed connection, the client would send it to the next leader. */
        return reason ? reason : KV_UNKNOWN_LEADER;
    bool is_unknown = reason && !strcmp(reason, KV_UNKNOWN_LEADER);
    if (is_unknown && (b->entry.len || b->state == BATCH_FORWARDED))
        return it->client->call ? reason : NULL;
    if (reason && !is_unknown)
        return reason;
    bool is_cut_off = data_shard(s) && data_shard(s)->replica.forwarder.cut_off;
    return it->client->call || is_cut_off ? redirect_error(s, NO_SLOT) : NULL;
}

/* --- the log ------------------------------------------------------------------------------------------------------ */

static int submit(shard *sh, batch *b)
{
    if (forwards(sh))
        return kvs_forward_submit(sh, b);
    int error = kvs_shard_submit(sh, b);
    return error == -EREMOTE && is_replicated(sh) ? -EAGAIN : error; /* The batch goes to the next leader. */
}

static void start_scripts(shard *sh)
{
    if (forwards(sh))
        kvs_forward_scripts(sh);
    else if (sh->committed >= sh->last_proposed) /* The followers' entries are not among the proposed batches. */
        kvs_shard_start_scripts(sh);
}

static bool finish_scripts(shard *sh, batch *output)
{
    kvs_forward_announce_script(sh);
    return !output->source->origin || kvs_forward_return_results(sh, output);
}

static void publish(server *s, bool sharded, fc_slice channel, fc_slice text)
{
    kvs_relay_publish(data_shard(s), sharded, channel, text);
}

static void send_to_monitors(server *s, uint64_t node, fc_slice line) { kvs_peers_send(s, PEER_MONITOR, node, line); }

static void tick(server *s)
{
    kvs_forward_tick(s);
    kvs_shared_registry_tick(s);
    kvs_cluster_tick(s);
}

const topology kvs_replicated = {.run_keyed = run_keyed,
                                 .run_server_command = run_server_command,
                                 .exec_mode = choose_mode,
                                 .redirect_error = redirect_error,
                                 .rejection = rejection,
                                 .submit = submit,
                                 .start_scripts = start_scripts,
                                 .finish_scripts = finish_scripts,
                                 .publish = publish,
                                 .send_to_monitors = send_to_monitors,
                                 .tick = tick};
