/* Messages between nodes outside the Raft log. The first byte is the type, and the payload follows:
 *
 *     PEER_ADDRESS                  the client port (2 bytes) and host
 *     PEER_LEADERSHIP, PEER_HEARSAY see leaders.c
 *     PEER_PUBLISH, PEER_SPUBLISH   the channel's length (varint), the channel and the message
 *     PEER_CLOCK                    the sender's system clock in milliseconds (8 bytes)
 *     PEER_FORWARD, PEER_REGISTRY   see replicated/forward.h and replicated/shared_registry.c
 *     PEER_RELAY                    see replicated/relay.c
 *     PEER_REPLICATION_ID           in replicated mode, the leader's Redis replication ID (40 hex digits)
 *     PEER_GROUP_IDS                the number (varint) and replication ID of each group that the sender leads
 *     PEER_COVERAGE                 see sharded/coverage.c
 *     PEER_TOPOLOGY_SENT            see sharded/node_lists.c
 *     PEER_CLIENT_ADDRESSES         see sharded/node_lists.c
 *     PEER_MEMORY                   see sharded/follower_memory.c
 *     PEER_MONITOR                  a line for the clients that have sent MONITOR
 *     PEER_READS                    a group's number (varint), and a report of fc_keyspace_take_reads
 *     PEER_AGENT, PEER_LEADERLESS   opaque data for the cluster agent or the store of leaderless keys */
#include <stdio.h>
#include <stdlib.h>
#include <string.h>

#include "leaders.h"
#include "peers.h"
#include "replica.h"

#define ANNOUNCE_INTERVAL_MS 1000u
#define RETAINED_BYTES 65536u
#define PORT_BYTES 2u

int fc_kvserver_listen_peers(fc_kvserver *s, int fd)
{
    return raft_host(s) ? fc_raft_host_listen(raft_host(s), fd) : -EINVAL;
}

int fc_kvserver_set_peer(fc_kvserver *s, uint64_t id, const fc_addr *addr)
{
    return raft_host(s) ? fc_raft_host_peer(raft_host(s), id, addr) : -EINVAL;
}

void fc_kvserver_drop_peer(fc_kvserver *s, uint64_t id)
{
    if (!raft_host(s))
        return;
    fc_raft_host_drop_peer(raft_host(s), id);
    kvs_peers_remove(s, id);
}

void fc_kvserver_set_cluster_id(fc_kvserver *s, const char *id)
{
    memcpy(s->settings.cluster_id, id, sizeof s->settings.cluster_id);
    if (raft_host(s))
        fc_raft_host_set_cluster_id(raft_host(s), id);
}

void fc_kvserver_set_wrong_cluster(fc_kvserver *s, bool wrong) { cluster_of(s)->wrong_cluster = wrong; }

void fc_kvserver_set_decommissioning(fc_kvserver *s, bool is_decommissioning)
{
    cluster_of(s)->is_decommissioning = is_decommissioning;
}

void fc_kvserver_disconnect_subscribers(fc_kvserver *s)
{
    for (client *c = s->connections.first, *next; c; c = next) {
        next = c->next;
        if (subscription_count(c))
            kvs_client_close(c);
    }
}

bool fc_kvserver_receive_datagram(fc_kvserver *s, fc_slice datagram)
{
    return raft_host(s) && fc_raft_host_receive_datagram(raft_host(s), datagram);
}

/* Fills *status for node `id`. Returns false if that is no peer of this node. */
static bool find_status(const server *s, uint64_t id, fc_raft_peer_status *status)
{
    /* The host can only enumerate its peers, so ask for the first one after the preceding ID. */
    return raft_host(s) && fc_raft_host_next_peer(raft_host(s), id - 1, status) && status->id == id;
}

bool fc_kvserver_is_connected(const fc_kvserver *s, uint64_t id)
{
    fc_raft_peer_status status;
    return find_status(s, id, &status) && status.connected;
}

/* --- lookup ------------------------------------------------------------------------------------------------------- */

static peer_info *find(server *s, uint64_t id)
{
    for (uint32_t i = 0; i < PEERS_MAX; i++)
        if (cluster_of(s)->peers[i].id == id)
            return &cluster_of(s)->peers[i];
    return NULL;
}

const peer_info *kvs_peers_find(const server *s, uint64_t id)
{
    const peer_info *peer = find((server *)(uintptr_t)s, id);
    bool has_address = peer && peer->port;
    return has_address ? peer : NULL;
}

peer_info *kvs_peers_get(server *s, uint64_t id)
{
    peer_info *peer = find(s, id);
    if (peer)
        return peer;
    peer_info *unused = find(s, 0); /* No node has the ID 0. */
    if (unused)
        unused->id = id;
    return unused;
}

