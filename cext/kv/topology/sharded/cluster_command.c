/* CLUSTER and related commands. They exist only in sharded mode, because clients such as rueidis try CLUSTER SLOTS to
 * find out whether they must keep the keys of a command in one slot. */
#include <stdio.h>
#include <stdlib.h>

#include "kv/commands/rows.h"
#include "kv/core/clock.h"
#include "kv/core/reply.h"
#include "kv/topology/cluster/replica.h"
#include "kv/topology/cluster/routing.h"
#include "slots.h"

#define LAST_SLOT (FC_CRC16_SLOTS - 1)
#define BUS_PORT_OFFSET 10000u /* CLUSTER NODES reports the port at which Redis would have its cluster bus. */
#define NODES_TEXT_MAX (1u << 24)

static const char *host_of(const node_view *n) { return n->host ? n->host : "127.0.0.1"; }

/* --- topology ----------------------------------------------------------------------------------------------------- */

/* A group as it is reported to clients: the leader first, then the other replicas. */
typedef struct group_view {
    uint32_t number;
    uint32_t first, last; /* Inclusive range of hash slots. */
    const node_view *nodes[FC_KV_REPLICAS_MAX + 1];
    uint32_t count;
    /* Whether nodes[0] is the leader. If not, it is a follower, which redirects clients once a leader is elected. */
    bool has_leader;
} group_view;

/* Adds a node, unless it is already listed or has not announced its client address yet. */
static void add_node(group_view *g, const node_view *node)
{
    for (uint32_t i = 0; i < g->count; i++)
        if (g->nodes[i] == node)
            return;
    if (node && node->port)
        g->nodes[g->count++] = node;
}

/* Fills *g with the slot range and nodes of Raft group `number`. Returns false if the group does not exist or none of
 * its nodes has a known address. `node_count` is the last result of kvs_list_nodes. */
static bool describe_group(server *s, uint32_t node_count, uint32_t number, group_view *g)
{
    *g = (group_view){.number = number};
    const slot_group *placement = &cluster_of(s)->groups[number];
    if (!placement->replica_count)
        return false;
    g->first = placement->first;
    g->last = placement->last;
    /* The leader comes first. add_node skips it when it appears again among the replicas. */
    add_node(g, kvs_find_node_view(s, node_count, kvs_leader_of(s, number)));
    g->has_leader = g->count > 0;
    for (uint32_t i = 0; i < placement->replica_count; i++)
        add_node(g, kvs_find_node_view(s, node_count, placement->replicas[i]));
    return g->count > 0;
}

/* Returns the highest known Raft term, which is reported as the cluster epoch. */
static uint64_t epoch_of(const server *s)
{
    uint64_t epoch = 1;
    for (uint32_t i = FIRST_DATA_GROUP; i < FC_KV_GROUPS_MAX; i++)
        if (cluster_of(s)->groups[i].term > epoch)
            epoch = cluster_of(s)->groups[i].term;
    FOR_SHARDS (s, sh) {
        uint64_t term = replica_of(sh)->group ? fc_raft_group_status_of(replica_of(sh)->group).raft.term : 0;
        if (term > epoch)
            epoch = term;
    }
    return epoch;
}

/* --- replies ------------------------------------------------------------------------------------------------------ */

/* Replies to CLUSTER INFO. The cluster is "ok" if every hash slot belongs to a group with a known leader. */
static void put_info(server *s)
{
    const node_view *nodes;
    uint32_t node_count = kvs_list_nodes(s, &nodes);
    uint32_t served_slots = 0;
    uint32_t assigned_slots = 0;
    uint32_t masters = 0;
    group_view g;
    for (uint32_t number = FIRST_DATA_GROUP; number < FC_KV_GROUPS_MAX; number++)
        if (describe_group(s, node_count, number, &g)) {
            assigned_slots += g.last - g.first + 1;
            served_slots += g.has_leader ? g.last - g.first + 1 : 0;
        }
    for (uint32_t i = 0; i < node_count; i++)
        masters += nodes[i].leader_count > 0;
    unsigned long long epoch = epoch_of(s);
    char text[512];
    int length =
        snprintf(text, sizeof text,
                 "cluster_state:%s\r\ncluster_slots_assigned:%u\r\ncluster_slots_ok:%u\r\n"
                 "cluster_slots_pfail:0\r\ncluster_slots_fail:%u\r\ncluster_known_nodes:%u\r\ncluster_size:%u\r\n"
                 "cluster_current_epoch:%llu\r\ncluster_my_epoch:%llu\r\n",
                 served_slots == FC_CRC16_SLOTS ? "ok" : "fail", assigned_slots, served_slots,
                 FC_CRC16_SLOTS - served_slots, node_count, masters, epoch, epoch);
    fc_resp_put_verbatim(&s->out, "txt", text, (size_t)length);
}

