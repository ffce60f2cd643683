/* WAIT and WAITAOF: block until enough replicas have the connection's writes. */
#include <stdlib.h>

#include "kv/core/reply.h"
#include "wait.h"

typedef struct wait_point { /* The log index that the replicas of a group must reach. */
    uint32_t number;
    uint64_t index;
} wait_point;

/* Starts a WAIT by recording the last applied index of each group that this node serves, which covers all writes
 * acknowledged to the client. Returns false if memory is exhausted. */
static bool begin(client *c, int64_t timeout_ms)
{
    server *s = c->s;
    c->wait.points = malloc((s->shards_end + 1) * sizeof *c->wait.points);
    if (!c->wait.points)
        return false;
    c->wait.count = 0;
    FOR_SHARDS (s, sh)
        if (is_replicated(sh) ? sh->replica.group != NULL : sh->number && sh->replica.is_leader && sh->committed)
            c->wait.points[c->wait.count++] = (wait_point){sh->number, sh->committed};
    if (c->wait.count && s->settings.replicated)
        kvs_forward_refresh_matches(s->shards[FC_KV_REPLICATED_GROUP]);
    c->wait.until_ms = timeout_ms ? fc_loop_now_ms(s->loop) + (uint64_t)timeout_ms : 0;
    return true;
}

static uint32_t count_replicas_at(const shard *sh, uint64_t index)
{
    const fc_raft_members *members = fc_raft_group_members(sh->replica.group);
    uint32_t count = 0;
    fc_raft_peer p;
    for (uint32_t i = 0; i < members->len; i++)
        count += members->all[i].id != sh->s->settings.id &&
                 fc_raft_group_peer_of(sh->replica.group, members->all[i].id, &p) && p.match_index >= index;
    return count;
}

/* Counts the leader's followers that have reached `index`, as far as this follower knows. The entry is committed, so a
 * majority has it in any case. */
static uint32_t count_reported_at(const shard *sh, uint64_t index)
{
    const forwarder *f = &sh->replica.forwarder;
    const fc_raft_members *members = fc_raft_group_members(sh->replica.group);
    uint32_t count = 0, voters = 0;
    for (uint32_t i = 0; i < f->match_count; i++)
        count += f->match_indexes[i] >= index;
    for (uint32_t i = 0; i < members->len; i++)
        voters += (members->all[i].role & FC_RAFT_VOTER) != 0;
    return count > voters / 2 ? count : voters / 2;
}

/* Counts the replicas that have the client's writes in each Raft group, and returns the lowest count. */
static uint32_t min_replicas_caught_up(const client *c)
{
    uint32_t least = UINT32_MAX;
    for (uint32_t i = 0; i < c->wait.count; i++) {
        const shard *sh = c->s->shards[c->wait.points[i].number];
        uint32_t count = !sh                     ? 0
                         : sh->replica.is_leader ? count_replicas_at(sh, c->wait.points[i].index)
                         : is_replicated(sh)     ? count_reported_at(sh, c->wait.points[i].index)
                                                 : 0;
        least = count < least ? count : least;
    }
    return least == UINT32_MAX ? 0 : least;
}

static bool all_committed(const client *c)
{
    for (uint32_t i = 0; i < c->wait.count; i++) {
        const shard *sh = c->s->shards[c->wait.points[i].number];
        if (!sh || !sh->replica.is_leader || sh->committed < c->wait.points[i].index)
            return false;
    }
    return c->wait.count > 0;
}

bool kvs_writes_are_flushed(const client *c)
{
    const fc_kv_settings *o = &c->s->settings;
    bool flushed = (c->write >= 0 ? c->write : (int)o->write) == FC_KV_FLUSHED && o->write != FC_KV_MEMORY;
    for (uint32_t i = 0; c->write < 0 && i < o->rules_count; i++)
        flushed &= o->rules[i].write <= FC_KV_FLUSHED;
    return flushed;
}

/* A majority that has synced an entry need not include this node. */
static bool is_synced_locally(const client *c)
{
    bool synced = kvs_writes_are_flushed(c);
    for (uint32_t i = 0; synced && i < c->wait.count; i++) {
        const shard *sh = c->s->shards[c->wait.points[i].number];
        synced = sh && sh->replica.group &&
                 fc_raft_group_status_of(sh->replica.group).raft.durable_index >= c->wait.points[i].index;
    }
    return synced;
}

void kvs_put_wait_reply(client *c, bool synced)
{
    if (synced && !c->wait.in_doubt) {
        fc_resp_put_aggregate(&c->s->out, FC_RESP_ARRAY, 2);
        fc_resp_put_integer(&c->s->out, is_synced_locally(c));
    }
    if (c->wait.in_doubt)
        PUT_ERROR(&c->s->out, "UNKNOWN This node lost leadership and cannot confirm this connection's writes. "
                              "Verify or repeat those writes at the new leader");
    else
        fc_resp_put_integer(&c->s->out, synced && !kvs_writes_are_flushed(c) ? 0 : min_replicas_caught_up(c));
    if (all_committed(c))
        c->wait.written_groups = 0;
    c->wait.in_doubt = false;
}

void kvs_wait_leadership_lost(const shard *sh)
{
    for (client *c = sh->s->connections.first; c; c = c->next) {
        if (c->wait.written_groups & group_bit(sh))
            c->wait.in_doubt = true;
    }
}

bool kvs_wait_must_block(client *c, const fc_slice *args)
{
    int64_t local = 0, wanted, timeout_ms;
    if (arg_is(args[0], "waitaof") && (!arg_number(*++args, &local) || !kvs_writes_are_flushed(c)))
        return false;
    if (!c->s->host || !arg_number(args[1], &wanted) || !arg_number(args[2], &timeout_ms) || timeout_ms < 0)
        return false;
    if (c->wait.in_doubt || (!c->wait.points && !begin(c, timeout_ms)))
        return false;
    return c->wait.count && !c->conn.peer_closed &&
           (min_replicas_caught_up(c) < wanted || (local && !is_synced_locally(c))) &&
           (!c->wait.until_ms || fc_loop_now_ms(c->s->loop) < c->wait.until_ms);
}

void kvs_wait_end(client *c)
{
    free(c->wait.points);
    c->wait.points = NULL;
    c->wait.count = 0;
}