void kvs_peers_remove(server *s, uint64_t id)
{
    kvs_registry_drop_node(s, id);
    peer_info *peer = find(s, id);
    if (!peer)
        return;
    free(peer->report);
    *peer = (peer_info){0};
}

static void set_address(server *s, uint64_t id, fc_slice host, uint16_t port)
{
    peer_info *peer = kvs_peers_get(s, id);
    if (!peer || host.n >= sizeof peer->host)
        return;
    peer->port = port;
    memcpy(peer->host, host.p, host.n);
    peer->host[host.n] = 0;
}

void kvs_peers_adopt_address(server *s, uint64_t id, fc_slice host, uint16_t port)
{
    fc_raft_peer_status status;
    if (port && find_status(s, id, &status) && !status.connected)
        set_address(s, id, host, port);
}

static void name_of(uint64_t id, char name[41]) { snprintf(name, 41, "%040llx", (unsigned long long)id); }

node_view *kvs_find_node_view(server *s, uint32_t count, uint64_t id)
{
    for (uint32_t i = 0; i < count; i++)
        if (cluster_of(s)->node_views[i].id == id)
            return &cluster_of(s)->node_views[i];
    return NULL;
}

/* Counts the groups that each of the first `count` node views leads and hosts. */
static void count_groups(server *s, uint32_t count)
{
    for (uint32_t number = FIRST_DATA_GROUP; number < FC_KV_GROUPS_MAX; number++) {
        const slot_group *g = &cluster_of(s)->groups[number];
        node_view *leader = g->replica_count ? kvs_find_node_view(s, count, kvs_leader_of(s, number)) : NULL;
        if (leader)
            leader->leader_count++;
        for (uint32_t i = 0; i < g->replica_count; i++) {
            node_view *node = kvs_find_node_view(s, count, g->replicas[i]);
            if (node)
                node->replica_count++;
        }
    }
}

/* Sets *all to views of this node and then of its peers, and returns their number. A standalone node is reported as the
 * leader and only replica of one group. */
uint32_t kvs_list_nodes(server *s, const node_view **all)
{
    node_view *self = &cluster_of(s)->node_views[0];
    *all = cluster_of(s)->node_views;
    *self = (node_view){.id = s->settings.id,
                        .host = s->settings.host[0] ? s->settings.host : NULL,
                        .port = s->settings.port,
                        .is_self = true,
                        .up = true,
                        .leader_count = raft_host(s) ? 0 : 1,
                        .replica_count = raft_host(s) ? 0 : 1};
    memcpy(self->name, s->node, sizeof self->name);
    if (!raft_host(s))
        return 1;
    uint32_t count = 1;
    fc_raft_peer_status status = {0};
    while (count <= PEERS_MAX && fc_raft_host_next_peer(raft_host(s), status.id, &status)) {
        const peer_info *peer = kvs_peers_find(s, status.id);
        node_view *view = &cluster_of(s)->node_views[count];
        *view = (node_view){.id = status.id,
                            .host = peer ? peer->host : "",
                            .port = peer ? peer->port : 0,
                            .up = kvs_is_node_up(s, status.id)};
        name_of(status.id, view->name);
        count++;
    }
    count_groups(s, count);
    return count;
}

/* --- sending ------------------------------------------------------------------------------------------------------ */

/* Sends cluster_state.peer_message, and empties it. */
static void send_buffer(server *s, uint64_t to)
{
    fc_grow *message = &cluster_of(s)->peer_message;
    fc_raft_host_send(raft_host(s), to, (fc_slice){message->p, message->len});
    fc_grow_reset(message, RETAINED_BYTES);
}

/* Announces where this node serves clients. The message has its type, the port (little-endian), and the host. */
static void send_address(server *s)
{
    enum { HOST_AT = 1 + PORT_BYTES };
    char message[HOST_AT + FC_KV_HOST_MAX] = {PEER_ADDRESS, (char)s->settings.port, (char)(s->settings.port >> 8)};
    size_t host_length = strlen(s->settings.host);
    memcpy(message + HOST_AT, s->settings.host, host_length);
    fc_raft_host_send(raft_host(s), ALL_NODES, (fc_slice){message, HOST_AT + host_length});
}

static void send_clock(server *s)
{
    char message[9] = {PEER_CLOCK};
    fc_put64(message + 1, fc_wall_ns() / FC_NS_PER_MS);
    fc_raft_host_send(raft_host(s), 0, (fc_slice){message, sizeof message});
}

const char *kvs_group_replication_id(const server *s, uint32_t number)
{
    const char *announced = cluster_of(s)->groups[number].replication_id;
    return announced[0] ? announced : cluster_of(s)->replication_id;
}

