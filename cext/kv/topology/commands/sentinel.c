/* The discovery commands of Redis Sentinel. Every node acts as a Sentinel that monitors one master, the leader. Raft
 * performs the failovers, so the subcommands that configure or trigger them do not exist. */
#include <inttypes.h>
#include <stdio.h>
#include <string.h>
#include <sys/socket.h>

#include "kv/commands/rows.h"
#include "kv/core/reply.h"
#include "kv/core/routing.h"
#include "kv/core/subcommands.h"
#include "kv/topology/cluster/replica.h"

#define SWITCH_CHANNEL "+switch-master"
/* Election timeouts for which SENTINEL waits for a new leader: two to notice the failure, and two for the election. */
#define ELECTIONS_TO_FIND_MASTER 4u

/* The most recent leader whose client address this node knows. */
typedef struct known_master {
    uint64_t id;
    uint64_t seen_ms; /* Loop time at which it was last known to lead and to be reachable. */
    uint16_t port;    /* 0 if there has been none. */
    char host[FC_KV_HOST_MAX];
} known_master;

extern feature kvs_sentinel_feature;

static known_master *last_master(const server *s) { return server_state(s, &kvs_sentinel_feature); }

typedef struct replica_set {
    const node_view *nodes; /* This node is the first. */
    uint32_t count;
    const node_view *leader; /* NULL unless a leader is known and reachable. */
    uint32_t voters;
} replica_set;

/* Lists the known nodes and picks their leader, which must be reachable and have a known client address. */
static replica_set replica_set_of(server *s)
{
    bool is_standalone = !raft_host(s);
    replica_set set = {.voters = is_standalone ? 1 : cluster_of(s)->groups[FC_KV_REPLICATED_GROUP].replica_count};
    set.count = kvs_list_nodes(s, &set.nodes);
    for (uint32_t i = 0; i < set.count; i++) {
        const node_view *node = &set.nodes[i];
        if (node->leader_count && node->up && (node->port || is_standalone))
            set.leader = node;
    }
    return set;
}

/* --- failovers ---------------------------------------------------------------------------------------------------- */

/* Remembers the current leader, and publishes +switch-master if its address differs from the previous leader's. */
static void track_leader(server *s, const node_view *leader)
{
    known_master *last = last_master(s);
    if (!leader || !leader->host)
        return;
    bool had_leader = last->port != 0;
    bool has_moved = had_leader && (last->port != leader->port || strcmp(last->host, leader->host) != 0);
    if (has_moved) {
        char message[FC_KV_MASTER_NAME_MAX + 2 * (FC_KV_HOST_MAX + 8)];
        int length = snprintf(message, sizeof message, "%s %s %u %s %u", s->settings.master_name, last->host,
                              last->port, leader->host, leader->port);
        s->pubsub->deliver(s, /* sharded */ false, (fc_slice){SWITCH_CHANNEL, sizeof SWITCH_CHANNEL - 1},
                           (fc_slice){message, (size_t)length});
    }
    *last = (known_master){.id = leader->id, .seen_ms = fc_loop_now_ms(s->loop), .port = leader->port};
    snprintf(last->host, sizeof last->host, "%s", leader->host);
}

/* Publishes +switch-master to this node's subscribers if the leader has changed. */
static void tick(server *s)
{
    if (s->settings.replicated)
        track_leader(s, replica_set_of(s).leader);
}

/* Holds the request during an election, because most clients fail at once if no Sentinel names a working master. */
static bool is_electing(client *c, const fc_slice *args)
{
    server *s = c->s;
    if (!s->settings.replicated || replica_set_of(s).leader)
        return false;
    /* The wait counts from when a leader was last seen or, if none ever was (its port is 0), from this node's start. */
    uint64_t since_ms = last_master(s)->port ? last_master(s)->seen_ms : s->started_ms;
    return fc_loop_now_ms(s->loop) < since_ms + ELECTIONS_TO_FIND_MASTER * (uint64_t)s->settings.election_ms;
}

/* --- replies ------------------------------------------------------------------------------------------------------ */

typedef struct request {
    server *s;
    replica_set set;
    node_view master; /* The leader or, with `up` unset, the last one. Its port is 0 if there has been none. */
    char local_host[FC_ADDR_TEXT_MAX];
} request;

