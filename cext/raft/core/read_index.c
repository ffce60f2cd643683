/* Linearizable reads: ReadIndex and leader leases (Raft thesis, section 6.4). */
#include "fc/base/unsafe.h"
#include "internal.h"

static uint64_t round_of(const progress *p) { return p->round; }

int fc_raft_read_index(fc_raft *r, fc_raft_read_request *request)
{
    if (r->role != FC_RAFT_LEADER)
        return FC_RAFT_ENOTLEADER;
    /* A new leader's commit index may be stale until it commits an entry from its own term. */
    bool committed_in_term = r->commit_index >= r->term_start_index || FC_UNSAFE(FC_UNSAFE_RAFT_READ_TOO_EARLY);
    *request = (fc_raft_read_request){.term = r->current_term,
                                      .round = r->round + 1,
                                      .index = committed_in_term ? r->commit_index : r->term_start_index};
    r->read_pending = true;
    return 0;
}

int fc_raft_read_ready(const fc_raft *r, const fc_raft_read_request *request)
{
    if (r->role != FC_RAFT_LEADER || r->current_term != request->term)
        return FC_RAFT_ENOTLEADER;
    if (FC_UNSAFE(FC_UNSAFE_RAFT_READ_UNCONFIRMED))
        return 1;
    return r->round >= request->round && raft_quorum_progress(r, round_of, r->round) >= request->round &&
           r->commit_index >= request->index;
}

/* Extend the leader's read lease by m->promise_ms, the time for which the follower will not vote for another node. The
 * lease counts from when the heartbeat was sent, and is shortened by 10% to allow for clock drift. */
void raft_extend_lease(progress *p, const fc_raft_message *m)
{
    uint64_t until = (m->round >> ROUND_SHIFT) + m->promise_ms - m->promise_ms / 10;
    if (m->promise_ms && until > p->lease_until)
        p->lease_until = until;
}

static uint64_t lease_of(const progress *p) { return p->lease_until; }

bool fc_raft_has_lease(const fc_raft *r, uint64_t now_ms)
{
    if (!r->o.lease || r->role != FC_RAFT_LEADER || r->commit_index < r->term_start_index ||
        (r->lease_revoked && !FC_UNSAFE(FC_UNSAFE_RAFT_LEASE_AFTER_TRANSFER)))
        return false;
    return now_ms < raft_quorum_progress(r, lease_of, UINT64_MAX);
}
