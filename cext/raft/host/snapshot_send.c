/* Sender side of InstallSnapshot (Raft paper, section 7). Each peer receives one snapshot at a time, in rate-limited
 * chunks. An interrupted transfer resumes at the receiver's offset. */
#include <string.h>

#include "internal.h"

void raft_snapshot_request(group *g)
{
    if (g->snapshot_requested || !g->ops->snapshot_needed)
        return;
    g->snapshot_requested = true;
    g->ops->snapshot_needed(g->owner);
}

void raft_snapshot_enqueue(group *g, uint64_t member_id)
{
    for (uint32_t i = 0; i < g->snapshot_waiters_len; i++)
        if (g->snapshot_waiters[i] == member_id)
            return;
    /* The wait list has one slot per member, so a full list must include removed members. Drop its oldest entry. */
    if (g->snapshot_waiters_len == FC_RAFT_MEMBERS) {
        memmove(g->snapshot_waiters, g->snapshot_waiters + 1, (FC_RAFT_MEMBERS - 1) * sizeof *g->snapshot_waiters);
        g->snapshot_waiters_len--;
    }
    g->snapshot_waiters[g->snapshot_waiters_len++] = member_id;
}

static bool still_needs(const group *g, uint64_t id)
{
    fc_raft_peer p;
    return !g->failed && fc_raft_peer_of(g->r, id, &p) && p.needs_snapshot;
}

/* --- starting and ending a transfer ------------------------------------------------------------------------------- */

static void end_transfer(peer *p, uint64_t installed_index)
{
    group *g = p->snapshot_out.g;
    g->ops->snapshot_close(g->owner, p->snapshot_out.reader);
    if (p->snapshot_out.accepted)
        fc_event_log(installed_index ? FC_EVENT_INFO : FC_EVENT_WARNING, g->event_group,
                     "%s a snapshot to node %" PRIu64 " (index %" PRIu64 ", %" PRIu64 " bytes)",
                     installed_index ? "sent" : "stopped sending", p->id, p->snapshot_out.snapshot.index,
                     p->snapshot_out.sent);
    p->snapshot_out = (snapshot_out){0};
    if (!installed_index)
        p->snapshot_retry_ms = now_of(p->h) + p->h->o.election_ms;
    fc_raft_snapshot_done(g->r, p->id, installed_index);
    raft_group_schedule(g);
}

void raft_snapshot_abort_peer(peer *p)
{
    if (p->snapshot_out.g)
        end_transfer(p, 0);
    for (uint32_t i = 0; i < p->h->groups.len; i++) { /* Cancel queued transfers too; Raft requests them again. */
        group *g = p->h->groups.all[i];
        for (uint32_t n = 0; n < g->snapshot_waiters_len; n++)
            if (g->snapshot_waiters[n] == p->id) {
                g->snapshot_waiters[n--] = g->snapshot_waiters[--g->snapshot_waiters_len];
                fc_raft_snapshot_done(g->r, p->id, 0);
            }
    }
}

void raft_snapshot_abort_group(group *g)
{
    for (uint32_t i = 0; i < g->h->peers.len; i++) {
        peer *p = g->h->peers.all[i];
        if (p->snapshot_out.g == g)
            end_transfer(p, 0);
    }
}

/* Offer the group's latest snapshot to the peer. Returns false if no usable snapshot exists yet. */
static bool offer(peer *p, group *g)
{
    snapshot_out *v = &p->snapshot_out;
    fc_raft_snapshot_meta snapshot;
    void *reader = g->ops->snapshot_open ? g->ops->snapshot_open(g->owner, &snapshot) : NULL;
    fc_raft_status s = fc_raft_status_of(g->r);
    if (reader && snapshot.index < s.snapshot_index) {
        g->ops->snapshot_close(g->owner, reader);
        reader = NULL;
    }
    if (!reader) {
        raft_snapshot_request(g);
        return false;
    }
    *v = (snapshot_out){.g = g, .reader = reader, .snapshot = snapshot};
    char text[FC_RAFT_SNAPSHOT_META_MAX];
    const uint64_t fields[] = {g->number, s.term};
    if (!raft_peer_write(p, FRAME_SNAPSHOT_OFFER, fields, 2,
                         (fc_slice){text, fc_raft_snapshot_meta_write(&snapshot, text)}))
        end_transfer(p, 0);
    return true;
}

