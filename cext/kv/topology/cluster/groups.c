/* Raft group operations for the cluster agent: local replicas, slot placement, membership and internal commands. */
#include <errno.h>
#include <stdlib.h>
#include <string.h>

#include "kv/core/client_output.h"
#include "kv/core/clock.h"
#include "kv/core/data_dir.h"
#include "kv/core/dispatch.h"
#include "kv/core/reply.h"
#include "kv/core/routing.h"
#include "kv/core/snapshot.h"
#include "replica.h"
#include "routing.h"

/* --- local replicas ----------------------------------------------------------------------------------------------- */

int fc_kvserver_open_group(fc_kvserver *s, uint32_t number, const uint64_t *initial_members, uint32_t count)
{
    fc_raft_members members = {.len = count};
    if (!raft_host(s) || number >= FC_KV_GROUPS_MAX || count > FC_RAFT_MEMBERS)
        return -EINVAL;
    for (uint32_t i = 0; i < count; i++)
        members.all[i] = (fc_raft_member){initial_members[i], FC_RAFT_VOTER};
    shard *sh = kvs_shard_get_or_create(s, number);
    if (!sh)
        return -ENOMEM;
    if (replica_of(sh)->group)
        return -EEXIST;
    return kvs_replica_open(sh, &members);
}

int fc_kvserver_skip_entry(fc_kvserver *s, fc_kv_entry_id entry)
{
    if (!raft_host(s) || entry.group >= FC_KV_GROUPS_MAX)
        return -EINVAL;
    shard *sh = kvs_shard_get_or_create(s, (uint32_t)entry.group);
    if (!sh)
        return -ENOMEM;
    if (kvs_shard_skips(sh, entry.position, entry.term))
        return 0;
    fc_kv_entry_id *skipped = realloc(sh->skipped, (sh->skipped_count + 1) * sizeof *skipped);
    if (!skipped)
        return -ENOMEM;
    sh->skipped = skipped;
    sh->skipped[sh->skipped_count++] = entry;
    return 0;
}

void fc_kvserver_drop_group(fc_kvserver *s, uint32_t number)
{
    if (!raft_host(s) || number >= FC_KV_GROUPS_MAX)
        return;
    /* The group may have data in the Raft log without being open. Deletion needs a shard object, so create one if
     * necessary. */
    shard *sh = kvs_shard_get_or_create(s, number);
    if (!sh)
        return;
    kvs_snapshot_cancel(sh);
    kvs_replica_drop(sh);
    kvs_data_dir_remove_snapshots(s->disk, number);
    kvs_shard_free(sh);
}

uint32_t fc_kvserver_next_stored_group(const fc_kvserver *s, uint32_t from)
{
    const shard *sh = shard_next(s, from);
    /* The Raft host numbers groups from 1 and the server from 0, so this finds the first server group >= `from`. */
    uint64_t raft_number = raft_host(s) ? fc_raft_host_next_group(raft_host(s), from) : 0;
    uint32_t lowest = FC_KV_GROUPS_MAX;
    if (raft_number && raft_number <= FC_KV_GROUPS_MAX)
        lowest = (uint32_t)raft_number - 1;
    if (sh && sh->number < lowest)
        lowest = sh->number;
    return lowest;
}

/* --- placement ---------------------------------------------------------------------------------------------------- */

static bool is_valid_placement(const fc_kv_placement *p)
{
    bool is_data_group = p->number && p->number < FC_KV_GROUPS_MAX;
    bool has_valid_slots = p->first <= p->last && p->last < FC_CRC16_SLOTS;
    return is_data_group && has_valid_slots && p->replica_count <= FC_KV_REPLICAS_MAX;
}

/* Replaces the routing table, which gives each group's slots and nodes. */
int fc_kvserver_set_placement(fc_kvserver *s, const fc_kv_placement *placements, uint32_t count)
{
    if (!raft_host(s))
        return -EINVAL;
    for (uint32_t i = 0; i < count; i++)
        if (!is_valid_placement(&placements[i]))
            return -EINVAL;
    for (uint32_t i = 0; i < FC_KV_GROUPS_MAX; i++)
        cluster_of(s)->groups[i].replica_count = 0; /* A group without replicas does not exist. */
    memset(cluster_of(s)->group_of, 0, FC_CRC16_SLOTS * sizeof *cluster_of(s)->group_of);
    for (uint32_t i = 0; i < count; i++) {
        const fc_kv_placement *p = &placements[i];
        slot_group *g = &cluster_of(s)->groups[p->number];
        g->first = p->first;
        g->last = p->last;
        g->replica_count = (uint8_t)p->replica_count;
        memcpy(g->replicas, p->replicas, sizeof g->replicas);
        for (uint32_t slot = p->first; slot <= p->last; slot++)
            cluster_of(s)->group_of[slot] = (uint16_t)p->number;
    }
    /* Requests may have been waiting for their slot to be assigned. */
    kvs_clients_release_held(s);
    return 0;
}

int fc_kvserver_set_next_leader(fc_kvserver *s, uint32_t number, uint64_t id)
{
    if (!raft_host(s) || number >= FC_KV_GROUPS_MAX)
        return -EINVAL;
    cluster_of(s)->groups[number].next_leader = id;
    return 0;
}

/* --- membership --------------------------------------------------------------------------------------------------- */

static bool is_open(const shard *sh) { return sh && replica_of(sh)->group; }

