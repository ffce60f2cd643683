/* Receiver side of InstallSnapshot (Raft paper, section 7): passes chunks to the state machine, then resets the log. */
#include "fc/base/varint.h"
#include "internal.h"

size_t fc_raft_snapshot_meta_write(const fc_raft_snapshot_meta *snapshot, char *p)
{
    char *at = fc_put_varint(fc_put_varint(p, snapshot->index), snapshot->term);
    return (size_t)(at - p) +
           (size_t)fc_raft_members_write(&snapshot->members, at, FC_RAFT_SNAPSHOT_META_MAX - (size_t)(at - p));
}

int fc_raft_snapshot_meta_read(fc_raft_snapshot_meta *snapshot, const char *p, size_t n)
{
    const char *at = fc_get_varint(p, p + n, &snapshot->index);
    if (!at || !(at = fc_get_varint(at, p + n, &snapshot->term)))
        return -1;
    return fc_raft_members_read(&snapshot->members, at, n - (size_t)(at - p)) < 0 ? -1 : 0;
}

/* --- responses ---------------------------------------------------------------------------------------------------- */

static void send_ack(group *g)
{
    peer *p = raft_id_map_find(&g->h->peers, g->snapshot_in.from);
    const uint64_t fields[] = {g->number, g->snapshot_in.snapshot.index, g->snapshot_in.acked};
    if (p)
        raft_peer_write(p, FRAME_SNAPSHOT_ACK, fields, 3, (fc_slice){0});
}

static void send_done(host *h, uint64_t to, uint64_t group, uint64_t index, bool success)
{
    peer *p = raft_id_map_find(&h->peers, to);
    const uint64_t fields[] = {group, index, success};
    if (p)
        raft_peer_write(p, FRAME_SNAPSHOT_DONE, fields, 3, (fc_slice){0});
}

static void end_transfer(group *g, bool success)
{
    snapshot_in t = g->snapshot_in;
    g->snapshot_in = (snapshot_in){0};
    send_done(g->h, t.from, g->number, t.snapshot.index, success);
}

/* --- incoming frames ---------------------------------------------------------------------------------------------- */

bool raft_handle_snapshot_offer(peer *p, fc_slice content)
{
    host *h = p->h;
    uint64_t fields[2]; /* Group number and the leader's term. */
    fc_raft_snapshot_meta snapshot;
    if (!raft_frame_read_varints(&content, fields, 2) ||
        fc_raft_snapshot_meta_read(&snapshot, content.p, content.n) < 0 || !snapshot.index || snapshot.term > fields[1])
        return false;
    group *g = raft_id_map_find(&h->groups, fields[0]);
    if (!g || g->failed || group_excludes(g, p->id)) {
        send_done(h, p->id, fields[0], snapshot.index, false);
        return true;
    }
    fc_raft_message m = {
        .kind = FC_RAFT_INSTALL_SNAPSHOT, .from = p->id, .to = h->o.id, .term = fields[1], .index = snapshot.index};
    fc_raft_step(g->r, now_of(h), &m);
    raft_group_schedule(g);
    fc_raft_status s = fc_raft_status_of(g->r);
    bool from_leader = s.term == fields[1] && s.leader == p->id;
    bool is_needed = fc_raft_needs_snapshot(g->r, snapshot.index, snapshot.term);
    if (!from_leader || !is_needed || !g->ops->receive_begin) {
        send_done(h, p->id, g->number, snapshot.index, from_leader && !is_needed);
        return true;
    }
    snapshot_in *t = &g->snapshot_in;
    if (t->snapshot.index != snapshot.index || t->snapshot.term != snapshot.term || t->from != p->id) {
        /* The state machine may refuse the offer, for example while it is still loading an earlier snapshot. */
        if (g->ops->receive_begin(g->owner, &snapshot) < 0) {
            send_done(h, p->id, g->number, snapshot.index, false);
            return true;
        }
        *t = (snapshot_in){.snapshot = snapshot, .from = p->id};
    }
    t->acked = t->received; /* The sender resumes from this offset. */
    send_ack(g);
    return true;
}

bool raft_handle_snapshot_chunk(peer *p, fc_slice content)
{
    uint64_t fields[4]; /* Group number, snapshot index, offset and last-chunk flag. */
    if (!raft_frame_read_varints(&content, fields, 4))
        return false;
    group *g = raft_id_map_find(&p->h->groups, fields[0]);
    snapshot_in *t = g ? &g->snapshot_in : NULL;
    if (!g || g->failed || t->from != p->id || t->snapshot.index != fields[1] || t->complete ||
        fields[2] != t->received)
        return true; /* Ignore chunks of an aborted transfer. */
    t->received += content.n;
    t->complete = fields[3] != 0;
    if (g->ops->receive_chunk(g->owner, fields[2], content.p, content.n, t->complete) < 0)
        fc_raft_group_snapshot_reject(g);
    return true;
}

/* --- calls from the state machine --------------------------------------------------------------------------------- */

void fc_raft_group_snapshot_ack(group *g, uint64_t offset)
{
    if (!g->snapshot_in.snapshot.index || offset <= g->snapshot_in.acked)
        return;
    g->snapshot_in.acked = offset;
    send_ack(g);
}

void fc_raft_group_snapshot_reject(group *g)
{
    if (g->snapshot_in.snapshot.index)
        end_transfer(g, false);
}

int fc_raft_group_restore(group *g, const fc_raft_snapshot_meta *snapshot)
{
    const snapshot_in *t = &g->snapshot_in;
    if (g->failed || !t->complete || t->snapshot.index != snapshot->index || t->snapshot.term != snapshot->term)
        return FC_RAFT_EUNKNOWN;
    int rc = fc_raft_restore(g->r, snapshot->index, snapshot->term, &snapshot->members);
    if (rc == 0) {
        fc_event_log(FC_EVENT_INFO, g->event_group,
                     "installed a snapshot from node %" PRIu64 " (index %" PRIu64 ", %" PRIu64 " bytes)", t->from,
                     snapshot->index, t->received);
        g->last_applied = snapshot->index;
        fc_grow_reset(&g->parts, 0);
        g->compact_index = 0;
    }
    end_transfer(g, true); /* Report success even for an obsolete snapshot: the local state is newer. */
    raft_group_schedule(g);
    return rc;
}
