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
    /* Since the last WAIT, this node has stopped leading a group that the client wrote to. It no longer learns which
     * replicas have those writes, so WAIT reports at most `moved_replicas`, of which it is certain. */
    bool has_moved_writes;
    uint32_t moved_replicas;
    wait_point *points; /* Log indexes that the current WAIT is waiting for, or NULL. */
    uint32_t count;
    uint64_t until_ms; /* Deadline of WAIT; 0 if there is none. */
} wait_state;

extern feature kvs_wait_feature;

static wait_state *wait_of(const client *c) { return client_state(c, &kvs_wait_feature); }

/* Returns whether the shard may have writes of the client. */
static bool is_awaited(const client *c, const shard *sh)
{
    if (sh->forwards)
        return replica_of(sh)->group != NULL;
    return !sh->is_metadata && sh->committed && (sh->is_leader || (c->written_shards & shard_bit(sh)));
}

/* Starts a WAIT by recording the last applied index of each group that this node serves, which covers all writes
 * acknowledged to the client. Returns false if memory is exhausted. */
static bool begin(client *c, int64_t timeout_ms)
{
    server *s = c->s;
    wait_state *state = wait_of(c);
    state->points = malloc((s->shards_end + 1) * sizeof *state->points); /* The 1 avoids malloc(0). */
    if (!state->points)
        return false;
    state->count = 0;
    FOR_SHARDS (s, sh)
        if (is_awaited(c, sh))
            state->points[state->count++] = (wait_point){sh->number, sh->committed};
    if (state->count && s->settings.replicated) /* A follower must ask the leader how far the others are. */
        kvs_forward_refresh_matches(s->shards[FC_KV_REPLICATED_GROUP]);
    state->until_ms = timeout_ms ? fc_loop_now_ms(s->loop) + (uint64_t)timeout_ms : 0;
    return true;
}

/* Counts this leader's followers that have reached `index`. */
static uint32_t count_replicas_at(const shard *sh, uint64_t index)
{
    fc_raft_group *group = replica_of(sh)->group;
    const fc_raft_members *members = fc_raft_group_members(group);
    uint32_t count = 0;
    for (uint32_t i = 0; i < members->len; i++) {
        uint64_t id = members->all[i].id;
        fc_raft_peer peer;
        if (id != sh->s->settings.id && fc_raft_group_peer_of(group, id, &peer) && peer.match_index >= index)
            count++;
    }
    return count;
}

/* Returns the number of followers that certainly have a committed entry. The leader itself completes the majority. */
static uint32_t count_followers_in_majority(const shard *sh)
{
    const fc_raft_members *members = fc_raft_group_members(replica_of(sh)->group);
    uint32_t voters = 0;
    for (uint32_t i = 0; i < members->len; i++)
        voters += (members->all[i].role & FC_RAFT_VOTER) != 0;
    return voters / 2;
}

/* Counts the leader's followers that have reached `index`, as far as this follower knows. The entry is committed, so a
 * majority has it in any case. */
static uint32_t count_reported_at(const shard *sh, uint64_t index)
{
    const forwarder *f = forwarder_of(sh);
    uint32_t reported = 0;
    for (uint32_t i = 0; i < f->match_count; i++)
        reported += f->match_indexes[i] >= index;
    uint32_t followers_in_majority = count_followers_in_majority(sh);
    return reported > followers_in_majority ? reported : followers_in_majority;
}

/* Counts the replicas that have the client's writes in each group that this node still serves, and returns the lowest
 * count, or UINT32_MAX if there is no such group. */
static uint32_t min_replicas_caught_up(const client *c)
{
    uint32_t least = UINT32_MAX;
    for (uint32_t i = 0; i < wait_of(c)->count; i++) {
        const shard *sh = c->s->shards[wait_of(c)->points[i].number];
        uint64_t index = wait_of(c)->points[i].index;
        if (!sh || !shard_serves_clients(sh))
            continue;
        uint32_t count = sh->is_leader ? count_replicas_at(sh, index) : count_reported_at(sh, index);
        if (count < least)
            least = count;
    }
    return least;
}

/* Returns the number of other nodes that certainly have all writes of the client. */
static uint32_t count_replicas(const client *c)
{
    const wait_state *state = wait_of(c);
    uint32_t least = min_replicas_caught_up(c);
    if (state->has_moved_writes && state->moved_replicas < least)
        return state->moved_replicas;
    return least == UINT32_MAX ? 0 : least;
}

/* Returns whether all writes of the client are acknowledged only after a sync, which WAITAOF relies on. */
static bool writes_are_flushed(const client *c)
{
    const fc_kv_settings *settings = &c->s->settings;
    if (settings->write == FC_KV_MEMORY)
        return false;
    if (c->write >= 0) /* The connection's own level takes precedence over the settings and their rules. */
        return c->write == FC_KV_FLUSHED;
    for (uint32_t i = 0; i < settings->rules_count; i++)
        if (settings->rules[i].write > FC_KV_FLUSHED) /* Higher levels are weaker. */
            return false;
    return settings->write == FC_KV_FLUSHED;
}

