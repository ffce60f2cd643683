/* Moves leadership away from this node when its disk stalls or fails, and detects groups that full disks block. */
#include "internal.h"

/* A leader whose disk stalls transfers leadership only after it has led for at least TENURE * stall_ms milliseconds. */
#define TENURE 20u
#define BULK_MS 30000u /* How long slow syncs are expected after a proposal that is larger than the WAL's buffer. */

void raft_health_failed(host *h, int error)
{
    if (h->stats.error)
        return;
    fc_event_log(FC_EVENT_CRITICAL, FC_EVENT_NO_GROUP,
                 "cannot access the Raft log: %s; this node leaves all its groups", fc_wal_strerror(error));
    h->stats.error = error;
    h->failed_at_ms = now_of(h);
    for (uint32_t i = 0; i < h->groups.len; i++)
        raft_group_resign(h->groups.all[i]);
}

/* Return whether this node has led long enough to transfer leadership again. If all disks are slow, repeated transfers
 * make things worse, because each election waits for an fsync. */
static bool has_tenure(const group *g)
{
    return g->leader_term && now_of(g->h) >= g->leader_since_ms + TENURE * (uint64_t)g->h->o.stall_ms;
}

/* Return whether a ready voter has stored more entries than this node. If none has, a transfer would not help. */
static bool has_faster_successor(const group *g)
{
    fc_raft_peer successor;
    return raft_group_find_successor(g, &successor) && successor.is_ready &&
           successor.match_index > fc_raft_status_of(g->r).durable_index;
}

/* Stop this node's Raft groups after a WAL failure. A group that this node leads keeps running for up to one election
 * timeout, so that leadership can move to another node first. */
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

void raft_health_note_proposal(host *h, size_t bytes)
{
    if (bytes > h->o.log.buffer_bytes_max)
        h->bulk_until_ms = now_of(h) + BULK_MS;
}

void raft_health_tick(host *h)
{
    h->stats.bulk = now_of(h) < h->bulk_until_ms;
    h->stats.sync_wait_ms = h->stats.error ? 0 : raft_journal_sync_wait_ms(h);
    if (h->stats.error)
        after_failure(h);
    else if (h->stats.sync_wait_ms >= h->o.stall_ms && !h->stats.bulk)
        for (uint32_t i = 0; i < h->groups.len; i++) {
            group *g = h->groups.all[i];
            if (g->saves && has_tenure(g) && has_faster_successor(g))
                raft_group_resign(g);
        }
}

static bool lacks_space_among(const group *g, uint32_t role)
{
    const fc_raft_members *members = fc_raft_members_of(g->r);
    uint32_t voters = 0, full = 0, usable = 0;
    for (uint32_t i = 0; i < members->len; i++) {
        if (!(members->all[i].role & role))
            continue;
        const peer *p = raft_id_map_find(&g->h->peers, members->all[i].id);
        voters++;
        full += p && p->disk != FC_RAFT_DISK_HAS_ROOM;
        usable += members->all[i].id == g->h->o.id || (p && p->connected && p->disk == FC_RAFT_DISK_HAS_ROOM);
    }
    return full && 2 * usable <= voters;
}

bool raft_health_quorum_lacks_space(const group *g)
{
    return lacks_space_among(g, FC_RAFT_VOTER) || lacks_space_among(g, FC_RAFT_OLD_VOTER);
}

bool raft_health_member_is_compacting(const group *g)
{
    const fc_raft_members *members = fc_raft_members_of(g->r);
    for (uint32_t i = 0; i < members->len; i++) {
        const peer *p = raft_id_map_find(&g->h->peers, members->all[i].id);
        if (p && p->disk == FC_RAFT_DISK_COMPACTING)
            return true;
    }
    return false;
}

bool raft_health_is_out_of_space(const group *g)
{
    if (!g->h->full || !g->h->journal.backlog.len)
        return false;
    fc_raft_status s = fc_raft_status_of(g->r);
    return s.durable_index < s.last_log_index;
}
