/* CLUSTER and related commands. They exist only in sharded mode, because clients such as rueidis try CLUSTER SLOTS to
 * find out whether they must keep the keys of a command in one slot.
 *
 * Every node is shown as a primary without replicas, which serves the slots of the groups that it leads. In Redis
 * Cluster an address has one role, and clients rely on that: once a node is listed as a replica, redis-py leaves it out
 * of SCAN, and valkey-glide sends the commands for that node's slots to its supposed primary. */
#include <stdio.h>
#include <stdlib.h>

#include "kv/commands/rows.h"
#include "kv/core/clock.h"
#include "kv/core/reply.h"
#include "kv/topology/cluster/leaders.h"
#include "kv/topology/cluster/replica.h"
#include "kv/topology/cluster/routing.h"
#include "leaderless_keys.h"
#include "node_lists.h"
#include "slots.h"

#define LAST_SLOT (FC_CRC16_SLOTS - 1)
#define BUS_PORT_OFFSET 10000u /* CLUSTER NODES reports the port at which Redis would have its cluster bus. */
#define NODES_TEXT_MAX (1u << 24)

typedef struct client_polling {
    bool has_asked_for_nodes;
} client_polling;

typedef struct polling_state {
    uint32_t clients; /* The open connections that have sent CLUSTER NODES. */
} polling_state;

extern feature kvs_cluster_command_feature;

static polling_state *state_of(const server *s) { return server_state(s, &kvs_cluster_command_feature); }
static client_polling *client_of(const client *c) { return client_state(c, &kvs_cluster_command_feature); }

static const char *host_of(const node_view *n) { return n->host ? n->host : "127.0.0.1"; }

/* --- topology ----------------------------------------------------------------------------------------------------- */

/* What this node tells clients about the cluster. It is valid until the next call of kvs_list_nodes. */
typedef struct cluster_view {
    const node_view *nodes; /* This node is the first. */
    uint32_t node_count;
    const slot_group *groups;
    const node_view *primaries[FC_KV_GROUPS_MAX]; /* By group; NULL if there is no such group, or no node to name. */
    uint32_t assigned_slots;                      /* Slots that have a primary. */
    uint32_t served_slots;                        /* Slots that have a leader. */
    uint32_t electing_slots;                      /* Slots without a leader whose replicas can elect one. */
    unsigned long long epoch;                     /* It grows with every change of a leader. */
} cluster_view;

static bool has_majority(const server *s, const slot_group *g)
{
    uint32_t up = 0;
    for (uint32_t i = 0; i < g->replica_count; i++)
        up += kvs_is_node_up(s, g->replicas[i]);
    return 2 * up > g->replica_count;
}

static void describe_cluster(server *s, cluster_view *view)
{
    *view = (cluster_view){.groups = cluster_of(s)->groups};
    view->node_count = kvs_list_nodes(s, &view->nodes);
    for (uint32_t number = FIRST_DATA_GROUP; number < FC_KV_GROUPS_MAX; number++) {
        const slot_group *g = &view->groups[number];
        if (!g->replica_count)
            continue;
        group_leader leader = kvs_find_leader(s, number);
        const node_view *primary = kvs_find_node_view(s, view->node_count, kvs_primary_of(s, number));
        if (!primary)
            continue;
        uint32_t slots = g->last - g->first + 1u;
        view->primaries[number] = primary;
        view->assigned_slots += slots;
        if (primary->id == leader.id)
            view->served_slots += slots;
        else if (has_majority(s, g))
            view->electing_slots += slots;
        view->epoch += leader.term;
    }
}

/* Returns the number of groups whose primary is `node`. */
static uint32_t count_ranges(const cluster_view *view, const node_view *node)
{
    uint32_t count = 0;
    for (uint32_t number = FIRST_DATA_GROUP; number < FC_KV_GROUPS_MAX; number++)
        count += view->primaries[number] == node;
    return count;
}

