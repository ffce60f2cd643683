/* Reads published messages from the shared ring buffer in batches, and writes them to their subscribers' sockets. */
#include <string.h>

#include "internal.h"

typedef enum read_result { READ, GAP, OVERRUN } read_result;

/* Return the sequence number of the channel's last message before the ring buffer record `r`. If `r` carries no message
 * (r->frame is 0), its `offset` already is that number. */
static uint64_t offset_before(const fc_channels_record *r) { return r->frame ? r->offset - 1 : r->offset; }

/* Return whether `r` directly follows the last message seen on channel `t`, with no gap in the sequence numbers. Always
 * true for a message that has no sequence number (offset 0). */
static bool follows(const fc_topic *t, const fc_channels_record *r)
{
    return (r->frame && !r->offset) || (r->epoch == t->epoch && offset_before(r) == t->offset);
}

/* Read the record at f->cursor, and add it to the batch if this process subscribes to its channel. */
static read_result read_record(fc_fanout *f)
{
    const fc_channels_record *shared = fc_channels_at(f->channels, f->cursor);
    fc_channels_record r = *shared;
    if (fc_channels_oldest_valid(f->channels) > f->cursor)
        return OVERRUN;
    fc_topic *t = r.slot == FC_CHANNELS_PADDING ? NULL : f->topics[r.slot];
    if (t && f->cursor >= t->ring) {
        batch *batch = &f->batch;
        if (!follows(t, &r))
            return GAP;
        if (!r.frame) {
            f->cursor += r.size;
            return READ;
        }
        /* If memory runs out, act as if the message had been overwritten in the ring buffer, so that subscribers are
         * told that they missed messages. */
        if (!fc_grow_reserve(&batch->frames, r.frame))
            return OVERRUN;
        uint32_t begin = (uint32_t)batch->frames.len;
        memcpy(batch->frames.p + begin, shared + 1, r.frame);
        if (fc_channels_oldest_valid(f->channels) > f->cursor)
            return OVERRUN;
        batch->frames.len += r.frame;
        batch->records[batch->len] = (record){.position = f->cursor,
                                              .offset = r.offset,
                                              .at_ns = r.at_ns,
                                              .previous = t->last_position,
                                              .slot = r.slot,
                                              .epoch = r.epoch,
                                              .begin = begin,
                                              .end = begin + r.frame};
        t->due |= 1ull << batch->len++;
        t->last_position = f->cursor;
        if (r.offset)
            t->offset = r.offset;
    }
    f->cursor += r.size;
    return READ;
}

static void report_gap(fc_fanout *f)
{
    fc_channels_record r = *fc_channels_at(f->channels, f->cursor);
    if (fc_channels_oldest_valid(f->channels) > f->cursor)
        /* A publisher has overwritten this part of the ring buffer. The next read_record call reports the loss. */
        return;
    fc_topic *t = f->topics[r.slot];
    t->epoch = r.epoch;
    t->offset = offset_before(&r);
    f->ops->gap(f->owner, r.slot);
}

/* Recover after the ring buffer overwrote records that this process had not read: skip to the end, and flag every
 * subscriber as having missed messages. */
static void handle_process_overrun(fc_fanout *f)
{
    f->stats.process_overruns++;
    f->cursor = fc_channels_written(f->channels);
    f->batch.len = 0;
    f->batch.frames.len = 0;
    for (uint32_t slot = 0; slot <= f->channels->slots_mask; slot++) {
        fc_topic *t = f->topics[slot];
        if (!t)
            continue;
        t->due = 0;
        for (uint32_t i = 0; i < t->len; i++) {
            fanout_start_lagging(t->members[i].client, f->cursor);
            t->members[i].client->missed = true;
        }
        if (t->has_listener)
            f->ops->gap(f->owner, slot);
    }
}

/* `due` has one bit per message of the current batch. Return it without the messages that precede the start of the new
 * subscription m->fresh. */
static uint64_t filter_by_start(const fc_fanout *f, member *m, uint64_t due)
{
    const fc_subscription *s = m->fresh;
    for (uint64_t left = due; left; left &= left - 1) {
        const record *r = &f->batch.records[__builtin_ctzll(left)];
        if (!is_due(s, r->position, r->epoch, r->offset)) {
            due &= ~(left & -left);
        } else if (r->offset || !s->offset) {
            /* Delivery has reached the subscription's start position, so later records need no filtering. */
            m->fresh = NULL;
            break;
        }
    }
    return due;
}

static void match_subscribers(fc_fanout *f, fc_topic *t)
{
    for (uint32_t i = 0; i < t->len; i++) {
        member *m = &t->members[i];
        fc_client *c = m->client;
        if (c->lagging)
            continue;
        uint64_t due = FC_LIKELY(!m->fresh) ? t->due : filter_by_start(f, m, t->due);
        if (due)
            list_append(&f->batch.due, &c->link);
        c->due |= due;
    }
}

