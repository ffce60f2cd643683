/* Raft member lifecycle, persistence, timers, term handling and message dispatch. */
#include <stdlib.h>
#include <string.h>

#include "fc/base/array.h"
#include "fc/base/hash.h"
#include "fc/base/unsafe.h"
#include "internal.h"

/* --- lifecycle ---------------------------------------------------------------------------------------------------- */

static void set_defaults(fc_raft_options *o)
{
    o->heartbeat_ms = o->heartbeat_ms ? o->heartbeat_ms : 100;
    o->election_ms = o->election_ms ? o->election_ms : 1000;
    o->message_bytes = o->message_bytes ? o->message_bytes : 1 << 20;
    o->part_bytes = o->part_bytes ? o->part_bytes : 2 << 20;
    o->inflight_max = o->inflight_max ? o->inflight_max : 65536;
    o->inflight_bytes = o->inflight_bytes ? o->inflight_bytes : 8 << 20;
    o->uncommitted_max = o->uncommitted_max ? o->uncommitted_max : 64 << 20;
}

static bool add_config(fc_raft *r, uint64_t since, const fc_raft_members *members)
{
    if (r->configs_len == r->configs_cap && !FC_ARRAY_GROW(r->configs, r->configs_cap, 2))
        return false;
    r->configs[r->configs_len++] = (config_entry){since, *members};
    return true;
}

fc_raft *fc_raft_new(const fc_raft_options *options, const fc_raft_state *state, uint64_t now_ms)
{
    fc_raft *r = calloc(1, sizeof *r);
    if (!r || !add_config(r, 0, &state->members)) {
        free(r);
        return NULL;
    }
    r->o = *options;
    set_defaults(&r->o);
    r->current_term = state->current_term;
    r->voted_for = state->voted_for;
    uint64_t snapshot_index = state->snapshot_index, snapshot_term = state->snapshot_term;
    if (!snapshot_index && !state->current_term && state->members.len) {
        /* A new group starts with index 1 already compacted, so that members that join later always receive a snapshot,
         * which carries the initial configuration. */
        snapshot_index = snapshot_term = 1;
        r->current_term = 1;
    }
    raft_log_reset(&r->log, snapshot_index, snapshot_term);
    r->commit_index = state->commit_index > snapshot_index ? state->commit_index : snapshot_index;
    r->durable_index = r->written_index = snapshot_index;
    r->unsaved_from = snapshot_index + 1;
    r->rng = fc_hash_mix(r->o.seed ^ r->o.id);
    r->now_ms = now_ms;
    r->promise_ms = FC_UNSAFE(FC_UNSAFE_RAFT_PROMISE_FORGOTTEN) ? r->o.election_ms : state->promise_ms;
    /* Start the clock at one election timeout, so that a last-contact time of 0 counts as timed out. */
    r->time = raft_election_timeout(r);
    r->last_contact = FC_UNSAFE(FC_UNSAFE_RAFT_VOTES_AT_START) ? 0 : r->time;
    if (snapshot_index != state->snapshot_index) /* Persist the initial state of a new group. */
        raft_mark_term_dirty(r);
    raft_detect_power_loss(r, state);
    raft_reset_election_timer(r);
    return r;
}

int fc_raft_load(fc_raft *r, const fc_raft_entry *entry)
{
    uint64_t change_seq = r->change_seq, must_sync_seq = r->must_sync_seq;
    int rc = raft_append_entry(r, entry);
    r->durable_index = r->written_index = raft_log_last_index(&r->log);
    r->unsaved_from = r->durable_index + 1;
    r->change_seq = change_seq;
    r->must_sync_seq = must_sync_seq;
    return rc;
}

int fc_raft_load_evicted(fc_raft *r, const fc_raft_entry *first, uint64_t count)
{
    bool loaded = first->kind == FC_RAFT_MEMBERSHIP ? fc_raft_load(r, first) == 0 && raft_log_evict(&r->log, true)
                                                    : raft_log_append_evicted(&r->log, count, first->term, first->n);
    r->durable_index = r->written_index = raft_log_last_index(&r->log);
    r->unsaved_from = r->durable_index + 1;
    return loaded ? 0 : FC_RAFT_ENOMEM;
}

void fc_raft_free(fc_raft *r)
{
    if (!r)
        return;
    raft_log_free(&r->log);
    free(r->configs);
    free(r->out);
    free(r);
}