static uint32_t count_failed_slots(const cluster_view *view)
{
    return FC_CRC16_SLOTS - view->served_slots - view->electing_slots;
}

/* --- replies ------------------------------------------------------------------------------------------------------ */

/* Replies to CLUSTER INFO. The cluster is "ok" if every hash slot has a leader or can elect one. An election only
 * delays commands, and "fail" has a price: a connect() of ioredis that meets it never returns. */
static void put_info(server *s)
{
    cluster_view view;
    describe_cluster(s, &view);
    uint32_t primaries = 0;
    for (uint32_t i = 0; i < view.node_count; i++)
        primaries += count_ranges(&view, &view.nodes[i]) > 0;
    uint32_t failed_slots = count_failed_slots(&view);
    char text[512];
    int length =
        snprintf(text, sizeof text,
                 "cluster_state:%s\r\ncluster_slots_assigned:%u\r\ncluster_slots_ok:%u\r\n"
                 "cluster_slots_pfail:%u\r\ncluster_slots_fail:%u\r\ncluster_known_nodes:%u\r\ncluster_size:%u\r\n"
                 "cluster_current_epoch:%llu\r\ncluster_my_epoch:%llu\r\n",
                 failed_slots ? "fail" : "ok", view.assigned_slots, view.served_slots, view.electing_slots,
                 failed_slots, view.node_count, primaries, view.epoch, view.epoch);
    fc_resp_put_verbatim(&s->out, "txt", text, (size_t)length);
}

/* Delays CLUSTER INFO on a node that is starting, whose "fail" may only mean that it has not met its peers yet. */
static bool is_state_unknown(client *c, const fc_slice *args)
{
    if (!is_sharded(c->s) || !kvs_is_starting(c->s) || !arg_is(args[1], "info"))
        return false;
    cluster_view view;
    describe_cluster(c->s, &view);
    return count_failed_slots(&view) > 0;
}

/* Appends a node's line of CLUSTER NODES. */
static void put_node(const cluster_view *view, const node_view *node, fc_grow *to)
{
    const char *self_flag = node->is_self ? "myself," : "";
    const char *failure_flag = node->up ? "" : ",fail";
    const char *link_state = node->up ? "connected" : "disconnected";
    char text[FC_KV_HOST_MAX + 256];
    /* The fields are ID, address, flags, master, the times of the last ping and pong (always 0), epoch and link
     * state. */
    int length = snprintf(text, sizeof text, "%s %s:%u@%u %smaster%s - 0 0 %llu %s", node->name, host_of(node),
                          node->port, node->port + BUS_PORT_OFFSET, self_flag, failure_flag, view->epoch, link_state);
    fc_grow_add(to, text, (size_t)length);
    for (uint32_t number = FIRST_DATA_GROUP; number < FC_KV_GROUPS_MAX; number++) {
        if (view->primaries[number] != node)
            continue;
        length = snprintf(text, sizeof text, " %u-%u", view->groups[number].first, view->groups[number].last);
        fc_grow_add(to, text, (size_t)length);
    }
    fc_grow_add(to, "\n", 1);
}

/* Replies to CLUSTER NODES with a line for each node whose client address is known. */
static void put_nodes(server *s, const cluster_view *view)
{
    fc_grow text;
    fc_grow_init(&text, NODES_TEXT_MAX);
    for (uint32_t i = 0; i < view->node_count; i++)
        if (view->nodes[i].port)
            put_node(view, &view->nodes[i], &text);
    fc_resp_put_verbatim(&s->out, "txt", text.p, text.len);
    free(text.p);
}

/* Replies to CLUSTER SLOTS with an entry for each group. A null host tells the client to use the address that it
 * connected to. */
