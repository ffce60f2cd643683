/* The replication role of this node in the terms of Redis: ROLE, and a section of INFO. */
#include "role.h"
#include "kv/commands/rows.h"
#include "kv/core/reply.h"
#include "kv/topology/cluster/replica.h"
#include "kv/topology/cluster/routing.h"

/* Returns the value to report as the Redis replication offset: the sum of the committed log positions of this node's
 * shards. */
static uint64_t offset_of(const server *s)
{
    uint64_t entries = 0;
    FOR_SHARDS (s, sh)
        entries += sh->committed;
    return entries;
}

/* Redis replication roles. A leader is a master. Any other node is reported as a replica of the node that leads the
 * most groups. */
typedef struct roles {
    const node_view *all, *master;
    uint32_t count, online; /* `online` counts the connected peers that host a replica. */
    bool accepts_writes, is_master;
} roles;

static roles roles_of(server *s)
{
    roles r = {.count = 0};
    r.count = kvs_list_nodes(s, &r.all);
    r.master = r.all;
    const shard *sh = s->settings.replicated ? s->shards[FC_KV_REPLICATED_GROUP] : NULL;
    r.accepts_writes = r.all[0].leader_count || (sh && replica_of(sh)->group && !sh->is_cut_off);
    r.is_master = s->settings.followers_are_masters ? r.accepts_writes : r.all[0].leader_count > 0;
    for (uint32_t i = 1; i < r.count; i++) {
        r.online += r.all[i].up && r.all[i].replica_count;
        if (!r.all[0].leader_count && r.all[i].leader_count > r.master->leader_count)
            r.master = &r.all[i];
    }
    return r;
}

/* Returns whether the settings acknowledge some writes that a failover can lose. */
static bool has_weak_writes(const fc_kv_settings *settings)
{
    bool found = settings->write != FC_KV_FLUSHED;
    for (uint32_t i = 0; i < settings->rules_count; i++)
        found |= settings->rules[i].write > FC_KV_FLUSHED;
    return found;
}

/* Clients take a new replication ID to mean that writes may have been lost. If a failover can lose some, the ID
 * therefore includes the Raft term. In a sharded cluster, a script gets the ID of the group in which it runs. */
static void append_replication_id(server *s, info_buffer *t, const roles *r)
{
    const shard *sh = s->settings.replicated ? s->shards[FC_KV_REPLICATED_GROUP] : s->scripting;
    bool is_replica = sh && replica_of(sh)->group, uses_term = is_replica && has_weak_writes(&s->settings);
    unsigned long long term = uses_term ? fc_raft_group_status_of(replica_of(sh)->group).raft.term : 0;
    if (is_replica && is_sharded(s))
        kvs_info_append(t, "master_replid:%.*s%016llx\r\n", GROUP_ID_DIGITS, kvs_group_replication_id(s, sh->number),
                        term);
    else if (uses_term)
        kvs_info_append(t, "master_replid:%.24s%016llx\r\n", cluster_of(s)->replication_id, term);
    else
        kvs_info_append(t, "master_replid:%s\r\n", is_sharded(s) ? r->master->name : cluster_of(s)->replication_id);
}

void kvs_info_replication(server *s, info_buffer *t)
{
    roles r = roles_of(s);
    unsigned long long offset = offset_of(s);
    if (r.is_master) {
        kvs_info_append(t, "role:master\r\nconnected_slaves:%u\r\n", r.online);
        for (uint32_t i = 1, n = 0; i < r.count; i++)
            if (r.all[i].up && r.all[i].replica_count)
                kvs_info_append(t, "slave%u:ip=%s,port=%u,state=online,offset=%llu,lag=0\r\n", n++, r.all[i].host,
                                r.all[i].port, offset);
    } else {
        kvs_info_append(
            t,
            "role:slave\r\nmaster_host:%s\r\nmaster_port:%u\r\nmaster_link_status:%s\r\nslave_repl_offset:%llu\r\n"
            "master_sync_in_progress:0\r\nslave_read_only:%d\r\nconnected_slaves:0\r\n",
            r.master->is_self ? "" : r.master->host, r.master->is_self ? 0 : r.master->port,
            !r.master->is_self && r.master->up ? "up" : "down", offset, !r.accepts_writes);
    }
    append_replication_id(s, t, &r);
    kvs_info_append(t, "master_repl_offset:%llu\r\n", offset);
}

static void put_replicas(server *s, const roles *r)
{
    fc_resp_out *out = &s->out;
    char digits[FC_RESP_INTEGER_MAX];
    fc_resp_put_aggregate(out, FC_RESP_ARRAY, r->online);
    for (uint32_t i = 1; i < r->count; i++) {
        if (!r->all[i].up || !r->all[i].replica_count)
            continue;
        fc_resp_put_aggregate(out, FC_RESP_ARRAY, 3);
        kvs_reply_text(out, r->all[i].host);
        fc_resp_put_blob(out, digits, fc_resp_format_integer(digits, r->all[i].port));
        fc_resp_put_blob(out, digits, fc_resp_format_integer(digits, (int64_t)offset_of(s)));
    }
}

static void role(client *c, const fc_slice *args, uint32_t argc)
{
    server *s = c->s;
    fc_resp_out *out = &s->out;
    roles r = roles_of(s);
    if (r.is_master) {
        fc_resp_put_aggregate(out, FC_RESP_ARRAY, 3);
        PUT_TEXT(out, "master");
        fc_resp_put_integer(out, (int64_t)offset_of(s));
        put_replicas(s, &r);
        return;
    }
    fc_resp_put_aggregate(out, FC_RESP_ARRAY, 5);
    PUT_TEXT(out, "slave");
    kvs_reply_text(out, r.master->is_self ? "" : r.master->host);
    fc_resp_put_integer(out, r.master->is_self ? 0 : r.master->port);
    kvs_reply_text(out, r.master->is_self ? "connect" : "connected");
    fc_resp_put_integer(out, (int64_t)offset_of(s));
}

static const server_command commands[] = {
    {COMMAND("role", 1, "server", "2.8.12", "Returns the node's replication role.", NOSCRIPT | ANY_STATE | FAST,
             CAT_ADMIN | CAT_DANGEROUS),
     .flags = CMD_BATCHABLE, .run = role},
    {.c = {0}},
};

feature kvs_role_feature = {
    .commands = commands,
};
