/* Which shard is a request about, and which node has it? Among several nodes a key belongs to the group of its slot,
 * and whoever leads that group answers; others send clients there, as in Redis Cluster. */
#include <stdio.h>
#include <stdlib.h>
#include <string.h>

#include "kv/server/internal.h"

#define CROSS_SLOT "CROSSSLOT Keys in request don't hash to the same slot"

/* --- slots -------------------------------------------------------------------------------------------------------- */

shard *shard_of_slot(const server *s, uint32_t slot)
{
    if (s->alone)
        return s->alone;
    uint32_t number = s->group_of[slot];
    return number ? s->shards[number] : NULL;
}

shard *shard_any(const server *s)
{
    if (s->alone)
        return s->alone;
    for (shard *sh = shard_next(s, 1); sh; sh = shard_next(s, sh->number + 1))
        if (sh->replica.leads)
            return sh;
    return NULL;
}

bool slot_of_keys(const fc_command *command, const fc_slice *args, uint32_t argc, uint32_t *slot)
{
    uint32_t first, *at = &first, room = 1;
    *slot = NO_SLOT;
    if (has_one_place(command)) {
        if (command->first_key)
            *slot = fc_crc16_slot(args[command->first_key].p, args[command->first_key].n);
        return true;
    }
    if (argc > room && !(at = malloc((room = argc) * sizeof *at)))
        return false;
    int n = command_keys(command, args, argc, at, room);
    bool same = true;
    for (int i = 0; i < n && same; i++) {
        uint32_t one = fc_crc16_slot(args[at[i]].p, args[at[i]].n);
        same = i == 0 || one == *slot;
        *slot = one;
    }
    if (at != &first)
        free(at);
    return same;
}

route route_command(client *c, const fc_command *command, const fc_slice *args, uint32_t argc)
{
    server *s = c->s;
    route r;
    if (!slot_of_keys(command, args, argc, &r.slot) ||
        (c->transaction && c->slot != NO_SLOT && r.slot != NO_SLOT && r.slot != c->slot))
        return (route){.slot = r.slot, .why = CROSS_SLOT};
    r.to = r.slot == NO_SLOT ? shard_any(s) : shard_of_slot(s, r.slot);
    r.why = NULL;
    return r;
}

uint32_t slot_of_batch(server *s, const batch *b, const item *it)
{
    uint32_t slot = NO_SLOT, count = it->kind == ITEM_TRANSACTION ? it->count : 1;
    for (it += it->kind == ITEM_TRANSACTION; count-- && slot == NO_SLOT; it++) {
        if (it->kind == ITEM_RESULT) {
            slot = batch_result(b, it).slot;
            continue;
        }
        uint32_t argc;
        const fc_slice *args = it->command->run ? batch_args(s, b, it, &argc) : NULL;
        if (args)
            slot_of_keys(it->command, args, argc, &slot);
    }
    return slot;
}

/* --- who has them ------------------------------------------------------------------------------------------------- */

uint64_t leader_of(const server *s, uint32_t number)
{
    const shard *sh = s->shards[number];
    return sh && sh->replica.group ? sh->replica.leader : s->groups[number].leader;
}

static bool is_holder(const slot_group *g, uint64_t id)
{
    for (uint32_t i = 0; i < g->holders_count; i++)
        if (g->holders[i] == id)
            return true;
    return false;
}

/* The cluster's management has not said yet who has what; it does when a node has started. */
static bool is_starting(const server *s)
{
    return fc_loop_now_ms(s->loop) < s->started_ms + 2 * (uint64_t)s->settings.election_ms;
}

/* What was carried out before it was decided may be lost: that is not to be told as if it were sure. */
static bool lease_holds(const shard *sh) { return shard_is_settled(sh) && fc_raft_group_lease(sh->replica.group); }

source source_among_nodes(client *c, const shard *sh, bool writes, fc_kv_read read)
{
    const server *s = c->s;
    if (!sh)
        return is_starting(s) ? FROM_LATER : FROM_OTHERS;
    const replica *r = &sh->replica;
    if (sh->astray)
        return r->leader && r->leader != s->settings.id ? FROM_OTHERS : FROM_LATER;
    if (r->leads)
        return !writes && (read >= FC_KV_SESSION || (read == FC_KV_LEASE && lease_holds(sh))) ? FROM_HERE : FROM_LOG;
    if (!writes && read >= FC_KV_SESSION && r->group && !sh->error)
        return read == FC_KV_ANY ? FROM_HERE : session_source(c, sh);
    if (r->leader)
        return r->leader == s->settings.id ? FROM_LATER : FROM_OTHERS;
    return replica_is_electing(sh) ? FROM_LATER : FROM_OTHERS;
}

/* Whoever leads; or if that is not known here, somebody who should know. NULL: nobody. */
static const known_node *whom_to_ask(server *s, uint32_t number)
{
    const slot_group *g = &s->groups[number];
    uint64_t leader = leader_of(s, number);
    const known_node *n = leader && leader != s->settings.id ? node_known(s, leader) : NULL;
    if (n || s->shards[number])
        return n;
    for (uint32_t i = 0; i < g->holders_count && !n; i++)
        n = node_known(s, g->holders[i]);
    return n;
}

const char *route_elsewhere(server *s, uint32_t slot)
{
    uint32_t number = s->group_of[slot == NO_SLOT ? 0 : slot];
    const shard *sh = s->shards[number];
    if (!number)
        return "CLUSTERDOWN Hash slot not served";
    const known_node *n = whom_to_ask(s, number);
    if (n) {
        snprintf(s->why, sizeof s->why, "MOVED %u %s:%u", slot == NO_SLOT ? 0 : slot, n->host, n->port);
        return s->why;
    }
    bool soon = sh ? replica_is_electing(sh) : !is_holder(&s->groups[number], s->settings.id);
    if (soon || leader_of(s, number))
        return "TRYAGAIN Another node begins to lead";
    return "CLUSTERDOWN Most nodes cannot be reached, so nobody leads";
}
