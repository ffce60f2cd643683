/* What both modes of a cluster need to route a request: its hash slot, its shard and that shard's leader. */
#include <stdlib.h>
#include <string.h>

#include "kv/core/database.h"
#include "kv/core/dispatch.h"
#include "kv/core/levels.h"
#include "routing.h"

/* --- slots -------------------------------------------------------------------------------------------------------- */

shard *kvs_shard_of_slot(const server *s, uint32_t slot)
{
    if (s->standalone)
        return s->standalone;
    if (s->settings.replicated)
        return s->shards[FC_KV_REPLICATED_GROUP];
    uint32_t number = s->cluster.group_of[slot];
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
    return sh && sh->replica.group ? sh->replica.leader : s->cluster.groups[number].leader;
}

bool kvs_is_starting(const server *s)
{
    return fc_loop_now_ms(s->loop) < s->started_ms + 2 * (uint64_t)s->settings.election_ms;
}

exec_mode kvs_leader_exec_mode(const shard *sh, bool writes, fc_kv_read read)
{
    bool is_local = !writes && (read == FC_KV_ANY || (read == FC_KV_LEASE && fc_raft_group_lease(sh->replica.group)));
    return is_local ? EXEC_LOCAL : EXEC_VIA_LOG;
}

const char *kvs_find_cluster_error(const server *s, const fc_command *command, const fc_slice *args, uint32_t argc)
{
    return FC_UNLIKELY(s->cluster.wrong_cluster) ? WRONG_CLUSTER : kvs_find_database_error(s, command, args, argc);
}

bool kvs_run_in_slot(client *c, shard *sh, uint32_t slot, const fc_command *command, fc_slice *args, uint32_t argc)
{
    levels wanted = levels_of_command(c, command, args, argc);
    exec_mode mode = exec_mode_of(c, sh, command->flags & FC_COMMAND_WRITES, wanted.read);
    if (mode == EXEC_WAIT)
        return defer_request(c, HELD_RETRY);
    if (mode == EXEC_REDIRECT)
        return kvs_reject(c, command, kvs_redirect_error(c->s, slot), args, argc);
    if (c->multi.commands && slot != NO_SLOT)
        c->multi.slot = slot;
    return kvs_run_in_shard(c, sh, mode, wanted.write, command, args, argc);
}

void kvs_cluster_tick(server *s)
{
    kvs_peers_tick(s);
    kvs_eviction_send_reads(s);
}

void kvs_reply_redirect(server *s, uint32_t slot)
{
    const char *error = kvs_redirect_error(s, slot);
    fc_resp_put_error(&s->out, error, strlen(error));
}