/* Returns the node that CLUSTER NODES reports as the master of `node`: the leader of the first Raft group that `node`
 * replicates. Returns NULL if `node` leads a group itself, or there is no such leader. */
static const node_view *master_of(server *s, uint32_t node_count, const node_view *node)
{
    if (node->leader_count)
        return NULL;
    for (uint32_t number = FIRST_DATA_GROUP; number < FC_KV_GROUPS_MAX; number++) {
        group_view g;
        if (!describe_group(s, node_count, number, &g) || !g.has_leader)
            continue;
        for (uint32_t i = 1; i < g.count; i++) /* Node 0 is the leader. */
            if (g.nodes[i] == node)
                return g.nodes[0];
    }
    return NULL;
}

/* Appends the slot range of each group that a node leads. */
static void put_led_slots(server *s, uint32_t node_count, const node_view *node, fc_grow *to)
{
    for (uint32_t number = FIRST_DATA_GROUP; number < FC_KV_GROUPS_MAX; number++) {
        group_view g;
        /* A group's leader is the first of its nodes. */
        if (!describe_group(s, node_count, number, &g) || !g.has_leader || g.nodes[0] != node)
            continue;
        char range[32];
        int length = snprintf(range, sizeof range, " %u-%u", g.first, g.last);
        fc_grow_add(to, range, (size_t)length);
    }
}

/* Appends a node's line of CLUSTER NODES. */
static void put_node(server *s, uint32_t node_count, const node_view *node, fc_grow *to)
{
    const node_view *master = master_of(s, node_count, node);
    const char *self_flag = node->is_self ? "myself," : "";
    const char *role_flag = master ? "slave" : "master";
    const char *failure_flag = node->up ? "" : ",fail?";
    const char *master_name = master ? master->name : "-";
    const char *link_state = node->up ? "connected" : "disconnected";
    char text[FC_KV_HOST_MAX + 256];
    /* The fields are ID, address, flags, master, the times of the last ping and pong (always 0), epoch and link
     * state. */
    int length = snprintf(text, sizeof text, "%s %s:%u@%u %s%s%s %s 0 0 %llu %s", node->name, host_of(node), node->port,
                          node->port + BUS_PORT_OFFSET, self_flag, role_flag, failure_flag, master_name,
                          (unsigned long long)epoch_of(s), link_state);
    fc_grow_add(to, text, (size_t)length);
    if (node->leader_count)
        put_led_slots(s, node_count, node, to);
    fc_grow_add(to, "\n", 1);
}

/* Replies to CLUSTER NODES with a line for each node whose client address is known. */
static void put_nodes(server *s)
{
    const node_view *nodes;
    uint32_t node_count = kvs_list_nodes(s, &nodes);
    fc_grow text;
    fc_grow_init(&text, NODES_TEXT_MAX);
    for (uint32_t i = 0; i < node_count; i++)
        if (nodes[i].port)
            put_node(s, node_count, &nodes[i], &text);
    fc_resp_put_verbatim(&s->out, "txt", text.p, text.len);
    free(text.p);
}

/* Returns the node with this ID, or NULL after replying with an error. */
static const node_view *find_node(server *s, const node_view *nodes, uint32_t node_count, fc_slice id)
{
    for (uint32_t i = 0; i < node_count; i++)
        if (arg_is(id, nodes[i].name))
            return &nodes[i];
    kvs_reply_error(&s->out, "ERR Unknown node %.*s", (int)(id.n < 64 ? id.n : 64), id.p);
    return NULL;
}

