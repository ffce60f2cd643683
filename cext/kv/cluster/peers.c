/* What nodes tell each other besides the log: where each one's clients find it, which groups it leads, and what is
 * published.
 *
 * A text begins with what it is: NODE_ADDRESS, then the port (2 bytes) and the host; NODE_LEADS, then group and term of
 * each (varints); NODE_MESSAGE or NODE_SHARD_MESSAGE, then the channel's length as a varint, the channel and the
 * message; NODE_CLOCK, then the sender's system clock in milliseconds (8 bytes); or NODE_MANAGEMENT or NODE_AVAILABLE,
 * and what the cluster's management or fc/kv/available.h has to say. */
#include <stdio.h>
#include <stdlib.h>
#include <string.h>

#include "kv/server/internal.h"

#define TELL_MS 1000u
#define TOLD_KEPT 65536u

void fc_kvserver_set_cluster_id(fc_kvserver *s, const char *id)
{
    if (s->host)
        fc_raft_host_set_cluster_id(s->host, id);
}

void fc_kvserver_set_wrong_cluster(fc_kvserver *s, bool wrong) { s->wrong_cluster = wrong; }

bool fc_kvserver_is_connected(const fc_kvserver *s, uint64_t id)
{
    fc_raft_peer_status p;
    return s->host && fc_raft_host_next_peer(s->host, id - 1, &p) && p.id == id && p.connected;
}

/* --- looking ------------------------------------------------------------------------------------------------------ */

static known_node *find(server *s, uint64_t id)
{
    for (uint32_t i = 0; i < NODES_KNOWN; i++)
        if (s->known[i].id == id)
            return &s->known[i];
    return NULL;
}

const known_node *node_known(const server *s, uint64_t id)
{
    const known_node *n = find((server *)(uintptr_t)s, id);
    return n && n->port ? n : NULL;
}

void nodes_forget(server *s, uint64_t id)
{
    known_node *n = find(s, id);
    if (n)
        *n = (known_node){0};
}

static void name_of(uint64_t id, char name[41]) { snprintf(name, 41, "%040llx", (unsigned long long)id); }

static node_view *view_of(server *s, uint32_t count, uint64_t id)
{
    for (uint32_t i = 0; i < count; i++)
        if (s->seen[i].id == id)
            return &s->seen[i];
    return NULL;
}

static void count_groups(server *s, uint32_t count)
{
    for (uint32_t number = 1; number < FC_KV_GROUPS_MAX; number++) {
        const slot_group *g = &s->groups[number];
        node_view *leader = g->holders_count ? view_of(s, count, leader_of(s, number)) : NULL;
        if (leader)
            leader->leads++;
        for (uint32_t i = 0; i < g->holders_count; i++) {
            node_view *holder = view_of(s, count, g->holders[i]);
            if (holder)
                holder->holds++;
        }
    }
}

uint32_t nodes_view(server *s, const node_view **all)
{
    node_view *me = &s->seen[0];
    *all = s->seen;
    *me = (node_view){.id = s->settings.id,
                      .host = s->settings.host[0] ? s->settings.host : NULL,
                      .port = s->settings.port,
                      .me = true,
                      .up = true,
                      .leads = 1,
                      .holds = 1};
    memcpy(me->name, s->node, sizeof me->name);
    if (!s->host)
        return 1;
    me->leads = me->holds = 0;
    uint32_t count = 1;
    for (fc_raft_peer_status p = {0}; count <= NODES_KNOWN && fc_raft_host_next_peer(s->host, p.id, &p);) {
        const known_node *known = node_known(s, p.id);
        s->seen[count] = (node_view){
            .id = p.id, .host = known ? known->host : "", .port = known ? known->port : 0, .up = p.connected};
        name_of(p.id, s->seen[count++].name);
    }
    count_groups(s, count);
    return count;
}

/* --- telling ------------------------------------------------------------------------------------------------------ */

static void tell(server *s, uint64_t to)
{
    fc_raft_host_tell(s->host, to, (fc_slice){s->told.p, s->told.len});
    fc_grow_reset(&s->told, TOLD_KEPT);
}

static void tell_address(server *s)
{
    char text[3 + FC_KV_HOST_MAX] = {NODE_ADDRESS, (char)s->settings.port, (char)(s->settings.port >> 8)};
    size_t n = strlen(s->settings.host);
    memcpy(text + 3, s->settings.host, n);
    fc_raft_host_tell(s->host, 0, (fc_slice){text, 3 + n});
}

static void send_clock(server *s)
{
    char text[9] = {NODE_CLOCK};
    fc_put64(text + 1, fc_wall_ns() / FC_NS_PER_MS);
    fc_raft_host_tell(s->host, 0, (fc_slice){text, sizeof text});
}

