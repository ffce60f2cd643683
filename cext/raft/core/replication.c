/* Log replication: AppendEntries, heartbeats and the commit rule (Raft paper, sections 5.3 and 5.4.2). */
#include "fc/base/unsafe.h"
#include "internal.h"

/* --- follower progress -------------------------------------------------------------------------------------------- */

progress *raft_find_progress(fc_raft *r, uint64_t id)
{
    for (uint32_t i = 0; i < r->peers_len; i++)
        if (r->peers[i].id == id)
            return &r->peers[i];
    return NULL;
}

/* Rebuild `peers` in the order of the current configuration, keeping the progress of existing members. */
void raft_rebuild_progress(fc_raft *r)
{
    const fc_raft_members *members = raft_current_config(r);
    progress known[FC_RAFT_MEMBERS];
    for (uint32_t i = 0; i < members->len; i++) {
        const progress *p = raft_find_progress(r, members->all[i].id);
        known[i] = p ? *p
                     : (progress){.id = members->all[i].id,
                                  .next_index = raft_log_last_index(&r->log) + 1,
                                  .last_contact = r->time,
                                  .awaited_index = r->commit_index,
                                  .awaited_since = r->time};
    }
    r->peers_len = members->len;
    for (uint32_t i = 0; i < members->len; i++)
        r->peers[i] = known[i];
}

uint64_t raft_quorum_progress(const fc_raft *r, uint64_t (*value)(const progress *p), uint64_t own)
{
    uint64_t values[FC_RAFT_MEMBERS];
    for (uint32_t i = 0; i < r->peers_len; i++)
        values[i] = r->peers[i].id == r->o.id ? own : value(&r->peers[i]);
    return raft_quorum_value(raft_current_config(r), values);
}

/* --- leader: appending and committing ----------------------------------------------------------------------------- */

int raft_leader_append(fc_raft *r, fc_raft_kind kind, const char *p, size_t n)
{
    fc_raft_entry entry = {.term = r->current_term, .p = p, .n = (uint32_t)n, .kind = (uint8_t)kind};
    int rc = raft_append_entry(r, &entry);
    if (rc == 0 && kind == FC_RAFT_MEMBERSHIP)
        raft_rebuild_progress(r);
    return rc;
}

void raft_become_leader(fc_raft *r)
{
    r->role = FC_RAFT_LEADER;
    r->leader = r->o.id;
    r->promise_ms = r->o.election_ms;
    r->peers_len = 0;
    raft_rebuild_progress(r);
    r->transfer_target = 0;
    r->lease_revoked = r->read_pending = false;
    r->heartbeat_at = r->time;
    r->term_start_index = raft_log_last_index(&r->log) + 1;
    /* Append a no-op, because entries of earlier terms commit only through an entry of this term (paper 5.4.2). */
    if (raft_leader_append(r, FC_RAFT_NOOP, NULL, 0) < 0)
        raft_become_follower(r, r->current_term, 0);
}

static uint64_t match_index_of(const progress *p) { return p->match_index; }
static uint64_t durable_index_of(const progress *p) { return p->durable_index; }

/* Append C_new once the joint configuration C_old,new is committed (paper section 6). */
static void leave_joint_consensus(fc_raft *r)
{
    const config_entry *latest = &r->configs[r->configs_len - 1];
    if (latest->index > r->commit_index || r->commit_index < r->term_start_index || !is_joint(&latest->members))
        return;
    fc_raft_members next = {0};
    for (uint32_t i = 0; i < latest->members.len; i++) {
        fc_raft_member m = latest->members.all[i];
        m.role &= (uint8_t)~FC_RAFT_OLD_VOTER;
        if (m.role)
            next.all[next.len++] = m;
    }
    char text[256];
    int n = fc_raft_members_write(&next, text, sizeof text);
    /* If this append runs out of memory, it is retried on the next AppendEntries response. */
    raft_leader_append(r, FC_RAFT_MEMBERSHIP, text, (size_t)n);
}

/* Return the highest log index that a quorum has stored. Entries must be fsynced, except that FC_RAFT_DATA_UNSYNCED
 * entries at the end need only be written. */
