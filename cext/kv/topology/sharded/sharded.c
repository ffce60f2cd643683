/* The topology of a sharded cluster. A key belongs to the Raft group that owns its hash slot. That group's leader
 * serves it, and other nodes redirect clients with MOVED, as in Redis Cluster. Keys with a leaderless prefix belong to
 * no group (leaderless.c). */
#include <stdio.h>

#include "kv/core/dispatch.h"
#include "kv/core/pause.h"
#include "kv/core/reply.h"
#include "kv/topology/cluster/routing.h"
#include "leaderless_keys.h"

static bool intercept(client *c, const fc_command *command, fc_slice *args, uint32_t argc, bool *done)
{
    server *s = c->s;
    const char *reason = s->cluster.refused_count ? kvs_find_prefix_error(s, command, args, argc) : NULL;
    if (!reason && (!s->leaderless || (c->protocol < 3 && subscription_count(c)) ||
                    !kvs_has_leaderless_key(s, command, args, argc)))
        return false;
    /* CLIENT PAUSE may apply only to writes. `command` is NULL for commands that exist only for leaderless keys; all of
     * those except SIBLINGS are writes. */
    if (!reason && kvs_is_paused(s, command ? command->flags & FC_COMMAND_WRITES : !arg_is(args[0], "siblings")))
        *done = defer_request(c, HELD_RETRY);
    else if (reason || s->cluster.wrong_cluster)
        *done = kvs_reject(c, command, reason ? reason : WRONG_CLUSTER, args, argc);
    else
        *done = kvs_leaderless_run(c, args, argc);
    return true;
}

static bool run_keyed(client *c, const fc_command *command, fc_slice *args, uint32_t argc)
{
    uint32_t slot;
    const char *reason = kvs_find_cluster_error(c->s, command, args, argc);
    if (!reason && (command->flags & FC_COMMAND_ALL)) {
        if (!c->multi.commands)
            return kvs_run_cross_shard(c, command, args, argc);
        reason = "ERR Commands on the whole keyspace are not allowed in a cluster transaction, which must use one slot";
    }
    if (reason)
        return kvs_reject(c, command, reason, args, argc);
    if (!kvs_slot_of_keys(command, args, argc, &slot) ||
        (c->multi.commands && c->multi.slot != NO_SLOT && slot != NO_SLOT && slot != c->multi.slot))
        return kvs_reject(c, command, "CROSSSLOT Keys in request don't hash to the same slot", args, argc);
    shard *sh = slot == NO_SLOT ? kvs_shard_any(c->s) : kvs_shard_of_slot(c->s, slot);
    return kvs_run_in_slot(c, sh, slot, command, args, argc);
}

static exec_mode choose_mode(const server *s, const shard *sh, bool writes, fc_kv_read read)
{
    if (!sh)
        return kvs_is_starting(s) ? EXEC_WAIT : EXEC_REDIRECT;
    const replica *r = &sh->replica;
    if (r->is_leader)
        return kvs_leader_exec_mode(sh, writes, read);
    if (!writes && read == FC_KV_ANY && r->group && !sh->error)
        return EXEC_LOCAL;
    if (r->leader)
        return r->leader == s->settings.id ? EXEC_WAIT : EXEC_REDIRECT;
    return kvs_replica_is_electing(sh) ? EXEC_WAIT : EXEC_REDIRECT;
}

static bool has_replica(const slot_group *g, uint64_t id)
{
    for (uint32_t i = 0; i < g->replica_count; i++)
        if (g->replicas[i] == id)
            return true;
    return false;
}

/* Returns the node to which clients of Raft group `number` are redirected, or NULL. This is the leader or, if the
 * leader is unknown and this node does not host the group, any node that hosts it. */
static const peer_info *redirect_target(server *s, uint32_t number)
{
    const slot_group *g = &s->cluster.groups[number];
    uint64_t leader = kvs_leader_of(s, number);
    const peer_info *n = leader && leader != s->settings.id ? kvs_peers_find(s, leader) : NULL;
    if (n || s->shards[number])
        return n;
    for (uint32_t i = 0; i < g->replica_count && !n; i++)
        n = kvs_peers_find(s, g->replicas[i]);
    return n;
}

static const char *redirect_error(server *s, uint32_t slot)
{
    uint32_t number = s->cluster.group_of[slot == NO_SLOT ? 0 : slot];
    const shard *sh = s->shards[number];
    if (!number)
        return "CLUSTERDOWN Hash slot not served";
    const peer_info *n = redirect_target(s, number);
    if (n) {
        snprintf(s->cluster.redirect, sizeof s->cluster.redirect, "MOVED %u %s:%u", slot == NO_SLOT ? 0 : slot, n->host,
                 n->port);
        return s->cluster.redirect;
    }
    bool expects_leader = sh ? kvs_replica_is_electing(sh) : !has_replica(&s->cluster.groups[number], s->settings.id);
    if (expects_leader || kvs_leader_of(s, number))
        return "TRYAGAIN A leader election is in progress";
    return "CLUSTERDOWN The slot has no leader because a majority of its replicas is unreachable";
}

/* A command that never reached the log is safe to retry, so its client gets a redirect. */
static const char *rejection(server *s, const batch *b, const item *it, const char *reason)
{
    bool is_plain_read = it->kind == ITEM_COMMAND && !it->logged && !it->script;
    if (batch_is_suspect(b) && !is_plain_read) /* After a redirect, the request could stop the next leader too. */
        return reason ? reason : KV_UNKNOWN_LEADER;
    return reason && it->logged ? reason : redirect_error(s, kvs_slot_of_batch(s, b, it));
}

const topology kvs_sharded = {.intercept = intercept,
                              .run_keyed = run_keyed,
                              .run_server_command = kvs_run_server_command,
                              .exec_mode = choose_mode,
                              .redirect_error = redirect_error,
                              .rejection = rejection,
                              .submit = kvs_shard_submit,
                              .start_scripts = kvs_shard_start_scripts,
                              .publish = kvs_peers_send_publish,
                              .tick = kvs_cluster_tick};
