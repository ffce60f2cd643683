/* Pull-based anti-entropy. The initiator descends a partition's Merkle tree to the leaves that differ from a peer's,
 * fetches their keys and merges them. The peer runs its own session in the other direction. Each completed session can
 * advance the stability horizon (fc/kv/horizon.h). */
#include "fc/base/varint.h"
#include "internal.h"

#define HASHES_BYTES (8u * FC_HASH_TREE_CHILDREN)
#define KEYS_BYTES (256u << 10) /* Soft size limit for a message with keys and states. */
#define RETRY_MS 500u           /* Delay before an incomplete session is retried. */

/* --- initiator ---------------------------------------------------------------------------------------------------- */

static sync_session *find(leaderless *a, uint64_t id)
{
    for (uint32_t i = 0; i < SYNC_SESSIONS; i++)
        if (id && a->sessions[i].id == id)
            return &a->sessions[i];
    return NULL;
}

static void send_request(leaderless *a, sync_session *session)
{
    bool leaf = session->level == LEVELS;
    session->until_ms = a->now_ms + a->options.timeout_ms;
    leaderless_message_begin(a, leaf ? MSG_LEAF_REQUEST : MSG_TREE_REQUEST);
    leaderless_put_varint(a, session->id);
    leaderless_put_partition(a, session->partition);
    if (!leaf)
        leaderless_put_varint(a, session->level);
    leaderless_put_varint(a, session->node[session->level]);
    if (leaf)
        leaderless_put_bytes(a, slice_of(&session->after));
    leaderless_message_send(a, session->peer);
}

static void end(sync_session *session)
{
    fc_grow_reset(&session->after, 0);
    *session = (sync_session){0};
}

/* Complete an anti-entropy session once the keys fetched from the peer are durable. Only then may the session count
 * towards purging tombstones (fc/kv/horizon.h). */
static void on_durable(leaderless *a, const wait *w)
{
    sync_peer *peer = leaderless_find_peer(w->partition, w->node);
    if (!peer || !w->partition->is_replica)
        return;
    a->stats.anti_entropy_sessions++;
    peer->next_sync_ms = a->now_ms + a->options.anti_entropy_ms;
    fc_horizon_synced(&w->partition->horizon, w->node, w->time, w->low);
    fc_horizon_of(&w->partition->horizon, a->clock.last);
    leaderless_peer_synced(a, w->partition, w->node, w->handing_off);
}

/* Request the next tree node whose hash differs from the peer's, in depth-first order, or end the session if there is
 * none. */
static void visit_next_node(leaderless *a, sync_session *session)
{
    uint32_t level = session->level < LEVELS ? session->level + 1 : LEVELS;
    while (level > 0 && !session->differ[level - 1])
        level--;
    if (level == 0) {
        leaderless_when_durable(a, (wait){.done = on_durable,
                                          .partition = session->partition,
                                          .node = session->peer,
                                          .time = session->time,
                                          .low = session->low,
                                          .handing_off = session->handing_off});
        end(session);
        return;
    }
    uint32_t *differ = &session->differ[level - 1];
    uint32_t child = (uint32_t)__builtin_ctz(*differ);
    *differ &= ~(1u << child);
    session->node[level] = session->node[level - 1] * FC_HASH_TREE_CHILDREN + child;
    session->level = level;
    session->after.len = 0;
    send_request(a, session);
}

static void begin(leaderless *a, sync_session *session, partition *p, sync_peer *peer)
{
    a->last_id++;
    *session = (sync_session){.id = a->last_id, .partition = p, .peer = peer->id};
    fc_grow_init(&session->after, FC_KEY_MAX);
    peer->next_sync_ms = a->now_ms + a->options.timeout_ms + RETRY_MS; /* Retry time if this session fails. */
    send_request(a, session);
}

static bool is_in_progress(const leaderless *a, const partition *p, uint64_t peer)
{
    for (uint32_t i = 0; i < SYNC_SESSIONS; i++)
        if (a->sessions[i].id && a->sessions[i].partition == p && a->sessions[i].peer == peer)
            return true;
    return false;
}

static sync_session *find_free(leaderless *a)
{
    for (uint32_t i = 0; i < SYNC_SESSIONS; i++)
        if (!a->sessions[i].id)
            return &a->sessions[i];
    return NULL;
}

