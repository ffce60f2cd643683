/* A disk that does not do what it should: who leads here must not keep others waiting. */
#include "internal.h"

#define TENURE 20u /* times the wait after which a leader hands over */

/* Somebody has saved what our disk has not: his is better. If nobody has, all wait for the same, and handing over would
 * only add to it. */
static void hand_over(group *g, uint64_t above)
{
    uint64_t heir = group_heir(g, above);
    if (heir && fc_raft_transfer(g->r, heir) == 0)
        group_busy(g);
}

void health_failed(host *h, int error)
{
    if (h->stats.error)
        return;
    fc_event_log(FC_EVENT_CRITICAL, FC_EVENT_NO_GROUP, "cannot write the Raft log: %s; this node leaves all its groups",
                 fc_wal_strerror(error));
    h->stats.error = error;
    h->failed_at_ms = now_of(h);
    for (uint32_t i = 0; i < h->groups.len; i++)
        hand_over(h->groups.all[i], 0);
}

/* It has led for some time: where all disks are slow, handing over again and again would be the slowest of all, as each
 * election waits for them. */
static bool has_tenure(const group *g)
{
    return g->led_term && now_of(g->h) >= g->led_since_ms + TENURE * (uint64_t)g->h->o.stall_ms;
}

/* Groups are silent once they do not lead, or when nobody has taken over: then the others elect somebody. */
static void after_failure(host *h)
{
    bool late = now_of(h) >= h->failed_at_ms + h->o.election_ms;
    for (uint64_t at = 0;;) { /* an owner may close groups meanwhile */
        group *g = directory_after(&h->groups, at);
        if (!g)
            return;
        at = g->number;
        if (late || fc_raft_status_of(g->r).role != FC_RAFT_LEADS)
            group_silence(g, h->stats.error);
    }
}

void health_tick(host *h)
{
    h->stats.waits_ms = h->stats.error ? 0 : journal_waits_ms(h);
    if (h->stats.error)
        after_failure(h);
    else if (h->stats.waits_ms >= h->o.stall_ms)
        for (uint32_t i = 0; i < h->groups.len; i++) {
            group *g = h->groups.all[i];
            if (g->saves && has_tenure(g))
                hand_over(g, fc_raft_status_of(g->r).durable + 1);
        }
}
