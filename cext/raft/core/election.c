/* Who leads: asking for votes, and giving one's own. */
#include "fc/base/hash.h"
#include "fc/base/unsafe.h"
#include "internal.h"

enum { NO_ANSWER, YES, NO };

uint32_t vote_delay(const fc_raft *r)
{
    return r->promise_ms && !FC_UNSAFE(FC_UNSAFE_RAFT_OWN_TIMEOUT) ? r->promise_ms : r->o.election_ms;
}

uint32_t election_timeout(const fc_raft *r)
{
    return vote_delay(r) > r->o.election_ms ? vote_delay(r) : r->o.election_ms;
}

/* A shorter promise may replace a longer one: a leader's timeout is constant during its term, and the leases of earlier
 * terms ended before it was elected. */
void adopt_promise(fc_raft *r, uint64_t ms)
{
    uint32_t promise_ms = ms < INT32_MAX ? (uint32_t)ms : INT32_MAX;
    if (promise_ms == r->promise_ms)
        return;
    r->promise_ms = promise_ms;
    note_new_term(r);
}

void set_election_time(fc_raft *r)
{
    r->election_at = r->time + election_timeout(r) + fc_hash_next(&r->chance) % r->o.election_ms;
}

bool heeds_leader(const fc_raft *r) { return r->role == FC_RAFT_LEADS || r->time < r->heard_at + vote_delay(r); }

static uint64_t said_yes(const progress *p) { return p->vote == YES; }
static uint64_t said_no(const progress *p) { return p->vote != NO; }

/* At once: he counts himself when his disk knows of it. If he dies before and stands in the same term again, votes may
 * come that he was given for a log he has no longer: so they say for which. */
static void ask(fc_raft *r, fc_raft_message_kind kind, uint64_t term, bool forced)
{
    sync_peers(r);
    for (uint32_t i = 0; i < r->peers_len; i++) {
        r->peers[i].vote = NO_ANSWER;
        if (r->peers[i].id != r->o.id && has_say(members_now(r), r->peers[i].id))
            say(r,
                (fc_raft_message){.kind = (uint8_t)kind,
                                  .to = r->peers[i].id,
                                  .term = term,
                                  .index = log_last(&r->log),
                                  .log_term = log_term(&r->log, log_last(&r->log)),
                                  .forced = forced},
                0);
    }
}

static void stand(fc_raft *r, bool forced)
{
    r->role = FC_RAFT_CANDIDATE;
    r->term++;
    r->vote = r->o.id;
    r->agrees = false;
    note_new_term(r);
    ask(r, FC_RAFT_VOTE, r->term, forced);
}

/* He has a say, or had one until a change that may not come true: without him nobody might be able to finish it (thesis
 * 4.2.2). */
bool may_lead(const fc_raft *r)
{
    const era *latest = &r->eras[r->eras_len - 1];
    return has_say(&latest->members, r->o.id) ||
           (latest->since > r->commit && r->eras_len > 1 && has_say(&latest[-1].members, r->o.id));
}

/* A recovering member's default patience follows from the timeouts that it knows, but the members that still have the
 * entries it lost may wait much longer before they campaign. It therefore prompts them with a pre-vote request for an
 * empty log, and ignores the responses. */
static void prompt_election(fc_raft *r)
{
    const fc_raft_members *members = members_now(r);
    for (uint32_t i = 0; i < members->len; i++)
        if (members->all[i].id != r->o.id && has_say(members, members->all[i].id))
            say(r, (fc_raft_message){.kind = FC_RAFT_PRE_VOTE, .to = members->all[i].id, .term = r->term + 1}, 0);
}

/* A member with an older log has no leader. Campaign as soon as a member with the last leader's timeout would, because
 * the sender may have lost entries and could otherwise be elected by another member that lacks them. */
