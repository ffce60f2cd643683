/* Replicated mode (forward.h): the leader's handling of its followers' entries, scripts and reads. Entries and scripts
 * become batches in the shard's queue, in order with the leader's own. */
#include <errno.h>
#include <stdlib.h>

#include "fc/base/event.h"
#include "forward.h"
#include "kv/core/propose.h"
#include "kv/core/server.h"

/* --- reads -------------------------------------------------------------------------------------------------------- */

typedef struct follower_read {
    fc_raft_pending_read reading;
    shard *sh;
    uint64_t from, session, round, min_index;
    /* If `error` is set, the entries up to `sequence` that are not in the log by `min_index` were refused with it. */
    uint64_t sequence, error;
} follower_read;

/* Writes the match index of each follower to `to`, and returns the number of bytes. */
static size_t encode_match_indexes(const shard *sh, char *to)
{
    fc_raft_group *group = replica_of(sh)->group;
    const fc_raft_members *members = fc_raft_group_members(group);
    size_t length = 0;
    for (uint32_t i = 0; i < members->len; i++) {
        uint64_t id = members->all[i].id;
        fc_raft_peer peer;
        if (id == sh->s->settings.id || !fc_raft_group_peer_of(group, id, &peer))
            continue;
        fc_put64(to + length, peer.match_index);
        length += MATCH_INDEX_BYTES;
    }
    return length;
}

/* Tells the follower which index it must apply before it reads. REQUIRES: the leadership has been confirmed. */
static void send_read_index(const follower_read *read)
{
    const shard *sh = read->sh;
    fc_raft_group_status status = fc_raft_group_status_of(replica_of(sh)->group);
    /* The commit index may be that of an entry without data, and Raft does not tell the follower when it has applied
     * such an entry. So once this node has applied everything, it sends sh->committed, the last entry with data. */
    bool has_unapplied = status.last_applied < status.raft.commit_index;
    uint64_t index = has_unapplied ? status.raft.commit_index : sh->committed;
    if (index < read->min_index)
        index = read->min_index;
    char matches[MATCH_INDEX_BYTES * FC_RAFT_MEMBERS];
    size_t matches_length = encode_match_indexes(sh, matches);
    forward_message m = {.type = read->error ? FORWARD_REFUSED : FORWARD_READ_INDEX,
                         .session = read->session,
                         .sequence = read->sequence,
                         .flags = read->error,
                         .round = read->round,
                         .index = index,
                         .payload = {matches, matches_length}};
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
    const fc_raft_members *members = fc_raft_group_members(replica_of(sh)->group);
    return sh->is_leader && !fc_raft_group_status_of(replica_of(sh)->group).changing &&
           fc_raft_members_pair_is_quorum(members, id, sh->s->settings.id);
}

/* Responds to a follower as soon as this node has confirmed that it is still the leader. */
static void start_read(shard *sh, follower_read read)
{
    read.reading.done = on_confirmed;
    read.sh = sh;
    if (is_quorum_with(sh, read.from)) {
        send_read_index(&read);
        return;
    }
    follower_read *pending = malloc(sizeof *pending);
    if (!pending)
        return; /* The follower asks again. */
    *pending = read;
    if (fc_raft_group_read(replica_of(sh)->group, &pending->reading) < 0)
        free(pending);
}

/* --- entries ------------------------------------------------------------------------------------------------------ */

/* Fills `b` from a FORWARD_SCRIPTS request. Scripts that only read have no entry whose commit would confirm the
 * leadership, so it is confirmed before they run. Returns false on failure. */
static bool decode_scripts(shard *sh, batch *b, const forward_message *m)
{
    b->needs_trial = true;
    b->script_seed = m->seed;
    b->disk_full = m->flags & FORWARD_DISK_FULL;
    if (!kvs_decode_scripts(sh->s, b, m->payload))
        return false;
    if (is_quorum_with(sh, b->origin)) /* The request itself then confirms the leadership. */
        return true;
    return sh->log->ops->read_index(sh->log, &b->read_round) == 0;
}

/* Queues a follower's entry or scripts, if they are next in its session. The follower repeats what is dropped here. */
static void accept_entry(shard *sh, uint64_t from, follower_session *session, const forward_message *m)
{
    bool is_next = m->sequence == session->sequence + 1;
    bool is_truncated = m->type == FORWARD_ENTRY && m->payload.n < ENTRY_HEADER_BYTES;
    if (!is_next || is_truncated)
        return;
    uint64_t settings_version = m->index;
    if (settings_version < sh->s->users_version) { /* The follower checked permissions that are out of date. */
        kvs_forward_send(sh->s, from, &(forward_message){.type = FORWARD_OUTDATED, .session = m->session});
        return;
    }
    batch *b = kvs_batch_take(sh->s);
    if (!b)
        return;
    b->origin = from;
    bool is_filled;
    if (m->type == FORWARD_ENTRY)
        is_filled = fc_grow_add(&b->entry, m->payload.p, m->payload.n);
    else
        is_filled = decode_scripts(sh, b, m);
    if (!is_filled) {
        kvs_batch_recycle(sh->s, b);
        return;
    }
    session->sequence++;
    b->session = m->session;
    b->sequence = session->sequence;
    /* Restore the fields from which batch_propose_flags has computed the flags. */
    b->grows = !(m->flags & PROPOSE_URGENT);
    b->write = m->flags & PROPOSE_UNFLUSHED ? FC_KV_QUORUM : FC_KV_FLUSHED;
    kvs_shard_add_forwarded(sh, b);
}