static void tell_leads(server *s)
{
    if (!fc_grow_room(&s->told, 1 + 2 * FC_VARINT64_MAX * (size_t)s->shards_end))
        return;
    char *p = s->told.p;
    *p++ = NODE_LEADS;
    FOR_SHARDS(s, sh)
    if (sh->number && sh->replica.leads) {
        p = fc_put_varint(p, sh->number);
        p = fc_put_varint(p, fc_raft_group_status_of(sh->replica.group).raft.term);
    }
    s->told.len = (size_t)(p - s->told.p);
    tell(s, 0);
}

void nodes_tell_soon(server *s) { fc_loop_later(s->loop, &s->tell); }

void nodes_tick(server *s)
{
    uint64_t now = fc_loop_now_ms(s->loop);
    uint32_t count = fc_raft_host_stats_of(s->host).connected;
    if (count == s->told_count && now < s->told_ms + TELL_MS)
        return;
    s->told_count = count;
    s->told_ms = now;
    tell_address(s);
    send_clock(s);
    tell_leads(s);
}

void on_tell(fc_loop *loop, fc_task *task)
{
    (void)loop;
    server *s = FC_CONTAINER_OF(task, server, tell);
    if (!s->stopped)
        tell_leads(s);
}

void nodes_publish(server *s, bool shard, fc_slice channel, fc_slice text)
{
    fc_grow *out = &s->told;
    if (!s->host || !fc_grow_room(out, 1 + FC_VARINT32_MAX + channel.n + text.n))
        return;
    out->p[0] = shard ? NODE_SHARD_MESSAGE : NODE_MESSAGE;
    out->len = (size_t)(fc_put_varint(out->p + 1, channel.n) - out->p);
    fc_grow_add(out, channel.p, channel.n);
    fc_grow_add(out, text.p, text.n);
    tell(s, 0);
}

void nodes_say(server *s, node_text what, uint64_t to, fc_slice text)
{
    if (!s->host || !fc_grow_room(&s->told, 1 + text.n))
        return;
    s->told.p[0] = (char)what;
    s->told.len = 1;
    fc_grow_add(&s->told, text.p, text.n);
    tell(s, to);
}

void fc_kvserver_tell(fc_kvserver *s, uint64_t to, fc_slice text) { nodes_say(s, NODE_MANAGEMENT, to, text); }

/* --- being told --------------------------------------------------------------------------------------------------- */

static void on_address(server *s, uint64_t from, fc_slice text)
{
    known_node *known = find(s, from);
    if (!known)
        known = find(s, 0);
    if (!known || text.n < 2 || text.n - 2 >= sizeof known->host)
        return;
    known->id = from;
    known->port = (uint16_t)((uint8_t)text.p[0] | (uint8_t)text.p[1] << 8);
    memcpy(known->host, text.p + 2, text.n - 2);
    known->host[text.n - 2] = 0;
}

static void on_clock(server *s, uint64_t from, fc_slice text)
{
    known_node *known = find(s, from);
    if (known && text.n == 8 && fc_get64(text.p) <= INT64_MAX / 2)
        clock_observe_peer(s, &known->clock, fc_get64(text.p));
}

static void on_leads(server *s, uint64_t from, fc_slice text)
{
    const char *p = text.p, *end = p + text.n;
    while (p < end) {
        uint32_t number;
        uint64_t term = 0;
        p = fc_get_varint32(p, end, &number);
        p = p ? fc_get_varint(p, end, &term) : NULL;
        if (!p || number >= FC_KV_GROUPS_MAX)
            return;
        slot_group *g = &s->groups[number];
        if (term >= g->term) {
            g->leader = from;
            g->term = term;
        }
    }
}

static void on_message(server *s, bool shard, fc_slice text)
{
    uint32_t n;
    const char *end = text.p + text.n, *p = fc_get_varint32(text.p, end, &n);
    if (p && n <= (size_t)(end - p))
        (shard ? pubsub_publish_shard : pubsub_publish)(s, (fc_slice){p, n}, (fc_slice){p + n, (size_t)(end - p) - n});
}

void nodes_told(void *owner, uint64_t from, fc_slice text)
{
    server *s = owner;
    if (!text.n)
        return;
    fc_slice rest = {text.p + 1, text.n - 1};
    switch (text.p[0]) {
    case NODE_ADDRESS:
        on_address(s, from, rest);
        break;
    case NODE_CLOCK:
        on_clock(s, from, rest);
        break;
    case NODE_LEADS:
        on_leads(s, from, rest);
        break;
    case NODE_MESSAGE:
    case NODE_SHARD_MESSAGE:
        on_message(s, text.p[0] == NODE_SHARD_MESSAGE, rest);
        break;
    case NODE_MANAGEMENT:
        if (s->settings.ops)
            s->settings.ops->told(s->settings.owner, from, rest);
        break;
    case NODE_AVAILABLE:
        available_told(s, from, rest);
        break;
    default:
        break; /* of a newer node */
    }
}