/* Start the partition's due anti-entropy sessions. Returns false if the concurrency limit is reached. */
static bool begin_due(leaderless *a, partition *p)
{
    if (!p->is_replica)
        return true;
    for (uint32_t i = 0; i < p->peers_count; i++) {
        sync_peer *peer = &p->peers[i];
        if (peer->next_sync_ms > a->now_ms || !leaderless_is_connected(a, peer->id) || is_in_progress(a, p, peer->id))
            continue;
        sync_session *session = find_free(a);
        if (!session)
            return false;
        begin(a, session, p, peer);
    }
    return true;
}

void leaderless_anti_entropy_tick(leaderless *a)
{
    for (uint32_t i = 0; i < SYNC_SESSIONS; i++) {
        sync_session *session = &a->sessions[i];
        if (session->id && (session->until_ms <= a->now_ms || !session->partition->is_replica))
            end(session);
    }
    /* Visit the partitions in round-robin order. Otherwise, repeated timeouts on the first partitions could occupy all
     * anti-entropy sessions forever. */
    uint32_t partitions = a->options.spaces_count * PARTITIONS;
    for (uint32_t left = partitions; left > 0; left--) {
        space *keyspace = &a->spaces[a->sync_cursor / PARTITIONS];
        if (!begin_due(a, &keyspace->partitions[a->sync_cursor % PARTITIONS]))
            return;
        a->sync_cursor = (a->sync_cursor + 1) % partitions;
    }
}

void leaderless_on_tree_response(leaderless *a, uint64_t from, fc_slice text)
{
    uint64_t hashes[FC_HASH_TREE_CHILDREN];
    sync_session *session = find(a, leaderless_get_varint(&text));
    uint64_t handing_off = leaderless_get_varint(&text);
    uint64_t time = leaderless_get_varint(&text);
    uint64_t low = leaderless_get_varint(&text);
    uint64_t wall_ms = leaderless_get_varint(&text);
    fc_slice bytes = leaderless_get_bytes(&text);
    if (bytes.n != HASHES_BYTES || !fully_consumed(&text))
        return;
    if (!session || session->peer != from || session->level == LEVELS || !session->partition->is_replica)
        return;
    for (uint32_t i = 0; i < FC_HASH_TREE_CHILDREN; i++)
        hashes[i] = fc_get64(bytes.p + 8 * i);
    if (session->level == 0) {
        session->time = time;
        session->low = low;
        session->handing_off = handing_off;
        sync_peer *peer = leaderless_find_peer(session->partition, from);
        if (peer)
            peer->wall_ms = wall_ms;
    }
    session->differ[session->level] =
        fc_hash_tree_compare(session->partition->tree, session->level, session->node[session->level], hashes);
    visit_next_node(a, session);
}

/* --- keys of a leaf ----------------------------------------------------------------------------------------------- */

/* Process the local keys that the peer's response skipped: those that sort before `remote_key`, or all remaining ones
 * if it is NULL. The peer has seen every update up to the timestamp `horizon`, so if it lacks an older value, that
 * value was deleted, and it is deleted here too. Returns 0 or an error. */
static int merge_before(leaderless *a, sync_session *session, leaf_scan *local, int *more, const fc_slice *remote_key,
                        uint64_t horizon)
{
    int error = 0;
    while (*more == 1 && error >= 0) {
        int order = remote_key ? fc_key_compare(local->key, *remote_key) : -1;
        if (order > 0)
            break;
        if (order < 0) {
            error = leaderless_merge(a, session->partition, local->key, (fc_crdt_side){{0}, horizon});
            a->stats.anti_entropy_keys += error == 1;
        }
        *more = leaderless_leaf_next(local);
    }
    if (error < 0)
        return error;
    return *more < 0 ? *more : 0;
}

/* Merge the peer's keys of the current leaf, which `text` holds in order. `more_later` means that another response
 * continues the leaf. Returns 0 or an error. */
