/* Replicated mode (forward.h): the leader's handling of its followers' entries, reads and lock requests.
 *
 * An entry or a lock request becomes a batch without items in the shard's queue, in order with the leader's own
 * batches. A lock request counts as a batch with scripts, so it waits for all earlier entries and blocks later ones. */
#include <errno.h>
#include <stdlib.h>

#include "forward.h"
#include "kv/server/server.h"

#define LOCK_MIN_MS (3 * HOUSEKEEPING_MS) /* The holder renews its lock once per housekeeping interval. */
#define LOCK_DOUBLINGS_MAX 3u

/* --- reads -------------------------------------------------------------------------------------------------------- */

typedef struct follower_read {
    fc_raft_pending_read reading;
    shard *sh;
    uint64_t from, session, round, min_index;
    /* If `error` is set, the entries up to `sequence` that are not in the log by `min_index` were refused with it. */
    uint64_t sequence, error;
} follower_read;

static void send_read_index(const follower_read *read)
{
    const shard *sh = read->sh;
    fc_raft_group_status status = fc_raft_group_status_of(sh->replica.group);
    const fc_raft_members *members = fc_raft_group_members(sh->replica.group);
    char matches[8 * FC_RAFT_MEMBERS];
    /* Prefer the index of the last entry with data, because Raft does not report when it applies any other. */
    forward_message m = {.type = read->error ? FORWARD_REFUSED : FORWARD_READ_INDEX,
                         .session = read->session,
                         .sequence = read->sequence,
                         .flags = read->error,
                         .round = read->round,
                         .index =
                             status.last_applied < status.raft.commit_index ? status.raft.commit_index : sh->committed,
                         .payload = {matches, 0}};
    if (m.index < read->min_index)
        m.index = read->min_index;
    fc_raft_peer p;
    for (uint32_t i = 0; i < members->len; i++)
        if (members->all[i].id != sh->s->settings.id &&
            fc_raft_group_peer_of(sh->replica.group, members->all[i].id, &p)) {
            fc_put64(matches + m.payload.n, p.match_index);
            m.payload.n += 8;
        }
    kvs_forward_send(sh->s, read->from, &m);
}

static void on_confirmed(fc_raft_pending_read *reading, int error)
{
    follower_read *read = FC_CONTAINER_OF(reading, follower_read, reading);
    if (!error)
        send_read_index(read);
    free(read);
}

/* Returns whether this node and node `id` are a quorum. That follower's request then confirms the leadership by itself:
 * both nodes were in this term after the read began, so no later leader had been elected by then. */
static bool is_quorum_with(const shard *sh, uint64_t id)
{
    const fc_raft_members *members = fc_raft_group_members(sh->replica.group);
    uint32_t voters = 0, present = 0;
    for (uint32_t i = 0; i < members->len; i++) {
        bool votes = members->all[i].role & FC_RAFT_VOTER;
        voters += votes;
        present += votes && (members->all[i].id == id || members->all[i].id == sh->s->settings.id);
    }
    return 2 * present > voters;
}

static void start_read(shard *sh, follower_read read)
{
    read.reading.done = on_confirmed;
    read.sh = sh;
    if (sh->replica.is_leader && !fc_raft_group_status_of(sh->replica.group).changing &&
        is_quorum_with(sh, read.from)) {
        send_read_index(&read);
        return;
    }
    follower_read *pending = malloc(sizeof *pending);
    if (!pending)
        return; /* The follower asks again. */
    *pending = read;
    if (fc_raft_group_read(sh->replica.group, &pending->reading) < 0)
        free(pending);
}

/* --- the log lock ------------------------------------------------------------------------------------------------- */

/* Returns the request of the follower that holds the lock, or NULL. */
static batch *lock_holder(const shard *sh) { return sh->replica.forwarder.lock_expires_ms ? sh->queued : NULL; }

static void send_lock(shard *sh, const batch *request)
{
    /* Scripts can read the replication ID, and a follower that has just started does not have it yet. */
    kvs_peers_send_replication_id(sh->s, request->origin);
    kvs_forward_send(sh->s, request->origin,
                     &(forward_message){.type = FORWARD_LOCKED,
                                        .session = request->session,
                                        .lock = request->lock,
                                        .index = sh->committed,
                                        .time_ms = kvs_clock_ms(sh->s)});
}

/* A script that cannot yield in time would be repeated for ever, so each late entry doubles the follower's time. */
static void extend_lock(shard *sh)
{
    server *s = sh->s;
    const peer_info *peer = kvs_peers_get(s, sh->queued->origin);
    uint64_t ms = s->settings.election_ms > LOCK_MIN_MS ? s->settings.election_ms : LOCK_MIN_MS;
    sh->replica.forwarder.lock_expires_ms = fc_loop_now_ms(s->loop) + (ms << (peer ? peer->session.late_entries : 0));
}

void kvs_forward_grant_lock(shard *sh)
{
    if (lock_holder(sh))
        return;
    extend_lock(sh);
    send_lock(sh, sh->queued);
}

void kvs_forward_renew_lock(shard *sh, uint64_t from)
{
    if (lock_holder(sh) && lock_holder(sh)->origin == from)
        extend_lock(sh);
}

void kvs_forward_expire_lock(shard *sh)
{
    const batch *holder = lock_holder(sh);
    if (holder && (fc_loop_now_ms(sh->s->loop) >= sh->replica.forwarder.lock_expires_ms ||
                   !fc_kvserver_is_connected(sh->s, holder->origin)))
        kvs_shard_drop_forwarded(sh, holder->origin, true);
}