void kvs_forward_report_trial(server *s, const batch *b)
{
    forward_message m = {.type = FORWARD_TRIAL, .seed = b->script_seed, .flags = b->is_suspect};
    kvs_forward_send(s, b->origin, &m);
    if (b->is_suspect) /* This event loop iteration may never end. */
        fc_raft_host_flush(raft_host(s));
}

/* Passes the results of a follower's scripts to it. If the scripts wrote, the results are appended to their log entry,
 * so that they survive this leader, and true is returned: `output` must still be proposed. Otherwise they are sent
 * directly, and false is returned. */
bool kvs_forward_return_results(shard *sh, batch *output)
{
    const batch *source = output->source;
    output->origin = source->origin;
    output->session = source->session;
    output->sequence = source->sequence;
    if (output->entry.len) {
        char results_at[RESULTS_OFFSET_BYTES];
        fc_put32(results_at, (uint32_t)output->entry.len);
        kvs_encode_results(&output->entry, output);
        if (!fc_grow_add(&output->entry, results_at, sizeof results_at))
            fc_out_of_memory(0);
        return true;
    }
    fc_grow results = {.max = UNLIMITED_BYTES};
    kvs_encode_results(&results, output);
    kvs_forward_send(sh->s, source->origin,
                     &(forward_message){.type = FORWARD_RESULTS,
                                        .session = source->session,
                                        .sequence = source->sequence,
                                        .index = sh->committed,
                                        .payload = {results.p, results.len}});
    free(results.p);
    return false;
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

/* Refuses all of the follower's entries that have left this leader's queue, in case an earlier refusal was lost. Each
 * of them is either in the log or was refused, and the follower ignores the refusal for those that it finds in the
 * log. */
static void repeat_refusals(shard *sh, uint64_t from, const follower_session *session)
{
    const batch *b = sh->queued;
    while (b && b->origin != from)
        b = b->next;
    uint64_t last_dequeued = b ? b->sequence - 1 : session->sequence;
    send_refusal(sh, from, session->id, last_dequeued, -EAGAIN); /* EAGAIN means that the cause is unknown. */
}

/* Responds to a follower's FORWARD_POLL: starts its ReadIndex round if it asks for one, repeats refusals that it may
 * have missed, and asks for entries that did not arrive. */
static void serve_poll(shard *sh, uint64_t from, const follower_session *session, const forward_message *m)
{
    if (m->round) {
        follower_read read = {
            .from = from, .session = m->session, .round = m->round, .min_index = session->start_index};
        start_read(sh, read);
    }
    if (!sh->is_leader) /* This node has been elected, but has yet to apply the entries of earlier terms. */
        return;
    bool is_overdue = m->flags;
    if (is_overdue)
        repeat_refusals(sh, from, session);
    if (m->sequence > session->sequence) {
        forward_message resend = {.type = FORWARD_RESEND, .session = m->session, .sequence = session->sequence};
        kvs_forward_send(sh->s, from, &resend);
    }
}

/* Handles a follower's request, if this node leads in the request's term. A poll with a new session ID replaces that
 * follower's previous session. */
void kvs_forward_serve(shard *sh, uint64_t from, const forward_message *m)
{
    fc_raft_group_status status = fc_raft_group_status_of(replica_of(sh)->group);
    peer_info *peer = kvs_peers_get(sh->s, from);
    if (!peer || status.raft.role != FC_RAFT_LEADER || status.raft.term != m->term)
        return;
    follower_session *session = &peer->session;
    if (session->id != m->session) {
        /* A session that has already sent entries cannot be adopted, because any of them may be in the log. */
        if (m->type != FORWARD_POLL || m->sequence) /* A poll's `sequence` is the number of entries sent so far. */
            return;
        kvs_shard_drop_forwarded(sh, from);
        *session = (follower_session){.id = m->session, .start_index = sh->is_leader ? sh->last_proposed : 0};
    }
    if (m->type == FORWARD_POLL)
        serve_poll(sh, from, session, m);
    else if (sh->is_leader)
        accept_entry(sh, from, session, m);
}