static uint64_t quorum_index(const fc_raft *r)
{
    uint64_t own = FC_UNSAFE(FC_UNSAFE_RAFT_LEADER_NOT_SAVED) ? raft_log_last_index(&r->log) : r->durable_index;
    uint64_t index = raft_quorum_progress(r, durable_index_of, own);
    if (index >= raft_log_last_index(&r->log))
        return index;
    uint64_t written = raft_quorum_progress(r, match_index_of, raft_can_ack_unsynced(r) ? r->written_index : own);
    index = index > r->commit_index ? index : r->commit_index;
    while (index < written && index >= r->log.evicted_index &&
           (raft_log_at(&r->log, index + 1)->kind == FC_RAFT_DATA_UNSYNCED ||
            FC_UNSAFE(FC_UNSAFE_RAFT_COMMIT_WITHOUT_SYNC)))
        index++;
    return index;
}

/* Commit the highest index that a quorum has replicated, if its entry is from the current term (paper 5.4.2). */
void raft_advance_commit_index(fc_raft *r)
{
    uint64_t index = quorum_index(r);
    /* quorum_index returns UINT64_MAX if the configuration has no voters. Commit nothing in that case. */
    if (index > raft_log_last_index(&r->log))
        return;
    if (index > r->commit_index &&
        (raft_log_term(&r->log, index) == r->current_term || FC_UNSAFE(FC_UNSAFE_RAFT_COUNTS_OLD_TERMS)))
        r->commit_index = index;
    leave_joint_consensus(r);
}

int64_t fc_raft_propose(fc_raft *r, const char *p, size_t n, bool unsynced)
{
    if (r->role != FC_RAFT_LEADER)
        return FC_RAFT_ENOTLEADER;
    if (r->transfer_target)
        return FC_RAFT_EBUSY;
    uint64_t last = raft_log_last_index(&r->log);
    uint64_t settled = r->commit_index < r->written_index ? r->commit_index : r->written_index;
    uint64_t pending = raft_log_bytes(&r->log, settled, last);
    /* A proposal counts as one part at most, so that a stream of small ones cannot keep a large one out. */
    if (pending && pending + (n < r->o.part_bytes ? n : r->o.part_bytes) > r->o.uncommitted_max)
        return FC_RAFT_EFULL;
    bool skip_sync = unsynced && r->o.boot_id;
    if (skip_sync)
        raft_mark_unsynced(r);
    fc_raft_entry entry = {.term = r->current_term, .kind = skip_sync ? FC_RAFT_DATA_UNSYNCED : FC_RAFT_DATA};
    size_t at = 0;
    do {
        fc_slice part;
        entry.part = fc_part_take((fc_slice){p, n}, &at, r->o.part_bytes, &part);
        entry.p = part.p;
        entry.n = (uint32_t)part.n;
        if (raft_append_entry(r, &entry) < 0) {
            raft_log_truncate(&r->log, last + 1);
            return FC_RAFT_ENOMEM;
        }
    } while (at < n);
    return (int64_t)raft_log_last_index(&r->log);
}

/* --- leader: sending ---------------------------------------------------------------------------------------------- */

/* Send a heartbeat with the sequence number `round`. A `round` of 0 only announces the commit index, and the follower
 * does not respond. */
static void send_heartbeat(fc_raft *r, progress *p, uint64_t round)
{
    p->sent_commit = p->match_index < r->commit_index ? p->match_index : r->commit_index;
    raft_send(r,
              (fc_raft_message){.kind = FC_RAFT_HEARTBEAT,
                                .to = p->id,
                                .round = round,
                                .leader_commit = p->sent_commit,
                                .promise_ms = r->o.election_ms,
                                .known_loss_count = p->loss_count,
                                .rejected = !raft_is_recovered(p)},
              0);
}

void raft_broadcast_heartbeat(fc_raft *r)
{
    uint64_t now = r->now_ms << ROUND_SHIFT;
    r->round = now > r->round ? now : r->round + 1;
    r->read_pending = false;
    for (uint32_t i = 0; i < r->peers_len; i++)
        if (r->peers[i].id != r->o.id)
            send_heartbeat(r, &r->peers[i], r->round);
}

