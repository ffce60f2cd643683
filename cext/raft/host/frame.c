/* What connections carry, and who in here hears it. */
#include "fc/base/clock.h"
#include "fc/base/crc32c.h"
#include "fc/base/varint.h"
#include "internal.h"

/* A flipped bit that TCP's sixteen bits of checksum let through would become part of a log. */
static uint32_t checksum(const char *head, size_t n) { return fc_crc32c_mask(fc_crc32c(0, head + 8, n + 1)); }

bool frame_begin(fc_grow *out, uint8_t kind, size_t *at)
{
    char head[FRAME_HEAD] = {0};
    head[8] = (char)kind;
    *at = out->len;
    return fc_grow_add(out, head, sizeof head);
}

void frame_end(fc_grow *out, size_t at)
{
    size_t n = out->len - at - FRAME_HEAD;
    fc_put32(out->p + at, (uint32_t)n);
    fc_put32(out->p + at + 4, checksum(out->p + at, n));
}

int64_t frame_read(const char *p, size_t n, uint8_t *kind, fc_slice *content)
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

bool frame_numbers(fc_slice *content, uint64_t *to, uint32_t count)
{
    const char *p = content->p, *end = p + content->n;
    for (uint32_t i = 0; i < count; i++)
        if (!(p = fc_get_varint(p, end, &to[i])))
            return false;
    *content = (fc_slice){p, (size_t)(end - p)};
    return true;
}

bool frame_write(fc_grow *out, uint8_t kind, const uint64_t *numbers, uint32_t count, fc_slice rest)
{
    size_t at, before = out->len;
    if (!frame_begin(out, kind, &at) || !fc_grow_room(out, count * FC_VARINT64_MAX + rest.n)) {
        out->len = before;
        return false;
    }
    char *p = out->p + out->len;
    for (uint32_t i = 0; i < count; i++)
        p = fc_put_varint(p, numbers[i]);
    out->len = (size_t)(p - out->p);
    fc_grow_add(out, rest.p, rest.n);
    frame_end(out, at);
    return true;
}

/* --- what comes --------------------------------------------------------------------------------------------------- */

/* Who speaks and to whom is the connection's affair, so nobody can speak as another. */
static bool on_messages(peer *p, fc_slice content)
{
    host *h = p->h;
    uint64_t of[2]; /* group, length */
    /* The loop's cached time may be older than these messages, which would shorten a promise to the leader. */
    uint64_t now_ms = fc_monotonic_ns() / FC_NS_PER_MS;
    while (content.n) {
        fc_raft_message m;
        if (!frame_numbers(&content, of, 2) || of[1] > content.n ||
            fc_raft_message_read(&m, content.p, (size_t)of[1]) < 0)
            return false;
        content.p += of[1];
        content.n -= (size_t)of[1];
        m.from = p->id;
        m.to = h->o.id;
        group *g = directory_find(&h->groups, of[0]);
        h->stats.messages_in++;
        if (!g || g->silent || m.kind == FC_RAFT_SNAPSHOT || group_excludes(g, p->id))
            continue;
        if (fc_raft_step(g->r, now_ms, &m) == FC_RAFT_EFORMAT)
            return false;
        group_busy(g);
    }
    return true;
}

static bool on_text(host *h, uint64_t from, fc_slice text)
{
    if (h->o.told)
        h->o.told(h->o.owner, from, text);
    return true;
}

bool frame_heed(peer *p, uint8_t kind, fc_slice content)
{
    switch (kind) {
    case FRAME_MESSAGES:
        return on_messages(p, content);
    case FRAME_OFFER:
        return on_offer(p, content);
    case FRAME_TAKEN:
        return on_taken(p, content);
    case FRAME_DONE:
        return on_done(p, content);
    case FRAME_PIECE:
        return on_piece(p, content);
    case FRAME_TEXT:
        return on_text(p->h, p->id, content);
    default:
        return false;
    }
}
