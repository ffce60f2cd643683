/* The leaders of the Raft groups, as far as this node knows them (leaders.h).
 *
 * A node learns a group's leader from its own replica, from that leader's announcement, or from the hearsay of a third
 * node. Hearsay lets it redirect clients across a broken link. A node passes on only what it has learned in one of the
 * first two ways, so no report outlives its source. Each report replaces the sender's previous one, and counts only
 * while the sender is connected. Reports only guide clients: no command is executed because of one.
 *
 *     PEER_LEADERSHIP   for each group that the sender leads: its number and term
 *     PEER_HEARSAY      the number of the sender's connected peers; for each: its ID, client port and host; then, for
 *                       each group that one of them leads: its number, term and leader
 *
 * Numbers are varints, and a host is its length and its text. */
#include <stdlib.h>
#include <string.h>

#include "leaders.h"
#include "replica.h"

struct peer_report {
    group_leader leaders[FC_KV_GROUPS_MAX]; /* An entry that names the peer itself comes from PEER_LEADERSHIP. */
    uint64_t neighbours[PEERS_MAX];         /* The nodes to which the peer is connected. */
    uint32_t neighbour_count;
};

/* Visits the connected peers that have sent a report. */
#define FOR_REPORTING_PEERS(s, peer)                                                                    \
    for (const peer_info *peer = cluster_of(s)->peers; peer < cluster_of(s)->peers + PEERS_MAX; peer++) \
        if (peer->report && fc_kvserver_is_connected(s, peer->id))

/* --- lookup ------------------------------------------------------------------------------------------------------- */

static bool has_neighbour(const peer_report *report, uint64_t id)
{
    for (uint32_t i = 0; i < report->neighbour_count; i++)
        if (report->neighbours[i] == id)
            return true;
    return false;
}

bool kvs_is_node_up(const server *s, uint64_t id)
{
    if (id == s->settings.id || fc_kvserver_is_connected(s, id))
        return true;
    FOR_REPORTING_PEERS (s, peer)
        if (has_neighbour(peer->report, id))
            return true;
    return false;
}

static bool has_open_replica(const server *s, uint32_t number)
{
    return s->shards[number] && replica_of(s->shards[number])->group;
}

/* Returns the leader and the current term of this node's replica, or zeros if it has none. */
static group_leader ask_replica(const server *s, uint32_t number)
{
    if (!has_open_replica(s, number))
        return (group_leader){0};
    const replica *r = replica_of(s->shards[number]);
    return (group_leader){r->leader, fc_raft_group_status_of(r->group).raft.term};
}

/* Returns the reported leader with the highest term, if that is at least `min_term`. Only this node's own replica can
 * tell whether this node leads. */
static group_leader ask_peers(const server *s, uint32_t number, uint64_t min_term, bool accepts_hearsay)
{
    group_leader latest = {0};
    FOR_REPORTING_PEERS (s, peer) {
        group_leader reported = peer->report->leaders[number];
        bool is_credible = reported.id == peer->id || (accepts_hearsay && reported.id != s->settings.id);
        if (is_credible && reported.term >= min_term && reported.term > latest.term)
            latest = reported;
    }
    return latest;
}

group_leader kvs_find_leader(const server *s, uint32_t number)
{
    group_leader own = ask_replica(s, number);
    if (!is_sharded(s) && has_open_replica(s, number))
        return own;
    /* A replica notices that its leader has crashed only after an election timeout, but the connection closes at once.
     */
    if (own.id && kvs_is_node_up(s, own.id))
        return own;
    return ask_peers(s, number, own.term, /* accepts_hearsay */ true);
}

/* After a restart, the leader's announcement can arrive before its first Raft heartbeat. */
bool kvs_is_led_by(const server *s, uint32_t number, uint64_t node)
{
    group_leader leader = ask_replica(s, number);
    if (!leader.id)
        leader = ask_peers(s, number, /* min_term */ 0, /* accepts_hearsay */ false);
    return leader.id == node;
}

/* --- sending ------------------------------------------------------------------------------------------------------ */

/* Appends a varint. REQUIRES: the buffer has room for it. */
static void add_number(fc_grow *to, uint64_t number)
{
    to->len = (size_t)(fc_put_varint(to->p + to->len, number) - to->p);
}

static void send_leadership(server *s)
{
    fc_grow message = {.max = SIZE_MAX};
    if (!fc_grow_reserve(&message, 1 + 2 * FC_VARINT64_MAX * (size_t)s->shards_end)) /* The 1 avoids an empty buffer. */
        return;
    FOR_SHARDS (s, sh)
        if (!sh->is_metadata && sh->is_leader) {
            add_number(&message, sh->number);
            add_number(&message, ask_replica(s, sh->number).term);
        }
    kvs_peers_send(s, PEER_LEADERSHIP, ALL_NODES, (fc_slice){message.p, message.len});
    free(message.p);
}

