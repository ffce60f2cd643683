/* Publishing: appends records to the ring. */
#include <string.h>

#include "fc/base/clock.h"
#include "fc/base/text.h"
#include "fc/proto/websocket.h"
#include "internal.h"

static fc_channels_record *record_at(const fc_channels *c, uint64_t position)
{
    return (fc_channels_record *)(void *)(c->ring + (position & c->mask));
}

/* Reserve `size` contiguous bytes in the ring and return their position. */
static uint64_t reserve(const fc_channels *c, uint64_t size)
{
    struct fc_channels_head *h = c->head;
    uint64_t at = h->written, left = c->mask + 1 - (at & c->mask), skipped = left < size ? left : 0;
    uint64_t end = at + skipped + size, oldest_valid = end > c->mask + 1 ? end - (c->mask + 1) : 0;
    if (oldest_valid > h->oldest_valid)
        __atomic_store_n(&h->oldest_valid, oldest_valid, __ATOMIC_RELAXED);
    /* Readers detect overwritten records through oldest_valid, so its new value must be visible before any record is
     * overwritten. */
    __atomic_thread_fence(__ATOMIC_SEQ_CST);
    if (skipped)
        *record_at(c, at) = (fc_channels_record){.size = (uint32_t)skipped, .slot = FC_CHANNELS_PADDING};
    return at + skipped;
}

/* Write a publication's record to the ring and return its end position. */
static uint64_t append(const fc_channels *c, const channels_intent *next, const fc_publication *p, uint64_t offset)
{
    char digits[CHANNELS_DIGITS_MAX];
    fc_text number = fc_text_at(digits, sizeof digits);
    if (p->after.n)
        fc_text_u64(&number, offset);
    fc_slice parts[] = {p->head, p->before, {digits, fc_text_len(&number)}, p->after};
    size_t n = parts[0].n + parts[1].n + parts[2].n + parts[3].n, head = fc_ws_head_size(n, false);
    uint64_t size = (sizeof(fc_channels_record) + head + n + 31) & ~31ull, at = reserve(c, size);
    fc_channels_record *r = record_at(c, at);
    *r = (fc_channels_record){.size = (uint32_t)size,
                              .slot = next->slot,
                              .frame = (uint32_t)(head + n),
                              .epoch = next->epoch,
                              .offset = offset,
                              .at_ns = fc_monotonic_ns()};
    char *out = (char *)(r + 1);
    out += fc_ws_head_write(out, p->byte0, n, NULL);
    for (size_t i = 0; i < sizeof parts / sizeof *parts; i++)
        if (parts[i].n)
            out = mempcpy(out, parts[i].p, parts[i].n);
    return at + size;
}

/* Write a ring record without a message, which only tells readers the channel's epoch and latest offset. Returns the
 * record's end position. */
static uint64_t append_position(const fc_channels *c, const channels_intent *next)
{
    uint64_t at = reserve(c, sizeof(fc_channels_record));
    *record_at(c, at) = (fc_channels_record){.size = sizeof(fc_channels_record),
                                             .slot = next->slot,
                                             .epoch = next->epoch,
                                             .offset = next->last_offset,
                                             .at_ns = fc_monotonic_ns()};
    return at + sizeof(fc_channels_record);
}

static void publish(const fc_channels *c, channels_slot *s, const fc_publication *p, uint64_t now_ms)
{
    bool has_history = p->history && c->history && !p->offset;
    uint64_t offset = has_history ? s->last_offset + 1 : p->offset;
    channels_intent next = {.written = c->head->written,
                            .last_offset = offset ? offset : s->last_offset,
                            .slot = (uint32_t)(s - c->slots),
                            .epoch = p->offset && p->epoch ? p->epoch : s->epoch,
                            .version = p->version ? p->version : s->version,
                            .version_epoch = p->version ? p->version_epoch : s->version_epoch};
    s->used_ms = now_ms;
    if (has_history) {
        s->history_until_ms = (now_ms + p->history_ms) & CHANNELS_MS_MAX;
        s->tenant = channels_tenant(c, p);
    }
    if (__atomic_load_n(&s->readers, __ATOMIC_ACQUIRE))
        next.written = append(c, &next, p, offset);
    /* A crash before the commit may leave an entry for an offset that is then used again. Readers prefer a reference
     * to such an entry, so a reference is written only once its offset is final. */
    if (has_history && !p->shared)
        channels_store(c, s, p, offset, now_ms);
    channels_commit(c, &next);
    if (has_history && p->shared)
        channels_store(c, s, p, offset, now_ms);
}

int fc_channels_publish(fc_channels *c, fc_slice name, const fc_publication *p, uint64_t now_ms,
                        fc_channels_position *position)
{
    uint64_t id[2], readers = 0;
    size_t n = p->head.n + p->before.n + (p->after.n ? CHANNELS_DIGITS_MAX + p->after.n : 0);
    if (n + fc_ws_head_size(n, false) > fc_channels_frame_max(c))
        return FC_CHANNELS_EBIG;
    if (!channels_lock(c, name, id))
        return FC_CHANNELS_EBUSY;
    int rc = 0;
    channels_slot *s = channels_find(c, id);
    if (!s && ((p->history && c->history) || p->version) && !(s = channels_create(c, id, now_ms, true)))
        rc = FC_CHANNELS_EFULL;
    bool is_old = s && p->version && s->version >= p->version && s->version_epoch == p->version_epoch;
    if (s && !is_old) {
        publish(c, s, p, now_ms);
        readers = __atomic_load_n(&s->readers, __ATOMIC_ACQUIRE);
    }
    channels_position(c, s, position);
    channels_unlock(c);
    channels_wake(c, readers, p->delay_ms);
    return rc < 0 ? rc : !is_old;
}

int fc_channels_set_position(fc_channels *c, fc_slice name, uint64_t offset, uint32_t epoch, uint64_t now_ms)
{
    uint64_t id[2], readers = 0;
    if (!channels_lock(c, name, id))
        return FC_CHANNELS_EBUSY;
    int rc = 0;
    channels_slot *s = channels_find(c, id);
    if (!s && !(s = channels_create(c, id, now_ms, false)))
        rc = FC_CHANNELS_EFULL;
    if (s)
        s->used_ms = now_ms;
    if (s && (s->last_offset != offset || s->epoch != epoch)) {
        channels_intent next = {.written = c->head->written,
                                .last_offset = offset,
                                .version = s->version,
                                .epoch = epoch,
                                .slot = (uint32_t)(s - c->slots),
                                .version_epoch = s->version_epoch};
        readers = __atomic_load_n(&s->readers, __ATOMIC_ACQUIRE);
        if (readers)
            next.written = append_position(c, &next);
        channels_commit(c, &next);
    }
    channels_unlock(c);
    channels_wake(c, readers, 0);
    return rc;
}
