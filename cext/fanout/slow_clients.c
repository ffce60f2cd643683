/* Clients who could not take what they were due, and go on from a position of their own. */
#include <string.h>

#include "internal.h"

#define SCAN_RECORDS 4096u /* looked at before others get their turn */

void lag(fc_client *c, uint64_t position)
{
    fc_fanout *f = c->fanout;
    if (c->conn.dead || c->closing)
        return;
    if (!c->lagging) {
        f->stats.lagged++;
        f->stats.lagging++;
        if (!c->conn.out.len)
            note_taken(c);
    }
    c->lagging = true;
    c->cursor = position;
    c->due = 0;
    line_leave(c);
    if (c->conn.writable && !c->conn.out.len) { /* else he is heard of once his queue is empty */
        line_add(&f->lagging, c);
        go_on_soon(f);
    }
    arm(c);
}

void be_current(fc_client *c)
{
    if (c->lagging)
        c->fanout->stats.lagging--;
    c->lagging = c->missed = false;
    line_leave(c); /* where a callback may have put him again */
}

/* His owner decides: he is closed, or told, and goes on from now. */
static void overtake(fc_client *c)
{
    fc_fanout *f = c->fanout;
    f->stats.overtaken++;
    c->missed = false;
    c->cursor = f->cursor;
    f->ops->overtaken(c);
}

/* Frames from his position on that are his, up to TURN_BYTES. False: the ring has come round. */
static bool gather(fc_client *c, fc_grow *frames, uint64_t *ends, uint32_t *len, uint32_t *looked)
{
    fc_fanout *f = c->fanout;
    frames->len = 0;
    *len = 0;
    while (c->cursor < f->cursor && *len < TURN_RECORDS && frames->len < TURN_BYTES && *looked < SCAN_RECORDS) {
        ++*looked;
        const fc_channels_record *shared = fc_channels_at(f->channels, c->cursor);
        fc_channels_record r = *shared;
        if (fc_channels_kept(f->channels) > c->cursor)
            return false;
        bool is_ours = r.slot != FC_CHANNELS_PADDING && f->topics[r.slot];
        const fc_subscription *s = is_ours ? subscription_of(c, r.slot) : NULL;
        if (s && r.frame && is_due(s, c->cursor, r.epoch, r.offset)) {
            if (!fc_grow_add(frames, (const char *)(shared + 1), r.frame) || fc_channels_kept(f->channels) > c->cursor)
                return false;
            ends[2 * *len] = frames->len;
            ends[2 * (*len)++ + 1] = c->cursor + r.size;
        }
        c->cursor += r.size;
    }
    return true;
}

/* One piece. */
static void send_some(fc_client *c, uint32_t *looked)
{
    fc_fanout *f = c->fanout;
    fc_grow *frames = &f->missed;
    uint64_t ends[2 * TURN_RECORDS];
    uint64_t from = c->cursor;
    uint32_t len;
    if (c->missed || !gather(c, frames, ends, &len, looked)) {
        overtake(c);
        return;
    }
    if (frames->len == 0) {
        if (c->cursor >= f->cursor)
            be_current(c);
        return;
    }
    ssize_t taken = fc_conn_send(&c->conn, frames->p, frames->len);
    f->stats.sends++;
    if (taken < 0) {
        stop_writing(c);
        return;
    }
    if (taken)
        note_taken(c);
    f->stats.bytes += (uint64_t)taken;
    uint32_t whole = 0;
    while (whole < len && ends[2 * whole] <= (uint64_t)taken)
        whole++;
    if (whole < len && (uint64_t)taken > (whole ? ends[2 * whole - 2] : 0)) {
        queue_rest(c, frames->p + taken, ends[2 * whole] - (uint64_t)taken);
        whole++;
    }
    f->stats.deliveries += whole;
    if (whole < len)
        c->cursor = whole ? ends[2 * whole - 1] : from;
}

static bool can_go_on(const fc_client *c)
{
    return c->lagging && !c->conn.dead && c->conn.writable && !c->conn.out.len;
}

void catch_up(fc_client *c)
{
    uint32_t looked = 0;
    while (can_go_on(c) && looked < SCAN_RECORDS)
        send_some(c, &looked);
    fc_grow_reset(&c->fanout->missed, 4 * TURN_BYTES);
    if (can_go_on(c))
        line_add(&c->fanout->lagging, c);
}