/* Announces the number and the replication ID of each data group that this node leads. */
static void send_group_ids(server *s)
{
    fc_grow *message = &cluster_of(s)->peer_message;
    /* The first byte is the message's type. */
    if (!fc_grow_reserve(message, 1 + (FC_VARINT64_MAX + GROUP_ID_DIGITS) * (size_t)s->shards_end))
        return;
    char *p = message->p;
    *p++ = PEER_GROUP_IDS;
    FOR_SHARDS (s, sh)
        if (!sh->is_metadata && sh->is_leader) {
            p = fc_put_varint(p, sh->number);
            memcpy(p, kvs_group_replication_id(s, sh->number), GROUP_ID_DIGITS);
            p += GROUP_ID_DIGITS;
        }
    message->len = (size_t)(p - message->p);
    send_buffer(s, ALL_NODES);
}

/* Announces the leaders that this node knows, and the replication IDs of the groups that it leads. */
static void send_leadership(server *s)
{
    kvs_leaders_announce(s);
    if (!s->settings.replicated)
        send_group_ids(s);
    else if (kvs_leader_of(s, FC_KV_REPLICATED_GROUP) == s->settings.id)
        kvs_peers_send(s, PEER_REPLICATION_ID, ALL_NODES,
                       (fc_slice){cluster_of(s)->replication_id, sizeof cluster_of(s)->replication_id - 1});
}

void kvs_peers_schedule_announce(server *s) { fc_loop_later(s->loop, &cluster_of(s)->announce); }

/* Announces this node's address, clock and groups: periodically, and as soon as a peer has come or gone. */
void kvs_peers_tick(server *s)
{
    uint64_t now = fc_loop_now_ms(s->loop);
    uint32_t connected = fc_raft_host_stats_of(raft_host(s)).connected;
    if (connected == cluster_of(s)->announced_peers && now < cluster_of(s)->announced_ms + ANNOUNCE_INTERVAL_MS)
        return;
    cluster_of(s)->announced_peers = connected;
    cluster_of(s)->announced_ms = now;
    send_address(s);
    send_clock(s);
    send_leadership(s);
}

void kvs_peers_on_announce(fc_loop *loop, fc_task *task)
{
    server *s = server_of(FC_CONTAINER_OF(task, cluster_state, announce));
    if (!s->stopped)
        send_leadership(s);
}

void kvs_peers_send_publish(server *s, bool sharded, fc_slice channel, fc_slice text)
{
    fc_grow *out = &cluster_of(s)->peer_message;
    /* The message has a byte for its type, the length of the channel, the channel, and the text. */
    if (!raft_host(s) || !fc_grow_reserve(out, 1 + FC_VARINT32_MAX + channel.n + text.n))
        return;
    out->p[0] = sharded ? PEER_SPUBLISH : PEER_PUBLISH;
    out->len = (size_t)(fc_put_varint(out->p + 1, channel.n) - out->p);
    fc_grow_add(out, channel.p, channel.n);
    fc_grow_add(out, text.p, text.n);
    send_buffer(s, ALL_NODES);
}

void kvs_peers_send_parts(server *s, peer_message_type type, uint64_t to, fc_slice head, fc_slice rest)
{
    fc_grow *message = &cluster_of(s)->peer_message;
    if (!raft_host(s) || !fc_grow_reserve(message, 1 + head.n + rest.n))
        return;
    message->p[0] = (char)type;
    message->len = 1;
    fc_grow_add(message, head.p, head.n);
    fc_grow_add(message, rest.p, rest.n);
    send_buffer(s, to);
}

void kvs_peers_send_fields(server *s, peer_message_type type, uint64_t to, uint64_t *const *fields, size_t n,
                           fc_slice rest)
{
    enum { FIELDS_MAX = 8 };
    char head[FIELDS_MAX * FC_VARINT64_MAX];
    char *p = head;
    for (size_t i = 0; i < n; i++)
        p = fc_put_varint(p, *fields[i]);
    kvs_peers_send_parts(s, type, to, (fc_slice){head, (size_t)(p - head)}, rest);
}

fc_slice kvs_peers_read_fields(fc_slice payload, uint64_t *const *fields, size_t n)
{
    const char *p = payload.p;
    const char *end = p + payload.n;
    for (size_t i = 0; p && i < n; i++)
        p = fc_get_varint(p, end, fields[i]);
    return (fc_slice){p, p ? (size_t)(end - p) : 0};
}

void kvs_peers_send(server *s, peer_message_type type, uint64_t to, fc_slice payload)
{
    kvs_peers_send_parts(s, type, to, payload, (fc_slice){"", 0});
}

