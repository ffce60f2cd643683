/* The history of the channels, in a cache with three kinds of entries:
 *
 *     payload   a publication to one channel, by (channel, epoch, offset)
 *     shared    a publication to many channels, by a 32-bit ID
 *     page      the IDs of the shared payloads among PAGE_OFFSETS consecutive offsets of a channel; 0 stands for none
 *
 * A payload's value and metadata are the parts before and after the offset. */
#include <string.h>

#include "fc/base/clock.h"
#include "fc/base/text.h"
#include "internal.h"

#define PAGE_OFFSETS 32u /* A page then fills the cache's smallest block. */
#define HAS_OFFSET 1u    /* A flag of a payload. */

typedef struct entry_key {
    uint64_t id[2], offset;
    uint32_t epoch, is_page;
} entry_key;

#define BYTES_OF(object) ((fc_slice){(const char *)&(object), sizeof(object)})

/* Return the tenant ID under which the history cache accounts for this publisher's memory. ID 0 is reserved for the
 * server. */
uint16_t channels_tenant(const fc_channels *c, const fc_publication *p)
{
    if (p->publisher.n == 0)
        return 0;
    uint64_t hash = fc_hash(&c->head->key, p->publisher.p, p->publisher.n);
    uint32_t first = p->is_anonymous ? FC_CACHE_GUESTS : 1, end = p->is_anonymous ? FC_CACHE_TENANTS : FC_CACHE_GUESTS;
    return (uint16_t)(first + hash % (end - first));
}

static void store(const fc_channels *c, fc_cache_new entry, const fc_publication *p, uint64_t now)
{
    entry.fresh_until = entry.keep_until = now + p->history_ms * FC_NS_PER_MS;
    entry.tenant = channels_tenant(c, p);
    fc_cache_set(c->history, &entry, false, now); /* A failure leaves a gap that readers detect. */
}

static void store_payload(const fc_channels *c, fc_slice key, const fc_publication *p, uint64_t now)
{
    fc_slice after = {p->after.p, p->after.n - p->tail};
    store(c, (fc_cache_new){.key = key, .value = p->before, .meta = after, .flags = p->after.n ? HAS_OFFSET : 0}, p,
          now);
}

static entry_key page_of(entry_key key)
{
    return (entry_key){{key.id[0], key.id[1]}, key.offset / PAGE_OFFSETS, key.epoch, .is_page = 1};
}

/* Read a page into `ids`, which is all zero if the page does not exist. */
static void read_page(const fc_channels *c, const entry_key *key, uint64_t now, uint32_t ids[PAGE_OFFSETS])
{
    fc_cache_item item;
    while (fc_cache_find(c->history, BYTES_OF(*key), now, &item) == FC_CACHE_FRESH)
        if (fc_cache_read(c->history, &item, 0, ids, PAGE_OFFSETS * sizeof *ids)) /* It fails during a publication. */
            return;
    memset(ids, 0, PAGE_OFFSETS * sizeof *ids);
}

uint32_t fc_channels_share(fc_channels *c, const fc_publication *p, uint64_t now_ms)
{
    uint32_t id = __atomic_add_fetch(&c->head->last_shared, 1, __ATOMIC_RELAXED);
    if (c->history)
        store_payload(c, BYTES_OF(id), p, now_ms * FC_NS_PER_MS);
    return id;
}

void channels_store(const fc_channels *c, const channels_slot *s, const fc_publication *p, uint64_t offset,
                    uint64_t now_ms)
{
    entry_key key = {{s->id[0], s->id[1]}, offset, s->epoch, .is_page = 0}, page = page_of(key);
    uint64_t now = now_ms * FC_NS_PER_MS;
    if (p->shared) {
        uint32_t ids[PAGE_OFFSETS];
        read_page(c, &page, now, ids);
        ids[offset % PAGE_OFFSETS] = p->shared;
        store(c, (fc_cache_new){.key = BYTES_OF(page), .value = BYTES_OF(ids)}, p, now);
    } else {
        store_payload(c, BYTES_OF(key), p, now);
    }
    if (offset <= p->history)
        return;
    key.offset -= p->history;
    page = page_of(key);
    fc_cache_delete(c->history, BYTES_OF(key), now);
    if ((key.offset + 1) % PAGE_OFFSETS == 0)
        fc_cache_delete(c->history, BYTES_OF(page), now);
}

/* Delete the publication at `key`, and the earlier ones of its page. Returns whether any of them may have existed. */
static bool delete_page(const fc_channels *c, entry_key key, uint64_t now)
{
    entry_key page = page_of(key);
    bool has_found = false;
    do
        has_found |= fc_cache_delete(c->history, BYTES_OF(key), now) != 0;
    while (key.offset-- % PAGE_OFFSETS);
    has_found |= fc_cache_delete(c->history, BYTES_OF(page), now) != 0;
    return has_found;
}

int fc_channels_remove_history(fc_channels *c, fc_slice name, uint64_t now_ms)
{
    if (!c->history)
        return 0;
    entry_key key = {0};
    uint64_t now = now_ms * FC_NS_PER_MS;
    if (!channels_lock(c, name, key.id))
        return FC_CHANNELS_EBUSY;
    channels_slot *s = channels_find(c, key.id);
    bool has_found = false;
    if (s) {
        key.epoch = s->epoch;
        key.offset = s->last_offset;
        has_found = delete_page(c, key, now);
        s->used_ms = now_ms;
        s->history_until_ms = 0;
    }
    channels_unlock(c);
    /* Readers never cross the gap that now exists, so the rest only frees memory. It needs no lock, because publishers
     * write only to the latest page. */
    while (has_found && key.offset >= PAGE_OFFSETS) {
        key.offset -= key.offset % PAGE_OFFSETS + 1;
        has_found = delete_page(c, key, now);
    }
    return 0;
}

static bool read_payload(const fc_channels *c, fc_cache_item *item, uint64_t offset, fc_grow *out)
{
    if (!fc_grow_reserve(out, item->value_len + CHANNELS_DIGITS_MAX + item->meta_len))
        return false;
    char *at = out->p + out->len;
    fc_text number = fc_text_at(at + item->value_len, CHANNELS_DIGITS_MAX);
    if (item->flags & HAS_OFFSET)
        fc_text_u64(&number, offset);
    size_t before = item->value_len + fc_text_len(&number);
    if (!fc_cache_read(c->history, item, 0, at, item->value_len) || !fc_cache_read_meta(c->history, item, at + before))
        return false;
    out->len += before + item->meta_len;
    return true;
}

int fc_channels_entry(const fc_channels *c, fc_slice name, uint32_t epoch, uint64_t offset, uint64_t now_ms,
                      fc_grow *out)
{
    if (!c->history)
        return 0;
    entry_key key = {.offset = offset, .epoch = epoch};
    fc_hash128(&c->head->key, name.p, name.n, key.id);
    entry_key page = page_of(key);
    uint64_t now = now_ms * FC_NS_PER_MS;
    uint32_t ids[PAGE_OFFSETS], *id = &ids[offset % PAGE_OFFSETS];
    read_page(c, &page, now, ids);
    fc_cache_item item;
    return fc_cache_find(c->history, *id ? BYTES_OF(*id) : BYTES_OF(key), now, &item) == FC_CACHE_FRESH &&
           (!out || read_payload(c, &item, offset, out));
}