/* Replies to CLUSTER REPLICAS with the CLUSTER NODES line of each node whose master is node `id`. */
static void put_replicas(server *s, fc_slice id)
{
    const node_view *nodes;
    const node_view *replicas[PEERS_MAX + 1];
    uint32_t node_count = kvs_list_nodes(s, &nodes);
    uint32_t found = 0;
    const node_view *master = find_node(s, nodes, node_count, id);
    if (!master)
        return;
    if (master_of(s, node_count, master)) {
        PUT_ERROR(&s->out, "ERR The specified node is not a master");
        return;
    }
    for (uint32_t i = 0; i < node_count; i++)
        if (master_of(s, node_count, &nodes[i]) == master)
            replicas[found++] = &nodes[i];
    fc_resp_put_aggregate(&s->out, FC_RESP_ARRAY, found);
    for (uint32_t i = 0; i < found; i++) {
        fc_grow line = {.max = NODES_TEXT_MAX};
        put_node(s, node_count, replicas[i], &line);
        size_t length = line.len ? line.len - 1 : 0; /* This omits the newline. */
        fc_resp_put_blob(&s->out, line.p, length);
        free(line.p);
    }
}

/* Replies to CLUSTER COUNT-FAILURE-REPORTS: 1 if this node cannot reach node `id`, otherwise 0. */
static void count_failure_reports(server *s, fc_slice id)
{
    const node_view *nodes;
    uint32_t node_count = kvs_list_nodes(s, &nodes);
    const node_view *node = find_node(s, nodes, node_count, id);
    if (node)
        fc_resp_put_integer(&s->out, !node->up);
}

/* Replies to CLUSTER LINKS with an entry for each connected peer. Element 0 of the node list is this node. */
static void put_links(server *s)
{
    const node_view *nodes;
    uint32_t node_count = kvs_list_nodes(s, &nodes);
    uint32_t links = 0;
    for (uint32_t i = 1; i < node_count; i++)
        links += nodes[i].up;
    fc_resp_put_aggregate(&s->out, FC_RESP_ARRAY, links);
    for (uint32_t i = 1; i < node_count; i++)
        if (nodes[i].up) {
            fc_resp_put_aggregate(&s->out, FC_RESP_MAP, 2);
            put_text_field(&s->out, "direction", "to");
            put_text_field(&s->out, "node", nodes[i].name);
        }
}

/* Returns whether CLUSTER SLOTS lists node `i` of a group. A follower is omitted if it leads another group, because
 * redis-py would then treat it only as a replica and skip its keys in SCAN. */
static bool is_listed(const group_view *g, uint32_t i) { return i == 0 || !g->nodes[i]->leader_count; }

/* Writes one entry of the CLUSTER SLOTS reply. A null host tells the client to use the address that it connected to. */
static void put_slot_range(server *s, const group_view *g)
{
    fc_resp_out *out = &s->out;
    uint32_t count = 0;
    for (uint32_t i = 0; i < g->count; i++)
        count += is_listed(g, i);
    /* The entry is [first slot, last slot, node...], and each node is [host, port, ID, further metadata]. */
    fc_resp_put_aggregate(out, FC_RESP_ARRAY, 2 + count);
    fc_resp_put_integer(out, g->first);
    fc_resp_put_integer(out, g->last);
    for (uint32_t i = 0; i < g->count; i++) {
        if (!is_listed(g, i))
            continue;
        fc_resp_put_aggregate(out, FC_RESP_ARRAY, 4);
        if (g->nodes[i]->host)
            kvs_reply_text(out, g->nodes[i]->host);
        else
            fc_resp_put_null(out);
        fc_resp_put_integer(out, g->nodes[i]->port);
        kvs_reply_text(out, g->nodes[i]->name);
        fc_resp_put_aggregate(out, FC_RESP_ARRAY, 0);
    }
}

