/* Leader election: RequestVote (Raft paper, sections 5.2 and 5.4.1) and PreVote (thesis, section 9.6). */
#include "fc/base/hash.h"
#include "fc/base/unsafe.h"
#include "internal.h"

enum { VOTE_PENDING, VOTE_GRANTED, VOTE_REJECTED };

uint32_t raft_vote_delay(const fc_raft *r)
{
    return r->promise_ms && !FC_UNSAFE(FC_UNSAFE_RAFT_OWN_TIMEOUT) ? r->promise_ms : r->o.election_ms;
}

uint32_t raft_election_timeout(const fc_raft *r)
{
    return raft_vote_delay(r) > r->o.election_ms ? raft_vote_delay(r) : r->o.election_ms;
}

/* Persist this follower's promise not to vote for `ms` milliseconds after each message from the leader. The leader
 * relies on the promise to serve reads under its lease.
 *
 * `ms` may be shorter than the previous promise. That is safe, because the duration changes only when a new leader has
 * been elected, by which time the previous leader's lease has expired. */
void raft_adopt_promise(fc_raft *r, uint64_t ms)
{
    uint32_t promise_ms = ms < INT32_MAX ? (uint32_t)ms : INT32_MAX;
    if (promise_ms == r->promise_ms)
        return;
    r->promise_ms = promise_ms;
    raft_mark_term_dirty(r);
}

void raft_reset_election_timer(fc_raft *r)
{
    r->election_at = r->time + raft_election_timeout(r) + fc_hash_next(&r->rng) % r->o.election_ms;
}

bool raft_has_recent_leader(const fc_raft *r)
{
    return r->role == FC_RAFT_LEADER || r->time < r->last_contact + raft_vote_delay(r);
}

static uint64_t has_granted(const progress *p) { return p->vote == VOTE_GRANTED; }
static uint64_t has_not_rejected(const progress *p) { return p->vote != VOTE_REJECTED; }

/* Send RequestVote or PreVote to all other voters.
 *
 * The requests go out before the new term is on disk. After a crash, this member may thus campaign in the same term
 * again, with a different log. Each response repeats the request's last_log_index and last_log_term, so that a vote for
 * the earlier log is not counted. */
static void request_votes(fc_raft *r, fc_raft_message_kind kind, uint64_t term, bool is_transfer)
{
    raft_rebuild_progress(r);
    for (uint32_t i = 0; i < r->peers_len; i++) {
        r->peers[i].vote = VOTE_PENDING;
        if (r->peers[i].id != r->o.id && raft_is_voter(raft_current_config(r), r->peers[i].id))
            raft_send(r,
                      (fc_raft_message){.kind = (uint8_t)kind,
                                        .to = r->peers[i].id,
                                        .term = term,
                                        .last_log_index = raft_log_last_index(&r->log),
                                        .last_log_term = raft_log_term(&r->log, raft_log_last_index(&r->log)),
                                        .is_transfer = is_transfer},
                      0);
    }
}

static void become_candidate(fc_raft *r, bool is_transfer)
{
    r->role = FC_RAFT_CANDIDATE;
    r->current_term++;
    r->voted_for = r->o.id;
    r->leader_verified = false;
    raft_mark_term_dirty(r);
    request_votes(r, FC_RAFT_REQUEST_VOTE, r->current_term, is_transfer);
}

/* Return whether this member may start an election. It must be a voter, or a former voter whose removal is not
 * committed yet. The latter may be the only member that can commit the removal (Raft thesis 4.2.2). */
bool raft_can_campaign(const fc_raft *r)
{
    const config_entry *latest = &r->configs[r->configs_len - 1];
    return raft_is_voter(&latest->members, r->o.id) ||
           (latest->index > r->commit_index && r->configs_len > 1 && raft_is_voter(&latest[-1].members, r->o.id));
}

/* Ask the other voters to start an election soon. The request is a PreVote that claims an empty log (see on_prompt),
 * and the responses are ignored.
 *
 * After a power loss, this member needs a leader to restore its log, and waits only ten of its own election timeouts
 * for one. Without this request, voters with a much longer timeout might not elect a leader in time. */
static void prompt_election(fc_raft *r)
{
    const fc_raft_members *members = raft_current_config(r);
    for (uint32_t i = 0; i < members->len; i++)
        if (members->all[i].id != r->o.id && raft_is_voter(members, members->all[i].id))
            raft_send(
                r, (fc_raft_message){.kind = FC_RAFT_PRE_VOTE, .to = members->all[i].id, .term = r->current_term + 1},
                0);
}

/* Handle another member's request to hold an election soon (see prompt_election) by shortening the election timer. The
 * request is ignored if a leader was heard from recently. It is also ignored if this member's election timeout is
 * already as short as the last leader's. */