static void on_prompt(fc_raft *r)
{
    if (heeds_leader(r) || r->o.election_ms <= vote_delay(r))
        return;
    uint64_t at = r->time + fc_hash_next(&r->chance) % vote_delay(r);
    /* A candidate waits longer after each failed election, or it would never collect votes from slow disks. */
    if (r->role == FC_RAFT_CANDIDATE)
        at += (r->term - log_term(&r->log, log_last(&r->log)) - 1) * vote_delay(r);
    if (at < r->election_at)
        r->election_at = at;
}

/* forced: the leader himself wants it, so nobody has to be asked whether he would. */
void campaign(fc_raft *r, bool forced)
{
    set_election_time(r);
    if (r->recovers && !r->o.patience_ms)
        prompt_election(r);
    if (!may_lead(r) || r->recovers)
        return;
    r->leader = 0;
    if (forced) {
        stand(r, true);
        return;
    }
    r->role = FC_RAFT_ASKS;
    ask(r, FC_RAFT_PRE_VOTE, r->term + 1, false);
    on_vote_answer(r, NULL); /* alone, he may go on */
}

/* m: an answer, or NULL when our own vote may have come to count. */
void on_vote_answer(fc_raft *r, const fc_raft_message *m)
{
    bool supposed = r->role == FC_RAFT_ASKS;
    if (!supposed && r->role != FC_RAFT_CANDIDATE)
        return;
    if (m) {
        uint64_t last = log_last(&r->log);
        bool is_for_this = m->term == r->term + supposed && m->index == last && m->log_term == log_term(&r->log, last);
        if ((m->kind == FC_RAFT_PRE_VOTE_ANSWER) != supposed || (!m->refused && !is_for_this))
            return;
        progress *p = peer_of(r, m->from);
        if (p)
            p->vote = m->refused ? NO : YES;
    }
    bool own = supposed || r->saved >= r->term_changed || FC_UNSAFE(FC_UNSAFE_RAFT_VOTE_NOT_SAVED);
    if (agreed_of(r, said_yes, own)) {
        if (supposed)
            stand(r, false);
        else
            lead(r);
    } else if (!agreed_of(r, said_no, 1)) {
        become_follower(r, r->term, 0);
    }
}

static bool is_as_new(const fc_raft *r, const fc_raft_message *m)
{
    uint64_t last = log_last(&r->log), term = log_term(&r->log, last);
    return m->log_term > term || (m->log_term == term && m->index >= last) || FC_UNSAFE(FC_UNSAFE_RAFT_OLD_LOG_ELECTED);
}

/* Somebody wants to lead. Whoever asks is answered, also by one who does not know yet that he has a say. */
void on_ask(fc_raft *r, const fc_raft_message *m)
{
    bool supposed = m->kind == FC_RAFT_PRE_VOTE;
    if (supposed && !is_as_new(r, m))
        on_prompt(r);
    bool free_to = supposed ? m->term > r->term
                            : r->vote == m->from || (!r->vote && !r->leader) || FC_UNSAFE(FC_UNSAFE_RAFT_VOTES_TWICE);
    /* heed_term checks the promise only for a later term, but any other message may have advanced the term already. */
    bool promised = !m->forced && r->vote != m->from && heeds_leader(r) && !FC_UNSAFE(FC_UNSAFE_RAFT_LEADER_UNHEEDED);
    bool grants = free_to && !promised && is_as_new(r, m) && !r->recovers;
    if (grants && !supposed) {
        if (r->vote != m->from) {
            r->vote = m->from;
            note_new_term(r);
        }
        set_election_time(r);
    }
    uint64_t after = grants && !supposed && FC_UNSAFE(FC_UNSAFE_RAFT_VOTE_NOT_SAVED) ? 0 : r->term_changed;
    say(r,
        (fc_raft_message){.kind = supposed ? FC_RAFT_PRE_VOTE_ANSWER : FC_RAFT_VOTE_ANSWER,
                          .to = m->from,
                          .term = grants ? m->term : r->term,
                          .index = m->index,
                          .log_term = m->log_term,
                          .refused = !grants},
        after);
}
