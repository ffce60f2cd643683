/* Messages between nodes outside the Raft log. The first byte is the type, and the payload follows:
 *
 *     PEER_ADDRESS                  the client port (2 bytes) and host
 *     PEER_LEADERSHIP               the number and term (varints) of each group that the sender leads
 *     PEER_PUBLISH, PEER_SPUBLISH   the channel's length (varint), the channel and the message
 *     PEER_CLOCK                    the sender's system clock in milliseconds (8 bytes)
 *     PEER_FORWARD, PEER_REGISTRY   see forward.h and shared_registry.c
 *     PEER_RELAY                    see relay.c
 *     PEER_REPLICATION_ID           in replicated mode, the leader's Redis replication ID (40 hex digits)
 *     PEER_GROUP_IDS                the number (varint) and replication ID of each group that the sender leads
 *     PEER_MONITOR                  a line for the clients that have sent MONITOR
 *     PEER_READS                    the keys that were read on a follower (kv/core/eviction.c)
 *     PEER_AGENT, PEER_LEADERLESS   opaque data for the cluster agent or the store of leaderless keys */
#include <stdio.h>
#include <string.h>

#include "kv/topology/replicated/shared_registry.h"
#include "kv/topology/sharded/leaderless_keys.h"
#include "peers.h"
#include "routing.h"

#define ANNOUNCE_INTERVAL_MS 1000u
#define RETAINED_BYTES 65536u

void fc_kvserver_set_cluster_id(fc_kvserver *s, const char *id)
{
    memcpy(s->settings.cluster_id, id, sizeof s->settings.cluster_id);
    if (s->host)
        fc_raft_host_set_cluster_id(s->host, id);
}

void fc_kvserver_set_wrong_cluster(fc_kvserver *s, bool wrong) { s->cluster.wrong_cluster = wrong; }

bool fc_kvserver_receive_datagram(fc_kvserver *s, fc_slice text)
{
    return s->host && fc_raft_host_receive_datagram(s->host, text);
}

bool fc_kvserver_is_connected(const fc_kvserver *s, uint64_t id)
{
    fc_raft_peer_status p;
    return s->host && fc_raft_host_next_peer(s->host, id - 1, &p) && p.id == id && p.connected;
}

/* --- lookup ------------------------------------------------------------------------------------------------------- */

static peer_info *find(server *s, uint64_t id)
{
    for (uint32_t i = 0; i < PEERS_MAX; i++)
        if (s->cluster.peers[i].id == id)
            return &s->cluster.peers[i];
    return NULL;
}

const peer_info *kvs_peers_find(const server *s, uint64_t id)
{
    const peer_info *n = find((server *)(uintptr_t)s, id);
    return n && n->port ? n : NULL;
}

peer_info *kvs_peers_get(server *s, uint64_t id)
{
    peer_info *peer = find(s, id);
    if (!peer && (peer = find(s, 0)))
        peer->id = id;
    return peer;
}

void kvs_peers_remove(server *s, uint64_t id)
{
    kvs_registry_drop_node(s, id);
    peer_info *n = find(s, id);
    if (n)
        *n = (peer_info){0};
}

static void name_of(uint64_t id, char name[41]) { snprintf(name, 41, "%040llx", (unsigned long long)id); }

node_view *kvs_find_node_view(server *s, uint32_t count, uint64_t id)
{
    for (uint32_t i = 0; i < count; i++)
        if (s->cluster.node_views[i].id == id)
            return &s->cluster.node_views[i];
    return NULL;
}

