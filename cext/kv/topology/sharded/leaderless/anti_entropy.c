/* Pull-based anti-entropy. The initiator descends a partition's Merkle tree to the leaves that differ from a peer's,
 * fetches their keys and merges them. The peer runs its own session in the other direction. Each completed session can
 * advance the stability horizon (fc/kv/horizon.h). */
#include "fc/base/varint.h"
#include "internal.h"

#define HASHES_BYTES (8u * FC_HASH_TREE_CHILDREN)
#define KEYS_BYTES (256u << 10) /* Soft size limit for a message with keys and states. */
#define RETRY_MS 500u           /* Delay before an incomplete session is retried. */

/* --- initiator ---------------------------------------------------------------------------------------------------- */

static sync_session *find(leaderless *self, uint64_t id)
{
    for (uint32_t i = 0; i < SYNC_SESSIONS; i++)
        if (id && self->sessions[i].id == id)
            return &self->sessions[i];
    return NULL;
}

/* Ask the session's peer for the child hashes of the current tree node or, at a leaf, for its next keys. */
static void send_request(leaderless *self, sync_session *session)
{
    bool is_leaf = session->level == LEVELS;
    session->until_ms = self->now_ms + self->options.timeout_ms;
    leaderless_message_begin(self, is_leaf ? MSG_LEAF_REQUEST : MSG_TREE_REQUEST);
    leaderless_put_varint(self, session->id);
    leaderless_put_partition(self, session->partition);
    if (!is_leaf)
        leaderless_put_varint(self, session->level);
    leaderless_put_varint(self, session->node[session->level]);
    if (is_leaf)
        leaderless_put_bytes(self, slice_of(&session->after));
    leaderless_message_send(self, session->peer);
}

static void end(sync_session *session)
{
    fc_grow_reset(&session->after, 0);
    *session = (sync_session){0};
}

/* Complete an anti-entropy session once the keys fetched from the peer are durable. Only then may the session count
 * towards purging tombstones (fc/kv/horizon.h). */
static void on_durable(leaderless *self, const wait *w)
{
    sync_peer *peer = leaderless_find_peer(w->partition, w->node);
    if (!peer || !w->partition->is_replica)
        return;
    self->stats.anti_entropy_sessions++;
    peer->next_sync_ms = self->now_ms + self->options.anti_entropy_ms;
    fc_horizon_synced(&w->partition->horizon, w->node, w->time, w->low);
    /* This call advances the partition's horizon as far as the completed sessions allow. */
    fc_horizon_of(&w->partition->horizon, self->clock.last);
    leaderless_peer_synced(self, w->partition, w->node, w->handing_off);
}

/* Request the next tree node whose hash differs from the peer's, in depth-first order, or end the session if there is
 * none. */
static void visit_next_node(leaderless *self, sync_session *session)
{
    /* Start below the current node, and climb to the deepest level that has a differing child left to visit. */
    uint32_t level = session->level < LEVELS ? session->level + 1 : LEVELS;
    while (level > 0 && !session->differ[level - 1])
        level--;
    if (level == 0) { /* All differences have been merged. */
        leaderless_when_durable(self, (wait){.done = on_durable,
                                             .partition = session->partition,
                                             .node = session->peer,
                                             .time = session->time,
                                             .low = session->low,
                                             .handing_off = session->handing_off});
        end(session);
        return;
    }
    uint32_t *unvisited = &session->differ[level - 1];
    uint32_t child = (uint32_t)__builtin_ctz(*unvisited);
    *unvisited &= ~(1u << child);
    session->node[level] = session->node[level - 1] * FC_HASH_TREE_CHILDREN + child;
    session->level = level;
    session->after.len = 0;
    send_request(self, session);
}