/* Send one AppendEntries from next_index, up to the message size limit. An `empty` one only checks log consistency. */
static void send_append_entries(fc_raft *r, progress *p, bool empty)
{
    uint64_t prev_log_index = p->next_index - 1;
    uint64_t upto = empty ? prev_log_index : raft_log_batch_end(&r->log, prev_log_index, r->o.message_bytes);
    raft_send(r,
              (fc_raft_message){.kind = FC_RAFT_APPEND_ENTRIES,
                                .to = p->id,
                                .prev_log_index = prev_log_index,
                                .prev_log_term = raft_log_term(&r->log, prev_log_index),
                                .leader_commit = r->commit_index,
                                .round = r->round,
                                .count = (uint32_t)(upto - prev_log_index)},
              0);
    p->sent_commit = r->commit_index;
    p->needs_probe = false;
    if (p->state == PROGRESS_REPLICATE)
        p->next_index = upto + 1;
    else
        p->paused = true;
}

static bool has_window(const fc_raft *r, const progress *p)
{
    uint64_t sent = p->next_index - 1,
             acked = p->match_index > r->log.snapshot_index ? p->match_index : r->log.snapshot_index;
    return sent <= acked ||
           (sent - acked < r->o.inflight_max && raft_log_bytes(&r->log, acked, sent) < r->o.inflight_bytes);
}

static void replicate_to(fc_raft *r, progress *p)
{
    if (p->next_index <= r->log.snapshot_index) { /* The entries that the follower needs have been compacted. */
        p->state = PROGRESS_SNAPSHOT;
        if (!p->snapshot_requested) {
            p->snapshot_requested = true;
            raft_send(
                r, (fc_raft_message){.kind = FC_RAFT_INSTALL_SNAPSHOT, .to = p->id, .index = r->log.snapshot_index}, 0);
        }
        return;
    }
    if (p->state == PROGRESS_SNAPSHOT)
        return;
    uint64_t last = raft_log_last_index(&r->log);
    if (p->state == PROGRESS_PROBE) {
        if (!p->paused && (p->match_index < last || p->next_index <= last))
            send_append_entries(r, p, p->next_index <= r->log.evicted_index); /* Probes may be repeated often. */
        return;
    }
    /* Send one run of evicted entries per call, because the caller blocks while it reads them. */
    for (bool evicted = false; !evicted && p->next_index <= last && has_window(r, p);) {
        evicted = p->next_index <= r->log.evicted_index;
        send_append_entries(r, p, false);
    }
    if (p->needs_probe)
        send_append_entries(r, p, true);
    bool lacks_commit = p->sent_commit < r->commit_index && p->sent_commit < p->match_index;
    if (lacks_commit && !r->o.lazy_commit)
        send_heartbeat(r, p, 0);
}

void fc_raft_flush(fc_raft *r)
{
    if (r->role != FC_RAFT_LEADER)
        return;
    if (r->read_pending)
        raft_broadcast_heartbeat(r);
    for (uint32_t i = 0; i < r->peers_len; i++)
        if (r->peers[i].id != r->o.id)
            replicate_to(r, &r->peers[i]);
    raft_advance_transfer(r);
}

/* --- follower ----------------------------------------------------------------------------------------------------- */

static void commit_to(fc_raft *r, uint64_t commit)
{
    if (commit > raft_log_last_index(&r->log))
        commit = raft_log_last_index(&r->log);
    if (commit > r->commit_index)
        r->commit_index = commit;
}

static void reject_append_entries(fc_raft *r, const fc_raft_message *m, uint64_t hint)
{
    raft_send(r,
              (fc_raft_message){.kind = FC_RAFT_APPEND_ENTRIES_RESPONSE,
                                .to = m->from,
                                .rejected = true,
                                .index = m->index,
                                .hint = hint,
                                .log_term = raft_log_term(&r->log, hint),
                                .round = m->round,
                                .loss_count = r->loss_count},
              r->term_seq);
}

/* After a failed AppendEntries consistency check, return the log index at which the leader should try again. Local
 * entries with a term above m->prev_log_term are skipped, because they cannot match the leader's. */
static uint64_t find_conflict_hint(const fc_raft *r, const fc_raft_message *m)
{
    uint64_t hint = m->prev_log_index < raft_log_last_index(&r->log) ? m->prev_log_index : raft_log_last_index(&r->log);
    while (hint > r->log.snapshot_index && raft_log_term(&r->log, hint) > m->prev_log_term)
        hint--;
    return hint;
}

/* Acknowledge the entries up to `last`. The response waits for an fsync of the whole log, unless the message contained
 * only FC_RAFT_DATA_UNSYNCED entries. */
