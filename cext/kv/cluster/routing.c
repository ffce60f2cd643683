/* Routes requests to shards and nodes. A key belongs to the Raft group that owns its hash slot. That group's leader
 * serves it, and other nodes redirect clients with MOVED, as in Redis Cluster. */
#include <stdio.h>
#include <stdlib.h>
#include <string.h>

#include "kv/server/commands/once.h"
#include "kv/server/server.h"
#include "peers.h"
#include "replica.h"
#include "routing.h"

#define CROSS_SLOT "CROSSSLOT Keys in request don't hash to the same slot"

/* --- slots -------------------------------------------------------------------------------------------------------- */

shard *kvs_shard_of_slot(const server *s, uint32_t slot)
{
    if (s->standalone)
        return s->standalone;
    if (s->settings.replicated)
        return s->shards[FC_KV_REPLICATED_GROUP];
    uint32_t number = s->group_of[slot];
    return number ? s->shards[number] : NULL;
}

shard *kvs_shard_any(const server *s)
{
    if (!is_sharded(s))
        return kvs_shard_of_slot(s, NO_SLOT);
    for (shard *sh = shard_next(s, 1); sh; sh = shard_next(s, sh->number + 1))
        if (sh->replica.is_leader)
            return sh;
    return NULL;
}

bool kvs_slot_of_keys(const fc_command *command, const fc_slice *args, uint32_t argc, uint32_t *slot)
{
    *slot = NO_SLOT;
    if (has_fixed_key(command)) {
        uint32_t first = fc_command_first_key(command);
        if (first)
            *slot = fc_crc16_slot(args[first].p, args[first].n);
        return true;
    }
    uint32_t *at = malloc(argc * sizeof *at);
    if (!at)
        return false;
    int n = kvs_command_keys(command, args, argc, at, argc);
    bool same = true;
    for (int i = 0; i < n && same; i++) {
        uint32_t one = fc_crc16_slot(args[at[i]].p, args[at[i]].n);
        same = i == 0 || one == *slot;
        *slot = one;
    }
    free(at);
    return same;
}

route kvs_route_command(client *c, const fc_command *command, const fc_slice *args, uint32_t argc)
{
    server *s = c->s;
    route r = {0};
    if (s->settings.replicated)
        return (route){.slot = NO_SLOT, .shard = s->shards[FC_KV_REPLICATED_GROUP]};
    if (!kvs_slot_of_keys(command, args, argc, &r.slot) ||
        (c->transaction && c->slot != NO_SLOT && r.slot != NO_SLOT && r.slot != c->slot))
        return (route){.slot = r.slot, .error = CROSS_SLOT};
    r.shard = r.slot == NO_SLOT ? kvs_shard_any(s) : kvs_shard_of_slot(s, r.slot);
    return r;
}

uint32_t kvs_slot_of_batch(server *s, const batch *b, const item *it)
{
    uint32_t slot = NO_SLOT, count = it->kind == ITEM_TRANSACTION ? it->count : 1;
    for (it += it->kind == ITEM_TRANSACTION; count-- && slot == NO_SLOT; it++) {
        if (it->kind == ITEM_RESULT) {
            slot = kvs_batch_result(b, it).slot;
            continue;
        }
        uint32_t argc;
        const fc_slice *args = it->command->run ? kvs_batch_args(s, b, it, &argc) : NULL;
        if (args)
            kvs_slot_of_keys(it->command, args, argc, &slot);
    }
    return slot;
}

/* --- leaders and redirects ---------------------------------------------------------------------------------------- */

uint64_t kvs_leader_of(const server *s, uint32_t number)
{
    const shard *sh = s->shards[number];
    return sh && sh->replica.group ? sh->replica.leader : s->groups[number].leader;
}

static bool has_replica(const slot_group *g, uint64_t id)
{
    for (uint32_t i = 0; i < g->replica_count; i++)
        if (g->replicas[i] == id)
            return true;
    return false;
}

/* Returns whether the node started so recently that it may not know yet which nodes serve which slots. */
static bool is_starting(const server *s)
{
    return fc_loop_now_ms(s->loop) < s->started_ms + 2 * (uint64_t)s->settings.election_ms;
}

/* In replicated mode, a follower queues requests even during an election, after which it submits them. */
static exec_mode follower_exec_mode(const shard *sh, bool writes, fc_kv_read read)
{
    if (!sh->replica.group)
        return is_starting(sh->s) ? EXEC_WAIT : EXEC_REDIRECT;
    if (sh->error)
        return EXEC_REDIRECT;
    if (!writes && read == FC_KV_ANY)
        return EXEC_LOCAL;
    return sh->replica.forwarder.cut_off ? EXEC_REDIRECT : EXEC_VIA_LOG;
}

exec_mode kvs_cluster_exec_mode(client *c, const shard *sh, bool writes, fc_kv_read read)
{
    const server *s = c->s;
    if (!sh)
        return is_starting(s) ? EXEC_WAIT : EXEC_REDIRECT;
    const replica *r = &sh->replica;
    if (is_replicated(sh) && !r->is_leader)
        return follower_exec_mode(sh, writes, read);
    if (r->is_leader)
        return !writes && (read == FC_KV_ANY || (read == FC_KV_LEASE && fc_raft_group_lease(r->group))) ? EXEC_LOCAL
                                                                                                        : EXEC_VIA_LOG;
    if (!writes && read == FC_KV_ANY && r->group && !sh->error)
        return EXEC_LOCAL;
    if (r->leader)
        return r->leader == s->settings.id ? EXEC_WAIT : EXEC_REDIRECT;
    return kvs_replica_is_electing(sh) ? EXEC_WAIT : EXEC_REDIRECT;
}

/* Returns the node to which clients of Raft group `number` are redirected, or NULL. This is the leader or, if the
 * leader is unknown and this node does not host the group, any node that hosts it. */
static const peer_info *redirect_target(server *s, uint32_t number)
{
    const slot_group *g = &s->groups[number];
    uint64_t leader = kvs_leader_of(s, number);
    const peer_info *n = leader && leader != s->settings.id ? kvs_peers_find(s, leader) : NULL;
    if (n || s->shards[number])
        return n;
    for (uint32_t i = 0; i < g->replica_count && !n; i++)
        n = kvs_peers_find(s, g->replicas[i]);
    return n;
}

const char *kvs_redirect_error(server *s, uint32_t slot)
{
    if (s->settings.replicated)
        return kvs_forward_refuse_client(s);
    uint32_t number = s->group_of[slot == NO_SLOT ? 0 : slot];
    const shard *sh = s->shards[number];
    if (!number)
        return "CLUSTERDOWN Hash slot not served";
    const peer_info *n = redirect_target(s, number);
    if (n) {
        snprintf(s->redirect, sizeof s->redirect, "MOVED %u %s:%u", slot == NO_SLOT ? 0 : slot, n->host, n->port);
        return s->redirect;
    }
    bool expects_leader = sh ? kvs_replica_is_electing(sh) : !has_replica(&s->groups[number], s->settings.id);
    if (expects_leader || kvs_leader_of(s, number))
        return "TRYAGAIN A leader election is in progress";
    return "CLUSTERDOWN The slot has no leader because a majority of its replicas is unreachable";
}

void kvs_reply_redirect(server *s, uint32_t slot)
{
    const char *error = kvs_redirect_error(s, slot);
    fc_resp_put_error(&s->out, error, strlen(error));
}
