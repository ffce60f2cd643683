/* Publishing: appends records to the ring and stores publications in the history cache. */
#include <stdlib.h>
#include <string.h>

#include "fc/base/clock.h"
#include "fc/base/text.h"
#include "fc/proto/websocket.h"
#include "internal.h"

#define DIGITS_MAX 20u

typedef struct entry_key {
    uint64_t id[2], offset;
    uint32_t epoch, zero;
} entry_key;

/* Return the tenant ID under which the history cache accounts for this publisher's memory. ID 0 is reserved for the
 * server. */
static uint16_t tenant_of(const fc_channels *c, const fc_publication *p)
{
    if (p->publisher.n == 0)
        return 0;
    uint64_t hash = fc_hash(&c->head->key, p->publisher.p, p->publisher.n);
    uint32_t first = p->is_anonymous ? FC_CACHE_GUESTS : 1, end = p->is_anonymous ? FC_CACHE_TENANTS : FC_CACHE_GUESTS;
    return (uint16_t)(first + hash % (end - first));
}

/* Store a message in the channel's history, and delete the oldest one if the history is full. The message becomes
 * visible to readers only when the caller advances the channel's latest offset. */
static void store_history(const fc_channels *c, const channels_slot *s, const fc_publication *p, uint64_t offset,
                          fc_slice payload, uint64_t now_ms)
{
    entry_key key = {.id = {s->id[0], s->id[1]}, .offset = offset, .epoch = s->epoch};
    uint64_t now = now_ms * FC_NS_PER_MS, until = now + p->history_ms * FC_NS_PER_MS;
    fc_cache_new entry = {.key = {(const char *)&key, sizeof key},
                          .value = {payload.p + p->entry_at, payload.n - p->entry_at - p->entry_tail},
                          .fresh_until = until,
                          .keep_until = until,
                          .tenant = s->tenant};
    fc_cache_set(c->history, &entry, false, now); /* A failure leaves a gap that history readers detect. */
    if (offset > p->history) {
        key.offset = offset - p->history;
        fc_cache_delete(c->history, entry.key, now);
    }
}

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

static size_t payload_size(const fc_publication *p, fc_slice number) { return p->before.n + number.n + p->after.n; }

static void write_payload(char *out, const fc_publication *p, fc_slice number)
{
    memcpy(out, p->before.p, p->before.n);
    if (p->after.n) {
        memcpy(out + p->before.n, number.p, number.n);
        memcpy(out + p->before.n + number.n, p->after.p, p->after.n);
    }
}

/* Write a publication's record to the ring and return its end position. */
static uint64_t append(const fc_channels *c, const channels_intent *next, const fc_publication *p, uint64_t offset,
                       fc_slice number, fc_slice *payload)
{
    size_t n = payload_size(p, number), head = fc_ws_head_size(n, false);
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
    payload->p = out;
    payload->n = n;
    write_payload(out, p, number);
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

static int store_history_only(const fc_channels *c, const channels_slot *s, const fc_publication *p, uint64_t offset,
                              fc_slice number, uint64_t now_ms)
{
    size_t n = payload_size(p, number);
    char *payload = malloc(n + 1);
    if (!payload)
        return FC_CHANNELS_ESYS;
    write_payload(payload, p, number);
    store_history(c, s, p, offset, (fc_slice){payload, n}, now_ms);
    free(payload);
    return 0;
}

static int publish(const fc_channels *c, channels_slot *s, const fc_publication *p, uint64_t now_ms)
{
    bool has_history = p->history && c->history && !p->offset;
    uint64_t offset = has_history ? s->last_offset + 1 : p->offset;
    char digits[DIGITS_MAX];
    fc_text text = fc_text_at(digits, sizeof digits);
    if (p->after.n)
        fc_text_u64(&text, offset);
    fc_slice number = {digits, fc_text_len(&text)}, payload;
    channels_intent next = {.written = c->head->written,
                            .last_offset = offset ? offset : s->last_offset,
                            .slot = (uint32_t)(s - c->slots),
                            .epoch = p->offset && p->epoch ? p->epoch : s->epoch,
                            .version = p->version ? p->version : s->version,
                            .version_epoch = p->version ? p->version_epoch : s->version_epoch};
    s->used_ms = now_ms;
    if (has_history) {
        s->history_until_ms = (now_ms + p->history_ms) & CHANNELS_MS_MAX;
        s->tenant = tenant_of(c, p);
    }
    if (__atomic_load_n(&s->readers, __ATOMIC_ACQUIRE)) {
        next.written = append(c, &next, p, offset, number, &payload);
        if (has_history)
            store_history(c, s, p, offset, payload, now_ms);
    } else if (has_history) {
        int rc = store_history_only(c, s, p, offset, number, now_ms);
        if (rc < 0)
            return rc;
    }
    channels_commit(c, &next);
    return 0;
}

int fc_channels_publish(fc_channels *c, fc_slice name, const fc_publication *p, uint64_t now_ms,
                        fc_channels_position *position)
{
    uint64_t id[2], readers = 0;
    size_t n = p->before.n + (p->after.n ? DIGITS_MAX + p->after.n : 0);
    if (n + fc_ws_head_size(n, false) > fc_channels_frame_max(c))
        return FC_CHANNELS_EBIG;
    if (!channels_lock(c, name, id))
        return FC_CHANNELS_EBUSY;
    int rc = 0;
    channels_slot *s = channels_find(c, id);
    if (!s && ((p->history && c->history) || p->version) && !(s = channels_create(c, id, now_ms, true)))
        rc = FC_CHANNELS_EFULL;
    bool is_old = s && p->version && s->version >= p->version && s->version_epoch == p->version_epoch;
    if (s && !is_old && (rc = publish(c, s, p, now_ms)) == 0)
        readers = __atomic_load_n(&s->readers, __ATOMIC_ACQUIRE);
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

int fc_channels_entry(const fc_channels *c, fc_slice name, uint32_t epoch, uint64_t offset, uint64_t now_ms,
                      fc_grow *out)
{
    entry_key key = {.offset = offset, .epoch = epoch};
    fc_cache_item item;
    fc_hash128(&c->head->key, name.p, name.n, key.id);
    if (!c->history ||
        fc_cache_find(c->history, (fc_slice){(const char *)&key, sizeof key}, now_ms * FC_NS_PER_MS, &item) !=
            FC_CACHE_FRESH ||
        !fc_grow_reserve(out, item.value_len + 1u) || /* The extra byte keeps out->p non-NULL for an empty entry. */
        !fc_cache_read(c->history, &item, 0, out->p + out->len, item.value_len))
        return 0;
    out->len += item.value_len;
    return 1;
}
