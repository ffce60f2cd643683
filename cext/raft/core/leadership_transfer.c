/* Leadership transfer with TimeoutNow (Raft thesis, section 3.10), on request or after the leader has been removed from
 * the configuration. The leader first commits its whole log, so no proposal has an unknown outcome. */
#include "fc/base/unsafe.h"
#include "internal.h"

/* --- choosing a successor ----------------------------------------------------------------------------------------- */

void fc_raft_set_handicaps(fc_raft *r, uint32_t handicaps) { r->handicaps = handicaps; }

void raft_track_lag(fc_raft *r)
{
    for (uint32_t i = 0; i < r->peers_len; i++) {
        progress *p = &r->peers[i];
        if (p->match_index < p->awaited_index)
            continue;
        p->has_caught_up = true;
        p->current_as_of = p->awaited_since;
        p->awaited_index = r->commit_index;
        p->awaited_since = r->time;
    }
}

uint64_t raft_lag_ms(const fc_raft *r, const progress *p)
{
    if (p->match_index >= r->commit_index)
        return 0;
    return p->has_caught_up ? r->time - p->current_as_of : UINT64_MAX;
}

bool raft_is_ready(const fc_raft *r, const progress *p)
{
    bool is_up = r->time - p->last_contact < r->o.election_ms;
    return is_up && p->has_applied && p->state != PROGRESS_SNAPSHOT && raft_lag_ms(r, p) < r->o.election_ms;
}

/* Return whether `a` would be a better leader than `b`. */
static bool is_better_successor(const fc_raft *r, const progress *a, const progress *b)
{
    bool a_responds = r->time - a->last_contact <= FC_RAFT_PROMPT_HEARTBEATS * r->o.heartbeat_ms;
    bool b_responds = r->time - b->last_contact <= FC_RAFT_PROMPT_HEARTBEATS * r->o.heartbeat_ms;
    if (a_responds != b_responds)
        return a_responds;
    if (raft_is_ready(r, a) != raft_is_ready(r, b))
        return raft_is_ready(r, a);
    if (a->is_leaving != b->is_leaving)
        return b->is_leaving;
    return a->match_index > b->match_index;
}

uint64_t fc_raft_best_successor(const fc_raft *r)
{
    if (r->role != FC_RAFT_LEADER)
        return 0;
    const progress *best = NULL;
    for (uint32_t i = 0; i < r->peers_len; i++) {
        /* Each group starts at another member, so that a node's groups are spread over equally good successors. */
        const progress *p = &r->peers[(r->o.seed % r->peers_len + i) % r->peers_len];
        if (p->id == r->o.id || !raft_is_voter(raft_current_config(r), p->id))
            continue;
        if (!best || is_better_successor(r, p, best))
            best = p;
    }
    return best ? best->id : 0;
}

/* --- transferring ------------------------------------------------------------------------------------------------- */

static void start_transfer(fc_raft *r, uint64_t to)
{
    r->transfer_target = to;
    r->transfer_deadline = r->time + r->o.election_ms;
    r->timeout_now_sent = false;
}

int fc_raft_transfer_leadership(fc_raft *r, uint64_t to)
{
    if (r->role != FC_RAFT_LEADER)
        return FC_RAFT_ENOTLEADER;
    if (to == r->o.id || !raft_is_voter(raft_current_config(r), to))
        return FC_RAFT_EUNKNOWN;
    if (r->transfer_target)
        return FC_RAFT_EBUSY;
    start_transfer(r, to);
    return 0;
}

/* Return whether a committed configuration has removed this leader from the voters. */
static bool is_removed(const fc_raft *r)
{
    const config_entry *latest = &r->configs[r->configs_len - 1];
    return !raft_is_voter(&latest->members, r->o.id) && latest->index <= r->commit_index &&
           r->commit_index >= r->term_start_index;
}

void raft_advance_transfer(fc_raft *r)
{
    bool removed = is_removed(r);
    if (removed && !r->transfer_target)
        start_transfer(r, fc_raft_best_successor(r));
    const progress *target = r->transfer_target ? raft_find_progress(r, r->transfer_target) : NULL;
    uint64_t last = raft_log_last_index(&r->log);
    bool all_committed = r->commit_index == last || FC_UNSAFE(FC_UNSAFE_RAFT_TRANSFER_UNCOMMITTED);
    if (!target || r->timeout_now_sent || target->match_index < last || !all_committed)
        return;
    r->lease_revoked = r->timeout_now_sent = true;
    raft_send(
        r, (fc_raft_message){.kind = FC_RAFT_TIMEOUT_NOW, .to = target->id, .known_loss_count = target->loss_count}, 0);
    /* A leader that was removed from the group must step down by itself, because its successor will never contact
     * it. */
    if (removed)
        raft_become_follower(r, r->current_term, 0);
}