static void put_shard_node(fc_resp_out *out, const node_view *node, bool is_leader, uint64_t offset)
{
    fc_resp_put_aggregate(out, FC_RESP_MAP, 7);
    put_text_field(out, "id", node->name);
    put_integer_field(out, "port", node->port);
    put_text_field(out, "ip", host_of(node));
    put_text_field(out, "endpoint", host_of(node));
    put_text_field(out, "role", is_leader ? "master" : "replica");
    put_integer_field(out, "replication-offset", (int64_t)offset);
    put_text_field(out, "health", node->up ? "online" : "fail");
}

/* Returns the log index that a member has reached, as far as this node knows. */
static uint64_t replication_offset(const server *s, uint32_t number, const node_view *node)
{
    const shard *sh = s->shards[number];
    if (!sh)
        return 0;
    fc_raft_group *group = replica_of(sh)->group;
    fc_raft_peer peer;
    if (node->is_self || !group || !fc_raft_group_peer_of(group, node->id, &peer))
        return sh->committed;
    return peer.match_index < sh->committed ? peer.match_index : sh->committed;
}

/* Writes one entry of the CLUSTER SHARDS reply. */
static void put_shard(server *s, const group_view *g)
{
    fc_resp_out *out = &s->out;
    fc_resp_put_aggregate(out, FC_RESP_MAP, 2);
    PUT_TEXT(out, "slots");
    fc_resp_put_aggregate(out, FC_RESP_ARRAY, 2);
    fc_resp_put_integer(out, g->first);
    fc_resp_put_integer(out, g->last);
    PUT_TEXT(out, "nodes");
    fc_resp_put_aggregate(out, FC_RESP_ARRAY, g->count);
    for (uint32_t i = 0; i < g->count; i++)
        put_shard_node(out, g->nodes[i], /* is_leader */ i == 0 && g->has_leader,
                       replication_offset(s, g->number, g->nodes[i]));
}

/* Replies with an array that has one element per Raft group, each written by `put_group`. */
static void put_groups(server *s, void (*put_group)(server *s, const group_view *g))
{
    const node_view *nodes;
    uint32_t node_count = kvs_list_nodes(s, &nodes);
    uint32_t groups = 0;
    group_view g;
    for (uint32_t number = FIRST_DATA_GROUP; number < FC_KV_GROUPS_MAX; number++)
        groups += describe_group(s, node_count, number, &g);
    fc_resp_put_aggregate(&s->out, FC_RESP_ARRAY, groups);
    for (uint32_t number = FIRST_DATA_GROUP; number < FC_KV_GROUPS_MAX; number++)
        if (describe_group(s, node_count, number, &g))
            put_group(s, &g);
}

/* --- keys of a slot ----------------------------------------------------------------------------------------------- */

typedef struct slot_keys {
    uint32_t slot;
    uint64_t limit, found;
    fc_resp_out *out; /* NULL to only count the keys. */
} slot_keys;

/* Counts a key, and lists it if requested, if it is in the slot. Returns whether the scan should continue. */
static bool visit_key(void *ctx, fc_slice key)
{
    slot_keys *search = ctx;
    if (fc_crc16_slot(key.p, key.n) != search->slot)
        return true;
    if (search->out)
        fc_resp_put_blob(search->out, key.p, key.n);
    search->found++;
    return search->found < search->limit;
}

/* Counts or lists the keys of one hash slot. This scans the whole shard, because keys are not indexed by slot. */
static void scan_slot(server *s, slot_keys *search)
{
    shard *sh = kvs_shard_of_slot(s, search->slot);
    if (sh && search->limit)
        fc_keyspace_each_key(sh->keyspace, 0, kvs_clock_ms(s), visit_key, search);
}

static bool read_number(server *s, fc_slice text, int64_t *number)
{
    if (arg_number(text, number))
        return true;
    PUT_ERROR(&s->out, "ERR value is not an integer or out of range");
    return false;
}

static void count_keys_in_slot(server *s, fc_slice slot)
{
    int64_t number;
    if (!read_number(s, slot, &number))
        return;
    if (number < 0 || number > LAST_SLOT) {
        PUT_ERROR(&s->out, "ERR Invalid slot");
        return;
    }
    slot_keys search = {.slot = (uint32_t)number, .limit = UINT64_MAX};
    scan_slot(s, &search);
    fc_resp_put_integer(&s->out, (int64_t)search.found);
}

