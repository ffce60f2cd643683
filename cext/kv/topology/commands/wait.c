/* WAIT and WAITAOF: block until enough replicas have the connection's writes. */
#include <stdlib.h>

#include "kv/commands/rows.h"
#include "kv/core/reply.h"
#include "kv/topology/replicated/forward.h"

typedef struct wait_point { /* The log index that the replicas of a group must reach. */
    uint32_t number;
    uint64_t index;
} wait_point;

typedef struct wait_state {
    /* This node lost leadership of a Raft group that the client wrote to, so WAIT cannot confirm those writes. */
    bool in_doubt;
    wait_point *points; /* Log indexes that the current WAIT is waiting for, or NULL. */
    uint32_t count;
    uint64_t until_ms; /* Deadline of WAIT; 0 if there is none. */
} wait_state;

extern feature kvs_wait_feature;

static wait_state *wait_of(const client *c) { return client_state(c, &kvs_wait_feature); }

/* Starts a WAIT by recording the last applied index of each group that this node serves, which covers all writes
 * acknowledged to the client. Returns false if memory is exhausted. */
static bool begin(client *c, int64_t timeout_ms)
{
    server *s = c->s;
    wait_of(c)->points = malloc((s->shards_end + 1) * sizeof *wait_of(c)->points);
    if (!wait_of(c)->points)
        return false;
    wait_of(c)->count = 0;
    FOR_SHARDS (s, sh)
        if (sh->forwards ? replica_of(sh)->group != NULL : sh->number && sh->is_leader && sh->committed)
            wait_of(c)->points[wait_of(c)->count++] = (wait_point){sh->number, sh->committed};
    if (wait_of(c)->count && s->settings.replicated)
        kvs_forward_refresh_matches(s->shards[FC_KV_REPLICATED_GROUP]);
    wait_of(c)->until_ms = timeout_ms ? fc_loop_now_ms(s->loop) + (uint64_t)timeout_ms : 0;
    return true;
}

static uint32_t count_replicas_at(const shard *sh, uint64_t index)
{
    const fc_raft_members *members = fc_raft_group_members(replica_of(sh)->group);
    uint32_t count = 0;
    fc_raft_peer p;
    for (uint32_t i = 0; i < members->len; i++)
        count += members->all[i].id != sh->s->settings.id &&
                 fc_raft_group_peer_of(replica_of(sh)->group, members->all[i].id, &p) && p.match_index >= index;
    return count;
}

/* Counts the leader's followers that have reached `index`, as far as this follower knows. The entry is committed, so a
 * majority has it in any case. */
static uint32_t count_reported_at(const shard *sh, uint64_t index)
{
    const forwarder *f = forwarder_of(sh);
    const fc_raft_members *members = fc_raft_group_members(replica_of(sh)->group);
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
    for (uint32_t i = 0; i < wait_of(c)->count; i++) {
        const shard *sh = c->s->shards[wait_of(c)->points[i].number];
        uint32_t count = !sh             ? 0
                         : sh->is_leader ? count_replicas_at(sh, wait_of(c)->points[i].index)
                         : sh->forwards  ? count_reported_at(sh, wait_of(c)->points[i].index)
                                         : 0;
        least = count < least ? count : least;
    }
    return least == UINT32_MAX ? 0 : least;
}

static bool all_committed(const client *c)
{
    for (uint32_t i = 0; i < wait_of(c)->count; i++) {
        const shard *sh = c->s->shards[wait_of(c)->points[i].number];
        if (!sh || !sh->is_leader || sh->committed < wait_of(c)->points[i].index)
            return false;
    }
    return wait_of(c)->count > 0;
}

/* Returns whether all writes of the client are acknowledged only after a sync, which WAITAOF relies on. */
static bool writes_are_flushed(const client *c)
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
    bool synced = writes_are_flushed(c);
    for (uint32_t i = 0; synced && i < wait_of(c)->count; i++) {
        const shard *sh = c->s->shards[wait_of(c)->points[i].number];
        synced = sh && replica_of(sh)->group &&
                 fc_raft_group_status_of(replica_of(sh)->group).raft.durable_index >= wait_of(c)->points[i].index;
    }
    return synced;
}

