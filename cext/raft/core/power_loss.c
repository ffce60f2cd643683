/* Entries that counted before they were flushed, and machines that lost power. */
#include "fc/base/unsafe.h"
#include "internal.h"

enum { NEVER, FLUSHED }; /* boot: else a run of the machine */

#define SETTLE_MS 10000u /* after the last unflushed entry a loss of power is nothing to be feared any more */

/* --- who may have forgotten --------------------------------------------------------------------------------------- */

void begin_after_loss(fc_raft *r, const fc_raft_state *state)
{
    r->boot = state->boot;
    r->losses = state->losses;
    r->recovers = state->recovers;
    if (r->boot <= FLUSHED || r->boot == r->o.boot)
        return;
    r->boot = FLUSHED;
    r->losses++;
    r->recovers = !FC_UNSAFE(FC_UNSAFE_RAFT_FORGOT_AND_VOTES);
    note_new_term(r);
}

void mark_quick(fc_raft *r)
{
    r->quick_at = r->time;
    if (!r->o.boot || r->boot == r->o.boot)
        return;
    r->boot = r->o.boot;
    r->marked = note_change(r);
}

bool counts_unflushed(const fc_raft *r)
{
    return r->boot > FLUSHED && (r->saved >= r->marked || FC_UNSAFE(FC_UNSAFE_RAFT_QUICK_UNMARKED));
}

/* Records are in order: when this one is on the disk, all before it is. */
void fc_raft_settle(fc_raft *r)
{
    if (r->boot <= FLUSHED)
        return;
    r->boot = FLUSHED;
    note_change(r);
}

static void go_on(fc_raft *r)
{
    r->recovers = false;
    note_new_term(r);
}

static bool is_alone(const fc_raft *r)
{
    const fc_raft_members *members = members_now(r);
    for (uint32_t i = 0; i < members->len; i++)
        if (members->all[i].id != r->o.id && has_say(members, members->all[i].id))
            return false;
    return true;
}

void tick_loss(fc_raft *r)
{
    if (r->time >= r->quick_at + SETTLE_MS)
        fc_raft_settle(r);
    uint64_t patience_ms = r->o.patience_ms ? r->o.patience_ms : 10ull * election_timeout(r);
    if (r->recovers && (is_alone(r) || r->time >= r->heard_at + patience_ms))
        go_on(r);
}

bool knows_losses(const fc_raft *r, const fc_raft_message *m)
{
    return m->hint == r->losses || FC_UNSAFE(FC_UNSAFE_RAFT_HEARD_BEFORE_LOSS);
}

void on_whole(fc_raft *r, const fc_raft_message *m)
{
    if (r->recovers && m->hint == r->losses && !m->refused)
        go_on(r);
}

/* Most have lost what was decided here, and gone on. */
void on_forget(fc_raft *r, const fc_raft_message *m)
{
    if (r->role != FC_RAFT_FOLLOWS || r->agrees || r->boot == NEVER || m->index > r->commit ||
        log_term(&r->log, m->index) != m->log_term)
        return;
    begin_log(r, 0, 0, members_now(r));
    r->losses++;
    r->recovers = true;
    note_new_term(r);
}

/* --- what a leader makes of it ------------------------------------------------------------------------------------ */

/* He may have acknowledged all that we counted for him, and all that was decided before this term. */
bool heed_losses(fc_raft *r, progress *p, const fc_raft_message *m)
{
    if (m->commit == p->losses || FC_UNSAFE(FC_UNSAFE_RAFT_FORGOT_UNNOTICED))
        return true;
    if (m->commit < p->losses)
        return false;
    p->whole_at = p->match > r->first_of_term ? p->match : r->first_of_term;
    p->losses = m->commit;
    p->match = p->flushed = 0;
    p->flow = PROBES;
    p->waits = p->told_of_base = false;
    return true;
}

bool is_whole(const progress *p) { return p->match >= p->whole_at || FC_UNSAFE(FC_UNSAFE_RAFT_WHOLE_TOO_EARLY); }

void on_decided_there(fc_raft *r, progress *p, const fc_raft_message *m)
{
    uint64_t base = r->log.base;
    p->waits = false;
    if (m->hint >= base && log_term(&r->log, m->hint) != m->log_term)
        say(r, (fc_raft_message){.kind = FC_RAFT_FORGET, .to = p->id, .index = m->hint, .log_term = m->log_term}, 0);
    else if (m->hint > p->match && p->flow != NEEDS_BASE) {
        p->flow = PROBES;
        p->next = m->hint + 1;
    }
}
