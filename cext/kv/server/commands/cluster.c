/* CLUSTER: who has the slots. Clients of a cluster can be pointed at a node that stands alone, too: it has all. */
#include <stdio.h>
#include <stdlib.h>
#include <string.h>

#include "kv/server/internal.h"

#define LAST_SLOT (FC_CRC16_SLOTS - 1)

static void put_pair(fc_resp_out *out, const char *name, int64_t value)
{
    answer_text(out, name);
    fc_resp_put_integer(out, value);
}

static const char *host_of(const node_view *n) { return n->host ? n->host : "127.0.0.1"; }

/* --- who has what ------------------------------------------------------------------------------------------------- */

/* What clients are told of a group: the one who leads, then the others that keep it. */
typedef struct shown {
    uint32_t first, last; /* slots */
    const node_view *nodes[FC_KV_HOLDERS_MAX + 1];
    uint32_t count;
    bool led; /* else nodes[0] is one who will know when somebody leads */
} shown;

static const node_view *find(const node_view *all, uint32_t count, uint64_t id)
{
    for (uint32_t i = 0; i < count; i++)
        if (all[i].id == id)
            return &all[i];
    return NULL;
}

/* Nodes that have not said yet where clients go would send these astray. */
static void show_node(shown *g, const node_view *n)
{
    for (uint32_t i = 0; i < g->count; i++)
        if (g->nodes[i] == n)
            return;
    if (n && n->port)
        g->nodes[g->count++] = n;
}

/* False: there is no such group. */
static bool show(server *s, const node_view *all, uint32_t count, uint32_t number, shown *g)
{
    *g = (shown){0};
    if (!s->host) {
        g->last = LAST_SLOT;
        show_node(g, all);
        g->led = true;
        return number == 1;
    }
    const slot_group *at = &s->groups[number];
    if (!at->holders_count)
        return false;
    g->first = at->first;
    g->last = at->last;
    show_node(g, find(all, count, leader_of(s, number)));
    g->led = g->count > 0;
    for (uint32_t i = 0; i < at->holders_count; i++)
        show_node(g, find(all, count, at->holders[i]));
    return g->count > 0;
}

/* The last change of leaders that this node knows of. */
static uint64_t epoch_of(const server *s)
{
    uint64_t epoch = 1;
    for (uint32_t i = 1; s->host && i < FC_KV_GROUPS_MAX; i++)
        epoch = s->groups[i].term > epoch ? s->groups[i].term : epoch;
    FOR_SHARDS(s, sh)
    {
        uint64_t term = sh->replica.group ? fc_raft_group_status_of(sh->replica.group).raft.term : 0;
        epoch = term > epoch ? term : epoch;
    }
    return epoch;
}

/* --- answers ------------------------------------------------------------------------------------------------------ */

static void put_info(server *s)
{
    const node_view *all;
    uint32_t count = nodes_view(s, &all), served = 0, assigned = 0, size = 0;
    shown g;
    for (uint32_t number = 1; number < FC_KV_GROUPS_MAX; number++)
        if (show(s, all, count, number, &g)) {
            assigned += g.last - g.first + 1;
            served += g.led ? g.last - g.first + 1 : 0;
        }
    for (uint32_t i = 0; i < count; i++)
        size += all[i].leads > 0;
    unsigned long long epoch = epoch_of(s);
    char text[512];
    int n = snprintf(text, sizeof text,
                     "cluster_state:%s\r\ncluster_slots_assigned:%u\r\ncluster_slots_ok:%u\r\n"
                     "cluster_slots_pfail:0\r\ncluster_slots_fail:%u\r\ncluster_known_nodes:%u\r\ncluster_size:%u\r\n"
                     "cluster_current_epoch:%llu\r\ncluster_my_epoch:%llu\r\n",
                     served == FC_CRC16_SLOTS ? "ok" : "fail", assigned, served, FC_CRC16_SLOTS - served, count, size,
                     epoch, epoch);
    fc_resp_put_verbatim(&s->out, "txt", text, (size_t)n);
}

/* A node that leads nothing follows, in Redis' words, the one it follows most: that one is found by the first group. */
static const node_view *master_of(server *s, const node_view *all, uint32_t count, const node_view *n)
{
    shown g;
    for (uint32_t number = 1; !n->leads && number < FC_KV_GROUPS_MAX; number++)
        if (show(s, all, count, number, &g) && g.led)
            for (uint32_t i = 1; i < g.count; i++)
                if (g.nodes[i] == n)
                    return g.nodes[0];
    return NULL;
}