/* Replies to CLUSTER GETKEYSINSLOT. The keys are collected in a separate buffer, because their number comes first. */
static void put_keys_in_slot(server *s, fc_slice slot, fc_slice limit)
{
    int64_t slot_number, max_keys;
    if (!read_number(s, slot, &slot_number) || !read_number(s, limit, &max_keys))
        return;
    if (slot_number < 0 || slot_number > LAST_SLOT || max_keys < 0) {
        PUT_ERROR(&s->out, "ERR Invalid slot or number of keys");
        return;
    }
    fc_resp_out keys = fc_resp_out_growing(s->settings.output_bytes, s->out.protocol);
    slot_keys search = {.slot = (uint32_t)slot_number, .limit = (uint64_t)max_keys, .out = &keys};
    scan_slot(s, &search);
    fc_resp_put_aggregate(&s->out, FC_RESP_ARRAY, search.found);
    fc_resp_put_raw(&s->out, keys.p, keys.n);
    s->out.failed |= keys.failed;
    fc_resp_out_free(&keys);
}

/* Runs a subcommand of CLUSTER. Those that would change the topology of a Redis Cluster are declared, but refused. */
static void cluster(client *c, const fc_slice *args, uint32_t argc)
{
    server *s = c->s;
    if (arg_is(args[1], "info"))
        put_info(s);
    else if (arg_is(args[1], "myid") || arg_is(args[1], "myshardid")) /* Sharded nodes host different sets of groups. */
        kvs_reply_text(&s->out, s->node);
    else if (arg_is(args[1], "nodes"))
        put_nodes(s);
    else if (arg_is(args[1], "slots"))
        put_groups(s, put_slot_range);
    else if (arg_is(args[1], "shards"))
        put_groups(s, put_shard);
    else if (arg_is(args[1], "keyslot"))
        fc_resp_put_integer(&s->out, fc_crc16_slot(args[2].p, args[2].n));
    else if (arg_is(args[1], "countkeysinslot"))
        count_keys_in_slot(s, args[2]);
    else if (arg_is(args[1], "getkeysinslot"))
        put_keys_in_slot(s, args[2], args[3]);
    else if (arg_is(args[1], "replicas") || arg_is(args[1], "slaves"))
        put_replicas(s, args[2]);
    else if (arg_is(args[1], "count-failure-reports"))
        count_failure_reports(s, args[2]);
    else if (arg_is(args[1], "links"))
        put_links(s);
    else if (arg_is(args[1], "saveconfig")) /* Every change of the cluster is saved when it is made. */
        PUT_OK(&s->out);
    else
        PUT_ERROR(&s->out,
                  "ERR The cluster assigns slots, replicas and leaders automatically. Add a node with the `join` "
                  "setting, and remove one with `fastcore kv remove`");
}

/* Implements READONLY and READWRITE. */
static void set_readonly(client *c, const fc_slice *args, uint32_t argc)
{
    c->readonly = arg_is(args[0], "readonly");
    PUT_OK(&c->s->out);
}

/* ASKING does nothing, because a slot is never partly migrated. */
static void asking(client *c, const fc_slice *args, uint32_t argc) { PUT_OK(&c->s->out); }