/* Sets the bits of the members that are reachable in g->up, and of those that could lead at once in g->ready. */
static void fill_member_status(const shard *sh, fc_kv_group *g)
{
    const server *s = sh->s;
    for (uint32_t i = 0; i < g->members.len; i++) {
        fc_raft_peer peer;
        if (!fc_raft_group_peer_of(replica_of(sh)->group, g->members.all[i].id, &peer))
            continue;
        bool up = peer.since_contact_ms < s->settings.election_ms;
        g->up |= (uint32_t)up << i;
        g->ready |= (uint32_t)(up && peer.is_ready) << i;
    }
}

bool fc_kvserver_next_group(fc_kvserver *s, uint32_t from, fc_kv_group *group)
{
    shard *sh = shard_next(s, from);
    while (sh && !is_open(sh))
        sh = shard_next(s, sh->number + 1);
    if (!sh)
        return false;
    fc_raft_group_status status = fc_raft_group_status_of(replica_of(sh)->group);
    fc_keyspace_stats keys = fc_keyspace_stats_of(sh->keyspace);
    *group = (fc_kv_group){.number = sh->number,
                           .leader = replica_of(sh)->leader,
                           .term = status.raft.term,
                           .members = *fc_raft_group_members(replica_of(sh)->group),
                           .changing = status.changing,
                           .committed = sh->committed,
                           .checksum_index = replica_of(sh)->checksum.index,
                           .checksum = replica_of(sh)->checksum.value,
                           .keys = keys.keys,
                           .bytes = keys.bytes};
    /* Only the leader tracks the progress of the other members. */
    if (status.raft.role == FC_RAFT_LEADER)
        fill_member_status(sh, group);
    return true;
}

int fc_kvserver_change_members(fc_kvserver *s, uint32_t number, const fc_raft_members *members)
{
    shard *sh = number < FC_KV_GROUPS_MAX ? s->shards[number] : NULL;
    return is_open(sh) ? fc_raft_group_change(replica_of(sh)->group, members) : -ENOENT;
}

int fc_kvserver_exclude_member(fc_kvserver *s, uint32_t number, uint64_t id)
{
    shard *sh = number < FC_KV_GROUPS_MAX ? s->shards[number] : NULL;
    return is_open(sh) ? fc_raft_group_exclude(replica_of(sh)->group, id) : -ENOENT;
}

int fc_kvserver_transfer_leadership(fc_kvserver *s, uint32_t number, uint64_t to)
{
    shard *sh = number < FC_KV_GROUPS_MAX ? s->shards[number] : NULL;
    if (!is_open(sh))
        return -ENOENT;
    /* A follower would take its running script for the cause of the change, and fail it (batch.is_suspect). */
    if (sh->forwards && s->scripting == sh)
        return FC_RAFT_EBUSY;
    return fc_raft_group_transfer(replica_of(sh)->group, to);
}

/* --- internal commands -------------------------------------------------------------------------------------------- */

/* Validates a command that the server itself issues through fc_kvserver_call. Returns the error reply, or NULL if the
 * command may run. */
static const char *check_call(client *c, const shard *sh, const fc_command *command, uint32_t argc)
{
    if (!command || !command->run || (command->flags & FC_COMMAND_BLOCKS))
        return "ERR an internal call must be a non-blocking keyspace command";
    const char *error = fc_command_check(command, argc);
    if (error)
        return error;
    exec_mode mode = exec_mode_of(c, sh, command->flags & FC_COMMAND_WRITES, FC_KV_LINEARIZABLE);
    return mode == EXEC_LOCAL || mode == EXEC_VIA_LOG ? NULL : "TRYAGAIN This node does not lead the group";
}

/* Runs a command in group `number` for the server itself. `call` gets the reply, at once if the command is refused. */
void fc_kvserver_call(fc_kvserver *s, uint32_t number, const fc_slice *args, uint32_t argc, fc_kv_call *call)
{
    static const char no_memory[] = "-OOM not enough memory to queue the command\r\n";
    shard *sh = number < FC_KV_GROUPS_MAX ? s->shards[number] : NULL;
    client *c = kvs_client_for_call(s, call);
    if (!c) {
        call->on_reply(call, (fc_slice){no_memory, sizeof no_memory - 1});
        return;
    }
    const fc_command *command = fc_command_find(args[0]);
    const char *reason = sh ? check_call(c, sh, command, argc) : "TRYAGAIN This node has no replica of the group";
    size_t begin = s->out.n;
    if (reason)
        fc_resp_put_error(&s->out, reason, strlen(reason));
    else if (!kvs_enqueue_command(c, sh, command, ITEM_COMMAND, args, argc, FC_KV_FLUSHED))
        PUT_ERROR(&s->out, "TRYAGAIN Too many writes are waiting to be committed");
    if (s->out.n == begin) /* No error was written, so the command is queued and its reply follows later. */
        return;
    kvs_client_deliver(c, begin);
    kvs_client_complete_pending(c, 0); /* Nothing is pending, so this frees the internal client. */
}

fc_slice fc_kvserver_metadata(fc_kvserver *s)
{
    fc_slice value = {NULL, 0};
    fc_slice key = {FC_KV_METADATA_KEY, sizeof FC_KV_METADATA_KEY - 1};
    if (raft_host(s) && s->shards[0]) /* Group 0 stores the metadata. */
        fc_keyspace_get(s->shards[0]->keyspace, /* db */ 0, key, kvs_clock_ms(s), &value);
    return value;
}