static void put_node(server *s, const node_view *all, uint32_t count, const node_view *n, fc_grow *to)
{
    char text[FC_KV_HOST_MAX + 256];
    const node_view *master = master_of(s, all, count, n);
    int length =
        snprintf(text, sizeof text, "%s %s:%u@%u %s%s%s %s 0 0 %llu %s", n->name, host_of(n), n->port, n->port + 10000u,
                 n->me ? "myself," : "", master ? "slave" : "master", n->up ? "" : ",fail?",
                 master ? master->name : "-", (unsigned long long)epoch_of(s), n->up ? "connected" : "disconnected");
    fc_grow_add(to, text, (size_t)length);
    shown g;
    for (uint32_t number = 1; n->leads && number < FC_KV_GROUPS_MAX; number++)
        if (show(s, all, count, number, &g) && g.led && g.nodes[0] == n)
            fc_grow_add(to, text, (size_t)snprintf(text, sizeof text, " %u-%u", g.first, g.last));
    fc_grow_add(to, "\n", 1);
}

static void put_nodes(server *s)
{
    const node_view *all;
    uint32_t count = nodes_view(s, &all);
    fc_grow text;
    fc_grow_init(&text, 1u << 24);
    for (uint32_t i = 0; i < count; i++)
        if (all[i].port)
            put_node(s, all, count, &all[i], &text);
    fc_resp_put_verbatim(&s->out, "txt", text.p, text.len);
    free(text.p);
}

/* Here a node is master of some slots and replica of others, which Redis does not have. redis-py takes one that was a
 * replica anywhere for no master, and forgets its keys in SCAN: so only nodes that lead nothing are named as replicas.
 */
static bool is_named(const shown *g, uint32_t i) { return i == 0 || !g->nodes[i]->leads; }

/* No address means: where you have just asked. */
static void put_slots_of(fc_resp_out *out, const shown *g)
{
    uint32_t count = 0;
    for (uint32_t i = 0; i < g->count; i++)
        count += is_named(g, i);
    fc_resp_put_aggregate(out, FC_RESP_ARRAY, 2 + count);
    fc_resp_put_integer(out, g->first);
    fc_resp_put_integer(out, g->last);
    for (uint32_t i = 0; i < g->count; i++) {
        if (!is_named(g, i))
            continue;
        fc_resp_put_aggregate(out, FC_RESP_ARRAY, 4);
        if (g->nodes[i]->host)
            answer_text(out, g->nodes[i]->host);
        else
            fc_resp_put_null(out);
        fc_resp_put_integer(out, g->nodes[i]->port);
        answer_text(out, g->nodes[i]->name);
        fc_resp_put_aggregate(out, FC_RESP_ARRAY, 0);
    }
}

static void put_slots(server *s)
{
    const node_view *all;
    uint32_t count = nodes_view(s, &all), groups = 0;
    shown g;
    for (uint32_t number = 1; number < FC_KV_GROUPS_MAX; number++)
        groups += show(s, all, count, number, &g);
    fc_resp_put_aggregate(&s->out, FC_RESP_ARRAY, groups);
    for (uint32_t number = 1; number < FC_KV_GROUPS_MAX; number++)
        if (show(s, all, count, number, &g))
            put_slots_of(&s->out, &g);
}

static void put_shard_node(fc_resp_out *out, const node_view *v, bool leads, uint64_t has)
{
    fc_resp_put_aggregate(out, FC_RESP_MAP, 7);
    PUT_TEXT(out, "id");
    answer_text(out, v->name);
    put_pair(out, "port", v->port);
    PUT_TEXT(out, "ip");
    answer_text(out, host_of(v));
    PUT_TEXT(out, "endpoint");
    answer_text(out, host_of(v));
    PUT_TEXT(out, "role");
    answer_text(out, leads ? "master" : "replica");
    put_pair(out, "replication-offset", (int64_t)has);
    PUT_TEXT(out, "health");
    answer_text(out, v->up ? "online" : "fail");
}

/* What a member has of the group's log, as far as this node knows. */
static uint64_t has(const server *s, uint32_t number, const node_view *n)
{
    const shard *sh = s->alone ? s->alone : s->shards[number];
    fc_raft_peer p;
    if (!sh || n->me)
        return sh ? sh->decided : 0;
    return sh->replica.group && fc_raft_group_peer_of(sh->replica.group, n->id, &p) && p.match < sh->decided
               ? p.match
               : sh->decided;
}

static void put_shards(server *s)
{
    fc_resp_out *out = &s->out;
    const node_view *all;
    uint32_t count = nodes_view(s, &all), groups = 0;
    shown g;
    for (uint32_t number = 1; number < FC_KV_GROUPS_MAX; number++)
        groups += show(s, all, count, number, &g);
    fc_resp_put_aggregate(out, FC_RESP_ARRAY, groups);
    for (uint32_t number = 1; number < FC_KV_GROUPS_MAX; number++) {
        if (!show(s, all, count, number, &g))
            continue;
        fc_resp_put_aggregate(out, FC_RESP_MAP, 2);
        PUT_TEXT(out, "slots");
        fc_resp_put_aggregate(out, FC_RESP_ARRAY, 2);
        fc_resp_put_integer(out, g.first);
        fc_resp_put_integer(out, g.last);
        PUT_TEXT(out, "nodes");
        fc_resp_put_aggregate(out, FC_RESP_ARRAY, g.count);
        for (uint32_t i = 0; i < g.count; i++)
            put_shard_node(out, g.nodes[i], i == 0 && g.led, has(s, number, g.nodes[i]));
    }
}