static void begin(leaderless *self, sync_session *session, partition *p, sync_peer *peer)
{
    self->last_id++;
    *session = (sync_session){.id = self->last_id, .partition = p, .peer = peer->id};
    fc_grow_init(&session->after, FC_KEY_MAX);
    peer->next_sync_ms = self->now_ms + self->options.timeout_ms + RETRY_MS; /* Retry time if this session fails. */
    send_request(self, session);
}

static bool is_in_progress(const leaderless *self, const partition *p, uint64_t peer)
{
    for (uint32_t i = 0; i < SYNC_SESSIONS; i++)
        if (self->sessions[i].id && self->sessions[i].partition == p && self->sessions[i].peer == peer)
            return true;
    return false;
}

static sync_session *find_free(leaderless *self)
{
    for (uint32_t i = 0; i < SYNC_SESSIONS; i++)
        if (!self->sessions[i].id)
            return &self->sessions[i];
    return NULL;
}

/* Start the partition's due anti-entropy sessions. Returns false if the concurrency limit is reached. */
static bool begin_due(leaderless *self, partition *p)
{
    if (!p->is_replica)
        return true;
    for (uint32_t i = 0; i < p->peers_count; i++) {
        sync_peer *peer = &p->peers[i];
        if (peer->next_sync_ms > self->now_ms || !leaderless_is_connected(self, peer->id) ||
            is_in_progress(self, p, peer->id))
            continue;
        sync_session *session = find_free(self);
        if (!session)
            return false;
        begin(self, session, p, peer);
    }
    return true;
}

/* End the sessions that have timed out or lost their partition, and start those that are due. */
void leaderless_anti_entropy_tick(leaderless *self)
{
    for (uint32_t i = 0; i < SYNC_SESSIONS; i++) {
        sync_session *session = &self->sessions[i];
        if (session->id && (session->until_ms <= self->now_ms || !session->partition->is_replica))
            end(session);
    }
    /* Visit the partitions in round-robin order. Otherwise, repeated timeouts on the first partitions could occupy all
     * anti-entropy sessions forever. */
    uint32_t partitions = self->options.spaces_count * PARTITIONS;
    for (uint32_t left = partitions; left > 0; left--) {
        space *keyspace = &self->spaces[self->sync_cursor / PARTITIONS];
        if (!begin_due(self, &keyspace->partitions[self->sync_cursor % PARTITIONS]))
            return;
        self->sync_cursor = (self->sync_cursor + 1) % partitions;
    }
}

/* Handle the child hashes that a peer has sent for one node of its Merkle tree: note which children differ from this
 * node's tree, and request the next differing one. */
void leaderless_on_tree_response(leaderless *self, uint64_t from, fc_slice message)
{
    uint64_t peer_hashes[FC_HASH_TREE_CHILDREN];
    sync_session *session = find(self, leaderless_get_varint(&message));
    uint64_t handing_off = leaderless_get_varint(&message);
    uint64_t peer_clock = leaderless_get_varint(&message);
    uint64_t peer_low_watermark = leaderless_get_varint(&message);
    uint64_t peer_wall_ms = leaderless_get_varint(&message);
    fc_slice encoded_hashes = leaderless_get_bytes(&message);
    if (encoded_hashes.n != HASHES_BYTES || !fully_consumed(&message))
        return;
    bool awaits_hashes = session && session->peer == from && session->level != LEVELS; /* The level LEVELS is a leaf. */
    if (!awaits_hashes || !session->partition->is_replica)
        return;
    for (uint32_t i = 0; i < FC_HASH_TREE_CHILDREN; i++)
        peer_hashes[i] = fc_get64(encoded_hashes.p + sizeof(uint64_t) * i);
    /* Keep only the clocks that came with the root. A completed session proves that this node has what the peer had
     * when the session began, but not what the peer received later. */
    if (session->level == 0) {
        session->time = peer_clock;
        session->low = peer_low_watermark;
        session->handing_off = handing_off;
        sync_peer *peer = leaderless_find_peer(session->partition, from);
        if (peer)
            peer->wall_ms = peer_wall_ms;
    }
    session->differ[session->level] =
        fc_hash_tree_compare(session->partition->tree, session->level, session->node[session->level], peer_hashes);
    visit_next_node(self, session);
}