static void accept_append_entries(fc_raft *r, const fc_raft_message *m, uint64_t last, bool all_unsynced)
{
    bool unsynced = all_unsynced && raft_can_ack_unsynced(r);
    uint64_t after = unsynced ? r->change_seq : raft_request_sync(r);
    raft_send(r,
              (fc_raft_message){.kind = FC_RAFT_APPEND_ENTRIES_RESPONSE,
                                .to = m->from,
                                .index = last,
                                .round = m->round,
                                .loss_count = r->loss_count,
                                .unsynced = unsynced},
              FC_UNSAFE(FC_UNSAFE_RAFT_ENTRY_NOT_SAVED) ? 0 : after);
}

/* Handle AppendEntries (paper, Figure 2). */
int raft_handle_append_entries(fc_raft *r, const fc_raft_message *m)
{
    uint64_t index = m->prev_log_index, last = m->prev_log_index + m->count;
    /* AppendEntries receiver rule 2 (Raft paper, figure 2): the log must have an entry at prev_log_index with
     * prev_log_term. */
    bool prev_matches = index <= raft_log_last_index(&r->log) && raft_log_term(&r->log, index) == m->prev_log_term;
    if (index >= r->log.snapshot_index && !prev_matches && !FC_UNSAFE(FC_UNSAFE_RAFT_PREV_LOG_UNCHECKED)) {
        reject_append_entries(r, m, find_conflict_hint(r, m));
        return 0;
    }
    if (index > raft_log_last_index(&r->log)) /* Reachable only when a test disables the consistency check. */
        return 0;
    /* After a power loss, a new leader may lack entries that this follower has committed. Reject the request and report
     * the commit index, so that the leader first verifies that its own log has the same entry at that index. */
    if (index < r->commit_index && !r->leader_verified) {
        reject_append_entries(r, m, r->commit_index);
        return 0;
    }
    r->leader_verified = true;
    /* AppendEntries receiver rules 3 and 4 (Raft paper, figure 2): delete the first conflicting entry and all that
     * follow it, then append the new entries. */
    bool all_unsynced = m->count > 0;
    const char *p = m->entries.p, *end = p + m->entries.n;
    for (uint32_t i = 0; i < m->count; i++) {
        fc_raft_entry entry;
        p = fc_raft_entry_read(&entry, p, end);
        all_unsynced = all_unsynced && entry.kind == FC_RAFT_DATA_UNSYNCED;
        if (++index <= r->log.snapshot_index)
            continue;
        if (index <= raft_log_last_index(&r->log)) {
            if (raft_log_term(&r->log, index) == entry.term || FC_UNSAFE(FC_UNSAFE_RAFT_CONFLICT_KEPT))
                continue;
            if (index <= r->commit_index && !FC_UNSAFE(FC_UNSAFE_RAFT_OLD_TERM_ACCEPTED))
                return FC_RAFT_EFORMAT; /* A valid leader never overwrites a committed entry. */
            raft_truncate_from(r, index);
        }
        if (entry.kind == FC_RAFT_DATA_UNSYNCED)
            raft_mark_unsynced(r);
        if (raft_append_entry(r, &entry) < 0)
            return FC_RAFT_ENOMEM;
    }
    if (FC_UNSAFE(FC_UNSAFE_RAFT_STALE_APPEND_TRUNCATES) && last < raft_log_last_index(&r->log) &&
        last >= r->commit_index)
        raft_truncate_from(r, last + 1);
    if (last < r->commit_index)
        /* This message ends before the commit index. Acknowledge all committed entries, which are known to match the
         * leader's. */
        last = r->commit_index;
    /* AppendEntries receiver rule 5 (Raft paper, figure 2): commit up to min(leader_commit, index of the last new
     * entry). */
    commit_to(r, m->leader_commit < last ? m->leader_commit : last);
    accept_append_entries(r, m, last, all_unsynced);
    return 0;
}

void raft_handle_heartbeat(fc_raft *r, const fc_raft_message *m)
{
    if (raft_leader_knows_losses(r, m))
        /* No log check is needed: the leader caps leader_commit at this follower's match_index. */
        commit_to(r, m->leader_commit);
    raft_check_recovered(r, m);
    if (!m->round)
        return;
    raft_send(r,
              (fc_raft_message){
                  .kind = FC_RAFT_HEARTBEAT_RESPONSE, .to = m->from, .round = m->round, .promise_ms = r->promise_ms},
              r->term_seq);
}

/* --- leader: responses -------------------------------------------------------------------------------------------- */

static void record_round(progress *p, uint64_t round)
{
    if (round > p->round)
        p->round = round;
}

