/* The replication role of this node in the terms of Redis: ROLE, and a section of INFO. */
#include "role.h"
#include "kv/commands/rows.h"
#include "kv/core/reply.h"
#include "kv/topology/cluster/replica.h"

/* Returns the value to report as the Redis replication offset: the sum of the committed log positions of this node's
 * shards. */
static uint64_t offset_of(const server *s)
{
    uint64_t entries = 0;
    FOR_SHARDS (s, sh)
        entries += sh->committed;
    return entries;
}

/* Redis replication roles. In replicated mode the leader is the master, and the other nodes are its replicas. A sharded
 * node is a master without replicas, as CLUSTER NODES shows it. */
typedef struct roles {
    const node_view *nodes; /* This node is the first. */
    uint32_t count;
    uint32_t online;         /* The number of connected peers that host a replica. */
    const node_view *master; /* This node, if it leads or knows of no node that does. */
    bool accepts_writes;
    bool is_master;
} roles;

static bool is_online_replica(const node_view *node) { return node->up && node->replica_count; }

static roles roles_of(server *s)
{
    roles r = {0};
    r.count = kvs_list_nodes(s, &r.nodes);
    if (is_sharded(s))
        return (roles){.nodes = r.nodes, .count = 1, .master = r.nodes, .accepts_writes = true, .is_master = true};
    const node_view *self = &r.nodes[0];
    const shard *sh = s->settings.replicated ? s->shards[FC_KV_REPLICATED_GROUP] : NULL;
    bool leads = self->leader_count > 0;
    bool can_forward = sh && replica_of(sh)->group && !sh->is_cut_off;
    r.accepts_writes = leads || can_forward;
    r.is_master = s->settings.followers_are_masters ? r.accepts_writes : leads;
    r.master = self;
    for (uint32_t i = 1; i < r.count; i++) {
        const node_view *node = &r.nodes[i];
        r.online += is_online_replica(node);
        if (!leads && node->leader_count > r.master->leader_count)
            r.master = node;
    }
    return r;
}

/* Returns whether the settings acknowledge some writes that a failover can lose. */
static bool has_weak_writes(const fc_kv_settings *settings)
{
    bool found = settings->write != FC_KV_FLUSHED;
    for (uint32_t i = 0; i < settings->rules_count; i++)
        found |= settings->rules[i].write > FC_KV_FLUSHED; /* Higher levels are weaker. */
    return found;
}

/* Appends master_replid, which has 40 hex digits. Clients take a new ID to mean that writes may have been lost. If a
 * failover can lose writes, the last 16 digits are therefore the Raft term, which changes with each leader. */
static void append_replication_id(server *s, info_buffer *info, const roles *r)
{
    /* In a sharded cluster, only INFO inside a script refers to one group: the one in which that script runs. */
    const shard *sh = s->settings.replicated ? s->shards[FC_KV_REPLICATED_GROUP] : s->scripting;
    bool has_group = sh && replica_of(sh)->group;
    bool uses_term = has_group && has_weak_writes(&s->settings);
    unsigned long long term = uses_term ? fc_raft_group_status_of(replica_of(sh)->group).raft.term : 0;
    if (has_group && is_sharded(s))
        kvs_info_append(info, "master_replid:%.*s%016llx\r\n", GROUP_ID_DIGITS, kvs_group_replication_id(s, sh->number),
                        term);
    else if (uses_term)
        kvs_info_append(info, "master_replid:%.24s%016llx\r\n", cluster_of(s)->replication_id, term);
    else
        kvs_info_append(info, "master_replid:%s\r\n", is_sharded(s) ? r->master->name : cluster_of(s)->replication_id);
}

static void append_master_role(info_buffer *info, const roles *r, unsigned long long offset)
{
    kvs_info_append(info, "role:master\r\nconnected_slaves:%u\r\n", r->online);
    uint32_t listed = 0;
    for (uint32_t i = 1; i < r->count; i++) { /* Node 0 is this node. */
        const node_view *node = &r->nodes[i];
        if (!is_online_replica(node))
            continue;
        kvs_info_append(info, "slave%u:ip=%s,port=%u,state=online,offset=%llu,lag=0\r\n", listed, node->host,
                        node->port, offset);
        listed++;
    }
}

static void append_replica_role(info_buffer *info, const roles *r, unsigned long long offset)
{
    bool has_master = !r->master->is_self; /* roles_of falls back to this node if it knows no leader. */
    const char *host = has_master ? r->master->host : "";
    unsigned port = has_master ? r->master->port : 0;
    const char *link_status = has_master && r->master->up ? "up" : "down";
    kvs_info_append(
        info,
        "role:slave\r\nmaster_host:%s\r\nmaster_port:%u\r\nmaster_link_status:%s\r\nslave_repl_offset:%llu\r\n"
        "master_sync_in_progress:0\r\nslave_read_only:%d\r\nconnected_slaves:0\r\n",
        host, port, link_status, offset, !r->accepts_writes);
}

void kvs_info_replication(server *s, info_buffer *info)
{
    roles r = roles_of(s);
    unsigned long long offset = offset_of(s);
    if (r.is_master)
        append_master_role(info, &r, offset);
    else
        append_replica_role(info, &r, offset);
    append_replication_id(s, info, &r);
    kvs_info_append(info, "master_repl_offset:%llu\r\n", offset);
}

/* Writes the host, port and offset of each online replica for ROLE. All of them are given this node's own offset. */
static void put_replicas(server *s, const roles *r)
{
    fc_resp_out *out = &s->out;
    char digits[FC_RESP_INTEGER_MAX];
    fc_resp_put_aggregate(out, FC_RESP_ARRAY, r->online);
    for (uint32_t i = 1; i < r->count; i++) { /* Node 0 is this node. */
        if (!is_online_replica(&r->nodes[i]))
            continue;
        fc_resp_put_aggregate(out, FC_RESP_ARRAY, 3);
        kvs_reply_text(out, r->nodes[i].host);
        fc_resp_put_blob(out, digits, fc_resp_format_integer(digits, r->nodes[i].port));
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
    bool has_master = !r.master->is_self; /* roles_of falls back to this node if it knows no leader. */
    kvs_reply_text(out, has_master ? r.master->host : "");
    fc_resp_put_integer(out, has_master ? r.master->port : 0);
    kvs_reply_text(out, has_master ? "connected" : "connect");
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