fc_raft_status fc_raft_status_of(const fc_raft *r)
{
    return (fc_raft_status){.id = r->o.id,
                            .term = r->current_term,
                            .leader = r->leader,
                            .commit_index = r->commit_index,
                            .last_log_index = raft_log_last_index(&r->log),
                            .snapshot_index = r->log.snapshot_index,
                            .durable_index = r->durable_index,
                            .written_index = r->written_index,
                            .evicted_index = r->log.evicted_index,
                            .role = r->role,
                            .recovering = r->recovering};
}

/* --- log and configurations --------------------------------------------------------------------------------------- */

const fc_raft_members *raft_current_config(const fc_raft *r) { return &r->configs[r->configs_len - 1].members; }
const fc_raft_members *fc_raft_members_of(const fc_raft *r) { return raft_current_config(r); }

int raft_append_entry(fc_raft *r, const fc_raft_entry *entry)
{
    fc_raft_members members;
    if (entry->kind == FC_RAFT_MEMBERSHIP && (fc_raft_members_read(&members, entry->p, entry->n) < 0 ||
                                              !add_config(r, raft_log_last_index(&r->log) + 1, &members)))
        return FC_RAFT_ENOMEM;
    int rc = raft_log_append(&r->log, entry);
    if (rc < 0 && entry->kind == FC_RAFT_MEMBERSHIP)
        r->configs_len--;
    if (rc == 0 && entry->kind == FC_RAFT_DATA_UNSYNCED)
        r->change_seq++;
    else if (rc == 0)
        raft_mark_dirty(r);
    return rc;
}

void raft_truncate_from(fc_raft *r, uint64_t first)
{
    raft_log_truncate(&r->log, first);
    while (r->configs_len > 1 && r->configs[r->configs_len - 1].index >= first)
        r->configs_len--;
    raft_mark_dirty(r);
    if (r->unsaved_from > first)
        r->unsaved_from = first;
    /* Lower the durable index: earlier disk writes covered the truncated entries, not the entries that replace them. */
    if (r->durable_index >= first)
        r->durable_index = first - 1;
    if (r->written_index >= first)
        r->written_index = first - 1;
    for (uint32_t i = 0; i < r->saves_len; i++)
        if (r->saves[i].last >= first)
            r->saves[i].last = first - 1;
}

fc_raft_entry fc_raft_entry_at(const fc_raft *r, uint64_t index) { return *raft_log_at(&r->log, index); }

uint64_t fc_raft_term_at(const fc_raft *r, uint64_t index) { return raft_log_term(&r->log, index); }
uint64_t fc_raft_bytes(const fc_raft *r, uint64_t after, uint64_t upto) { return raft_log_bytes(&r->log, after, upto); }
bool fc_raft_evict(fc_raft *r, bool starts_run) { return raft_log_evict(&r->log, starts_run); }

static void compact_configs(fc_raft *r)
{
    uint32_t obsolete = 0;
    while (obsolete + 1 < r->configs_len && r->configs[obsolete + 1].index <= r->log.snapshot_index)
        obsolete++;
    memmove(r->configs, r->configs + obsolete, (r->configs_len - obsolete) * sizeof *r->configs);
    r->configs_len -= obsolete;
}

void fc_raft_compact(fc_raft *r, uint64_t index)
{
    if (index <= r->log.snapshot_index)
        return;
    raft_log_compact(&r->log, index);
    compact_configs(r);
    if (r->unsaved_from <= index)
        r->unsaved_from = index + 1;
    if (r->durable_index < index)
        r->durable_index = index;
    if (r->written_index < index)
        r->written_index = index;
    raft_mark_dirty(r);
}

void fc_raft_snapshot_meta_at(const fc_raft *r, uint64_t index, uint64_t *term, fc_raft_members *members)
{
    uint32_t at = r->configs_len - 1;
    while (at > 0 && r->configs[at].index > index)
        at--;
    *term = raft_log_term(&r->log, index);
    *members = r->configs[at].members;
}

bool fc_raft_needs_snapshot(const fc_raft *r, uint64_t index, uint64_t term)
{
    /* Refuse a snapshot whose last entry is already in the log. Installing it would discard the whole log, including
     * later entries that the leader may have counted towards a commit (Raft paper, figure 13, step 6). */
    return (index > r->commit_index && raft_log_term(&r->log, index) != term) ||
           FC_UNSAFE(FC_UNSAFE_RAFT_OLD_SNAPSHOT_INSTALLED);
}