void kvs_peers_send_reads(server *s)
{
    FOR_SHARDS (s, sh) {
        fc_slice report = fc_keyspace_take_reads(sh->keyspace);
        uint64_t leader = replica_of(sh)->leader;
        if (!report.n || !leader || leader == s->settings.id)
            continue;
        char head[FC_VARINT32_MAX];
        size_t head_length = (size_t)(fc_put_varint(head, sh->number) - head);
        kvs_peers_send_parts(s, PEER_READS, leader, (fc_slice){head, head_length}, report);
    }
}

void fc_kvserver_send(fc_kvserver *s, uint64_t to, fc_slice payload) { kvs_peers_send(s, PEER_AGENT, to, payload); }

/* --- receiving ---------------------------------------------------------------------------------------------------- */

/* Records the port (little-endian) and the host at which a peer serves clients. */
static void on_address(server *s, uint64_t from, fc_slice payload)
{
    if (payload.n < PORT_BYTES)
        return;
    uint16_t port = (uint16_t)((uint8_t)payload.p[0] | (uint8_t)payload.p[1] << 8);
    set_address(s, from, (fc_slice){payload.p + PORT_BYTES, payload.n - PORT_BYTES}, port);
}

static void on_clock(server *s, uint64_t from, fc_slice payload)
{
    peer_info *peer = find(s, from);
    if (peer && payload.n == 8 && fc_get64(payload.p) <= INT64_MAX / 2)
        kvs_peer_clock_observe(s, &peer->clock, fc_get64(payload.p));
}

static void on_replication_id(server *s, uint64_t from, fc_slice payload)
{
    if (payload.n == sizeof cluster_of(s)->replication_id - 1 && kvs_is_led_by(s, FC_KV_REPLICATED_GROUP, from))
        memcpy(cluster_of(s)->replication_id, payload.p, payload.n);
}

/* Adopts the replication IDs that the sender lists, for the groups that it is known to lead. */
static void on_group_ids(server *s, uint64_t from, fc_slice payload)
{
    const char *end = payload.p + payload.n;
    for (const char *p = payload.p; p < end; p += GROUP_ID_DIGITS) {
        uint32_t number;
        p = fc_get_varint32(p, end, &number);
        if (!p || number >= FC_KV_GROUPS_MAX || end - p < GROUP_ID_DIGITS)
            return;
        if (kvs_is_led_by(s, number, from))
            memcpy(cluster_of(s)->groups[number].replication_id, p, GROUP_ID_DIGITS);
    }
}

/* Merges a follower's report of the keys that were read there, so that eviction treats them as used. */
static void on_reads(server *s, fc_slice message)
{
    uint32_t number;
    const char *end = message.p + message.n;
    const char *p = fc_get_varint32(message.p, end, &number);
    if (p && number < FC_KV_GROUPS_MAX && s->shards[number])
        fc_keyspace_merge_reads(s->shards[number]->keyspace, (fc_slice){p, (size_t)(end - p)});
}

static void on_publish(server *s, bool sharded, fc_slice payload)
{
    fc_slice channel;
    const char *end = payload.p + payload.n;
    const char *p = fc_get_slice(payload.p, end, &channel);
    if (p)
        s->pubsub->deliver(s, sharded, channel, (fc_slice){p, (size_t)(end - p)});
}

void kvs_peers_receive(void *owner, uint64_t from, fc_slice message)
{
    server *s = owner;
    if (!message.n)
        return;
    fc_slice payload = {message.p + 1, message.n - 1};
    switch (message.p[0]) {
    case PEER_ADDRESS:
        on_address(s, from, payload);
        break;
    case PEER_CLOCK:
        on_clock(s, from, payload);
        break;
    case PEER_LEADERSHIP:
        kvs_leaders_on_leadership(s, from, payload);
        break;
    case PEER_HEARSAY:
        kvs_leaders_on_hearsay(s, from, payload);
        break;
    case PEER_REPLICATION_ID:
        on_replication_id(s, from, payload);
        break;
    case PEER_GROUP_IDS:
        on_group_ids(s, from, payload);
        break;
    case PEER_PUBLISH:
    case PEER_SPUBLISH:
        on_publish(s, message.p[0] == PEER_SPUBLISH, payload);
        break;
    case PEER_MONITOR:
        kvs_registry_push(s, MONITORS, ALL_COMMANDS, payload);
        break;
    case PEER_AGENT:
        if (s->settings.ops)
            s->settings.ops->on_message(s->settings.owner, from, payload);
        break;
    case PEER_READS:
        on_reads(s, payload);
        break;
    default:
        cluster_of(s)->mode->receive(s, from, (peer_message_type)message.p[0], payload);
        break;
    }
}
