/* What the cluster's management asks for: which groups this node keeps, where all of them are, and who is in them. */
#include <errno.h>
#include <stdlib.h>
#include <string.h>

#include "kv/server/internal.h"

#define READY_ENTRIES 256u /* behind the leader's last: its next moments bring more than that */

/* --- which are here ----------------------------------------------------------------------------------------------- */

int fc_kvserver_open_group(fc_kvserver *s, uint32_t number, const uint64_t *founders, uint32_t count)
{
    fc_raft_members members = {.len = count};
    if (!s->host || number >= FC_KV_GROUPS_MAX || count > FC_RAFT_MEMBERS)
        return -EINVAL;
    for (uint32_t i = 0; i < count; i++)
        members.all[i] = (fc_raft_member){founders[i], FC_RAFT_VOTER};
    shard *sh = s->shards[number] ? s->shards[number] : shard_new(s, number);
    if (!sh)
        return -ENOMEM;
    if (sh->replica.group)
        return -EEXIST;
    return replica_open(sh, &members);
}

int fc_kvserver_skip_entry(fc_kvserver *s, fc_kv_entry_id entry)
{
    if (!s->host || entry.group >= FC_KV_GROUPS_MAX)
        return -EINVAL;
    shard *sh = s->shards[entry.group] ? s->shards[entry.group] : shard_new(s, (uint32_t)entry.group);
    if (sh && shard_skips(sh, entry.position, entry.term))
        return 0;
    fc_kv_entry_id *skipped = sh ? realloc(sh->skipped, (sh->skipped_count + 1) * sizeof *skipped) : NULL;
    if (!skipped)
        return -ENOMEM;
    sh->skipped = skipped;
    sh->skipped[sh->skipped_count++] = entry;
    return 0;
}

void fc_kvserver_drop_group(fc_kvserver *s, uint32_t number)
{
    if (!s->host || number >= FC_KV_GROUPS_MAX)
        return;
    shard *sh = s->shards[number];
    if (!sh && !(sh = shard_new(s, number))) /* the log may know it all the same */
        return;
    copies_abandon(sh);
    replica_drop(sh);
    data_dir_remove_snapshots(s->disk, number);
    shard_free(sh);
}

uint32_t fc_kvserver_next_kept(const fc_kvserver *s, uint32_t from)
{
    const shard *sh = shard_next(s, from);
    uint64_t logged = s->host ? fc_raft_host_next_group(s->host, from) : 0; /* a host's numbers are one higher */
    uint32_t number = logged && logged <= FC_KV_GROUPS_MAX ? (uint32_t)logged - 1 : FC_KV_GROUPS_MAX;
    return sh && sh->number < number ? sh->number : number;
}

/* --- where all are ------------------------------------------------------------------------------------------------ */

int fc_kvserver_place(fc_kvserver *s, const fc_kv_place *places, uint32_t count)
{
    if (!s->host)
        return -EINVAL;
    for (uint32_t i = 0; i < count; i++)
        if (!places[i].number || places[i].number >= FC_KV_GROUPS_MAX || places[i].first > places[i].last ||
            places[i].last >= FC_CRC16_SLOTS || places[i].holders_count > FC_KV_HOLDERS_MAX)
            return -EINVAL;
    for (uint32_t i = 0; i < FC_KV_GROUPS_MAX; i++)
        s->groups[i].holders_count = 0;
    memset(s->group_of, 0, FC_CRC16_SLOTS * sizeof *s->group_of);
    for (uint32_t i = 0; i < count; i++) {
        const fc_kv_place *p = &places[i];
        slot_group *g = &s->groups[p->number];
        g->first = p->first;
        g->last = p->last;
        g->holders_count = (uint8_t)p->holders_count;
        memcpy(g->holders, p->holders, sizeof g->holders);
        for (uint32_t slot = p->first; slot <= p->last; slot++)
            s->group_of[slot] = (uint16_t)p->number;
    }
    clients_release_held(s);
    return 0;
}

/* --- who is in them ----------------------------------------------------------------------------------------------- */

static bool is_open(const shard *sh) { return sh && sh->replica.group; }

static void look_at_members(const shard *sh, uint64_t last, fc_kv_group *g)
{
    const server *s = sh->s;
    for (uint32_t i = 0; i < g->members.len; i++) {
        fc_raft_peer p;
        bool me = g->members.all[i].id == s->settings.id;
        if (!me && !fc_raft_group_peer_of(sh->replica.group, g->members.all[i].id, &p))
            continue;
        if (me || p.silent_ms < s->settings.election_ms)
            g->up |= 1u << i;
        if (me || (!p.needs_snapshot && p.match + READY_ENTRIES >= last && p.silent_ms < s->settings.election_ms))
            g->ready |= 1u << i;
    }
}