void raft_reset_to_snapshot(fc_raft *r, uint64_t index, uint64_t term, const fc_raft_members *members)
{
    fc_raft_members config = *members;
    r->configs_len = 0;
    add_config(r, index, &config); /* Cannot fail: the array has capacity for at least one element. */
    raft_log_reset(&r->log, index, term);
    r->commit_index = index;
    r->unsaved_from = index + 1;
    r->durable_index = r->written_index = index;
    for (uint32_t i = 0; i < r->saves_len; i++)
        r->saves[i].last = index;
    raft_mark_dirty(r);
}

int fc_raft_restore(fc_raft *r, uint64_t index, uint64_t term, const fc_raft_members *members)
{
    if (!fc_raft_needs_snapshot(r, index, term))
        return FC_RAFT_EUNKNOWN;
    /* A campaign may have begun while the snapshot was being loaded. Its votes belong to the old configuration. */
    if (r->role != FC_RAFT_FOLLOWER)
        raft_become_follower(r, r->current_term, 0);
    raft_reset_to_snapshot(r, index, term, members);
    if (r->leader)
        raft_send(
            r,
            (fc_raft_message){
                .kind = FC_RAFT_APPEND_ENTRIES_RESPONSE, .to = r->leader, .index = index, .loss_count = r->loss_count},
            r->change_seq);
    return 0;
}

/* --- persistence -------------------------------------------------------------------------------------------------- */

uint64_t raft_mark_dirty(fc_raft *r) { return r->must_sync_seq = ++r->change_seq; }

uint64_t raft_request_sync(fc_raft *r)
{
    if (r->must_sync_seq == r->change_seq || r->durable_seq == r->change_seq)
        return r->change_seq;
    /* The latest change was already sent to storage without an fsync request, so force a new write that has one. */
    if (r->issued_seq == r->change_seq)
        r->change_seq++;
    return r->must_sync_seq = r->change_seq;
}

bool fc_raft_to_save(fc_raft *r, fc_raft_save *save)
{
    if (r->issued_seq == r->change_seq || r->saves_len == FC_RAFT_SAVES)
        return false;
    uint64_t last = raft_log_batch_end(&r->log, r->unsaved_from - 1, r->o.message_bytes);
    /* A save that leaves entries for the next one stands for a single change. That is safe, because it has at least one
     * entry, and no change adds more than one. */
    uint64_t number = last < raft_log_last_index(&r->log) ? r->issued_seq + 1 : r->change_seq;
    *save = (fc_raft_save){.number = number,
                           .state = {.current_term = r->current_term,
                                     .voted_for = r->voted_for,
                                     .commit_index = r->commit_index < last ? r->commit_index : last,
                                     .snapshot_index = r->log.snapshot_index,
                                     .snapshot_term = r->log.snapshot_term,
                                     .members = r->configs[0].members,
                                     .boot_id = r->boot_id,
                                     .loss_count = r->loss_count,
                                     .recovering = r->recovering,
                                     .promise_ms = r->promise_ms},
                           .first = r->unsaved_from,
                           .last = last,
                           .must_sync = r->must_sync_seq > r->issued_seq};
    r->issued_seq = number;
    r->unsaved_from = last + 1;
    r->saves[r->saves_len++] = (pending_save){.number = number, .last = last, .must_sync = save->must_sync};
    return true;
}

/* Free slots in the fixed-size array `saves`, which tracks disk writes that are not durable yet. Two adjacent items are
 * merged if both have been written and neither requires an fsync. Merging starts with the newest, so that the oldest
 * can still be reported as durable on their own. */
static void coalesce_written_saves(fc_raft *r)
{
    for (uint32_t i = r->saves_len; i-- > 1 && r->saves_len > FC_RAFT_SAVES / 2;) {
        const pending_save *s = &r->saves[i];
        if (!s->written || s->must_sync || r->saves[i - 1].must_sync)
            continue;
        r->saves[i - 1] = *s;
        memmove(r->saves + i, r->saves + i + 1, (--r->saves_len - i) * sizeof *r->saves);
    }
}

static void on_save_progress(fc_raft *r)
{
    if (r->role == FC_RAFT_CANDIDATE)
        raft_handle_vote_response(r, NULL); /* The candidate's own vote counts once it is durable. */
    if (r->role == FC_RAFT_LEADER)
        raft_advance_commit_index(r);
}

void fc_raft_written(fc_raft *r, uint64_t number)
{
    for (uint32_t i = 0; i < r->saves_len && r->saves[i].number <= number; i++) {
        r->saves[i].written = true;
        if (r->saves[i].last > r->written_index)
            r->written_index = r->saves[i].last;
    }
    if (number > r->written_seq)
        r->written_seq = number;
    coalesce_written_saves(r);
    on_save_progress(r);
}