static const fc_command cluster_subcommands[] = {
    {SUBCOMMAND("cluster|addslots", -3, NULL, ADMIN | STALE | FC_COMMAND_NO_ASYNC_LOADING, 0)},
    {SUBCOMMAND("cluster|addslotsrange", -4, NULL, ADMIN | STALE | FC_COMMAND_NO_ASYNC_LOADING, 0)},
    {SUBCOMMAND("cluster|bumpepoch", 2, NULL, ADMIN | STALE | FC_COMMAND_NO_ASYNC_LOADING, 0), .tips = VARIES},
    {SUBCOMMAND("cluster|count-failure-reports", 3, "node-id", ADMIN | STALE, 0), .tips = VARIES},
    {SUBCOMMAND("cluster|countkeysinslot", 3, "slot", STALE, 0)},
    {SUBCOMMAND("cluster|delslots", -3, NULL, ADMIN | STALE | FC_COMMAND_NO_ASYNC_LOADING, 0)},
    {SUBCOMMAND("cluster|delslotsrange", -4, NULL, ADMIN | STALE | FC_COMMAND_NO_ASYNC_LOADING, 0)},
    {SUBCOMMAND("cluster|failover", -2, NULL, ADMIN | STALE | FC_COMMAND_NO_ASYNC_LOADING, 0)},
    {SUBCOMMAND("cluster|flushslots", 2, NULL, ADMIN | STALE | FC_COMMAND_NO_ASYNC_LOADING, 0)},
    {SUBCOMMAND("cluster|forget", 3, NULL, ADMIN | STALE | FC_COMMAND_NO_ASYNC_LOADING, 0)},
    {SUBCOMMAND("cluster|getkeysinslot", 4, "slot count", STALE, 0), .tips = VARIES},
    {SUBCOMMAND("cluster|help", 2, "", ANY_STATE, 0)},
    {SUBCOMMAND("cluster|info", 2, "", STALE, 0), .tips = VARIES},
    {SUBCOMMAND("cluster|keyslot", 3, "key", STALE, 0)},
    {SUBCOMMAND("cluster|links", 2, "", STALE, 0), .tips = VARIES},
    {SUBCOMMAND("cluster|meet", -4, NULL, ADMIN | STALE | FC_COMMAND_NO_ASYNC_LOADING, 0)},
    {SUBCOMMAND("cluster|myid", 2, "", STALE, 0)},
    {SUBCOMMAND("cluster|myshardid", 2, "", STALE, 0), .tips = VARIES},
    {SUBCOMMAND("cluster|nodes", 2, "", STALE, 0), .tips = VARIES},
    {SUBCOMMAND("cluster|replicas", 3, "node-id", ADMIN | STALE, 0), .tips = VARIES},
    {SUBCOMMAND("cluster|replicate", 3, NULL, ADMIN | STALE | FC_COMMAND_NO_ASYNC_LOADING, 0)},
    {SUBCOMMAND("cluster|reset", -2, NULL, ADMIN | NOSCRIPT | STALE, 0)},
    {SUBCOMMAND("cluster|saveconfig", 2, "", ADMIN | STALE | FC_COMMAND_NO_ASYNC_LOADING, 0)},
    {SUBCOMMAND("cluster|set-config-epoch", 3, NULL, ADMIN | STALE | FC_COMMAND_NO_ASYNC_LOADING, 0)},
    {SUBCOMMAND("cluster|setslot", -4, NULL, ADMIN | STALE | FC_COMMAND_NO_ASYNC_LOADING, 0)},
    {SUBCOMMAND("cluster|shards", 2, "", STALE, 0), .tips = VARIES},
    {SUBCOMMAND("cluster|slaves", 3, "node-id", ADMIN | STALE, 0), .tips = VARIES},
    {SUBCOMMAND("cluster|slots", 2, "", STALE, 0), .tips = VARIES},
    {0},
};

/* The other modes reply like a Redis without cluster support. */
static const char *refuse_unless_sharded(const server *s)
{
    return is_sharded(s) ? NULL : "ERR This instance has cluster support disabled";
}

static const server_command commands[] = {
    {COMMAND("cluster", -2, "cluster", "3.0.0", "Returns information about cluster nodes and hash slots.", 0, 0),
     .run = cluster, .refusal = refuse_unless_sharded, .c.subcommands = cluster_subcommands},
    {COMMAND("readonly", 1, "cluster", "3.0.0", "Allows reads from replicas.", ANY_STATE | FAST, CAT_CONNECTION),
     .run = set_readonly, .refusal = refuse_unless_sharded},
    {COMMAND("readwrite", 1, "cluster", "3.0.0", "Disables the reads from replicas that READONLY allowed.",
             ANY_STATE | FAST, CAT_CONNECTION),
     .run = set_readonly, .refusal = refuse_unless_sharded},
    {COMMAND("asking", 1, "cluster", "3.0.0", "Has no effect. Accepted for compatibility with Redis Cluster clients.",
             FAST, CAT_CONNECTION),
     .run = asking, .refusal = refuse_unless_sharded},
    {.c = {0}},
};

feature kvs_cluster_command_feature = {
    .commands = commands,
};
