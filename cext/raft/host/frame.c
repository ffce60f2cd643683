/* Framing of the peer protocol, and dispatch of received frames. */
#include "fc/base/clock.h"
#include "fc/base/crc32c.h"
#include "fc/base/varint.h"
#include "internal.h"

/* Frames carry a CRC32C, because corruption that passes TCP's 16-bit checksum would otherwise enter the Raft log. */
static uint32_t checksum(const char *head, size_t n) { return fc_crc32c_mask(fc_crc32c(0, head + 8, n + 1)); }

bool raft_frame_begin(fc_grow *out, uint8_t kind, size_t *at)
{
    char head[FRAME_HEAD] = {0};
    head[8] = (char)kind;
    *at = out->len;
    return fc_grow_add(out, head, sizeof head);
}

void raft_frame_end(fc_grow *out, size_t at)
{
    size_t n = out->len - at - FRAME_HEAD;
    fc_put32(out->p + at, (uint32_t)n);
    fc_put32(out->p + at + 4, checksum(out->p + at, n));
}

int64_t raft_frame_read(const char *p, size_t n, uint8_t *kind, fc_slice *content)
{
    if (n < FRAME_HEAD)
        return 0;
    uint32_t length = fc_get32(p);
    if (length > FRAME_MAX)
        return -1;
    if (n - FRAME_HEAD < length)
        return 0;
    if (fc_get32(p + 4) != checksum(p, length))
        return -1;
    *kind = (uint8_t)p[8];
    *content = (fc_slice){p + FRAME_HEAD, length};
    return (int64_t)FRAME_HEAD + length;
}

bool raft_frame_read_varints(fc_slice *content, uint64_t *to, uint32_t count)
{
    const char *p = content->p, *end = p + content->n;
    for (uint32_t i = 0; i < count; i++)
        if (!(p = fc_get_varint(p, end, &to[i])))
            return false;
    *content = (fc_slice){p, (size_t)(end - p)};
    return true;
}

bool raft_frame_write(fc_grow *out, uint8_t kind, const uint64_t *fields, uint32_t count, fc_slice rest)
{
    size_t at, before = out->len;
    if (!raft_frame_begin(out, kind, &at) || !fc_grow_reserve(out, count * FC_VARINT64_MAX + rest.n)) {
        out->len = before;
        return false;
    }
    char *p = out->p + out->len;
    for (uint32_t i = 0; i < count; i++)
        p = fc_put_varint(p, fields[i]);
    out->len = (size_t)(p - out->p);
    fc_grow_add(out, rest.p, rest.n);
    raft_frame_end(out, at);
    return true;
}

/* --- dispatch ----------------------------------------------------------------------------------------------------- */

/* Deliver a batch of Raft messages. The sender ID comes from the authenticated connection, so it cannot be spoofed. */
static bool on_messages(peer *p, fc_slice content)
{
    host *h = p->h;
    uint64_t header[2]; /* Group number and message length. */
    /* Read the clock instead of the event loop's cached time. A stale time would let this follower vote again before
     * the leader's lease has ended. */
    uint64_t now_ms = fc_monotonic_ns() / FC_NS_PER_MS;
    while (content.n) {
        fc_raft_message m;
        if (!raft_frame_read_varints(&content, header, 2) || header[1] > content.n ||
            fc_raft_message_read(&m, content.p, (size_t)header[1]) < 0)
            return false;
        content.p += header[1];
        content.n -= (size_t)header[1];
        m.from = p->id;
        m.to = h->o.id;
        group *g = raft_id_map_find(&h->groups, header[0]);
        if (!g || g->failed || m.kind == FC_RAFT_INSTALL_SNAPSHOT || group_excludes(g, p->id))
            continue;
        /* A member that cannot store its log acts as if it were down. If it still answered heartbeats, a leader that
         * depends on it would stay in office without committing anything, and clients would wait indefinitely. */
        if (raft_health_is_out_of_space(g))
            continue;
        if (fc_raft_step(g->r, now_ms, &m) == FC_RAFT_EFORMAT)
            return false;
        raft_group_schedule(g);
    }
    return true;
}

static bool on_disk_status(peer *p, fc_slice content)
{
    uint64_t state;
    if (!raft_frame_read_varints(&content, &state, 1) || content.n)
        return false;
    p->disk = state <= FC_RAFT_DISK_COMPACTING ? (fc_raft_disk_state)state : FC_RAFT_DISK_FULL;
    return true;
}

static bool on_application(peer *p, fc_slice content)
{
    fc_grow *parts = &p->parts;
    uint64_t flags;
    if (!raft_frame_read_varints(&content, &flags, 1) || flags > FC_PART_FLAGS)
        return false;
    if (flags) /* The peer's Raft messages are queued behind this large one. */
        raft_peer_is_busy(p);
    int complete = fc_part_join(parts, (uint8_t)flags, &content);
    if (complete > 0 && p->h->o.on_message)
        p->h->o.on_message(p->h->o.owner, p->id, content);
    if (complete)
        fc_grow_reset(parts, 0);
    return complete >= 0;
}

bool raft_frame_dispatch(peer *p, uint8_t kind, fc_slice content)
{
    switch (kind) {
    case FRAME_MESSAGES:
        return on_messages(p, content);
    case FRAME_SNAPSHOT_OFFER:
        return raft_handle_snapshot_offer(p, content);
    case FRAME_SNAPSHOT_ACK:
        return raft_handle_snapshot_ack(p, content);
    case FRAME_SNAPSHOT_DONE:
        return raft_handle_snapshot_done(p, content);
    case FRAME_SNAPSHOT_CHUNK:
        return raft_handle_snapshot_chunk(p, content);
    case FRAME_APPLICATION:
        return on_application(p, content);
    case FRAME_DISK_STATUS:
        return on_disk_status(p, content);
    default:
        return false;
    }
}