static void count_groups(server *s, uint32_t count)
{
    for (uint32_t number = 1; number < FC_KV_GROUPS_MAX; number++) {
        const slot_group *g = &s->cluster.groups[number];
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

uint32_t kvs_list_nodes(server *s, const node_view **all)
{
    node_view *self = &s->cluster.node_views[0];
    *all = s->cluster.node_views;
    *self = (node_view){.id = s->settings.id,
                        .host = s->settings.host[0] ? s->settings.host : NULL,
                        .port = s->settings.port,
                        .is_self = true,
                        .up = true,
                        .leader_count = s->host ? 0 : 1,
                        .replica_count = s->host ? 0 : 1};
    memcpy(self->name, s->node, sizeof self->name);
    if (!s->host)
        return 1;
    uint32_t count = 1;
    for (fc_raft_peer_status p = {0}; count <= PEERS_MAX && fc_raft_host_next_peer(s->host, p.id, &p);) {
        const peer_info *peer = kvs_peers_find(s, p.id);
        s->cluster.node_views[count] =
            (node_view){.id = p.id, .host = peer ? peer->host : "", .port = peer ? peer->port : 0, .up = p.connected};
        name_of(p.id, s->cluster.node_views[count++].name);
    }
    count_groups(s, count);
    return count;
}

/* --- sending ------------------------------------------------------------------------------------------------------ */

static void send_buffer(server *s, uint64_t to)
{
    fc_raft_host_send(s->host, to, (fc_slice){s->cluster.peer_message.p, s->cluster.peer_message.len});
    fc_grow_reset(&s->cluster.peer_message, RETAINED_BYTES);
}

static void send_address(server *s)
{
    char text[3 + FC_KV_HOST_MAX] = {PEER_ADDRESS, (char)s->settings.port, (char)(s->settings.port >> 8)};
    size_t n = strlen(s->settings.host);
    memcpy(text + 3, s->settings.host, n);
    fc_raft_host_send(s->host, 0, (fc_slice){text, 3 + n});
}

static void send_clock(server *s)
{
    char text[9] = {PEER_CLOCK};
    fc_put64(text + 1, fc_wall_ns() / FC_NS_PER_MS);
    fc_raft_host_send(s->host, 0, (fc_slice){text, sizeof text});
}

const char *kvs_group_replication_id(const server *s, uint32_t number)
{
    return s->cluster.groups[number].replication_id[0] ? s->cluster.groups[number].replication_id : s->replication_id;
}

static void send_group_ids(server *s)
{
    if (!fc_grow_reserve(&s->cluster.peer_message, 1 + (FC_VARINT64_MAX + GROUP_ID_DIGITS) * (size_t)s->shards_end))
        return;
    char *p = s->cluster.peer_message.p;
    *p++ = PEER_GROUP_IDS;
    FOR_SHARDS (s, sh)
        if (sh->number && sh->replica.is_leader) {
            p = fc_put_varint(p, sh->number);
            memcpy(p, kvs_group_replication_id(s, sh->number), GROUP_ID_DIGITS);
            p += GROUP_ID_DIGITS;
        }
    s->cluster.peer_message.len = (size_t)(p - s->cluster.peer_message.p);
    send_buffer(s, 0);
}

static void send_leadership(server *s)
{
    if (!fc_grow_reserve(&s->cluster.peer_message, 1 + 2 * FC_VARINT64_MAX * (size_t)s->shards_end))
        return;
    char *p = s->cluster.peer_message.p;
    *p++ = PEER_LEADERSHIP;
    FOR_SHARDS (s, sh)
        if (sh->number && sh->replica.is_leader) {
            p = fc_put_varint(p, sh->number);
            p = fc_put_varint(p, fc_raft_group_status_of(sh->replica.group).raft.term);
        }
    s->cluster.peer_message.len = (size_t)(p - s->cluster.peer_message.p);
    send_buffer(s, 0);
    if (!s->settings.replicated)
        send_group_ids(s);
    else if (kvs_leader_of(s, FC_KV_REPLICATED_GROUP) == s->settings.id)
        kvs_peers_send(s, PEER_REPLICATION_ID, 0, (fc_slice){s->replication_id, sizeof s->replication_id - 1});
}

void kvs_peers_schedule_announce(server *s) { fc_loop_later(s->loop, &s->cluster.announce); }

void kvs_peers_tick(server *s)
{
    uint64_t now = fc_loop_now_ms(s->loop);
    uint32_t count = fc_raft_host_stats_of(s->host).connected;
    if (count == s->cluster.announced_peers && now < s->cluster.announced_ms + ANNOUNCE_INTERVAL_MS)
        return;
    s->cluster.announced_peers = count;
    s->cluster.announced_ms = now;
    send_address(s);
    send_clock(s);
    send_leadership(s);
}

void kvs_peers_on_announce(fc_loop *loop, fc_task *task)
{
    server *s = FC_CONTAINER_OF(task, server, cluster.announce);
    if (!s->stopped)
        send_leadership(s);
}

void kvs_peers_send_publish(server *s, bool shard, fc_slice channel, fc_slice text)
{
    fc_grow *out = &s->cluster.peer_message;
    if (!s->host || !fc_grow_reserve(out, 1 + FC_VARINT32_MAX + channel.n + text.n))
        return;
    out->p[0] = shard ? PEER_SPUBLISH : PEER_PUBLISH;
    out->len = (size_t)(fc_put_varint(out->p + 1, channel.n) - out->p);
    fc_grow_add(out, channel.p, channel.n);
    fc_grow_add(out, text.p, text.n);
    send_buffer(s, 0);
}

void kvs_peers_send_parts(server *s, peer_message_type type, uint64_t to, fc_slice head, fc_slice rest)
{
    if (!s->host || !fc_grow_reserve(&s->cluster.peer_message, 1 + head.n + rest.n))
        return;
    s->cluster.peer_message.p[0] = (char)type;
    s->cluster.peer_message.len = 1;
    fc_grow_add(&s->cluster.peer_message, head.p, head.n);
    fc_grow_add(&s->cluster.peer_message, rest.p, rest.n);
    send_buffer(s, to);
}

void kvs_peers_send_fields(server *s, peer_message_type type, uint64_t to, uint64_t *const *fields, size_t n,
                           fc_slice rest)
{
    char head[8 * FC_VARINT64_MAX], *p = head;
    for (size_t i = 0; i < n; i++)
        p = fc_put_varint(p, *fields[i]);
    kvs_peers_send_parts(s, type, to, (fc_slice){head, (size_t)(p - head)}, rest);
}

fc_slice kvs_peers_read_fields(fc_slice text, uint64_t *const *fields, size_t n)
{
    const char *p = text.p, *end = p + text.n;
    for (size_t i = 0; p && i < n; i++)
        p = fc_get_varint(p, end, fields[i]);
    return (fc_slice){p, p ? (size_t)(end - p) : 0};
}

void kvs_peers_send(server *s, peer_message_type type, uint64_t to, fc_slice text)
{
    kvs_peers_send_parts(s, type, to, text, (fc_slice){"", 0});
}

void fc_kvserver_send(fc_kvserver *s, uint64_t to, fc_slice text) { kvs_peers_send(s, PEER_AGENT, to, text); }

/* --- receiving ---------------------------------------------------------------------------------------------------- */

static void on_address(server *s, uint64_t from, fc_slice text)
{
    peer_info *peer = kvs_peers_get(s, from);
    if (!peer || text.n < 2 || text.n - 2 >= sizeof peer->host)
        return;
    peer->port = (uint16_t)((uint8_t)text.p[0] | (uint8_t)text.p[1] << 8);
    memcpy(peer->host, text.p + 2, text.n - 2);
    peer->host[text.n - 2] = 0;
}

static void on_clock(server *s, uint64_t from, fc_slice text)
{
    peer_info *peer = find(s, from);
    if (peer && text.n == 8 && fc_get64(text.p) <= INT64_MAX / 2)
        kvs_clock_observe_peer(s, &peer->clock, fc_get64(text.p));
}

static void on_leadership(server *s, uint64_t from, fc_slice text)
{
    const char *p = text.p, *end = p + text.n;
    while (p < end) {
        uint32_t number;
        uint64_t term = 0;
        p = fc_get_varint32(p, end, &number);
        p = p ? fc_get_varint(p, end, &term) : NULL;
        if (!p || number >= FC_KV_GROUPS_MAX)
            return;
        slot_group *g = &s->cluster.groups[number];
        if (term >= g->term) {
            g->leader = from;
            g->term = term;
        }
    }
}

/* Returns whether `node` leads a group. After a restart, the leader's announcement can arrive before its first Raft
 * heartbeat. Ignoring it would change the replication ID if this node became the leader before the next one. */
static bool is_led_by(const server *s, uint32_t number, uint64_t node)
{
    uint64_t leader = kvs_leader_of(s, number);
    return node == (leader ? leader : s->cluster.groups[number].leader);
}

static void on_replication_id(server *s, uint64_t from, fc_slice text)
{
    if (text.n == sizeof s->replication_id - 1 && is_led_by(s, FC_KV_REPLICATED_GROUP, from))
        memcpy(s->replication_id, text.p, text.n);
}

static void on_group_ids(server *s, uint64_t from, fc_slice text)
{
    for (const char *p = text.p, *end = p + text.n; p < end; p += GROUP_ID_DIGITS) {
        uint32_t number;
        p = fc_get_varint32(p, end, &number);
        if (!p || number >= FC_KV_GROUPS_MAX || end - p < GROUP_ID_DIGITS)
            return;
        if (is_led_by(s, number, from))
            memcpy(s->cluster.groups[number].replication_id, p, GROUP_ID_DIGITS);
    }
}

static void on_publish(server *s, bool shard, fc_slice text)
{
    fc_slice channel;
    const char *end = text.p + text.n, *p = fc_get_slice(text.p, end, &channel);
    if (p)
        s->pubsub->deliver(s, shard, channel, (fc_slice){p, (size_t)(end - p)});
}

void kvs_peers_receive(void *owner, uint64_t from, fc_slice text)
{
    server *s = owner;
    if (!text.n)
        return;
    fc_slice rest = {text.p + 1, text.n - 1};
    switch (text.p[0]) {
    case PEER_ADDRESS:
        on_address(s, from, rest);
        break;
    case PEER_CLOCK:
        on_clock(s, from, rest);
        break;
    case PEER_LEADERSHIP:
        on_leadership(s, from, rest);
        break;
    case PEER_REPLICATION_ID:
        on_replication_id(s, from, rest);
        break;
    case PEER_GROUP_IDS:
        on_group_ids(s, from, rest);
        break;
    case PEER_PUBLISH:
    case PEER_SPUBLISH:
        on_publish(s, text.p[0] == PEER_SPUBLISH, rest);
        break;
    case PEER_FORWARD:
        kvs_forward_receive(s, from, rest);
        break;
    case PEER_RELAY:
        kvs_relay_receive(s, rest);
        break;
    case PEER_REGISTRY:
        kvs_shared_registry_receive(s, from, rest);
        break;
    case PEER_MONITOR:
        kvs_registry_push(s, MONITORS, ALL_COMMANDS, rest);
        break;
    case PEER_AGENT:
        if (s->settings.ops)
            s->settings.ops->on_message(s->settings.owner, from, rest);
        break;
    case PEER_READS:
        kvs_eviction_receive_reads(s, rest);
        break;
    case PEER_LEADERLESS:
        kvs_leaderless_receive(s, from, rest);
        break;
    default:
        break; /* Ignore message types from newer versions. */
    }
}