void fc_raft_saved(fc_raft *r, uint64_t number)
{
    uint32_t done = 0;
    while (done < r->saves_len && r->saves[done].number <= number) {
        if (r->saves[done].last > r->durable_index)
            r->durable_index = r->saves[done].last;
        done++;
    }
    memmove(r->saves, r->saves + done, (r->saves_len - done) * sizeof *r->saves);
    r->saves_len -= done;
    if (r->durable_index > r->written_index)
        r->written_index = r->durable_index;
    if (number > r->durable_seq)
        r->durable_seq = number;
    if (number > r->written_seq)
        r->written_seq = number;
    on_save_progress(r);
}

/* --- messages ----------------------------------------------------------------------------------------------------- */

int raft_send(fc_raft *r, fc_raft_message message, uint64_t after)
{
    if (r->out_len == r->out_cap && !FC_ARRAY_GROW(r->out, r->out_cap, 16))
        return FC_RAFT_ENOMEM; /* Dropping the message is safe, because Raft tolerates message loss. */
    message.from = r->o.id;
    message.term = message.term ? message.term : r->current_term;
    r->out[r->out_len++] = (queued_message){message, after};
    return 0;
}

/* Return whether a queued message can still be sent. A message refers to its log entries by index, so one with entries
 * is obsolete if they have been compacted, or if this member is no longer the leader of that term. */
static bool is_current(const fc_raft *r, const fc_raft_message *m)
{
    return !m->count || (m->term == r->current_term && r->role == FC_RAFT_LEADER && m->index >= r->log.snapshot_index);
}

static bool reports_handicaps(const fc_raft_message *m)
{
    return m->kind == FC_RAFT_HEARTBEAT_RESPONSE || (m->kind == FC_RAFT_APPEND_ENTRIES_RESPONSE && !m->rejected);
}

const fc_raft_message *fc_raft_outgoing(fc_raft *r)
{
    while (r->out_next < r->out_len) {
        queued_message *w = &r->out[r->out_next++];
        if (w->after > (w->message.unsynced ? r->written_seq : r->durable_seq)) {
            r->out[r->out_kept++] = *w;
        } else if (is_current(r, &w->message)) {
            r->current_out = w->message;
            if (reports_handicaps(&w->message))
                r->current_out.handicaps = r->handicaps;
            return &r->current_out;
        }
    }
    r->out_len = r->out_kept;
    r->out_next = r->out_kept = 0;
    return NULL;
}

/* --- time and terms ----------------------------------------------------------------------------------------------- */

void raft_mark_term_dirty(fc_raft *r) { r->term_seq = raft_mark_dirty(r); }

void raft_become_follower(fc_raft *r, uint64_t term, uint64_t leader)
{
    if (term != r->current_term) {
        r->current_term = term;
        r->voted_for = 0;
        r->leader_verified = false;
        raft_mark_term_dirty(r);
    }
    if (r->role == FC_RAFT_LEADER)
        r->transfer_target = 0;
    r->role = FC_RAFT_FOLLOWER;
    r->leader = leader;
    raft_reset_election_timer(r);
}

static void advance_clock(fc_raft *r, uint64_t now_ms)
{
    if (now_ms <= r->now_ms)
        return;
    uint64_t step = now_ms - r->now_ms;
    r->now_ms = now_ms;
    r->time += step < r->o.heartbeat_ms ? step : r->o.heartbeat_ms;
}

static uint64_t last_contact_of(const progress *p)
{
    return p->last_contact > p->last_busy ? p->last_contact : p->last_busy;
}

void fc_raft_peer_busy(fc_raft *r, uint64_t id)
{
    progress *p = r->role == FC_RAFT_LEADER ? raft_find_progress(r, id) : NULL;
    if (p) {
        p->last_busy = r->time;
    } else if (r->role == FC_RAFT_FOLLOWER && r->leader == id && !r->leader_in_doubt) {
        r->last_contact = r->time;
        raft_reset_election_timer(r);
    }
}

void fc_raft_tick(fc_raft *r, uint64_t now_ms)
{
    advance_clock(r, now_ms);
    raft_tick_recovery(r);
    if (r->role != FC_RAFT_LEADER) {
        if (r->time >= r->election_at)
            raft_campaign(r, false);
        return;
    }
    if (raft_quorum_progress(r, last_contact_of, r->time) + r->o.election_ms < r->time) {
        raft_become_follower(r, r->current_term, 0); /* A leader without a quorum steps down (Raft thesis 6.2). */
        return;
    }
    raft_track_lag(r);
    if (r->transfer_target && r->time >= r->transfer_deadline)
        r->transfer_target = 0;
    if (r->time >= r->heartbeat_at) {
        r->heartbeat_at = r->time + r->o.heartbeat_ms;
        raft_broadcast_heartbeat(r);
    }
}