static int merge_keys(leaderless *a, sync_session *session, bool more_later, uint64_t horizon, fc_slice text)
{
    leaf_scan local;
    int error = leaderless_leaf_open(a, session->partition, session->node[LEVELS], slice_of(&session->after), &local);
    if (error)
        return error;
    int more = leaderless_leaf_next(&local);
    while (text.n && !error) {
        fc_slice key = leaderless_get_bytes(&text);
        fc_slice state = leaderless_get_bytes(&text);
        if (!text.p || !leaderless_validate_state(a, session->partition, state)) {
            error = -EINVAL;
            break;
        }
        error = merge_before(a, session, &local, &more, &key, horizon);
        if (!error) {
            int changed = leaderless_merge(a, session->partition, key, (fc_crdt_side){state, horizon});
            if (changed < 0)
                error = changed;
            else if (changed == 1)
                a->stats.anti_entropy_keys++;
        }
        session->after.len = 0;
        if (!fc_grow_add(&session->after, key.p, key.n))
            error = -ENOMEM;
    }
    if (!error && !more_later)
        error = merge_before(a, session, &local, &more, NULL, horizon);
    leaderless_leaf_close(&local);
    return error;
}

void leaderless_on_leaf_response(leaderless *a, uint64_t from, fc_slice text)
{
    sync_session *session = find(a, leaderless_get_varint(&text));
    uint64_t more = leaderless_get_varint(&text);
    uint64_t horizon = leaderless_get_varint(&text);
    if (!session || session->peer != from || session->level != LEVELS || !session->partition->is_replica || !text.p)
        return;
    int error = merge_keys(a, session, more, horizon, text);
    if (error)
        end(session);
    else if (more)
        send_request(a, session);
    else
        visit_next_node(a, session);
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

void leaderless_on_tree_request(leaderless *a, uint64_t from, fc_slice text)
{
    uint64_t id = leaderless_get_varint(&text);
    partition *p = leaderless_get_sync_partition(a, &text);
    uint64_t level = leaderless_get_varint(&text);
    uint64_t node_index = leaderless_get_varint(&text);
    if (!p || !fully_consumed(&text) || level >= LEVELS || !is_in_tree(level, node_index) || !should_respond(p, from))
        return;
    uint64_t hashes[FC_HASH_TREE_CHILDREN] = {0};
    if (p->tree)
        fc_hash_tree_children(p->tree, (uint32_t)level, (uint32_t)node_index, hashes);
    leaderless_save_clock(a);
    /* Report the persisted clock value, so that this node cannot issue an earlier timestamp after a restart. */
    uint64_t time = a->durable_time;
    char bytes[HASHES_BYTES];
    for (uint32_t i = 0; i < FC_HASH_TREE_CHILDREN; i++)
        fc_put64(bytes + 8 * i, hashes[i]);
    leaderless_message_begin(a, MSG_TREE_RESPONSE);
    leaderless_put_varint(a, id);
    leaderless_put_varint(a, !p->is_replica);
    leaderless_put_varint(a, time);
    leaderless_put_varint(a, fc_horizon_low(&p->horizon, time));
    leaderless_put_varint(a, a->wall_ms);
    leaderless_put_bytes(a, (fc_slice){bytes, sizeof bytes});
    leaderless_message_send(a, from);
}

/* Add a leaf's keys after `after` to the outgoing message. Returns 1 if more remain, 0 if none do, or an error. */
static int put_keys(leaderless *a, partition *p, uint32_t leaf, fc_slice after)
{
    leaf_scan scan;
    int error = leaderless_leaf_open(a, p, leaf, after, &scan);
    if (error)
        return error;
    int more = leaderless_leaf_next(&scan);
    while (more == 1 && a->message.len < KEYS_BYTES) {
        leaderless_put_bytes(a, scan.key);
        leaderless_put_bytes(a, scan.state);
        more = leaderless_leaf_next(&scan);
    }
    leaderless_leaf_close(&scan);
    return more;
}

void leaderless_on_leaf_request(leaderless *a, uint64_t from, fc_slice text)
{
    uint64_t id = leaderless_get_varint(&text);
    partition *p = leaderless_get_sync_partition(a, &text);
    uint64_t leaf = leaderless_get_varint(&text);
    fc_slice after = leaderless_get_bytes(&text);
    if (!p || !fully_consumed(&text) || !is_in_tree(LEVELS, leaf) || !should_respond(p, from))
        return;
    leaderless_message_begin(a, MSG_LEAF_RESPONSE);
    leaderless_put_varint(a, id);
    size_t more_at = a->message.len;
    leaderless_put_varint(a, 0); /* The has-more flag is filled in below. */
    leaderless_put_varint(a, p->horizon.horizon);
    int more = p->tree ? put_keys(a, p, (uint32_t)leaf, after) : 0;
    if (more < 0 || !a->message_ok)
        return;
    a->message.p[more_at] = (char)more;
    leaderless_message_send(a, from);
}
