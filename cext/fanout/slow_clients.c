/* Delivers missed messages to clients that have fallen behind, reading them from the shared ring buffer. client.c
 * disconnects clients that stop reading altogether. */
#include "internal.h"

/* Number of ring buffer records to search for one client's missed messages before serving other clients. */
#define SCAN_RECORDS 4096u
/* A message that must be filtered or encoded counts as CALLBACK_RECORDS records, plus one per CALLBACK_BYTES. */
#define CALLBACK_RECORDS 32u
#define CALLBACK_BYTES 128u
#define RETRY_MS 20u

void fanout_start_lagging(fc_client *c, uint64_t position)
{
    fc_fanout *f = c->fanout;
    if (c->conn.dead || c->closing)
        return;
    if (!c->lagging) {
        f->stats.lagged++;
        f->stats.lagging++;
        if (!c->conn.out.len)
            fanout_note_progress(c);
    }
    c->lagging = true;
    c->cursor = position;
    c->due = 0;
    list_remove(&c->link);
    /* If the socket is still busy, on_sent schedules the delivery of the missed messages later. */
    if (c->conn.writable && !c->conn.out.len) {
        list_append(&f->lagging, &c->link);
        fanout_schedule(f);
    }
    fanout_arm_deadline(c);
}

void fanout_stop_lagging(fc_client *c)
{
    if (c->lagging)
        c->fanout->stats.lagging--;
    c->lagging = c->missed = false;
    list_remove(&c->link); /* A callback may have put the client back on the list of lagging clients. */
}

/* Handle a client whose unread messages were overwritten in the ring buffer: skip to the current position and notify
 * the application, which may close the client. */
static void handle_overrun(fc_client *c)
{
    fc_fanout *f = c->fanout;
    f->stats.overrun++;
    c->missed = false;
    c->cursor = f->cursor;
    for (fc_subscription *s = c->subscriptions; s; s = s->next)
        if (s->custom)
            s->custom->last_sent = NO_POSITION;
    f->ops->overrun(c);
}

/* Append the message at the client's cursor to `frames` in the encoding of subscription `s`, unless its filter rejects
 * the message. Returns false if the message was overwritten or could not be encoded. */
static bool add_converted(fc_client *c, const fc_subscription *s, fc_grow *frames)
{
    fc_fanout *f = c->fanout;
    fc_custom_delivery *custom = s->custom;
    const fc_encoding *e = encoding_of(c, custom);
    fc_slice message = fanout_copy_message(f, c->cursor);
    if (!message.p)
        return false;
    if (custom && custom->filter && !f->ops->accepts(f->owner, custom->filter, c->cursor, message))
        return true;
    if (custom)
        custom->last_sent = c->cursor;
    if (e == &f->unchanged)
        return fc_grow_add(frames, f->copied.p, f->copied.len);
    return fanout_encode(f, e, message, (fc_slice){NULL, 0}, false, frames);
}

/* Try again later, when the client's share of memory may have room. The wait does not count as a stalled write. */
static void wait_for_room(fc_client *c)
{
    fc_fanout *f = c->fanout;
    fanout_note_progress(c);
    list_append(&f->waiting, &c->link);
    if (!fc_timer_armed(&f->retry))
        fc_loop_timer(f->loop, &f->retry, fc_loop_now_ms(f->loop) + RETRY_MS);
}

/* Copy one batch of the client's missed frames from the ring buffer to `frames`, and set *len to their number. For each
 * frame, `ends` receives its end offset in `frames` and its end position in the ring. Returns false if the frames were
 * overwritten or memory ran out. */
static bool gather(fc_client *c, fc_grow *frames, uint64_t *ends, uint32_t *len, uint32_t *scanned)
{
    fc_fanout *f = c->fanout;
    frames->len = 0;
    *len = 0;
    while (c->cursor < f->cursor && *len < BATCH_RECORDS && frames->len < BATCH_BYTES && *scanned < SCAN_RECORDS) {
        ++*scanned;
        const fc_channels_record *shared = fc_channels_at(f->channels, c->cursor);
        fc_channels_record r = *shared;
        if (fc_channels_oldest_valid(f->channels) > c->cursor)
            return false;
        bool has_topic = r.slot != FC_CHANNELS_PADDING && f->topics[r.slot];
        const fc_subscription *s = has_topic ? fanout_find_subscription(c, r.slot) : NULL;
        if (s && r.frame && is_due(s, c->cursor, r.epoch, r.offset)) {
            if (!fc_client_has_room(c, r.frame)) {
                wait_for_room(c);
                *scanned = SCAN_RECORDS;
                break;
            }
            size_t begin = frames->len;
            if (s->custom || c->policy->encoding) {
                *scanned += CALLBACK_RECORDS + r.frame / CALLBACK_BYTES;
                if (!add_converted(c, s, frames))
                    return false;
            } else if (!fc_grow_add(frames, (const char *)(shared + 1), r.frame) ||
                       fc_channels_oldest_valid(f->channels) > c->cursor) {
                return false;
            }
            if (frames->len > begin) {
                ends[2 * *len] = frames->len;
                ends[2 * (*len)++ + 1] = c->cursor + r.size;
            }
        }
        c->cursor += r.size;
    }
    return true;
}

/* Send the client the next batch of the messages that it missed, in a single write. */
static void send_missed_batch(fc_client *c, uint32_t *scanned)
{
    fc_fanout *f = c->fanout;
    fc_grow *frames = &f->personal;
    uint64_t ends[2 * BATCH_RECORDS];
    uint64_t from = c->cursor;
    uint32_t len;
    if (c->missed || !gather(c, frames, ends, &len, scanned)) {
        handle_overrun(c);
        return;
    }
    if (frames->len == 0) {
        if (c->cursor >= f->cursor)
            fanout_stop_lagging(c);
        return;
    }
    ssize_t sent = fc_conn_send(&c->conn, frames->p, frames->len);
    f->stats.sends++;
    if (sent < 0) {
        fanout_stop_writing(c);
        return;
    }
    if (sent)
        fanout_note_progress(c);
    f->stats.bytes += (uint64_t)sent;
    uint32_t delivered = 0;
    while (delivered < len && ends[2 * delivered] <= (uint64_t)sent)
        delivered++;
    if (delivered < len && (uint64_t)sent > (delivered ? ends[2 * delivered - 2] : 0)) {
        fanout_queue_remainder(c, frames->p + sent, ends[2 * delivered] - (uint64_t)sent);
        delivered++;
    }
    f->stats.deliveries += delivered;
    if (delivered < len)
        c->cursor = delivered ? ends[2 * delivered - 1] : from;
}

static bool can_catch_up(const fc_client *c)
{
    return c->lagging && !c->conn.dead && c->conn.writable && !c->conn.out.len;
}

void fanout_catch_up(fc_client *c)
{
    uint32_t scanned = 0;
    while (can_catch_up(c) && scanned < SCAN_RECORDS)
        send_missed_batch(c, &scanned);
    if (can_catch_up(c))
        list_append(&c->fanout->lagging, &c->link);
}