static const batch *find_lock_request(const shard *sh, uint64_t from)
{
    const batch *b = sh->queued;
    while (b && !(b->origin == from && b->scripts))
        b = b->next;
    return b;
}

static void send_expired(shard *sh, uint64_t to, const forward_message *m)
{
    kvs_forward_send(sh->s, to, &(forward_message){.type = FORWARD_EXPIRED, .session = m->session, .lock = m->lock});
}

static batch *enqueue(shard *sh, uint64_t from, const forward_message *m)
{
    batch *b = kvs_shard_add_forwarded(sh, from, m->type == FORWARD_ENTRY ? m->payload : (fc_slice){"", 0});
    if (b) {
        b->session = m->session;
        b->lock = m->lock;
    }
    return b;
}

/* Makes the queue agree with the lock that the follower wants, if any. */
static void update_lock(shard *sh, uint64_t from, follower_session *session, const forward_message *m)
{
    const batch *request = find_lock_request(sh, from);
    if (request && request->lock == m->lock) {
        if (request == lock_holder(sh))
            send_lock(sh, request);
        return;
    }
    if (request)
        kvs_shard_drop_forwarded(sh, from, true);
    if (m->lock > session->lock) {
        batch *b = enqueue(sh, from, m);
        if (b) {
            b->scripts = true;
            session->lock = m->lock;
        }
    } else if (m->lock) {
        send_expired(sh, from, m);
    }
}

/* --- entries ------------------------------------------------------------------------------------------------------ */

/* Turns the request of the lock's holder into the batch of its scripts' writes. Returns NULL if that fails. */
static batch *use_lock(shard *sh, uint64_t from, follower_session *session, const forward_message *m)
{
    batch *b = lock_holder(sh);
    if (!b || b->origin != from || b->lock != m->lock) {
        session->late_entries += session->late_entries < LOCK_DOUBLINGS_MAX;
        send_expired(sh, from, m);
        return NULL;
    }
    if (!fc_grow_add(&b->entry, m->payload.p, m->payload.n))
        return NULL;
    b->scripts = false;
    b->effects = true;
    session->late_entries = 0;
    sh->replica.forwarder.lock_expires_ms = 0;
    fc_loop_later(sh->s->loop, &sh->propose);
    return b;
}

static void accept_entry(shard *sh, uint64_t from, follower_session *session, const forward_message *m)
{
    if (m->sequence != session->sequence + 1 || m->payload.n < ENTRY_HEADER_BYTES)
        return;
    if (!m->lock && m->index < sh->s->users_version) { /* The follower checked permissions that are out of date. */
        kvs_forward_send(sh->s, from, &(forward_message){.type = FORWARD_OUTDATED, .session = m->session});
        return;
    }
    batch *b = m->lock ? use_lock(sh, from, session, m) : enqueue(sh, from, m);
    if (!b)
        return;
    b->sequence = ++session->sequence;
    b->grows = !(m->flags & PROPOSE_URGENT);
    b->write = m->flags & PROPOSE_UNFLUSHED ? FC_KV_QUORUM : FC_KV_FLUSHED;
}

/* A refusal is also a ReadIndex response, because the follower still executes the reads of the refused batch. */
static void send_refusal(shard *sh, uint64_t to, uint64_t session, uint64_t sequence, int error)
{
    start_read(sh, (follower_read){.from = to,
                                   .session = session,
                                   .min_index = sh->last_proposed,
                                   .sequence = sequence,
                                   .error = (uint64_t)-error});
}

void kvs_forward_refuse(shard *sh, const batch *b, int error)
{
    send_refusal(sh, b->origin, b->session, b->sequence, error);
}

/* Repairs the loss of a refusal: each entry that has left the queue is either in the log or was refused. */
static void repeat_refusals(shard *sh, uint64_t from, const follower_session *session)
{
    const batch *b = sh->queued;
    while (b && !(b->origin == from && b->entry.len))
        b = b->next;
    send_refusal(sh, from, session->id, b ? b->sequence - 1 : session->sequence, -ENOSPC);
}

void kvs_forward_serve(shard *sh, uint64_t from, const forward_message *m)
{
    fc_raft_group_status status = fc_raft_group_status_of(sh->replica.group);
    peer_info *peer = kvs_peers_get(sh->s, from);
    if (!peer || status.raft.role != FC_RAFT_LEADER || status.raft.term != m->term)
        return;
    follower_session *session = &peer->session;
    if (session->id != m->session) {
        /* A session that has already sent entries cannot be adopted, because any of them may be in the log. */
        if (m->type != FORWARD_POLL || m->sequence || m->lock)
            return;
        kvs_shard_drop_forwarded(sh, from, false);
        *session = (follower_session){.id = m->session,
                                      .start_index = sh->replica.is_leader ? sh->last_proposed : 0,
                                      .late_entries = session->late_entries};
    }
    if (m->type == FORWARD_POLL && m->round)
        start_read(sh, (follower_read){
                           .from = from, .session = m->session, .round = m->round, .min_index = session->start_index});
    if (!sh->replica.is_leader)
        return;
    if (m->type == FORWARD_ENTRY) {
        accept_entry(sh, from, session, m);
        return;
    }
    update_lock(sh, from, session, m);
    if (m->flags) /* The follower's requests are overdue. */
        repeat_refusals(sh, from, session);
    if (m->sequence > session->sequence)
        kvs_forward_send(
            sh->s, from,
            &(forward_message){.type = FORWARD_RESEND, .session = m->session, .sequence = session->sequence});
}
