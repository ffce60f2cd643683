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

static void send_request(leaderless *a, sync_session *c)
{
    bool leaf = c->level == LEVELS;
    c->until_ms = a->now_ms + a->options.timeout_ms;
    leaderless_message_begin(a, leaf ? MSG_LEAF_REQUEST : MSG_TREE_REQUEST);
    leaderless_put_varint(a, c->id);
    leaderless_put_partition(a, c->partition);
    if (!leaf)
        leaderless_put_varint(a, c->level);
    leaderless_put_varint(a, c->node[c->level]);
    if (leaf)
        leaderless_put_bytes(a, slice_of(&c->after));
    leaderless_message_send(a, c->peer);
}

static void end(sync_session *c)
{
    fc_grow_reset(&c->after, 0);
    *c = (sync_session){0};
}

/* Complete an anti-entropy session once the keys fetched from the peer are durable. Only then may the session count
 * towards purging tombstones (fc/kv/horizon.h). */
static void on_durable(leaderless *a, const wait *w)
{
    sync_peer *q = leaderless_find_peer(w->partition, w->node);
    if (!q || !w->partition->is_replica)
        return;
    a->stats.anti_entropy_sessions++;
    q->next_sync_ms = a->now_ms + a->options.anti_entropy_ms;
    fc_horizon_synced(&w->partition->horizon, w->node, w->time, w->low);
    fc_horizon_of(&w->partition->horizon, a->clock.last);
    leaderless_peer_synced(a, w->partition, w->node, w->handing_off);
}

static void visit_next_node(leaderless *a, sync_session *c)
{
    uint32_t level = c->level < LEVELS ? c->level + 1 : LEVELS;
    while (level > 0 && !c->differ[level - 1])
        level--;
    if (level == 0) {
        leaderless_when_durable(a, (wait){.done = on_durable,
                                          .partition = c->partition,
                                          .node = c->peer,
                                          .time = c->time,
                                          .low = c->low,
                                          .handing_off = c->handing_off});
        end(c);
        return;
    }
    uint32_t *differ = &c->differ[level - 1];
    c->node[level] = c->node[level - 1] * FC_HASH_TREE_CHILDREN + (uint32_t)__builtin_ctz(*differ);
    *differ &= *differ - 1;
    c->level = level;
    c->after.len = 0;
    send_request(a, c);
}

static void begin(leaderless *a, sync_session *c, partition *p, sync_peer *peer)
{
    *c = (sync_session){.id = ++a->last_id, .partition = p, .peer = peer->id};
    fc_grow_init(&c->after, FC_KEY_MAX);
    peer->next_sync_ms = a->now_ms + a->options.timeout_ms + RETRY_MS; /* Retry time if this session fails. */
    send_request(a, c);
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
    for (uint32_t i = 0; p->is_replica && i < p->peers_count; i++) {
        sync_peer *q = &p->peers[i];
        if (q->next_sync_ms > a->now_ms || !leaderless_is_connected(a, q->id) || is_in_progress(a, p, q->id))
            continue;
        sync_session *c = find_free(a);
        if (!c)
            return false;
        begin(a, c, p, q);
    }
    return true;
}

void leaderless_anti_entropy_tick(leaderless *a)
{
    for (uint32_t i = 0; i < SYNC_SESSIONS; i++)
        if (a->sessions[i].id && (a->sessions[i].until_ms <= a->now_ms || !a->sessions[i].partition->is_replica))
            end(&a->sessions[i]);
    /* Visit the partitions in round-robin order. Otherwise, repeated timeouts on the first partitions could occupy all
     * anti-entropy sessions forever. */
    uint32_t partitions = a->options.spaces_count * PARTITIONS;
    for (uint32_t left = partitions; left > 0; left--) {
        if (!begin_due(a, &a->spaces[a->sync_cursor / PARTITIONS].partitions[a->sync_cursor % PARTITIONS]))
            return;
        a->sync_cursor = (a->sync_cursor + 1) % partitions;
    }
}

void leaderless_on_tree_response(leaderless *a, uint64_t from, fc_slice text)
{
    uint64_t hashes[FC_HASH_TREE_CHILDREN];
    sync_session *c = find(a, leaderless_get_varint(&text));
    uint64_t handing_off = leaderless_get_varint(&text), time = leaderless_get_varint(&text),
             low = leaderless_get_varint(&text);
    uint64_t wall_ms = leaderless_get_varint(&text);
    fc_slice bytes = leaderless_get_bytes(&text);
    if (!c || c->peer != from || c->level == LEVELS || !c->partition->is_replica || bytes.n != HASHES_BYTES ||
        !fully_consumed(&text))
        return;
    for (uint32_t i = 0; i < FC_HASH_TREE_CHILDREN; i++)
        hashes[i] = fc_get64(bytes.p + 8 * i);
    if (c->level == 0) {
        c->time = time;
        c->low = low;
        c->handing_off = handing_off;
        sync_peer *q = leaderless_find_peer(c->partition, from);
        if (q)
            q->wall_ms = wall_ms;
    }
    c->differ[c->level] = fc_hash_tree_compare(c->partition->tree, c->level, c->node[c->level], hashes);
    visit_next_node(a, c);
}

