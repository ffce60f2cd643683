/* A group's copy to a member who lacks entries that have gone. One at a time to each peer, in pieces that queue behind
 * few messages; what has arrived of it need not be sent again after a break. */
#include <errno.h>
#include <string.h>

#include "internal.h"

void copy_ask(group *g)
{
    if (g->copy_asked || !g->ops->copy_wanted)
        return;
    g->copy_asked = true;
    g->ops->copy_wanted(g->owner);
}

void copy_needed(group *g, uint64_t by)
{
    for (uint32_t i = 0; i < g->needy_len; i++)
        if (g->needy[i] == by)
            return;
    if (g->needy_len == FC_RAFT_MEMBERS) { /* of those who were members once */
        memmove(g->needy, g->needy + 1, (FC_RAFT_MEMBERS - 1) * sizeof *g->needy);
        g->needy_len--;
    }
    g->needy[g->needy_len++] = by;
}

static bool still_needs(const group *g, uint64_t id)
{
    fc_raft_peer p;
    return !g->silent && fc_raft_peer_of(g->r, id, &p) && p.needs_snapshot;
}

/* --- beginning and end -------------------------------------------------------------------------------------------- */

static void end(peer *p, uint64_t has)
{
    group *g = p->giving.g;
    g->ops->copy_close(g->owner, p->giving.reading);
    if (p->giving.answered)
        fc_event_log(has ? FC_EVENT_INFO : FC_EVENT_WARNING, g->event_group,
                     "%s a snapshot to node %" PRIu64 " (index %" PRIu64 ", %" PRIu64 " bytes)",
                     has ? "sent" : "stopped sending", p->id, p->giving.copy.index, p->giving.sent);
    p->giving = (giving){0};
    if (!has)
        p->give_after_ms = now_of(p->h) + p->h->o.election_ms;
    fc_raft_snapshot_done(g->r, p->id, has);
    group_busy(g);
}

void copy_give_up(peer *p)
{
    if (p->giving.g)
        end(p, 0);
    for (uint32_t i = 0; i < p->h->groups.len; i++) { /* raft will say it again */
        group *g = p->h->groups.all[i];
        for (uint32_t n = 0; n < g->needy_len; n++)
            if (g->needy[n] == p->id) {
                g->needy[n--] = g->needy[--g->needy_len];
                fc_raft_snapshot_done(g->r, p->id, 0);
            }
    }
}

void copy_abandon(group *g)
{
    for (uint32_t i = 0; i < g->h->peers.len; i++) {
        peer *p = g->h->peers.all[i];
        if (p->giving.g == g)
            end(p, 0);
    }
}

/* False: none can be begun for this group now. */
static bool offer(peer *p, group *g)
{
    giving *v = &p->giving;
    fc_raft_copy copy;
    void *reading = g->ops->copy_open ? g->ops->copy_open(g->owner, &copy) : NULL;
    fc_raft_status s = fc_raft_status_of(g->r);
    if (reading && copy.index < s.base) {
        g->ops->copy_close(g->owner, reading);
        reading = NULL;
    }
    if (!reading) {
        copy_ask(g);
        return false;
    }
    *v = (giving){.g = g, .reading = reading, .copy = copy};
    char text[FC_RAFT_COPY_TEXT];
    const uint64_t numbers[] = {g->number, s.term};
    if (!peer_write(p, FRAME_OFFER, numbers, 2, (fc_slice){text, fc_raft_copy_write(&copy, text)}))
        end(p, 0);
    return true;
}

static void begin(peer *p)
{
    for (uint32_t i = 0; i < p->h->groups.len && !p->giving.g; i++) {
        group *g = p->h->groups.all[i];
        for (uint32_t n = 0; n < g->needy_len; n++) {
            if (g->needy[n] != p->id)
                continue;
            if (!still_needs(g, p->id) || offer(p, g))
                g->needy[n] = g->needy[--g->needy_len];
            break;
        }
    }
}

/* --- pieces ------------------------------------------------------------------------------------------------------- */

static void send_pieces(peer *p)
{
    giving *v = &p->giving;
    char piece[COPY_PIECE];
    while (v->g && v->answered && !v->ended && v->allowance > 0 && v->sent - v->taken < COPY_WINDOW &&
           peer_waiting(p) < p->link->conn.out_high) { /* so that messages need not wait for them */
        int64_t n = v->g->ops->copy_read(v->g->owner, v->reading, v->sent, piece, sizeof piece);
        if (n == -EAGAIN)
            return;
        const uint64_t numbers[] = {v->g->number, v->copy.index, v->sent, n == 0};
        if (n < 0 || !peer_write(p, FRAME_PIECE, numbers, 4, (fc_slice){piece, (size_t)n})) {
            end(p, 0);
            return;
        }
        v->ended = n == 0;
        v->sent += (uint64_t)n;
        v->allowance -= n;
    }
}

void copy_give(peer *p)
{
    giving *v = &p->giving;
    if (v->g && !still_needs(v->g, p->id))
        end(p, 0);
    if (!v->g && p->stands && now_of(p->h) >= p->give_after_ms)
        begin(p);
    send_pieces(p);
}

void copy_tick(peer *p)
{
    int64_t share = (int64_t)(p->h->o.copy_bytes_max * tick_ms(p->h) / 1000) + 1, *allowance = &p->giving.allowance;
    *allowance = *allowance < 0 ? *allowance + share : share; /* a piece may be longer than its share */
    copy_give(p);
}

void fc_raft_group_copy_ready(group *g)
{
    if (g->own_copy)
        group_busy(g);
    for (uint32_t i = 0; i < g->h->peers.len; i++) {
        peer *p = g->h->peers.all[i];
        if (p->giving.g == g)
            send_pieces(p);
    }
}

/* --- what he says ------------------------------------------------------------------------------------------------- */

static bool is_about(const peer *p, const uint64_t *numbers)
{
    return p->giving.g && p->giving.g->number == numbers[0] && p->giving.copy.index == numbers[1];
}

bool on_taken(peer *p, fc_slice content)
{
    uint64_t numbers[3]; /* group, index, offset */
    if (!frame_numbers(&content, numbers, 3) || content.n)
        return false;
    giving *v = &p->giving;
    if (!is_about(p, numbers))
        return true;
    if (!v->answered)
        v->sent = numbers[2];
    else if (numbers[2] > v->sent || numbers[2] < v->taken)
        return false;
    v->answered = true;
    v->taken = numbers[2];
    send_pieces(p);
    return true;
}

bool on_done(peer *p, fc_slice content)
{
    uint64_t numbers[3]; /* group, index, whether he has it */
    if (!frame_numbers(&content, numbers, 3) || content.n)
        return false;
    if (is_about(p, numbers)) {
        end(p, numbers[2] ? numbers[1] : 0);
        copy_give(p);
    }
    return true;
}