static void add_neighbours(server *s, fc_grow *message)
{
    uint32_t count = 0;
    FOR_REPORTING_PEERS (s, peer)
        count++;
    add_number(message, count);
    FOR_REPORTING_PEERS (s, peer) {
        add_number(message, peer->id);
        add_number(message, peer->port);
        add_number(message, strlen(peer->host));
        fc_grow_add(message, peer->host, strlen(peer->host));
    }
}

static void add_leaders_among_neighbours(server *s, fc_grow *message)
{
    for (uint32_t number = FIRST_DATA_GROUP; number < FC_KV_GROUPS_MAX; number++) {
        if (!cluster_of(s)->groups[number].replica_count)
            continue;
        group_leader leader = ask_replica(s, number);
        if (!leader.id)
            leader = ask_peers(s, number, leader.term, /* accepts_hearsay */ false);
        if (!leader.id || !fc_kvserver_is_connected(s, leader.id))
            continue;
        add_number(message, number);
        add_number(message, leader.term);
        add_number(message, leader.id);
    }
}

static void send_hearsay(server *s)
{
    enum { ROW_BYTES = 3 * FC_VARINT64_MAX };
    fc_grow message = {.max = SIZE_MAX};
    if (!fc_grow_reserve(&message, ROW_BYTES * (1 + PEERS_MAX + FC_KV_GROUPS_MAX) + PEERS_MAX * FC_KV_HOST_MAX))
        return;
    add_neighbours(s, &message);
    add_leaders_among_neighbours(s, &message);
    kvs_peers_send(s, PEER_HEARSAY, ALL_NODES, (fc_slice){message.p, message.len});
    free(message.p);
}

void kvs_leaders_announce(server *s)
{
    send_leadership(s);
    if (is_sharded(s))
        send_hearsay(s);
}

/* --- receiving ---------------------------------------------------------------------------------------------------- */

/* Returns the report of node `id`, creating it if necessary, or NULL if there is no room for it. */
static peer_report *report_of(server *s, uint64_t id)
{
    peer_info *peer = kvs_peers_get(s, id);
    if (!peer)
        return NULL;
    if (!peer->report)
        peer->report = calloc(1, sizeof *peer->report);
    return peer->report;
}

/* Forgets the groups that `sender` has said that it leads or, without `own`, those that it has said that others lead.
 */
static void forget_leaders(peer_report *report, uint64_t sender, bool own)
{
    for (uint32_t number = 0; number < FC_KV_GROUPS_MAX; number++)
        if ((report->leaders[number].id == sender) == own)
            report->leaders[number] = (group_leader){0};
}

void kvs_leaders_on_leadership(server *s, uint64_t from, fc_slice payload)
{
    peer_report *report = report_of(s, from);
    if (!report)
        return;
    forget_leaders(report, from, /* own */ true);
    while (payload.n) {
        uint64_t number, term;
        payload = kvs_peers_read_fields(payload, (uint64_t *const[]){&number, &term}, 2);
        if (payload.p && number < FC_KV_GROUPS_MAX)
            report->leaders[number] = (group_leader){from, term};
    }
    kvs_clients_release_held(s);
}

/* Records the neighbours at the start of a PEER_HEARSAY message. Returns its rest, which is empty if it is malformed.
 */
static fc_slice read_neighbours(server *s, peer_report *report, fc_slice payload)
{
    uint64_t count = 0;
    payload = kvs_peers_read_fields(payload, (uint64_t *const[]){&count}, 1);
    report->neighbour_count = 0;
    while (report->neighbour_count < count) {
        uint64_t id, port, length;
        payload = kvs_peers_read_fields(payload, (uint64_t *const[]){&id, &port, &length}, 3);
        if (!payload.p || length > payload.n || report->neighbour_count == PEERS_MAX)
            return (fc_slice){0};
        report->neighbours[report->neighbour_count++] = id;
        kvs_peers_adopt_address(s, id, (fc_slice){payload.p, length}, (uint16_t)port);
        payload = (fc_slice){payload.p + length, payload.n - length};
    }
    return payload;
}

void kvs_leaders_on_hearsay(server *s, uint64_t from, fc_slice payload)
{
    peer_report *report = is_sharded(s) ? report_of(s, from) : NULL;
    if (!report)
        return;
    payload = read_neighbours(s, report, payload);
    forget_leaders(report, from, /* own */ false);
    while (payload.n) {
        uint64_t number, term, leader;
        payload = kvs_peers_read_fields(payload, (uint64_t *const[]){&number, &term, &leader}, 3);
        if (payload.p && number < FC_KV_GROUPS_MAX && leader)
            report->leaders[number] = (group_leader){leader, term};
    }
    kvs_clients_release_held(s);
}