static void put_slots(server *s, const cluster_view *view)
{
    fc_resp_out *out = &s->out;
    uint32_t count = 0;
    for (uint32_t number = FIRST_DATA_GROUP; number < FC_KV_GROUPS_MAX; number++)
        count += view->primaries[number] != NULL;
    fc_resp_put_aggregate(out, FC_RESP_ARRAY, count);
    for (uint32_t number = FIRST_DATA_GROUP; number < FC_KV_GROUPS_MAX; number++) {
        const node_view *primary = view->primaries[number];
        if (!primary)
            continue;
        /* The entry is [first slot, last slot, [host, port, ID, further metadata]]. */
        fc_resp_put_aggregate(out, FC_RESP_ARRAY, 3);
        fc_resp_put_integer(out, view->groups[number].first);
        fc_resp_put_integer(out, view->groups[number].last);
        fc_resp_put_aggregate(out, FC_RESP_ARRAY, 4);
        if (primary->host)
            kvs_reply_text(out, primary->host);
        else
            fc_resp_put_null(out);
        fc_resp_put_integer(out, primary->port);
        kvs_reply_text(out, primary->name);
        fc_resp_put_aggregate(out, FC_RESP_ARRAY, 0);
    }
}

/* Writes a node's entry of the CLUSTER SHARDS reply. To a client, each node is a shard of its own. */
static void put_shard(fc_resp_out *out, const cluster_view *view, const node_view *node)
{
    fc_resp_put_aggregate(out, FC_RESP_MAP, 2);
    PUT_TEXT(out, "slots");
    fc_resp_put_aggregate(out, FC_RESP_ARRAY, 2 * count_ranges(view, node));
    for (uint32_t number = FIRST_DATA_GROUP; number < FC_KV_GROUPS_MAX; number++)
        if (view->primaries[number] == node) {
            fc_resp_put_integer(out, view->groups[number].first);
            fc_resp_put_integer(out, view->groups[number].last);
        }
    PUT_TEXT(out, "nodes");
    fc_resp_put_aggregate(out, FC_RESP_ARRAY, 1);
    fc_resp_put_aggregate(out, FC_RESP_MAP, 7);
    put_text_field(out, "id", node->name);
    put_integer_field(out, "port", node->port);
    put_text_field(out, "ip", host_of(node));
    put_text_field(out, "endpoint", host_of(node));
    put_text_field(out, "role", "master");
    put_integer_field(out, "replication-offset", 0); /* Clients only compare it among the nodes of one shard. */
    put_text_field(out, "health", node->up ? "online" : "fail");
}

/* A failed node whose groups have found new leaders is no longer a shard, as after a failover in Redis Cluster.
 * go-redis sends SCAN and SCRIPT LOAD to the primary of every shard, whatever its health and its slots. */
static bool is_shard(const cluster_view *view, const node_view *node)
{
    return node->port && (node->up || count_ranges(view, node));
}

static void put_shards(server *s, const cluster_view *view)
{
    uint32_t count = 0;
    for (uint32_t i = 0; i < view->node_count; i++)
        count += is_shard(view, &view->nodes[i]);
    fc_resp_put_aggregate(&s->out, FC_RESP_ARRAY, count);
    for (uint32_t i = 0; i < view->node_count; i++)
        if (is_shard(view, &view->nodes[i]))
            put_shard(&s->out, view, &view->nodes[i]);
}

/* Replies to CLUSTER SLOTS or CLUSTER SHARDS, in the form that `put` writes. A node that is cut off could only name
 * itself, so a client would forget the nodes that still serve. The error makes it ask one of them. Leaderless keys need
 * no other node. */
static void put_routes(client *c, void (*put)(server *s, const cluster_view *view))
{
    cluster_view view;
    describe_cluster(c->s, &view);
    bool is_cut_off = view.assigned_slots && !view.served_slots && !view.electing_slots;
    if (is_cut_off && !kvs_leaderless_store(c->s)) {
        PUT_ERROR(&c->s->out, "CLUSTERDOWN This node cannot reach a majority of any group; ask another node");
        return;
    }
    put(c->s, &view);
    kvs_node_lists_note_sent(c);
}