/* Replies with the number of other nodes that have the client's writes, or with an error if that is unknown. With
 * `synced`, the reply is that of WAITAOF, which first tells whether this node has synced them. */
static void put_reply(client *c, bool synced)
{
    if (synced && !wait_of(c)->in_doubt) {
        fc_resp_put_aggregate(&c->s->out, FC_RESP_ARRAY, 2);
        fc_resp_put_integer(&c->s->out, is_synced_locally(c));
    }
    if (wait_of(c)->in_doubt)
        PUT_ERROR(&c->s->out, "UNKNOWN This node lost leadership and cannot confirm this connection's writes. "
                              "Verify or repeat those writes at the new leader");
    else
        fc_resp_put_integer(&c->s->out, synced && !writes_are_flushed(c) ? 0 : min_replicas_caught_up(c));
    if (all_committed(c))
        c->written_shards = 0;
    wait_of(c)->in_doubt = false;
}

/* The next WAIT of each client that wrote to the shard fails, because only a leader knows which replicas have those
 * writes. */
static void on_leadership_lost(shard *sh)
{
    for (client *c = sh->s->connections.first; c; c = c->next) {
        if (c->written_shards & shard_bit(sh))
            wait_of(c)->in_doubt = true;
    }
}

static bool must_block(client *c, const fc_slice *args)
{
    int64_t local = 0, wanted, timeout_ms;
    if (arg_is(args[0], "waitaof") && (!arg_number(*++args, &local) || !writes_are_flushed(c)))
        return false;
    if (!raft_host(c->s) || !arg_number(args[1], &wanted) || !arg_number(args[2], &timeout_ms) || timeout_ms < 0)
        return false;
    if (wait_of(c)->in_doubt || (!wait_of(c)->points && !begin(c, timeout_ms)))
        return false;
    return wait_of(c)->count && !c->conn.peer_closed &&
           (min_replicas_caught_up(c) < wanted || (local && !is_synced_locally(c))) &&
           (!wait_of(c)->until_ms || fc_loop_now_ms(c->s->loop) < wait_of(c)->until_ms);
}

static void end_wait(client *c)
{
    free(wait_of(c)->points);
    wait_of(c)->points = NULL;
    wait_of(c)->count = 0;
}

/* Replies to WAIT or WAITAOF once must_block has returned false. */
static void wait_replicas(client *c, const fc_slice *args, uint32_t argc)
{
    int64_t local = 0, replicas, timeout;
    bool synced = argc == 4;
    if ((synced && !arg_number(*++args, &local)) || !arg_number(args[1], &replicas))
        PUT_ERROR(&c->s->out, "ERR value is not an integer or out of range");
    else if (!arg_number(args[2], &timeout))
        PUT_ERROR(&c->s->out, "ERR timeout is not an integer or out of range");
    else if (timeout < 0)
        PUT_ERROR(&c->s->out, "ERR timeout is negative");
    else if (local < 0 || local > 1)
        PUT_ERROR(&c->s->out, "ERR value is out of range, value must between 0 and 1");
    else if (synced && (local || replicas > 0) && !writes_are_flushed(c))
        PUT_ERROR(&c->s->out,
                  "ERR WAITAOF cannot be used unless the connection's write level is flushed; see CONSISTENCY");
    else
        put_reply(c, synced);
    end_wait(c);
}

static const server_command commands[] = {
    {COMMAND("wait", 3, "server", "3.0.0", "Waits until replicas have received the connection's writes.", 0,
             CAT_CONNECTION),
     .c.tips = REQUEST("all_shards") RESPONSE("agg_min"), .c.syntax = "numreplicas timeout", .run = wait_replicas,
     .must_wait = must_block},
    {COMMAND("waitaof", 4, "server", "7.2.0", "Waits until nodes have synced the connection's writes.", 0,
             CAT_CONNECTION),
     .c.tips = REQUEST("all_shards") RESPONSE("agg_min"), .c.syntax = "numlocal numreplicas timeout",
     .run = wait_replicas, .must_wait = must_block},
    {.c = {0}},
};

feature kvs_wait_feature = {
    .commands = commands,
    .client_bytes = sizeof(wait_state),
    .client_close = end_wait,
    .leadership_lost = on_leadership_lost,
};
