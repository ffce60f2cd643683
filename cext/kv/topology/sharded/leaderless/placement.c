/* Assigns partitions to replicas, and moves them when nodes join or leave. */
#include "fc/base/crc16.h"
#include "fc/base/varint.h"
#include "fc/ds/rendezvous.h"
#include "internal.h"

#define OFFER_MS 1000u

/* --- lookup ------------------------------------------------------------------------------------------------------- */

partition *leaderless_partition_of(space *keyspace, fc_slice key)
{
    return &keyspace->partitions[fc_crc16_slot(key.p, key.n) * PARTITIONS / FC_CRC16_SLOTS];
}

sync_peer *leaderless_find_peer(partition *p, uint64_t id)
{
    for (uint32_t i = 0; i < p->peers_count; i++)
        if (p->peers[i].id == id)
            return &p->peers[i];
    return NULL;
}

bool leaderless_is_replica(const partition *p, uint64_t id)
{
    for (uint32_t i = 0; i < p->replicas_count; i++)
        if (p->replicas[i] == id)
            return true;
    return false;
}

node *leaderless_find_node(const leaderless *self, uint64_t id)
{
    for (uint32_t i = 0; i < self->nodes_count; i++)
        if (self->nodes[i].id == id)
            return (node *)&self->nodes[i];
    return NULL;
}

bool leaderless_is_connected(const leaderless *self, uint64_t id)
{
    const node *n = leaderless_find_node(self, id);
    return n && n->connected;
}

uint32_t leaderless_quorum_of(const partition *p, bool writes)
{
    const fc_quorum *q = &p->keyspace->settings->quorum;
    uint32_t needed = writes ? q->w : q->r;
    return needed < p->replicas_count ? needed : p->replicas_count;
}

/* --- persistent metadata: horizon, flags, peers ------------------------------------------------------------------- */

enum { IS_REPLICA = 1, JOINED = 2 };

/* Add the partition's metadata to a write batch. Its key is the prefix and the partition number. Its record has the
 * purge horizon, the flags and the IDs of the peers, as varints. */
void leaderless_encode_partition(fc_batch *b, const partition *p)
{
    char key[FC_LEADERLESS_PREFIX + 1];
    char record[(FC_HORIZON_PEERS + 2) * FC_VARINT64_MAX];
    size_t prefix_length = strlen(p->keyspace->settings->prefix);
    memcpy(key, p->keyspace->settings->prefix, prefix_length);
    key[prefix_length] = (char)p->number;
    char *end = fc_put_varint(record, p->horizon.horizon);
    end = fc_put_varint(end, (p->is_replica ? IS_REPLICA : 0) | (p->joined ? JOINED : 0));
    for (uint32_t i = 0; i < p->peers_count; i++)
        end = fc_put_varint(end, p->peers[i].id);
    fc_batch_put(b, /* default keyspace */ 0, (fc_slice){key, prefix_length + 1},
                 (fc_slice){record, (size_t)(end - record)}, /* expires_ms */ 0);
}

static void update_horizon_peers(partition *p)
{
    uint64_t ids[FC_HORIZON_PEERS];
    for (uint32_t i = 0; i < p->peers_count; i++)
        ids[i] = p->peers[i].id;
    fc_horizon_set_peers(&p->horizon, ids, p->peers_count);
}

/* Restore a partition from the record that leaderless_encode_partition wrote. Returns false if it is malformed. */
bool leaderless_decode_partition(partition *p, fc_slice record)
{
    uint64_t horizon = leaderless_get_varint(&record);
    uint64_t flags = leaderless_get_varint(&record);
    fc_horizon_init(&p->horizon, horizon);
    p->saved_horizon = horizon;
    p->is_replica = flags & IS_REPLICA;
    p->joined = flags & JOINED;
    while (record.n > 0) {
        uint64_t id = leaderless_get_varint(&record);
        if (id == 0 || p->peers_count >= FC_HORIZON_PEERS)
            break;
        p->peers[p->peers_count++] = (sync_peer){.id = id};
    }
    update_horizon_peers(p);
    return fully_consumed(&record);
}

/* --- replica assignment ------------------------------------------------------------------------------------------- */