/* --- keys of a leaf ----------------------------------------------------------------------------------------------- */

/* Process the local keys that the peer's response skipped: those that sort before `remote_key`, or all remaining ones
 * if it is NULL. The peer has seen every update up to the timestamp `horizon`, so if it lacks an older value, that
 * value was deleted, and it is deleted here too. Returns 0 or an error. */
static int merge_before(leaderless *self, sync_session *session, leaf_scan *local, int *scan_status,
                        const fc_slice *remote_key, uint64_t horizon)
{
    int error = 0;
    /* *scan_status is the last result of leaderless_leaf_next: 1 while `local` is at a key, 0 at the end, or an
     * error. */
    while (*scan_status == 1 && error >= 0) {
        int order = remote_key ? fc_key_compare(local->key, *remote_key) : -1;
        if (order > 0)
            break;
        if (order < 0) {
            fc_crdt_side absent_at_peer = {{0}, horizon};
            error = leaderless_merge(self, session->partition, local->key, absent_at_peer);
            self->stats.anti_entropy_keys += error == 1; /* A result of 1 means that the key has changed. */
        }
        *scan_status = leaderless_leaf_next(local);
    }
    if (error < 0)
        return error;
    return *scan_status < 0 ? *scan_status : 0;
}

/* Merge the peer's keys of the current leaf, which `message` holds in order. `more_later` means that another response
 * continues the leaf. Returns 0 or an error. */
static int merge_keys(leaderless *self, sync_session *session, bool more_later, uint64_t horizon, fc_slice message)
{
    leaf_scan local;
    int error =
        leaderless_leaf_open(self, session->partition, session->node[LEVELS], slice_of(&session->after), &local);
    if (error)
        return error;
    int scan_status = leaderless_leaf_next(&local);
    while (message.n && !error) {
        fc_slice key = leaderless_get_bytes(&message);
        fc_slice state = leaderless_get_bytes(&message);
        if (!message.p || !leaderless_validate_state(self, session->partition, state)) {
            error = -EINVAL;
            break;
        }
        error = merge_before(self, session, &local, &scan_status, &key, horizon);
        if (!error) {
            int changed = leaderless_merge(self, session->partition, key, (fc_crdt_side){state, horizon});
            if (changed < 0)
                error = changed;
            else if (changed == 1)
                self->stats.anti_entropy_keys++;
        }
        /* The next request for this leaf resumes after the last key. */
        session->after.len = 0;
        if (!fc_grow_add(&session->after, key.p, key.n))
            error = -ENOMEM;
    }
    /* At the end of the leaf, the peer also lacks all local keys that follow its last one. */
    if (!error && !more_later)
        error = merge_before(self, session, &local, &scan_status, /* remote_key */ NULL, horizon);
    leaderless_leaf_close(&local);
    return error;
}

/* Merge the keys that a peer has sent for the current leaf, and request the rest of the leaf or the next differing
 * node. */
void leaderless_on_leaf_response(leaderless *self, uint64_t from, fc_slice message)
{
    sync_session *session = find(self, leaderless_get_varint(&message));
    uint64_t has_more = leaderless_get_varint(&message);
    uint64_t horizon = leaderless_get_varint(&message);
    bool awaits_keys = session && session->peer == from && session->level == LEVELS;
    if (!awaits_keys || !session->partition->is_replica || !message.p)
        return;
    int error = merge_keys(self, session, has_more, horizon, message);
    if (error)
        end(session);
    else if (has_more)
        send_request(self, session);
    else
        visit_next_node(self, session);
}

/* --- responder ---------------------------------------------------------------------------------------------------- */

/* Return whether to respond to an anti-entropy request from node `from`. A replica responds only to nodes in its peer
 * list. A response thus proves to a new replica that it is listed, which it must know before it accepts writes
 * (fc/kv/horizon.h, rule 3). */