/* --- keys of a leaf ----------------------------------------------------------------------------------------------- */

/* Process the local keys that the peer's response skipped: those that sort before `remote_key`, or all remaining ones
 * if it is NULL. The peer has seen every update up to the timestamp `horizon`, so if it lacks an older value, that
 * value was deleted, and it is deleted here too. Returns 0 or an error. */
static int merge_before(leaderless *a, sync_session *c, leaf_scan *local, int *more, const fc_slice *remote_key,
                        uint64_t horizon)
{
    int error = 0;
    while (*more == 1 && error >= 0) {
        int order = remote_key ? fc_key_compare(local->key, *remote_key) : -1;
        if (order > 0)
            break;
        if (order < 0) {
            error = leaderless_merge(a, c->partition, local->key, (fc_crdt_side){{0}, horizon});
            a->stats.anti_entropy_keys += error == 1;
        }
        *more = leaderless_leaf_next(local);
    }
    return error < 0 ? error : *more < 0 ? *more : 0;
}

static int merge_keys(leaderless *a, sync_session *c, bool more_later, uint64_t horizon, fc_slice text)
{
    leaf_scan local;
    int error = leaderless_leaf_open(a, c->partition, c->node[LEVELS], slice_of(&c->after), &local);
    if (error)
        return error;
    int more = leaderless_leaf_next(&local);
    while (text.n && !error) {
        fc_slice key = leaderless_get_bytes(&text), state = leaderless_get_bytes(&text);
        if (!text.p || !leaderless_validate_state(a, c->partition, state)) {
            error = -EINVAL;
            break;
        }
        error = merge_before(a, c, &local, &more, &key, horizon);
        if (!error)
            error = leaderless_merge(a, c->partition, key, (fc_crdt_side){state, horizon});
        a->stats.anti_entropy_keys += error == 1;
        error = error < 0 ? error : 0;
        c->after.len = 0;
        if (!fc_grow_add(&c->after, key.p, key.n))
            error = -ENOMEM;
    }
    if (!error && !more_later)
        error = merge_before(a, c, &local, &more, NULL, horizon);
    leaderless_leaf_close(&local);
    return error;
}

void leaderless_on_leaf_response(leaderless *a, uint64_t from, fc_slice text)
{
    sync_session *c = find(a, leaderless_get_varint(&text));
    uint64_t more = leaderless_get_varint(&text), horizon = leaderless_get_varint(&text);
    if (!c || c->peer != from || c->level != LEVELS || !c->partition->is_replica || !text.p)
        return;
    if (merge_keys(a, c, more, horizon, text))
        end(c);
    else if (more)
        send_request(a, c);
    else
        visit_next_node(a, c);
}

/* --- responder ---------------------------------------------------------------------------------------------------- */

/* Return whether to respond to an anti-entropy request from node `from`. A replica responds only to nodes in its peer
 * list. A response thus proves to a new replica that it is listed, which it must know before it accepts writes
 * (fc/kv/horizon.h, rule 3). */
static bool should_respond(const partition *p, uint64_t from)
{
    return !p->is_replica || leaderless_find_peer((partition *)p, from);
}

void leaderless_on_tree_request(leaderless *a, uint64_t from, fc_slice text)
{
    uint64_t id = leaderless_get_varint(&text), hashes[FC_HASH_TREE_CHILDREN] = {0};
    partition *p = leaderless_get_sync_partition(a, &text);
    uint64_t level = leaderless_get_varint(&text), node_index = leaderless_get_varint(&text);
    if (!p || !fully_consumed(&text) || level >= LEVELS || node_index >> (4 * level) || !should_respond(p, from))
        return;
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
    leaf_scan l;
    int more = leaderless_leaf_open(a, p, leaf, after, &l);
    if (more)
        return more;
    while ((more = leaderless_leaf_next(&l)) == 1 && a->message.len < KEYS_BYTES) {
        leaderless_put_bytes(a, l.key);
        leaderless_put_bytes(a, l.state);
    }
    leaderless_leaf_close(&l);
    return more;
}

void leaderless_on_leaf_request(leaderless *a, uint64_t from, fc_slice text)
{
    uint64_t id = leaderless_get_varint(&text);
    partition *p = leaderless_get_sync_partition(a, &text);
    uint64_t leaf = leaderless_get_varint(&text);
    fc_slice after = leaderless_get_bytes(&text);
    if (!p || !fully_consumed(&text) || leaf >> (4 * LEVELS) || !should_respond(p, from))
        return;
    leaderless_message_begin(a, MSG_LEAF_RESPONSE);
    leaderless_put_varint(a, id);
    size_t flag = a->message.len;
    leaderless_put_varint(a, 0);
    leaderless_put_varint(a, p->horizon.horizon);
    int more = p->tree ? put_keys(a, p, (uint32_t)leaf, after) : 0;
    if (more < 0 || !a->message_ok)
        return;
    a->message.p[flag] = (char)more;
    leaderless_message_send(a, from);
}