/* Choose the partition's replicas by rendezvous hashing among the nodes that are not leaving. */
static void choose_replicas(const leaderless *self, partition *p)
{
    uint64_t hashes[FC_LEADERLESS_NODES], ids[FC_LEADERLESS_NODES];
    fc_rendezvous_nodes all = {.id = hashes, .equal = true};
    fc_rendezvous_pick order[FC_QUORUM_REPLICAS];
    for (uint32_t i = 0; i < self->nodes_count; i++)
        if (!self->nodes[i].leaves) {
            ids[all.n] = self->nodes[i].id;
            hashes[all.n++] = fc_hash_mix(self->nodes[i].id);
        }
    uint64_t partition_hash = fc_hash_mix(p->number + 1);
    uint32_t exclude_none = all.n;
    p->replicas_count =
        fc_rendezvous_find_n(&all, partition_hash, exclude_none, order, p->keyspace->settings->quorum.n);
    for (uint32_t i = 0; i < p->replicas_count; i++)
        p->replicas[i] = ids[order[i].node];
}

/* Return whether node `n` is an anti-entropy peer for partition `p`, whose previous state is `before`. Current replicas
 * always are. A former replica stays one until its data has been fetched. While this node is joining the partition, all
 * nodes are peers, because any of them may be a former replica. */
static bool is_sync_peer(const partition *before, const partition *p, const node *n)
{
    if (leaderless_is_replica(p, n->id))
        return true;
    return p->is_replica && (!p->joined || leaderless_find_peer((partition *)before, n->id));
}

/* Rebuild the partition's list of anti-entropy peers. Those that remain keep their progress, unless `reset` is set. */
static void choose_peers(leaderless *self, partition *p, bool reset)
{
    const partition before = *p;
    p->peers_count = 0;
    for (uint32_t i = 0; i < self->nodes_count; i++) {
        const node *n = &self->nodes[i];
        if (n->id == self->options.id || !is_sync_peer(&before, p, n))
            continue;
        const sync_peer *old = reset ? NULL : leaderless_find_peer((partition *)&before, n->id);
        p->peers[p->peers_count++] = old ? *old : (sync_peer){.id = n->id};
    }
    update_horizon_peers(p);
}

/* Recompute the partition's replicas and anti-entropy peers after a membership change. */
static void assign(leaderless *self, partition *p)
{
    bool was_replica = p->is_replica;
    choose_replicas(self, p);
    p->is_replica = leaderless_is_replica(p, self->options.id);
    if (!p->is_replica && !p->tree)
        return;
    if (!p->tree)
        p->tree = fc_hash_tree_new(LEVELS, self->options.secret);
    if (!p->tree) { /* Out of memory: act as a non-replica until the next membership change. */
        p->is_replica = false;
        return;
    }
    bool had_joined = was_replica && p->joined;
    if (p->is_replica && !had_joined) /* A new replica must first fetch the data, unless there is no other node. */
        p->joined = self->nodes_count == 1;
    bool has_changed_role = was_replica != p->is_replica;
    choose_peers(self, p, has_changed_role);
    leaderless_save_partition(self, p);
}

/* Make the anti-entropy sessions with node `peer` due now, in all partitions. */
static void schedule_anti_entropy(leaderless *self, uint64_t peer)
{
    for (uint32_t s = 0; s < self->options.spaces_count; s++)
        for (uint32_t i = 0; i < PARTITIONS; i++) {
            sync_peer *found = leaderless_find_peer(&self->spaces[s].partitions[i], peer);
            if (found)
                found->next_sync_ms = self->now_ms;
        }
}

/* Return the state of node `id` for a new node list, taking ownership of its queued hints. An unknown node gets an
 * empty state. */
static node take_node(leaderless *self, uint64_t id)
{
    node n = {.id = id};
    node *old = leaderless_find_node(self, id);
    if (old) {
        n = *old;
        old->hints = NULL;
        old->sent_count = 0;
    }
    return n;
}

/* Replace the list of nodes, whose queued hints carry over. A node that has reconnected is synchronized at once, and
 * the partitions are reassigned if the membership has changed. */