bool fc_kvserver_next_group(fc_kvserver *s, uint32_t from, fc_kv_group *group)
{
    shard *sh = shard_next(s, from);
    while (sh && !is_open(sh))
        sh = shard_next(s, sh->number + 1);
    if (!sh)
        return false;
    fc_raft_group_status status = fc_raft_group_status_of(sh->replica.group);
    fc_keyspace_stats keys = fc_keyspace_stats_of(sh->keyspace);
    *group = (fc_kv_group){.number = sh->number,
                           .leader = sh->replica.leader,
                           .term = status.raft.term,
                           .members = *fc_raft_group_members(sh->replica.group),
                           .changing = status.changing,
                           .decided = sh->decided,
                           .checksum_index = sh->checksum.index,
                           .checksum = sh->checksum.value,
                           .keys = keys.keys,
                           .bytes = keys.bytes};
    if (status.raft.role == FC_RAFT_LEADS)
        look_at_members(sh, status.raft.last, group);
    return true;
}

int fc_kvserver_change(fc_kvserver *s, uint32_t number, const fc_raft_members *members)
{
    shard *sh = number < FC_KV_GROUPS_MAX ? s->shards[number] : NULL;
    return is_open(sh) ? fc_raft_group_change(sh->replica.group, members) : -ENOENT;
}

int fc_kvserver_exclude_member(fc_kvserver *s, uint32_t number, uint64_t id)
{
    shard *sh = number < FC_KV_GROUPS_MAX ? s->shards[number] : NULL;
    return is_open(sh) ? fc_raft_group_exclude(sh->replica.group, id) : -ENOENT;
}

int fc_kvserver_transfer(fc_kvserver *s, uint32_t number, uint64_t to)
{
    shard *sh = number < FC_KV_GROUPS_MAX ? s->shards[number] : NULL;
    return is_open(sh) ? fc_raft_group_transfer(sh->replica.group, to) : -ENOENT;
}

/* --- commands in them --------------------------------------------------------------------------------------------- */

/* NULL: it may be carried out. */
static const char *why_no_call(client *c, const shard *sh, const fc_command *command, uint32_t argc)
{
    if (!command || !command->run || (command->flags & FC_COMMAND_BLOCKS))
        return "ERR no such command here";
    const char *wrong = fc_command_check(command, argc);
    if (wrong)
        return wrong;
    source from = source_of(c, sh, command->flags & FC_COMMAND_WRITES, FC_KV_LINEARIZABLE);
    return from == FROM_HERE || from == FROM_LOG ? NULL : "TRYAGAIN This node does not lead the group";
}

void fc_kvserver_call(fc_kvserver *s, uint32_t number, const fc_slice *args, uint32_t argc, fc_kv_call *call)
{
    static const char no_memory[] = "-OOM no memory for this command\r\n";
    shard *sh = number < FC_KV_GROUPS_MAX ? s->shards[number] : NULL;
    client *c = client_for_call(s, call);
    if (!c) {
        call->answered(call, (fc_slice){no_memory, sizeof no_memory - 1});
        return;
    }
    const fc_command *command = fc_command_find(args[0]);
    const char *why = sh ? why_no_call(c, sh, command, argc) : "TRYAGAIN This node has no copy of the group";
    size_t begin = s->out.n;
    if (why)
        fc_resp_put_error(&s->out, why, strlen(why));
    else if (!gather(c, sh, command, ITEM_COMMAND, args, argc, FC_KV_FLUSHED))
        PUT_ERROR(&s->out, "TRYAGAIN Too much waits for the log");
    if (s->out.n == begin) /* it waits in a batch */
        return;
    client_deliver(c, begin);
    client_answered(c, 0);
}

void document_changed(server *s)
{
    if (s->settings.ops)
        s->settings.ops->document(s->settings.owner);
}

fc_slice fc_kvserver_document(fc_kvserver *s)
{
    fc_slice value = {NULL, 0}, key = {FC_KV_DOCUMENT, sizeof FC_KV_DOCUMENT - 1};
    if (s->host && s->shards[0])
        fc_keyspace_get(s->shards[0]->keyspace, key, server_clock(s), &value);
    return value;
}
