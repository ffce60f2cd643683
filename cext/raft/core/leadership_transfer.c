/* Leadership transfer with TimeoutNow (Raft thesis, section 3.10), on request or after the leader has been removed from
 * the configuration. The leader first commits its whole log, so no proposal has an unknown outcome. */
#include "fc/base/unsafe.h"
#include "internal.h"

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

static uint64_t best_transfer_target(const fc_raft *r)
{
    const progress *best = NULL;
    for (uint32_t i = 0; i < r->peers_len; i++)
        if (raft_is_voter(raft_current_config(r), r->peers[i].id) &&
            (!best || r->peers[i].match_index > best->match_index))
            best = &r->peers[i];
    return best ? best->id : 0;
}

void raft_advance_transfer(fc_raft *r)
{
    bool removed = is_removed(r);
    if (removed && !r->transfer_target)
        start_transfer(r, best_transfer_target(r));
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