bool fanout_read_batch(fc_fanout *f)
{
    batch *batch = &f->batch;
    uint64_t written = fc_channels_written(f->channels);
    while (f->cursor < written && batch->len < BATCH_RECORDS && batch->frames.len < BATCH_BYTES) {
        read_result got = read_record(f);
        if (got == OVERRUN) {
            handle_process_overrun(f);
            return true;
        }
        if (got == GAP && batch->len)
            break; /* Deliver the messages collected so far before reporting that some are missing. */
        if (got == GAP)
            report_gap(f);
    }
    uint64_t matched = 0;
    for (uint32_t i = 0; i < batch->len; i++) {
        fc_topic *t = f->topics[batch->records[i].slot];
        if (matched >> i & 1)
            continue;
        matched |= t->due;
        match_subscribers(f, t);
    }
    return batch->len > 0 || f->cursor < written;
}

/* --- sending --- */

/* Return the bytes to send to a client that has subscriptions with custom delivery, or an empty slice on failure.
 * Records that a filter rejects are removed from *records. `sizes` receives the frame size of each remaining record. */
static fc_slice gather_custom(fc_client *c, uint64_t *records, size_t *sizes)
{
    fc_fanout *f = c->fanout;
    f->personal.len = 0;
    for (uint64_t left = *records; left; left &= left - 1) {
        uint32_t i = (uint32_t)__builtin_ctzll(left);
        const record *r = &f->batch.records[i];
        fc_custom_delivery *custom = fanout_find_subscription(c, r->slot)->custom;
        if (custom && custom->filter &&
            !f->ops->accepts(f->owner, custom->filter, r->position, frame_payload(published_frame(f, i)))) {
            *records &= ~(1ull << i);
            continue;
        }
        bool has_previous = custom && r->previous != NO_POSITION && custom->last_sent == r->previous;
        fc_slice frame = fanout_frame(f, encoding_of(c, custom), i, has_previous, c->compresses);
        if (!frame.n || !fc_grow_add(&f->personal, frame.p, frame.n))
            return (fc_slice){NULL, 0};
        sizes[i] = frame.n;
        /* If the socket does not accept this frame, the client catches up before it receives another batch. */
        if (custom)
            custom->last_sent = r->position;
    }
    return (fc_slice){f->personal.p, f->personal.len};
}

/* Handle a write of which the socket accepted only the first `sent` of `bytes`. The rest of a partly sent frame is
 * queued. The messages after it are sent later, from the ring buffer. `sizes` is from gather_custom, if that was used.
 */
static void handle_short_write(fc_client *c, uint64_t records, const size_t *sizes, const char *bytes, size_t sent)
{
    fc_fanout *f = c->fanout;
    size_t end = 0;
    for (; records && end < sent; records &= records - 1) {
        uint32_t i = (uint32_t)__builtin_ctzll(records);
        /* The frame has been produced already, so this call does not invalidate `bytes`. */
        end += c->customized ? sizes[i] : fanout_frame(f, encoding_of(c, NULL), i, false, c->compresses).n;
        f->stats.deliveries++;
    }
    if (end > sent)
        fanout_queue_remainder(c, bytes + sent, end - sent);
    fanout_start_lagging(c, records ? f->batch.records[__builtin_ctzll(records)].position : f->cursor);
}

static void deliver(fc_client *c)
{
    fc_fanout *f = c->fanout;
    uint64_t records = c->due;
    size_t sizes[BATCH_RECORDS];
    c->due = 0;
    if (!records || c->conn.dead || c->closing)
        return;
    fc_slice bytes = FC_LIKELY(!c->customized) ? fanout_frames(f, encoding_of(c, NULL), records, c->compresses)
                                               : gather_custom(c, &records, sizes);
    if (!records)
        return;
    /* The socket may leave nearly a whole frame to be queued. Without room for that, the client starts lagging. */
    ssize_t sent = bytes.n && fc_client_has_room(c, bytes.n) ? fc_conn_send(&c->conn, bytes.p, bytes.n) : 0;
    f->stats.sends++;
    if (FC_LIKELY(sent == (ssize_t)bytes.n && sent > 0)) {
        f->stats.deliveries += (uint64_t)__builtin_popcountll(records);
        f->stats.bytes += bytes.n;
    } else if (sent < 0) {
        fanout_stop_writing(c);
    } else {
        f->stats.bytes += (uint64_t)sent;
        handle_short_write(c, records, sizes, bytes.p, (size_t)sent);
    }
}

bool fanout_deliver_batch(fc_fanout *f, uint64_t until_ns)
{
    batch *batch = &f->batch;
    uint32_t served = 0;
    for (fc_client *c; (c = list_pop(&batch->due));) {
        bool is_costly = c->customized;
        deliver(c);
        if ((++served % 32 == 0 || is_costly) && fc_monotonic_ns() > until_ns)
            return false;
    }
    uint64_t now = batch->len && f->latency ? fc_monotonic_ns() : 0;
    for (uint32_t i = 0; i < batch->len; i++) {
        const record *r = &batch->records[i];
        fc_topic *t = f->topics[r->slot];
        if (t)
            t->due = 0;
        if (t && t->has_listener && r->position >= t->ring) {
            fc_slice message = frame_payload(published_frame(f, i));
            f->ops->channel_message(f->owner, r->slot, message.p, message.n);
        }
        if (now)
            fc_hist_record(FC_HIST_LATENCY_US, f->latency, (now - r->at_ns) / 1000);
    }
    fanout_reset_buffers(f);
    return true;
}