/* Sets r->master to the current leader or, if there is none, to the last known one, which is reported as down. */
static void find_master(request *r, const client *c)
{
    const known_master *last = last_master(r->s);
    if (r->set.leader) {
        r->master = *r->set.leader;
    } else {
        r->master = (node_view){.id = last->id, .host = last->host, .port = last->port};
        snprintf(r->master.name, sizeof r->master.name, "%040" PRIx64, last->id);
    }
    if (r->master.host)
        return;
    /* A standalone node that announces no host is reachable at the address to which the client has connected. */
    struct sockaddr_storage local = {0};
    socklen_t size = sizeof local;
    getsockname(c->conn.io.fd, (struct sockaddr *)&local, &size);
    fc_addr address = fc_addr_from((struct sockaddr *)&local);
    r->master.host = address.is_ip && fc_addr_text(&address, r->local_host) ? r->local_host : "127.0.0.1";
}

/* Sentinel sends numbers as strings. */
static void put_number(fc_resp_out *out, uint64_t value)
{
    char digits[FC_RESP_INTEGER_MAX];
    fc_resp_put_blob(out, digits, fc_resp_format_integer(digits, (int64_t)value));
}

static void put_number_field(fc_resp_out *out, const char *name, uint64_t value)
{
    kvs_reply_text(out, name);
    put_number(out, value);
}

/* Starts the map that describes a master, replica or Sentinel. The caller adds `extra_fields` fields. */
static void begin_instance(server *s, const node_view *node, const char *name, const char *kind, uint32_t extra_fields)
{
    char flags[64];
    snprintf(flags, sizeof flags, "%s%s%s", node->up ? "" : "s_down,", kind, node->up ? "" : ",disconnected");
    fc_resp_put_aggregate(&s->out, FC_RESP_MAP, 6 + extra_fields);
    put_text_field(&s->out, "name", name);
    put_text_field(&s->out, "ip", node->host);
    put_number_field(&s->out, "port", node->port);
    put_text_field(&s->out, "runid", node->name);
    put_text_field(&s->out, "flags", flags);
    put_number_field(&s->out, "down-after-milliseconds", s->settings.election_ms);
}

static bool is_replica(const request *r, const node_view *n)
{
    return n->port && n->replica_count && n->id != r->master.id;
}

static bool is_other_sentinel(const request *r, const node_view *n) { return n->port && !n->is_self; }

static bool is_usable_voter(const request *r, const node_view *n) { return n->up && n->replica_count; }

static uint32_t count_nodes(const request *r, bool (*matches)(const request *, const node_view *))
{
    uint32_t count = 0;
    for (uint32_t i = 0; i < r->set.count; i++)
        count += matches(r, &r->set.nodes[i]);
    return count;
}

static uint32_t quorum_of(const request *r) { return r->set.voters / 2 + 1; }

static void put_master(const request *r)
{
    server *s = r->s;
    const shard *sh = any_shard(s);
    uint64_t term = sh && replica_of(sh)->group ? fc_raft_group_status_of(replica_of(sh)->group).raft.term : 0;
    begin_instance(s, &r->master, s->settings.master_name, "master", /* extra_fields */ 5);
    put_text_field(&s->out, "role-reported", "master");
    put_number_field(&s->out, "config-epoch", term);
    put_number_field(&s->out, "num-slaves", count_nodes(r, is_replica));
    put_number_field(&s->out, "num-other-sentinels", count_nodes(r, is_other_sentinel));
    put_number_field(&s->out, "quorum", quorum_of(r));
}

static void put_master_address(const request *r)
{
    fc_resp_put_aggregate(&r->s->out, FC_RESP_ARRAY, 2);
    kvs_reply_text(&r->s->out, r->master.host);
    put_number(&r->s->out, r->master.port);
}

static void put_replicas(const request *r)
{
    fc_resp_out *out = &r->s->out;
    fc_resp_put_aggregate(out, FC_RESP_ARRAY, count_nodes(r, is_replica));
    for (const node_view *node = r->set.nodes; node < r->set.nodes + r->set.count; node++) {
        if (!is_replica(r, node))
            continue;
        char name[FC_KV_HOST_MAX + 16];
        bool is_ipv6 = strchr(node->host, ':') != NULL;
        snprintf(name, sizeof name, is_ipv6 ? "[%s]:%u" : "%s:%u", node->host, node->port);
        begin_instance(r->s, node, name, "slave", /* extra_fields */ 5);
        put_text_field(out, "role-reported", "slave");
        put_text_field(out, "master-link-status", node->up && r->master.up ? "ok" : "err");
        put_text_field(out, "master-host", r->master.host);
        put_number_field(out, "master-port", r->master.port);
        put_number_field(out, "slave-priority", 100); /* The default of Redis. */
    }
}

