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
                                              .slot = r.slot,
                                              .epoch = r.epoch,
                                              .begin = begin,
                                              .end = begin + r.frame};
        t->due |= 1ull << batch->len++;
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

/* --- frame assembly and compression --- */

bool fanout_compress(fc_fanout *f, uint8_t byte0, const char *p, size_t n)
{
    f->compressed.len = 0;
    if (n < f->compress_min || !(byte0 & FC_WS_FIN))
        return false;
    if (!f->deflater) {
        fc_deflate_options options = FC_DEFLATE_OPTIONS;
        options.takeover = false;
        options.keep_memory = true;
        f->deflater = fc_deflater_new(&options);
    }
    return f->deflater && fc_deflater_run(f->deflater, p, n, true, &f->compressed) == FC_DEFLATE_OK &&
           f->compressed.len < n;
}

/* Return the header length of an unmasked frame. */
static size_t header_length(const char *frame)
{
    uint8_t len = (uint8_t)frame[1] & 127;
    return len < 126 ? 2 : len == 126 ? 4 : 10;
}

/* Return the record's compressed frame, which is cached for all recipients, or the original if it is not compressed. */
static fc_slice compressed_frame(fc_fanout *f, record *r)
{
    batch *batch = &f->batch;
    const char *frame = batch->frames.p + r->begin;
    if (!r->compression_tried) {
        size_t n = r->end - r->begin, head = header_length(frame);
        r->compression_tried = true;
        r->compressed_begin = r->compressed_end = (uint32_t)batch->compressed.len;
        if (fanout_compress(f, (uint8_t)frame[0], frame + head, n - head) &&
            fc_grow_reserve(&batch->compressed, FC_WS_HEAD_MAX + f->compressed.len)) {
            batch->compressed.len +=
                fc_ws_frame_write(batch->compressed.p + batch->compressed.len, (uint8_t)frame[0] | FC_WS_RSV1,
                                  f->compressed.p, f->compressed.len, NULL, FC_MASK_PLAIN);
            r->compressed_end = (uint32_t)batch->compressed.len;
        }
    }
    if (r->compressed_end > r->compressed_begin)
        return (fc_slice){batch->compressed.p + r->compressed_begin, r->compressed_end - r->compressed_begin};
    return (fc_slice){frame, r->end - r->begin};
}

/* Concatenate the WebSocket frames of those messages in the current batch that the bitmask `records` selects. Returns
 * an empty slice if out of memory. */
static fc_slice batch_bytes(fc_fanout *f, uint64_t records, bool compressed)
{
    batch *batch = &f->batch;
    uint32_t first = (uint32_t)__builtin_ctzll(records), last = 63 - (uint32_t)__builtin_clzll(records);
    if (compressed && first == last)
        return compressed_frame(f, &batch->records[first]);
    if (!compressed && records >> first == ~0ull >> (63 - (last - first))) /* Adjacent frames need no copying. */
        return (fc_slice){batch->frames.p + batch->records[first].begin,
                          batch->records[last].end - batch->records[first].begin};
    if (batch->assembled_mask != records || batch->assembled_compressed != compressed) {
        batch->assembled.len = 0;
        batch->assembled_mask = records;
        batch->assembled_compressed = compressed;
        for (uint64_t left = records; left; left &= left - 1) {
            record *r = &batch->records[__builtin_ctzll(left)];
            fc_slice frame =
                compressed ? compressed_frame(f, r) : (fc_slice){batch->frames.p + r->begin, r->end - r->begin};
            if (!fc_grow_add(&batch->assembled, frame.p, frame.n)) {
                batch->assembled_mask = 0;
                return (fc_slice){NULL, 0};
            }
        }
    }
    return (fc_slice){batch->assembled.p, batch->assembled.len};
}

/* --- sending ------------------------------------------------------------------------------------------------------ */

/* Handle a write of which the socket accepted only `sent` bytes. The rest of a partly sent frame is queued. The
 * messages after it are sent later, from the ring buffer. */
static void handle_short_write(fc_client *c, uint64_t records, size_t sent)
{
    fc_fanout *f = c->fanout;
    for (uint64_t left = records; left; left &= left - 1) {
        record *r = &f->batch.records[__builtin_ctzll(left)];
        fc_slice frame =
            c->compresses ? compressed_frame(f, r) : (fc_slice){f->batch.frames.p + r->begin, r->end - r->begin};
        if (sent == 0) {
            fanout_start_lagging(c, r->position);
            return;
        }
        if (sent < frame.n) {
            fanout_queue_remainder(c, frame.p + sent, frame.n - sent);
            frame.n = sent;
        }
        f->stats.deliveries++;
        sent -= frame.n;
        if (sent == 0 && !(left & (left - 1)))
            fanout_start_lagging(c, f->cursor);
    }
}

static void deliver(fc_client *c)
{
    fc_fanout *f = c->fanout;
    uint64_t records = c->due;
    c->due = 0;
    if (!records || c->conn.dead || c->closing)
        return;
    fc_slice bytes = batch_bytes(f, records, c->compresses);
    ssize_t sent = bytes.n ? fc_conn_send(&c->conn, bytes.p, bytes.n) : 0;
    f->stats.sends++;
    if (FC_LIKELY(sent == (ssize_t)bytes.n && sent > 0)) {
        f->stats.deliveries += (uint64_t)__builtin_popcountll(records);
        f->stats.bytes += bytes.n;
    } else if (sent < 0) {
        fanout_stop_writing(c);
    } else {
        f->stats.bytes += (uint64_t)sent;
        handle_short_write(c, records, (size_t)sent);
    }
}

/* Pass a message's payload to the channel_message callback, for a channel registered with fc_fanout_listen. */
static void notify_listener(fc_fanout *f, const record *r)
{
    const char *frame = f->batch.frames.p + r->begin;
    size_t head = header_length(frame);
    f->ops->channel_message(f->owner, r->slot, frame + head, r->end - r->begin - head);
}

bool fanout_deliver_batch(fc_fanout *f, uint64_t until_ns)
{
    batch *batch = &f->batch;
    uint32_t served = 0;
    for (fc_client *c; (c = list_pop(&batch->due));) {
        deliver(c);
        if (++served % 32 == 0 && fc_monotonic_ns() > until_ns)
            return false;
    }
    uint64_t now = batch->len && f->latency ? fc_monotonic_ns() : 0;
    for (uint32_t i = 0; i < batch->len; i++) {
        fc_topic *t = f->topics[batch->records[i].slot];
        if (t)
            t->due = 0;
        if (t && t->has_listener && batch->records[i].position >= t->ring)
            notify_listener(f, &batch->records[i]);
        if (now)
            fc_hist_record(FC_HIST_LATENCY_US, f->latency, (now - batch->records[i].at_ns) / 1000);
    }
    batch->len = 0;
    batch->assembled_mask = 0;
    fc_grow_reset(&batch->frames, 4 * BATCH_BYTES);
    fc_grow_reset(&batch->compressed, 4 * BATCH_BYTES);
    fc_grow_reset(&batch->assembled, 4 * BATCH_BYTES);
    return true;
}