void fc_leaderless_set_nodes(leaderless *self, const fc_leaderless_node *nodes, uint32_t count)
{
    node new_nodes[FC_LEADERLESS_NODES];
    bool same_members = count == self->nodes_count;
    for (uint32_t i = 0; i < count; i++) {
        const node *old = leaderless_find_node(self, nodes[i].id);
        same_members = same_members && old && old->leaves == nodes[i].leaves;
    }
    for (uint32_t i = 0; i < count; i++) {
        bool was_connected = leaderless_is_connected(self, nodes[i].id);
        new_nodes[i] = take_node(self, nodes[i].id);
        new_nodes[i].connected = nodes[i].connected || nodes[i].id == self->options.id;
        new_nodes[i].leaves = nodes[i].leaves;
        if (new_nodes[i].connected && !was_connected)
            schedule_anti_entropy(self, new_nodes[i].id);
        /* Expired values are not purged until this node's wall clock could be compared with a peer's. The time for that
         * starts when the first peer connects, or at once if there are no peers. */
        bool is_peer_or_alone = new_nodes[i].id != self->options.id || count == 1;
        if (!self->wall_checked_ms && new_nodes[i].connected && is_peer_or_alone)
            self->wall_checked_ms = self->now_ms + self->options.ahead_ms;
    }
    /* Only the nodes that have been removed still own hints in the old list. */
    for (uint32_t i = 0; i < self->nodes_count; i++)
        leaderless_free_hints(&self->nodes[i]);
    memcpy(self->nodes, new_nodes, count * sizeof *new_nodes);
    self->nodes_count = count;
    if (same_members)
        return;
    for (uint32_t s = 0; s < self->options.spaces_count; s++)
        for (uint32_t i = 0; i < PARTITIONS; i++)
            assign(self, &self->spaces[s].partitions[i]);
}

/* --- partition handoff -------------------------------------------------------------------------------------------- */

static bool all_synced(const partition *p)
{
    for (uint32_t i = 0; i < p->peers_count; i++)
        if (!p->peers[i].synced)
            return false;
    return true;
}

/* Record that the partition's data from peer `id` has been fetched and is durable. A new replica has joined once that
 * holds for all peers. `handing_off` means that the peer is a former replica that waits to delete its copy. */
void leaderless_peer_synced(leaderless *self, partition *p, uint64_t id, bool handing_off)
{
    sync_peer *peer = leaderless_find_peer(p, id);
    if (!peer || !p->is_replica)
        return;
    peer->synced = true;
    bool joins_now = !p->joined && all_synced(p);
    if (joins_now)
        p->joined = true;
    if (handing_off && !leaderless_is_replica(p, id)) {
        leaderless_message_begin(self, MSG_HANDOFF_DONE);
        leaderless_put_partition(self, p);
        leaderless_message_send(self, id);
        if (p->joined && !joins_now) /* The former replica is no longer needed as a peer. */
            *peer = p->peers[--p->peers_count];
    }
    if (joins_now) { /* Only the current replicas remain peers, because the data of all other nodes has been fetched. */
        for (uint32_t i = p->peers_count; i-- > 0;)
            if (!leaderless_is_replica(p, p->peers[i].id))
                p->peers[i] = p->peers[--p->peers_count];
    }
    if (joins_now || handing_off) {
        update_horizon_peers(p);
        leaderless_save_partition(self, p);
    }
}

/* Record that a replica has fetched a partition that this node no longer replicates. */
void leaderless_on_handoff_done(leaderless *self, uint64_t from, fc_slice message)
{
    partition *p = leaderless_get_partition(self, &message);
    if (!p || p->is_replica)
        return;
    sync_peer *peer = leaderless_find_peer(p, from);
    if (peer)
        peer->synced = true;
}

/* Add a previously unknown former replica as an anti-entropy peer, so that its data is fetched. */
void leaderless_on_handoff_offer(leaderless *self, uint64_t from, fc_slice message)
{
    partition *p = leaderless_get_partition(self, &message);
    if (!p || !p->is_replica || !leaderless_find_node(self, from))
        return;
    if (leaderless_find_peer(p, from) || p->peers_count == FC_HORIZON_PEERS)
        return;
    p->peers[p->peers_count++] = (sync_peer){.id = from};
    update_horizon_peers(p);
    leaderless_save_partition(self, p);
}

static void offer(leaderless *self, partition *p)
{
    for (uint32_t i = 0; i < p->peers_count; i++)
        if (!p->peers[i].synced && leaderless_is_connected(self, p->peers[i].id)) {
            leaderless_message_begin(self, MSG_HANDOFF_OFFER);
            leaderless_put_partition(self, p);
            leaderless_message_send(self, p->peers[i].id);
        }
}

/* Hand off the partitions that this node stores but no longer replicates: offer each to the replicas that lack it, and
 * delete it once all have fetched it. */
void leaderless_placement_tick(leaderless *self)
{
    if (self->now_ms < self->offer_ms)
        return;
    self->offer_ms = self->now_ms + OFFER_MS;
    for (uint32_t s = 0; s < self->options.spaces_count; s++)
        for (uint32_t i = 0; i < PARTITIONS; i++) {
            partition *p = &self->spaces[s].partitions[i];
            if (p->is_replica || !p->tree || !p->peers_count)
                continue;
            if (all_synced(p))
                leaderless_drop_partition(self, p);
            else
                offer(self, p);
        }
}
