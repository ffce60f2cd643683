/* A turn: the next records of the ring, who is due which of them, and sending. */
#include <string.h>

#include "internal.h"

typedef enum reading { READ, MISSING, OVERTAKEN } reading;

/* Where a channel stood before this record: one without a frame only says that it stands there. */
static uint64_t offset_before(const fc_channels_record *r) { return r->frame ? r->offset - 1 : r->offset; }

/* Does this record follow the one before it? Channels without history do not count. */
static bool follows(const fc_topic *t, const fc_channels_record *r)
{
    return (r->frame && !r->offset) || (r->epoch == t->epoch && offset_before(r) == t->offset);
}

/* The record at f->cursor, copied if anybody here wants it. OVERTAKEN: the ring came round meanwhile. */
static reading read_record(fc_fanout *f)
{
    const fc_channels_record *shared = fc_channels_at(f->channels, f->cursor);
    fc_channels_record r = *shared;
    if (fc_channels_kept(f->channels) > f->cursor)
        return OVERTAKEN;
    fc_topic *t = r.slot == FC_CHANNELS_PADDING ? NULL : f->topics[r.slot];
    if (t && f->cursor >= t->ring) {
        turn *turn = &f->turn;
        if (!follows(t, &r))
            return MISSING;
        if (!r.frame) {
            f->cursor += r.size;
            return READ;
        }
        if (!fc_grow_room(&turn->frames, r.frame)) /* they are told that something is missing */
            return OVERTAKEN;
        uint32_t begin = (uint32_t)turn->frames.len;
        memcpy(turn->frames.p + begin, shared + 1, r.frame);
        if (fc_channels_kept(f->channels) > f->cursor)
            return OVERTAKEN;
        turn->frames.len += r.frame;
        turn->records[turn->len] = (record){.position = f->cursor,
                                            .offset = r.offset,
                                            .at_ns = r.at_ns,
                                            .slot = r.slot,
                                            .epoch = r.epoch,
                                            .begin = begin,
                                            .end = begin + r.frame};
        t->due |= 1ull << turn->len++;
        if (r.offset)
            t->offset = r.offset;
    }
    f->cursor += r.size;
    return READ;
}

static void tell_of_gap(fc_fanout *f)
{
    fc_channels_record r = *fc_channels_at(f->channels, f->cursor);
    if (fc_channels_kept(f->channels) > f->cursor)
        return; /* seen at the next look */
    fc_topic *t = f->topics[r.slot];
    t->epoch = r.epoch;
    t->offset = offset_before(&r);
    f->ops->gap(f->owner, r.slot);
}

/* This process has not looked for so long that the ring came round: everybody has missed something. */
static void be_overtaken(fc_fanout *f)
{
    f->stats.lost++;
    f->cursor = fc_channels_written(f->channels);
    f->turn.len = 0;
    f->turn.frames.len = 0;
    for (uint32_t slot = 0; slot <= f->channels->slots_mask; slot++) {
        fc_topic *t = f->topics[slot];
        if (!t)
            continue;
        t->due = 0;
        for (uint32_t i = 0; i < t->len; i++) {
            lag(t->members[i].client, f->cursor);
            t->members[i].client->missed = true;
        }
        if (t->heard)
            f->ops->gap(f->owner, slot);
    }
}

/* The records of a topic that are due to a client who has subscribed lately. */
static uint64_t due_to(const fc_fanout *f, member *m, uint64_t due)
{
    const fc_subscription *s = m->fresh;
    for (uint64_t left = due; left; left &= left - 1) {
        const record *r = &f->turn.records[__builtin_ctzll(left)];
        if (!is_due(s, r->position, r->epoch, r->offset)) {
            due &= ~(left & -left);
        } else if (r->offset || !s->offset) {
            m->fresh = NULL; /* and so is all that follows */
            break;
        }
    }
    return due;
}

static void match(fc_fanout *f, fc_topic *t)
{
    for (uint32_t i = 0; i < t->len; i++) {
        member *m = &t->members[i];
        fc_client *c = m->client;
        if (c->lagging)
            continue;
        uint64_t due = FC_LIKELY(!m->fresh) ? t->due : due_to(f, m, t->due);
        if (due)
            line_add(&f->turn.due, c);
        c->due |= due;
    }
}

bool begin_turn(fc_fanout *f)
{
    turn *turn = &f->turn;
    uint64_t written = fc_channels_written(f->channels);
    while (f->cursor < written && turn->len < TURN_RECORDS && turn->frames.len < TURN_BYTES) {
        reading got = read_record(f);
        if (got == OVERTAKEN) {
            be_overtaken(f);
            return true;
        }
        if (got == MISSING && turn->len)
            break; /* first what came before */
        if (got == MISSING)
            tell_of_gap(f);
    }
    uint64_t matched = 0;
    for (uint32_t i = 0; i < turn->len; i++) {
        fc_topic *t = f->topics[turn->records[i].slot];
        if (matched >> i & 1)
            continue;
        matched |= t->due;
        match(f, t);
    }
    return turn->len > 0 || f->cursor < written;
}

/* --- bytes -------------------------------------------------------------------------------------------------------- */

bool pack(fc_fanout *f, uint8_t byte0, const char *p, size_t n)
{
    f->packed.len = 0;
    if (n < f->compress_min || !(byte0 & FC_WS_FIN))
        return false;
    if (!f->deflater) {
        fc_deflate_options options = FC_DEFLATE_OPTIONS;
        options.takeover = false;
        options.keep_memory = true;
        f->deflater = fc_deflater_new(&options);
    }
    return f->deflater && fc_deflater_run(f->deflater, p, n, true, &f->packed) == FC_DEFLATE_OK && f->packed.len < n;
}