static bool should_respond(const partition *p, uint64_t from)
{
    return !p->is_replica || leaderless_find_peer((partition *)p, from);
}

static bool is_in_tree(uint64_t level, uint64_t node_index) { return node_index < 1ull << (4 * level); }

/* Respond to a peer's anti-entropy request with the child hashes of one Merkle tree node, and with this node's
 * clocks. */
void leaderless_on_tree_request(leaderless *self, uint64_t from, fc_slice message)
{
    uint64_t request_id = leaderless_get_varint(&message);
    partition *p = leaderless_get_sync_partition(self, &message);
    uint64_t level = leaderless_get_varint(&message);
    uint64_t node_index = leaderless_get_varint(&message);
    if (!p || !fully_consumed(&message) || level >= LEVELS || !is_in_tree(level, node_index) ||
        !should_respond(p, from))
        return;
    uint64_t hashes[FC_HASH_TREE_CHILDREN] = {0};
    if (p->tree)
        fc_hash_tree_children(p->tree, (uint32_t)level, (uint32_t)node_index, hashes);
    leaderless_save_clock(self);
    /* Report the persisted clock value, so that this node cannot issue an earlier timestamp after a restart. */
    uint64_t durable_clock = self->durable_time;
    char encoded_hashes[HASHES_BYTES];
    for (uint32_t i = 0; i < FC_HASH_TREE_CHILDREN; i++)
        fc_put64(encoded_hashes + sizeof(uint64_t) * i, hashes[i]);
    leaderless_message_begin(self, MSG_TREE_RESPONSE);
    leaderless_put_varint(self, request_id);
    bool is_handing_off = !p->is_replica;
    leaderless_put_varint(self, is_handing_off);
    leaderless_put_varint(self, durable_clock);
    leaderless_put_varint(self, fc_horizon_low(&p->horizon, durable_clock));
    leaderless_put_varint(self, self->wall_ms);
    leaderless_put_bytes(self, (fc_slice){encoded_hashes, sizeof encoded_hashes});
    leaderless_message_send(self, from);
}

/* Add a leaf's keys after `after` to the outgoing message. Returns 1 if more remain, 0 if none do, or an error. */
static int put_keys(leaderless *self, partition *p, uint32_t leaf, fc_slice after)
{
    leaf_scan scan;
    int error = leaderless_leaf_open(self, p, leaf, after, &scan);
    if (error)
        return error;
    int more = leaderless_leaf_next(&scan);
    while (more == 1 && self->message.len < KEYS_BYTES) {
        leaderless_put_bytes(self, scan.key);
        leaderless_put_bytes(self, scan.state);
        more = leaderless_leaf_next(&scan);
    }
    leaderless_leaf_close(&scan);
    return more;
}

/* Respond to a peer's anti-entropy request with the keys and states of one Merkle tree leaf, as many as fit. */
void leaderless_on_leaf_request(leaderless *self, uint64_t from, fc_slice message)
{
    uint64_t request_id = leaderless_get_varint(&message);
    partition *p = leaderless_get_sync_partition(self, &message);
    uint64_t leaf = leaderless_get_varint(&message);
    fc_slice after = leaderless_get_bytes(&message);
    if (!p || !fully_consumed(&message) || !is_in_tree(LEVELS, leaf) || !should_respond(p, from))
        return;
    leaderless_message_begin(self, MSG_LEAF_RESPONSE);
    leaderless_put_varint(self, request_id);
    size_t has_more_at = self->message.len;
    leaderless_put_varint(self, 0); /* The has-more flag is filled in below. */
    leaderless_put_varint(self, p->horizon.horizon);
    int more = p->tree ? put_keys(self, p, (uint32_t)leaf, after) : 0;
    if (more < 0 || !self->message_ok)
        return;
    self->message.p[has_more_at] = (char)more;
    leaderless_message_send(self, from);
}