/* Step down on a higher term and reject a lower one (paper 5.1). Returns whether the message should be processed. */
static bool check_term(fc_raft *r, const fc_raft_message *m)
{
    bool is_vote_request = m->kind == FC_RAFT_PRE_VOTE || m->kind == FC_RAFT_REQUEST_VOTE;
    r->leader_in_doubt |= is_vote_request && m->from == r->leader;
    if (m->term > r->current_term) {
        if (is_vote_request && !m->is_transfer && raft_has_recent_leader(r) &&
            !FC_UNSAFE(FC_UNSAFE_RAFT_VOTES_DURING_LEASE))
            return false;
        bool pre_vote = m->kind == FC_RAFT_PRE_VOTE || (m->kind == FC_RAFT_PRE_VOTE_RESPONSE && !m->rejected);
        if (!pre_vote)
            raft_become_follower(r, m->term, 0);
        return true;
    }
    if (m->term == r->current_term ||
        (m->kind == FC_RAFT_APPEND_ENTRIES && FC_UNSAFE(FC_UNSAFE_RAFT_OLD_TERM_ACCEPTED)))
        return true;
    /* Send the current term to a deposed leader, so that it steps down. */
    if (m->kind == FC_RAFT_APPEND_ENTRIES || m->kind == FC_RAFT_HEARTBEAT)
        raft_send(r, (fc_raft_message){.kind = FC_RAFT_HEARTBEAT_RESPONSE, .to = m->from}, r->term_seq);
    else if (m->kind == FC_RAFT_PRE_VOTE)
        raft_send(r, (fc_raft_message){.kind = FC_RAFT_PRE_VOTE_RESPONSE, .to = m->from, .rejected = true},
                  r->term_seq);
    return false;
}

int fc_raft_step(fc_raft *r, uint64_t now_ms, const fc_raft_message *m)
{
    advance_clock(r, now_ms);
    if (m->to != r->o.id || !check_term(r, m))
        return 0;
    bool from_leader =
        m->kind == FC_RAFT_APPEND_ENTRIES || m->kind == FC_RAFT_HEARTBEAT || m->kind == FC_RAFT_INSTALL_SNAPSHOT;
    if (from_leader) {
        if (r->role != FC_RAFT_FOLLOWER || r->leader != m->from)
            raft_become_follower(r, r->current_term, m->from);
        if (m->kind == FC_RAFT_HEARTBEAT)
            raft_adopt_promise(r, m->promise_ms);
        r->last_contact = r->time;
        r->leader_in_doubt = false;
        raft_reset_election_timer(r);
    }
    progress *p = r->role == FC_RAFT_LEADER ? raft_find_progress(r, m->from) : NULL;
    if (p)
        p->last_contact = r->time;
    switch ((fc_raft_message_kind)m->kind) {
    case FC_RAFT_PRE_VOTE:
    case FC_RAFT_REQUEST_VOTE:
        raft_handle_request_vote(r, m);
        break;
    case FC_RAFT_PRE_VOTE_RESPONSE:
    case FC_RAFT_REQUEST_VOTE_RESPONSE:
        raft_handle_vote_response(r, m);
        break;
    case FC_RAFT_APPEND_ENTRIES:
        return raft_handle_append_entries(r, m);
    case FC_RAFT_APPEND_ENTRIES_RESPONSE:
        if (p)
            raft_handle_append_entries_response(r, m);
        break;
    case FC_RAFT_HEARTBEAT:
        raft_handle_heartbeat(r, m);
        break;
    case FC_RAFT_HEARTBEAT_RESPONSE:
        if (p)
            raft_handle_heartbeat_response(r, m);
        break;
    case FC_RAFT_INSTALL_SNAPSHOT:
        break; /* Snapshot transfer is handled outside the Raft core. */
    case FC_RAFT_TIMEOUT_NOW:
        raft_check_recovered(r, m);
        if (r->role != FC_RAFT_LEADER)
            raft_campaign(r, true);
        break;
    case FC_RAFT_RESET_LOG:
        raft_handle_reset_log(r, m);
        break;
    }
    return 0;
}
