/* Linearizable reads: ReadIndex and leader leases (Raft thesis, section 6.4). */
#include "fc/base/unsafe.h"
#include "internal.h"

static uint64_t round_of(const progress *p) { return p->round; }

int fc_raft_read(fc_raft *r, fc_raft_ticket *ticket)
{
    if (r->role != FC_RAFT_LEADS)
        return FC_RAFT_ENOTLEADER;
    /* What his predecessors committed he knows once an entry of his own term is. */
    bool knows = r->commit >= r->first_of_term || FC_UNSAFE(FC_UNSAFE_RAFT_READ_TOO_EARLY);
    *ticket = (fc_raft_ticket){.term = r->term, .round = r->round + 1, .index = knows ? r->commit : r->first_of_term};
    r->wants_round = true;
    return 0;
}

int fc_raft_readable(const fc_raft *r, const fc_raft_ticket *ticket)
{
    if (r->role != FC_RAFT_LEADS || r->term != ticket->term)
        return FC_RAFT_ENOTLEADER;
    if (FC_UNSAFE(FC_UNSAFE_RAFT_READ_UNCONFIRMED))
        return 1;
    return r->round >= ticket->round && agreed_of(r, round_of, r->round) >= ticket->round && r->commit >= ticket->index;
}

/* The promise began after the round did. A tenth of it is the allowance for clock drift. */
void extend_lease(progress *p, const fc_raft_message *m)
{
    uint64_t until = (m->round >> ROUND_SHIFT) + m->index - m->index / 10;
    if (m->index && until > p->lease_until)
        p->lease_until = until;
}

static uint64_t lease_of(const progress *p) { return p->lease_until; }

bool fc_raft_has_lease(const fc_raft *r, uint64_t now_ms)
{
    if (!r->o.lease || r->role != FC_RAFT_LEADS || r->commit < r->first_of_term ||
        (r->handed && !FC_UNSAFE(FC_UNSAFE_RAFT_LEASE_AFTER_HANDING)))
        return false;
    return now_ms < agreed_of(r, lease_of, UINT64_MAX);
}