/* --- keys of a slot ------------------------------------------------------------------------------------------------
 */

typedef struct slot_keys {
    uint32_t slot;
    uint64_t most, found;
    fc_resp_out *out; /* NULL: they are only counted */
} slot_keys;

static bool look_at_key(void *ctx, fc_slice key)
{
    slot_keys *x = ctx;
    if (fc_crc16_slot(key.p, key.n) != x->slot)
        return true;
    if (x->out)
        fc_resp_put_blob(x->out, key.p, key.n);
    return ++x->found < x->most;
}

/* Nothing here needs the keys of one slot, so there is no list of them: the whole group is looked through. */
static void look_at_slot(server *s, slot_keys *x)
{
    shard *sh = shard_of_slot(s, x->slot);
    if (sh && x->most)
        fc_keyspace_each_key(sh->keyspace, server_clock(s), look_at_key, x);
}

static bool read_slot(fc_slice text, int64_t *slot)
{
    return arg_number(text, slot) && *slot >= 0 && *slot <= LAST_SLOT;
}

static void count_keys_in_slot(server *s, fc_slice slot)
{
    int64_t number;
    if (!read_slot(slot, &number)) {
        PUT_ERROR(&s->out, "ERR Invalid slot");
        return;
    }
    slot_keys x = {.slot = (uint32_t)number, .most = UINT64_MAX};
    look_at_slot(s, &x);
    fc_resp_put_integer(&s->out, (int64_t)x.found);
}

static void put_keys_in_slot(server *s, fc_slice slot, fc_slice most)
{
    int64_t number, count;
    if (!read_slot(slot, &number) || !arg_number(most, &count) || count < 0) {
        PUT_ERROR(&s->out, "ERR Invalid slot or number of keys");
        return;
    }
    fc_resp_out keys = fc_resp_out_growing(s->settings.output_bytes, s->out.protocol);
    slot_keys x = {.slot = (uint32_t)number, .most = (uint64_t)count, .out = &keys};
    look_at_slot(s, &x);
    fc_resp_put_aggregate(&s->out, FC_RESP_ARRAY, x.found);
    fc_resp_put_raw(&s->out, keys.p, keys.n);
    s->out.failed |= keys.failed;
    fc_resp_out_free(&keys);
}

static void cluster(client *c, const fc_slice *args, uint32_t argc)
{
    server *s = c->s;
    if (arg_is(args[1], "info") && argc == 2)
        put_info(s);
    else if (arg_is(args[1], "myid") && argc == 2)
        answer_text(&s->out, s->node);
    else if (arg_is(args[1], "nodes") && argc == 2)
        put_nodes(s);
    else if (arg_is(args[1], "slots") && argc == 2)
        put_slots(s);
    else if (arg_is(args[1], "shards") && argc == 2)
        put_shards(s);
    else if (arg_is(args[1], "keyslot") && argc == 3)
        fc_resp_put_integer(&s->out, fc_crc16_slot(args[2].p, args[2].n));
    else if (arg_is(args[1], "countkeysinslot") && argc == 3)
        count_keys_in_slot(s, args[2]);
    else if (arg_is(args[1], "getkeysinslot") && argc == 4)
        put_keys_in_slot(s, args[2], args[3]);
    else
        answer_no_such_form(c, args);
}

static void read_only(client *c, const fc_slice *args, uint32_t argc)
{
    (void)args, (void)argc;
    c->readonly = true;
    PUT_OK(&c->s->out);
}

static void read_write(client *c, const fc_slice *args, uint32_t argc)
{
    (void)args, (void)argc;
    c->readonly = false;
    PUT_OK(&c->s->out);
}

/* No slot is ever half here: there is nothing to ask for. */
static void asking(client *c, const fc_slice *args, uint32_t argc)
{
    (void)args, (void)argc;
    PUT_OK(&c->s->out);
}

#define OWN(words, count, text, version) \
    .c = {.name = words, .arity = count, .summary = text, .group = "cluster", .since = version}

const own_command cluster_commands[] = {
    {OWN("cluster", -2, "Tells of nodes and slots.", "3.0.0"), .run = cluster,
     .forms = "COUNTKEYSINSLOT slot\nGETKEYSINSLOT slot count\nINFO\nKEYSLOT key\nMYID\nNODES\nSHARDS\nSLOTS"},
    {OWN("readonly", 1, "Allows reads from replicas.", "3.0.0"), .run = read_only},
    {OWN("readwrite", 1, "Ends READONLY.", "3.0.0"), .run = read_write},
    {OWN("asking", 1, "Announces a key whose slot is being moved.", "3.0.0"), .run = asking},
    {.c = {0}},
};