/* Bytes before a frame's payload; ours are not masked. */
static size_t head_of(const char *frame)
{
    uint8_t len = (uint8_t)frame[1] & 127;
    return len < 126 ? 2 : len == 126 ? 4 : 10;
}

/* Compressed once, whoever gets it. */
static fc_slice packed_frame(fc_fanout *f, record *r)
{
    turn *turn = &f->turn;
    const char *frame = turn->frames.p + r->begin;
    if (!r->is_packed) {
        size_t n = r->end - r->begin, head = head_of(frame);
        r->is_packed = true;
        r->packed_begin = r->packed_end = (uint32_t)turn->packed.len;
        if (pack(f, (uint8_t)frame[0], frame + head, n - head) &&
            fc_grow_room(&turn->packed, FC_WS_HEAD_MAX + f->packed.len)) {
            turn->packed.len += fc_ws_frame_write(turn->packed.p + turn->packed.len, (uint8_t)frame[0] | FC_WS_RSV1,
                                                  f->packed.p, f->packed.len, NULL, FC_MASK_PLAIN);
            r->packed_end = (uint32_t)turn->packed.len;
        }
    }
    if (r->packed_end > r->packed_begin)
        return (fc_slice){turn->packed.p + r->packed_begin, r->packed_end - r->packed_begin};
    return (fc_slice){frame, r->end - r->begin};
}

fc_slice turn_bytes(fc_fanout *f, uint64_t records, bool packed)
{
    turn *turn = &f->turn;
    uint32_t first = (uint32_t)__builtin_ctzll(records), last = 63 - (uint32_t)__builtin_clzll(records);
    if (packed && first == last)
        return packed_frame(f, &turn->records[first]);
    if (!packed && records >> first == ~0ull >> (63 - (last - first))) /* neighbours lie in one piece */
        return (fc_slice){turn->frames.p + turn->records[first].begin,
                          turn->records[last].end - turn->records[first].begin};
    if (turn->mixed_for != records || turn->mixed_packed != packed) {
        turn->mixed.len = 0;
        turn->mixed_for = records;
        turn->mixed_packed = packed;
        for (uint64_t left = records; left; left &= left - 1) {
            record *r = &turn->records[__builtin_ctzll(left)];
            fc_slice frame = packed ? packed_frame(f, r) : (fc_slice){turn->frames.p + r->begin, r->end - r->begin};
            if (!fc_grow_add(&turn->mixed, frame.p, frame.n)) {
                turn->mixed_for = 0;
                return (fc_slice){NULL, 0};
            }
        }
    }
    return (fc_slice){turn->mixed.p, turn->mixed.len};
}

/* --- sending ------------------------------------------------------------------------------------------------------ */

/* The socket took `taken` bytes: what is left of the frame that was cut goes into his queue, the next one is where he
 * goes on. */
static void cut(fc_client *c, uint64_t records, size_t taken)
{
    fc_fanout *f = c->fanout;
    for (uint64_t left = records; left; left &= left - 1) {
        record *r = &f->turn.records[__builtin_ctzll(left)];
        fc_slice frame = c->packs ? packed_frame(f, r) : (fc_slice){f->turn.frames.p + r->begin, r->end - r->begin};
        if (taken == 0) {
            lag(c, r->position);
            return;
        }
        if (taken < frame.n) {
            queue_rest(c, frame.p + taken, frame.n - taken);
            frame.n = taken;
        }
        f->stats.deliveries++;
        taken -= frame.n;
        if (taken == 0 && !(left & (left - 1)))
            lag(c, f->cursor);
    }
}

static void deliver(fc_client *c)
{
    fc_fanout *f = c->fanout;
    uint64_t records = c->due;
    c->due = 0;
    if (!records || c->conn.dead || c->closing)
        return;
    fc_slice bytes = turn_bytes(f, records, c->packs);
    ssize_t taken = bytes.n ? fc_conn_send(&c->conn, bytes.p, bytes.n) : 0;
    f->stats.sends++;
    if (FC_LIKELY(taken == (ssize_t)bytes.n && taken > 0)) {
        f->stats.deliveries += (uint64_t)__builtin_popcountll(records);
        f->stats.bytes += bytes.n;
    } else if (taken < 0) {
        stop_writing(c);
    } else {
        f->stats.bytes += (uint64_t)taken;
        cut(c, records, (size_t)taken);
    }
}

/* What this process listens to, once its clients have been served. */
static void hear(fc_fanout *f, const record *r)
{
    const char *frame = f->turn.frames.p + r->begin;
    size_t head = head_of(frame);
    f->ops->heard(f->owner, r->slot, frame + head, r->end - r->begin - head);
}

bool serve_turn(fc_fanout *f, uint64_t until_ns)
{
    turn *turn = &f->turn;
    uint32_t served = 0;
    for (fc_client *c; (c = line_take(&turn->due));) {
        deliver(c);
        if (++served % 32 == 0 && fc_monotonic_ns() > until_ns)
            return false;
    }
    uint64_t now = turn->len && f->latency ? fc_monotonic_ns() : 0;
    for (uint32_t i = 0; i < turn->len; i++) {
        fc_topic *t = f->topics[turn->records[i].slot];
        if (t)
            t->due = 0;
        if (t && t->heard && turn->records[i].position >= t->ring)
            hear(f, &turn->records[i]);
        if (now)
            fc_hist_record(FC_HIST_LATENCY_US, f->latency, (now - turn->records[i].at_ns) / 1000);
    }
    turn->len = 0;
    turn->mixed_for = 0;
    fc_grow_reset(&turn->frames, 4 * TURN_BYTES);
    fc_grow_reset(&turn->packed, 4 * TURN_BYTES);
    fc_grow_reset(&turn->mixed, 4 * TURN_BYTES);
    return true;
}