/* Replies to CLUSTER NODES. Redisson polls it, and cannot follow a redirect to a node that had no slots in the last
 * reply. A group is therefore listed in advance for its next leader, which redirects to the current one meanwhile. */
static void poll_nodes(client *c)
{
    server *s = c->s;
    if (!client_of(c)->has_asked_for_nodes)
        state_of(s)->clients++;
    client_of(c)->has_asked_for_nodes = true;

    cluster_view view;
    describe_cluster(s, &view);
    for (uint32_t number = FIRST_DATA_GROUP; number < FC_KV_GROUPS_MAX; number++) {
        uint64_t id = view.groups[number].next_leader;
        if (!id || !view.primaries[number])
            continue;
        const node_view *next = kvs_find_node_view(s, view.node_count, id);
        /* A leader keeps a group, or the client would leave it out of commands on the whole keyspace. */
        bool is_last_group = count_ranges(&view, view.primaries[number]) == 1;
        if (next && next->up && next->port && !is_last_group)
            view.primaries[number] = next;
    }
    put_nodes(s, &view);
    kvs_node_lists_note_sent(c);
}

static void on_client_close(client *c)
{
    if (client_of(c)->has_asked_for_nodes)
        state_of(c->s)->clients--;
    client_of(c)->has_asked_for_nodes = false;
}

static void add_stats(server *s, fc_kv_stats *stats) { stats->polling_clients = state_of(s)->clients; }

/* Returns the node with this ID, or NULL after replying with an error. */
static const node_view *find_node(server *s, fc_slice id)
{
    const node_view *nodes;
    uint32_t node_count = kvs_list_nodes(s, &nodes);
    for (uint32_t i = 0; i < node_count; i++)
        if (arg_is(id, nodes[i].name))
            return &nodes[i];
    kvs_reply_error(&s->out, "ERR Unknown node %.*s", (int)(id.n < 64 ? id.n : 64), id.p);
    return NULL;
}

static void put_replicas(server *s, fc_slice id)
{
    if (find_node(s, id))
        fc_resp_put_aggregate(&s->out, FC_RESP_ARRAY, 0);
}

/* Replies to CLUSTER COUNT-FAILURE-REPORTS: 1 if node `id` is down, otherwise 0. */
static void count_failure_reports(server *s, fc_slice id)
{
    const node_view *node = find_node(s, id);
    if (node)
        fc_resp_put_integer(&s->out, !node->up);
}

/* Replies to CLUSTER LINKS with an entry for each connected peer. */
static void put_links(server *s)
{
    const node_view *nodes;
    uint32_t node_count = kvs_list_nodes(s, &nodes);
    uint32_t links = 0;
    for (uint32_t i = 0; i < node_count; i++)
        links += fc_kvserver_is_connected(s, nodes[i].id);
    fc_resp_put_aggregate(&s->out, FC_RESP_ARRAY, links);
    for (uint32_t i = 0; i < node_count; i++)
        if (fc_kvserver_is_connected(s, nodes[i].id)) {
            fc_resp_put_aggregate(&s->out, FC_RESP_MAP, 2);
            put_text_field(&s->out, "direction", "to");
            put_text_field(&s->out, "node", nodes[i].name);
        }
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
    else if (arg_is(args[1], "myid") || arg_is(args[1], "myshardid")) /* Each node is shown as a shard. */
        kvs_reply_text(&s->out, s->node);
    else if (arg_is(args[1], "nodes"))
        poll_nodes(c);
    else if (arg_is(args[1], "slots"))
        put_routes(c, put_slots);
    else if (arg_is(args[1], "shards"))
        put_routes(c, put_shards);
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
     .run = cluster, .must_wait = is_state_unknown, .refusal = refuse_unless_sharded,
     .c.subcommands = cluster_subcommands},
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
    .server_bytes = sizeof(polling_state),
    .client_bytes = sizeof(client_polling),
    .commands = commands,
    .add_stats = add_stats,
    .client_close = on_client_close,
};