static void on_prompt(fc_raft *r)
{
    if (raft_has_recent_leader(r) || r->o.election_ms <= raft_vote_delay(r))
        return;
    uint64_t at = r->time + fc_hash_next(&r->rng) % raft_vote_delay(r);
    /* A candidate waits longer after each failed election, or it would never collect votes from slow disks. */
    if (r->role == FC_RAFT_CANDIDATE)
        at += (r->current_term - raft_log_term(&r->log, raft_log_last_index(&r->log)) - 1) * raft_vote_delay(r);
    if (at < r->election_at)
        r->election_at = at;
}

/* Start an election with a PreVote round. A leadership transfer skips PreVote. */
void raft_campaign(fc_raft *r, bool is_transfer)
{
    raft_reset_election_timer(r);
    if (r->recovering && !r->o.recovery_timeout_ms)
        prompt_election(r);
    if (!raft_can_campaign(r) || r->recovering)
        return;
    r->leader = 0;
    if (is_transfer) {
        become_candidate(r, true);
        return;
    }
    r->role = FC_RAFT_PRE_CANDIDATE;
    request_votes(r, FC_RAFT_PRE_VOTE, r->current_term + 1, false);
    raft_handle_vote_response(r, NULL); /* A sole voter already has a quorum. */
}

/* Record a vote response and tally the votes. `m` is NULL to tally only, as when the local vote becomes durable. */
void raft_handle_vote_response(fc_raft *r, const fc_raft_message *m)
{
    bool pre_vote = r->role == FC_RAFT_PRE_CANDIDATE;
    if (!pre_vote && r->role != FC_RAFT_CANDIDATE)
        return;
    if (m) {
        uint64_t last = raft_log_last_index(&r->log);
        bool is_current_election = m->term == r->current_term + pre_vote && m->last_log_index == last &&
                                   m->last_log_term == raft_log_term(&r->log, last);
        if ((m->kind == FC_RAFT_PRE_VOTE_RESPONSE) != pre_vote || (!m->rejected && !is_current_election))
            return;
        progress *p = raft_find_progress(r, m->from);
        if (p)
            p->vote = m->rejected ? VOTE_REJECTED : VOTE_GRANTED;
    }
    bool own_vote = pre_vote || r->durable_seq >= r->term_seq || FC_UNSAFE(FC_UNSAFE_RAFT_VOTE_NOT_SAVED);
    if (raft_quorum_progress(r, has_granted, own_vote)) {
        if (pre_vote)
            become_candidate(r, false);
        else
            raft_become_leader(r);
    } else if (!raft_quorum_progress(r, has_not_rejected, 1)) {
        raft_become_follower(r, r->current_term, 0);
    }
}

/* Election restriction: the candidate's log must be at least as up-to-date as the local log (paper 5.4.1). */
static bool is_log_up_to_date(const fc_raft *r, const fc_raft_message *m)
{
    uint64_t last = raft_log_last_index(&r->log), term = raft_log_term(&r->log, last);
    return m->last_log_term > term || (m->last_log_term == term && m->last_log_index >= last) ||
           FC_UNSAFE(FC_UNSAFE_RAFT_OLD_LOG_ELECTED);
}

/* Handle RequestVote or PreVote (paper, Figure 2). Non-voters respond too, since their configuration may be stale. */
void raft_handle_request_vote(fc_raft *r, const fc_raft_message *m)
{
    bool pre_vote = m->kind == FC_RAFT_PRE_VOTE;
    if (pre_vote && !is_log_up_to_date(r, m))
        on_prompt(r);
    bool can_vote =
        pre_vote ? m->term > r->current_term
                 : r->voted_for == m->from || (!r->voted_for && !r->leader) || FC_UNSAFE(FC_UNSAFE_RAFT_VOTES_TWICE);
    /* Refuse to vote while the last leader's lease may still be valid. check_term applies this rule to requests from a
     * higher term; this check covers requests from the current term. */
    bool promised = !m->is_transfer && r->voted_for != m->from && raft_has_recent_leader(r) &&
                    !FC_UNSAFE(FC_UNSAFE_RAFT_VOTES_DURING_LEASE);
    bool vote_granted = can_vote && !promised && is_log_up_to_date(r, m) && !r->recovering;
    if (vote_granted && !pre_vote) {
        if (r->voted_for != m->from) {
            r->voted_for = m->from;
            raft_mark_term_dirty(r);
        }
        raft_reset_election_timer(r);
    }
    uint64_t after = vote_granted && !pre_vote && FC_UNSAFE(FC_UNSAFE_RAFT_VOTE_NOT_SAVED) ? 0 : r->term_seq;
    raft_send(r,
              (fc_raft_message){.kind = pre_vote ? FC_RAFT_PRE_VOTE_RESPONSE : FC_RAFT_REQUEST_VOTE_RESPONSE,
                                .to = m->from,
                                .term = vote_granted ? m->term : r->current_term,
                                .last_log_index = m->last_log_index,
                                .last_log_term = m->last_log_term,
                                .rejected = !vote_granted},
              after);
}