/* Returns whether this node has synced the client's writes. The majority that has synced them need not include it. */
static bool is_synced_locally(const client *c)
{
    if (!writes_are_flushed(c))
        return false;
    for (uint32_t i = 0; i < wait_of(c)->count; i++) {
        wait_point point = wait_of(c)->points[i];
        const shard *sh = c->s->shards[point.number];
        if (!sh || !replica_of(sh)->group)
            return false;
        if (fc_raft_group_status_of(replica_of(sh)->group).raft.durable_index < point.index)
            return false;
    }
    return true;
}

/* Replies with the number of other nodes that have the client's writes. The reply of WAITAOF first tells whether this
 * node has synced them. */
static void put_reply(client *c, bool is_waitaof)
{
    fc_resp_out *out = &c->s->out;
    if (is_waitaof) {
        fc_resp_put_aggregate(out, FC_RESP_ARRAY, 2);
        fc_resp_put_integer(out, is_synced_locally(c));
        fc_resp_put_integer(out, writes_are_flushed(c) ? count_replicas(c) : 0);
    } else {
        fc_resp_put_integer(out, count_replicas(c));
    }
    c->written_shards = 0;
    wait_of(c)->has_moved_writes = false;
}

static void limit_replicas(client *c, uint32_t replicas)
{
    wait_state *state = wait_of(c);
    if (!state->has_moved_writes || replicas < state->moved_replicas)
        state->moved_replicas = replicas;
    state->has_moved_writes = true;
}

/* A majority has each committed write. Nothing is known about one that is still in the log's uncommitted tail. */
static void on_leadership_lost(shard *sh)
{
    uint32_t followers_in_majority = count_followers_in_majority(sh);
    for (client *c = sh->s->connections.first; c; c = c->next)
        if (c->written_shards & shard_bit(sh))
            limit_replicas(c, followers_in_majority);
    for (const batch *b = sh->proposed; b; b = b->next)
        for (uint32_t i = b->first; b->entry.len && i < b->count; i += 1 + b->items[i].count)
            if (b->items[i].client->written_shards & shard_bit(sh))
                limit_replicas(b->items[i].client, 0);
}

/* Returns whether WAIT or WAITAOF must keep waiting. An invalid request does not wait; wait_replicas rejects it. */
static bool must_block(client *c, const fc_slice *args)
{
    const wait_state *state = wait_of(c);
    int64_t wanted_local = 0;
    if (arg_is(args[0], "waitaof")) {
        if (!arg_number(args[1], &wanted_local) || !writes_are_flushed(c))
            return false;
        args++; /* The remaining arguments are those of WAIT. */
    }
    int64_t wanted_replicas, timeout_ms;
    if (!raft_host(c->s) || !arg_number(args[1], &wanted_replicas) || !arg_number(args[2], &timeout_ms) ||
        timeout_ms < 0)
        return false;
    /* This function is polled, and its first call for a request starts the wait. */
    if (!state->points && !begin(c, timeout_ms))
        return false;
    bool has_timed_out = state->until_ms && fc_loop_now_ms(c->s->loop) >= state->until_ms;
    if (!state->count || c->conn.peer_closed || has_timed_out)
        return false;
    if (state->has_moved_writes && state->moved_replicas < wanted_replicas) /* Waiting cannot raise that number. */
        wanted_replicas = state->moved_replicas;
    return min_replicas_caught_up(c) < wanted_replicas || (wanted_local && !is_synced_locally(c));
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
    /* The forms are `WAIT numreplicas timeout` and `WAITAOF numlocal numreplicas timeout`. */
    bool is_waitaof = argc == 4;
    int64_t wanted_local = 0;
    int64_t wanted_replicas, timeout;
    if ((is_waitaof && !arg_number(args[1], &wanted_local)) || !arg_number(args[argc - 2], &wanted_replicas))
        PUT_ERROR(&c->s->out, "ERR value is not an integer or out of range");
    else if (!arg_number(args[argc - 1], &timeout))
        PUT_ERROR(&c->s->out, "ERR timeout is not an integer or out of range");
    else if (timeout < 0)
        PUT_ERROR(&c->s->out, "ERR timeout is negative");
    else if (wanted_local < 0 || wanted_local > 1)
        PUT_ERROR(&c->s->out, "ERR value is out of range, value must between 0 and 1");
    else if (is_waitaof && (wanted_local || wanted_replicas > 0) && !writes_are_flushed(c))
        PUT_ERROR(&c->s->out,
                  "ERR WAITAOF cannot be used unless the connection's write level is flushed; see CONSISTENCY");
    else
        put_reply(c, is_waitaof);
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