static void handle_rejection(fc_raft *r, progress *p, const fc_raft_message *m)
{
    if (m->hint > m->index) {
        raft_handle_commit_ahead(r, p, m);
        return;
    }
    if (m->index <= p->match_index || (p->state == PROGRESS_PROBE && (m->index != p->next_index - 1 || !p->paused)) ||
        p->state == PROGRESS_SNAPSHOT)
        return; /* The rejection is stale or a duplicate. */
    uint64_t next = m->hint;
    while (next > r->log.snapshot_index && next > p->match_index && raft_log_term(&r->log, next) > m->log_term)
        next--;
    if (next == r->log.snapshot_index && raft_log_term(&r->log, next) > m->log_term)
        next--; /* The logs conflict within the compacted prefix, so the follower needs a snapshot. */
    p->state = PROGRESS_PROBE;
    p->paused = false;
    p->next_index = (next > p->match_index ? next : p->match_index) + 1;
}

static void record_handicaps(progress *p, const fc_raft_message *m)
{
    p->has_applied = !(m->handicaps & FC_RAFT_APPLYING);
    p->is_leaving = m->handicaps & FC_RAFT_LEAVING;
}

void raft_handle_append_entries_response(fc_raft *r, const fc_raft_message *m)
{
    progress *p = raft_find_progress(r, m->from);
    record_round(p, m->round);
    if (!raft_check_loss_count(r, p, m))
        return;
    if (m->rejected) {
        handle_rejection(r, p, m);
        return;
    }
    if (m->index > raft_log_last_index(&r->log))
        return;
    record_handicaps(p, m);
    if (m->index > p->match_index)
        p->match_index = m->index;
    if (!m->unsynced && m->index > p->durable_index)
        p->durable_index = m->index;
    if (p->next_index <= p->match_index)
        p->next_index = p->match_index + 1;
    if (p->match_index >= r->log.snapshot_index && m->index >= r->log.snapshot_index) {
        p->state = PROGRESS_REPLICATE;
        p->paused = p->snapshot_requested = false;
    }
    raft_advance_commit_index(r);
}

void raft_handle_heartbeat_response(fc_raft *r, const fc_raft_message *m)
{
    progress *p = raft_find_progress(r, m->from);
    record_round(p, m->round);
    raft_extend_lease(p, m);
    record_handicaps(p, m);
    p->paused = false;
    p->needs_probe = p->state == PROGRESS_REPLICATE && p->match_index + 1 < p->next_index;
}

void fc_raft_unreachable(fc_raft *r, uint64_t id)
{
    r->leader_in_doubt |= id == r->leader;
    progress *p = r->role == FC_RAFT_LEADER ? raft_find_progress(r, id) : NULL;
    if (!p)
        return;
    p->has_applied = false;
    if (p->state == PROGRESS_REPLICATE) {
        p->state = PROGRESS_PROBE;
        p->paused = false;
        p->next_index = p->match_index + 1;
    }
}

void fc_raft_snapshot_done(fc_raft *r, uint64_t id, uint64_t index)
{
    progress *p = r->role == FC_RAFT_LEADER ? raft_find_progress(r, id) : NULL;
    if (!p || p->state != PROGRESS_SNAPSHOT)
        return;
    p->state = PROGRESS_PROBE;
    p->paused = p->snapshot_requested = false;
    /* Resume replication after the snapshot. If those entries have been compacted meanwhile, replicate_to sends another
     * snapshot. */
    p->next_index = (index > p->match_index ? index : p->match_index) + 1;
}

bool fc_raft_peer_of(const fc_raft *r, uint64_t id, fc_raft_peer *peer)
{
    const progress *p = r->role == FC_RAFT_LEADER ? raft_find_progress((fc_raft *)r, id) : NULL;
    if (p)
        *peer = (fc_raft_peer){.id = id,
                               .match_index = id == r->o.id ? r->durable_index : p->match_index,
                               .next_index = p->next_index,
                               .since_contact_ms = id == r->o.id ? 0 : r->time - p->last_contact,
                               .lag_ms = id == r->o.id ? 0 : raft_lag_ms(r, p),
                               .needs_snapshot = p->state == PROGRESS_SNAPSHOT,
                               .is_ready = id == r->o.id ? !(r->handicaps & FC_RAFT_APPLYING) : raft_is_ready(r, p)};
    return p != NULL;
}