static void start_next_transfer(peer *p)
{
    for (uint32_t i = 0; i < p->h->groups.len && !p->snapshot_out.g; i++) {
        group *g = p->h->groups.all[i];
        for (uint32_t n = 0; n < g->snapshot_waiters_len; n++) {
            if (g->snapshot_waiters[n] != p->id)
                continue;
            if (!still_needs(g, p->id) || offer(p, g))
                g->snapshot_waiters[n] = g->snapshot_waiters[--g->snapshot_waiters_len];
            break;
        }
    }
}

/* --- chunks ------------------------------------------------------------------------------------------------------- */

static void send_chunks(peer *p)
{
    snapshot_out *v = &p->snapshot_out;
    char chunk[SNAPSHOT_CHUNK];
    while (v->g && v->accepted && !v->ended && v->allowance > 0 && v->sent - v->acked < SNAPSHOT_WINDOW &&
           /* Keep the queue short, so that chunks do not delay Raft messages. */
           raft_peer_queued_bytes(p) < p->link->conn.out_high) {
        int64_t n = v->g->ops->snapshot_read(v->g->owner, v->reader, v->sent, chunk, sizeof chunk);
        const uint64_t fields[] = {v->g->number, v->snapshot.index, v->sent, n == 0};
        if (n < 0 || !raft_peer_write(p, FRAME_SNAPSHOT_CHUNK, fields, 4, (fc_slice){chunk, (size_t)n})) {
            end_transfer(p, 0);
            return;
        }
        v->ended = n == 0;
        v->sent += (uint64_t)n;
        v->allowance -= n;
    }
}

void raft_snapshot_send(peer *p)
{
    snapshot_out *v = &p->snapshot_out;
    if (v->g && !still_needs(v->g, p->id))
        end_transfer(p, 0);
    if (!v->g && p->connected && now_of(p->h) >= p->snapshot_retry_ms)
        start_next_transfer(p);
    send_chunks(p);
}

void raft_snapshot_tick(peer *p)
{
    int64_t budget = (int64_t)(p->h->o.snapshot_bytes_per_s * tick_ms(p->h) / 1000) + 1,
            *allowance = &p->snapshot_out.allowance;
    /* Refill the rate limit for this tick, less any bytes by which the previous tick exceeded it. */
    *allowance = *allowance < 0 ? *allowance + budget : budget;
    raft_snapshot_send(p);
}

/* --- responses ---------------------------------------------------------------------------------------------------- */

static bool matches_transfer(const peer *p, const uint64_t *fields)
{
    return p->snapshot_out.g && p->snapshot_out.g->number == fields[0] && p->snapshot_out.snapshot.index == fields[1];
}

bool raft_handle_snapshot_ack(peer *p, fc_slice content)
{
    uint64_t fields[3]; /* Group number, snapshot index and offset. */
    if (!raft_frame_read_varints(&content, fields, 3) || content.n)
        return false;
    snapshot_out *v = &p->snapshot_out;
    if (!matches_transfer(p, fields))
        return true;
    if (!v->accepted)
        v->sent = fields[2];
    else if (fields[2] > v->sent || fields[2] < v->acked)
        return false;
    v->accepted = true;
    v->acked = fields[2];
    send_chunks(p);
    return true;
}

bool raft_handle_snapshot_done(peer *p, fc_slice content)
{
    uint64_t fields[3]; /* Group number, snapshot index and success flag. */
    if (!raft_frame_read_varints(&content, fields, 3) || content.n)
        return false;
    if (matches_transfer(p, fields)) {
        end_transfer(p, fields[2] ? fields[1] : 0);
        raft_snapshot_send(p);
    }
    return true;
}
