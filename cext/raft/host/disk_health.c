/* Moves leadership away from this node when its disk stalls or fails. */
#include "internal.h"

#define TENURE 20u /* Minimum time as leader before a disk stall causes a transfer, in multiples of stall_ms. */

void raft_health_failed(host *h, int error)
{
    if (h->stats.error)
        return;
    fc_event_log(FC_EVENT_CRITICAL, FC_EVENT_NO_GROUP, "cannot write the Raft log: %s; this node leaves all its groups",
                 fc_wal_strerror(error));
    h->stats.error = error;
    h->failed_at_ms = now_of(h);
    for (uint32_t i = 0; i < h->groups.len; i++)
        raft_group_try_transfer(h->groups.all[i], 0);
}

/* Return whether this node has led long enough to transfer leadership again. If all disks are slow, repeated transfers
 * make things worse, because each election waits for an fsync. */
static bool has_tenure(const group *g)
{
    return g->leader_term && now_of(g->h) >= g->leader_since_ms + TENURE * (uint64_t)g->h->o.stall_ms;
}

/* After a WAL failure, stop each group once this node no longer leads it, or after one election timeout at the
 * latest. */
static void after_failure(host *h)
{
    bool late = now_of(h) >= h->failed_at_ms + h->o.election_ms;
    for (uint64_t at = 0;;) { /* Iterate by group number, because a callback may close groups. */
        group *g = raft_id_map_next(&h->groups, at);
        if (!g)
            return;
        at = g->number;
        if (late || fc_raft_status_of(g->r).role != FC_RAFT_LEADER)
            raft_group_fail(g, h->stats.error);
    }
}

void raft_health_tick(host *h)
{
    h->stats.sync_wait_ms = h->stats.error ? 0 : raft_journal_sync_wait_ms(h);
    if (h->stats.error)
        after_failure(h);
    else if (h->stats.sync_wait_ms >= h->o.stall_ms)
        for (uint32_t i = 0; i < h->groups.len; i++) {
            group *g = h->groups.all[i];
            /* Transfer only to a voter that has stored more than this node; otherwise all disks are slow. */
            if (g->saves && has_tenure(g))
                raft_group_try_transfer(g, fc_raft_status_of(g->r).durable_index + 1);
        }
}