static void put_sentinels(const request *r)
{
    fc_resp_put_aggregate(&r->s->out, FC_RESP_ARRAY, count_nodes(r, is_other_sentinel));
    for (const node_view *n = r->set.nodes; n < r->set.nodes + r->set.count; n++)
        if (is_other_sentinel(r, n))
            begin_instance(r->s, n, n->name, "sentinel", 0);
}

/* SENTINEL CKQUORUM: reports whether enough nodes are reachable to elect a leader. */
static void check_quorum(const request *r)
{
    uint32_t usable = count_nodes(r, is_usable_voter);
    char text[128];
    if (usable < quorum_of(r)) {
        kvs_reply_error(&r->s->out, "NOQUORUM %u usable Sentinels. A failover requires %u of the %u nodes", usable,
                        quorum_of(r), r->set.voters);
        return;
    }
    int n =
        snprintf(text, sizeof text, "OK %u usable Sentinels. Quorum and failover authorization can be reached", usable);
    fc_resp_put_simple(&r->s->out, text, (size_t)n);
}

/* Runs a subcommand whose argument is the master's name. */
static void run_for_master(client *c, const request *r, const fc_slice *args, uint32_t argc)
{
    static const struct {
        const char *name;
        void (*run)(const request *r);
    } subcommands[] = {{"ckquorum", check_quorum}, {"get-master-addr-by-name", put_master_address},
                       {"master", put_master},     {"replicas", put_replicas},
                       {"slaves", put_replicas},   {"sentinels", put_sentinels}};
    const char *name = c->s->settings.master_name;
    for (size_t i = 0; argc == 3 && i < FC_ARRAY_LEN(subcommands); i++) {
        if (!arg_is(args[1], subcommands[i].name))
            continue;
        bool is_known = args[2].n == strlen(name) && !memcmp(args[2].p, name, args[2].n);
        bool has_address = is_known && r->master.port;
        /* As in Redis, GET-MASTER-ADDR-BY-NAME replies with null instead of an error. */
        if (subcommands[i].run == put_master_address && !has_address)
            fc_resp_put_null_array(&c->s->out);
        else if (!is_known)
            PUT_ERROR(&c->s->out, "ERR No such master with that name");
        else
            subcommands[i].run(r);
        return;
    }
    kvs_reply_subcommand_error(c, args);
}

static void sentinel(client *c, const fc_slice *args, uint32_t argc)
{
    server *s = c->s;
    if (is_sharded(s)) {
        PUT_ERROR(&s->out, "ERR SENTINEL is not available in sharded mode; use a Redis Cluster client");
        return;
    }
    request r = {.s = s, .set = replica_set_of(s)};
    find_master(&r, c);
    if (arg_is(args[1], "myid") && argc == 2) {
        kvs_reply_text(&s->out, s->node);
    } else if (arg_is(args[1], "masters") && argc == 2) {
        fc_resp_put_aggregate(&s->out, FC_RESP_ARRAY, 1);
        put_master(&r);
    } else {
        run_for_master(c, &r, args, argc);
    }
}

static const fc_command sentinel_subcommands[] = {
    {.name = "sentinel|ckquorum", .syntax = "master-name"},
    {.name = "sentinel|get-master-addr-by-name", .syntax = "master-name"},
    {.name = "sentinel|master", .syntax = "master-name"},
    {.name = "sentinel|masters", .syntax = ""},
    {.name = "sentinel|myid", .syntax = ""},
    {.name = "sentinel|replicas", .syntax = "master-name"},
    {.name = "sentinel|sentinels", .syntax = "master-name"},
    {.name = "sentinel|slaves", .syntax = "master-name"},
    {.name = "sentinel|help", .syntax = ""},
    {0},
};

static const server_command commands[] = {
    {COMMAND("sentinel", -2, "sentinel", "2.8.4", "Reports the leader and the other nodes as Redis Sentinel does.",
             ADMIN | NOSCRIPT | ANY_STATE, 0),
     .run = sentinel, .must_wait = is_electing, .c.subcommands = sentinel_subcommands},
    {.c = {0}},
};

feature kvs_sentinel_feature = {
    .commands = commands,
    .server_bytes = sizeof(known_master),
    .tick = tick,
};
