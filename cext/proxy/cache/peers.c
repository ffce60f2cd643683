/* Sharing purges and entries with other machines; see fc/proxy/cache_peers.h. */
#include <stdlib.h>

#include "fc/ds/list.h"
#include "internal.h"

#define LOOKUPS_MAX 2 /* One for the list of Vary headers, and one for the variant. */

/* The state of a request that missed the local cache. */
typedef struct cached_sharing {
    struct cached_sharing *next, **link; /* Links in peers->waiting. `link` is NULL unless the request is waiting. */
    fc_exchange *exchange;
    uint64_t ticket, key[2]; /* Of the latest lookup. */
    uint32_t lookups, tags_len;
    fc_peer_position position;
    fc_purge_tag tags[];
} cached_sharing;

/* --- purges ------------------------------------------------------------------------------------------------------- */

static void copy_record(fc_purge_record *to, const fc_purge_record *from)
{
    __atomic_store_n(&to->kind, __atomic_load_n(&from->kind, __ATOMIC_ACQUIRE), __ATOMIC_RELEASE);
    for (size_t i = 0; i < FC_ARRAY_LEN(to->tag.words); i++)
        __atomic_store_n(&to->tag.words[i], __atomic_load_n(&from->tag.words[i], __ATOMIC_ACQUIRE), __ATOMIC_RELEASE);
}

void cached_share_purge(fc_proxy *proxy, const fc_purge_record *record)
{
    fc_purge_outbox *outbox = proxy->peers.outbox;
    if (!outbox)
        return;
    uint64_t number = __atomic_fetch_add(&outbox->end, 1, __ATOMIC_ACQ_REL), slot = number % FC_PURGE_OUTBOX_SLOTS;
    copy_record(&outbox->slots[slot].record, record);
    __atomic_store_n(&outbox->slots[slot].published, number + 1, __ATOMIC_RELEASE);
}

uint64_t fc_purge_outbox_end(const fc_purge_outbox *outbox) { return __atomic_load_n(&outbox->end, __ATOMIC_ACQUIRE); }

int fc_purge_outbox_read(const fc_purge_outbox *outbox, uint64_t number, fc_purge_record *out)
{
    uint64_t slot = number % FC_PURGE_OUTBOX_SLOTS;
    bool complete = __atomic_load_n(&outbox->slots[slot].published, __ATOMIC_ACQUIRE) == number + 1;
    copy_record(out, &outbox->slots[slot].record);
    return fc_purge_outbox_end(outbox) - number > FC_PURGE_OUTBOX_SLOTS ? -1 : complete;
}

/* --- lookups ------------------------------------------------------------------------------------------------------ */

/* Return the request's state, which no longer waits. Returns NULL if entries are not shared or memory is short. */
static cached_sharing *sharing_of(fc_exchange *ex)
{
    cached_sharing *s = cached_of(ex)->sharing;
    if (!s && proxy_of(ex->req)->peers.on_miss && (s = malloc(sizeof *s + FC_CACHE_TAGS_MAX * sizeof *s->tags)))
        *s = (cached_sharing){.exchange = ex};
    if (s && s->link)
        FC_LIST_REMOVE(s);
    return cached_of(ex)->sharing = s;
}

void cached_sharing_end(fc_exchange *ex) { free(sharing_of(ex)); }

bool cached_await_peers(fc_exchange *ex)
{
    cached_context *use = cached_of(ex);
    fc_cache_peers *peers = &proxy_of(ex->req)->peers;
    cached_sharing *s = sharing_of(ex);
    /* The peers have nothing if another request is already fetching the response, or if it is never fresh. If the
     * entry was made stale before its time, they may still have that same outdated response. */
    if (!s || s->lookups == LOOKUPS_MAX || memcmp(s->key, use->key, sizeof s->key) == 0 ||
        use->item.state == FC_CACHE_PENDING || (use->found && (!use->head.lifetime || use->age < use->head.lifetime)))
        return false;
    memcpy(s->key, use->key, sizeof s->key);
    s->lookups++;
    s->ticket = ++peers->tickets;
    if (!peers->on_miss(peers->owner, s->ticket, key_slice(use->key)))
        return false;
    FC_LIST_PUSH(&peers->waiting, s);
    exchange_suspend(ex, &cached_of(ex)->context);
    fc_loop_timer(exchange_loop(ex), &use->timer, fc_loop_now_ms(exchange_loop(ex)) + peers->wait_ms);
    return true;
}

void fc_cache_peers_resume(fc_cache_peers *peers, uint64_t ticket)
{
    for (cached_sharing *s = peers->waiting, *next; s; s = next) {
        next = s->next;
        if (s->ticket > ticket)
            continue;
        FC_LIST_REMOVE(s);
        fc_loop *loop = exchange_loop(s->exchange);
        if (s->exchange->state == EX_SUSPENDED)
            fc_loop_timer(loop, &cached_of(s->exchange)->timer, fc_loop_now_ms(loop));
    }
}

/* --- outgoing entries --------------------------------------------------------------------------------------------- */

void cached_note_position(fc_exchange *ex)
{
    cached_sharing *s = sharing_of(ex);
    if (s)
        s->position = proxy_of(ex->req)->peers.position;
}

void cached_note_tag(const fc_exchange *ex, uint32_t index, const fc_purge_tag *tag)
{
    cached_sharing *s = cached_of(ex)->sharing;
    s->tags[index] = *tag;
    s->tags_len = index + 1;
}

/* Report `item`, with the tags and times in `entry`. */
static void report(fc_exchange *ex, const uint64_t key[2], fc_cache_item *item, fc_peer_entry entry)
{
    fc_proxy *proxy = proxy_of(ex->req);
    char *copy = malloc((size_t)item->meta_len + item->value_len);
    if (copy && fc_cache_read_meta(proxy->cache, item, copy) &&
        fc_cache_read(proxy->cache, item, 0, copy + item->meta_len, item->value_len)) {
        if (item->flags == CACHED_RESPONSE) {
            /* The response has been ageing since its head arrived. */
            entry.age_ns = item->stored - ((const cached_head *)(void *)copy)->stored_ns;
            entry.ttl_ns += entry.age_ns;
            entry.keep_ns += entry.age_ns;
        }
        entry.key = key_slice(key);
        entry.kind = item->flags;
        entry.meta = (fc_slice){copy, item->meta_len};
        entry.body = (fc_slice){copy + item->meta_len, item->value_len};
        proxy->peers.on_store(proxy->peers.owner, &entry, &cached_of(ex)->sharing->position);
    }
    free(copy);
}

void cached_withdraw_shared(fc_exchange *ex, const uint64_t key[2])
{
    fc_proxy *proxy = proxy_of(ex->req);
    /* The deletion is sent at once, but can be lost. The purge record survives outages and worker crashes.
     * Stale entries are never loaded from Redis, and their routine revalidations would flood the log.
     * An entry whose fresh_until was cleared by update_from_head is stale only on this machine. */
    if (cached_of(ex)->item.state == FC_CACHE_FRESH || !cached_of(ex)->item.fresh_until)
        cached_share_purge(proxy, &(fc_purge_record){FC_PURGE_RECORD_HARD, {{UINT64_MAX, key[0], key[1]}}});
    proxy->peers.on_store(proxy->peers.owner, &(fc_peer_entry){.key = key_slice(key)}, &proxy->peers.position);
}

void cached_share_entry(fc_exchange *ex)
{
    const cached_context *use = cached_of(ex);
    const cached_sharing *s = use->sharing;
    fc_proxy *proxy = proxy_of(ex->req);
    uint64_t now = exchange_loop(ex)->now_ns;
    fc_cache_item item;
    if (fc_cache_find(proxy->cache, key_slice(use->key), now, &item) != FC_CACHE_FRESH ||
        item.value_len > proxy->peers.body_max) {
        /* This entry cannot be shared, so it will not overwrite the shared copy of the one that it replaced. */
        if (use->found && use->item.state == FC_CACHE_FRESH && use->item.value_len <= proxy->peers.body_max)
            cached_withdraw_shared(ex, use->key);
        return;
    }
    /* Another worker may have replaced the entry with one to which this request's position and tags do not apply. */
    if (item.stored != now || item.flags != CACHED_RESPONSE)
        return;
    fc_peer_entry entry = {
        .tags = s->tags, .tags_len = s->tags_len, .ttl_ns = item.fresh_until - now, .keep_ns = item.keep_until - now};
    report(ex, use->key, &item, entry);
    if (fc_cache_find(proxy->cache, key_slice(use->primary), now, &item) == FC_CACHE_FRESH &&
        item.flags == CACHED_VARIES)
        report(ex, use->primary, &item, entry);
}

/* --- incoming entries --------------------------------------------------------------------------------------------- */

/* Return whether the bytes at `at` are absent or exactly the value of a header. */
static bool is_header_value(const fc_http1_head *head, uint32_t at, uint32_t len)
{
    for (uint32_t i = 0; i < head->fields_len; i++)
        if (head->fields[i].value.off == at && head->fields[i].value.len == len)
            return true;
    return !at && !len;
}

/* Copy the cached_head of a response to `h`, and return whether the metadata is safe to serve from. */
static bool read_metadata(const fc_proxy *proxy, fc_slice meta, cached_head *h)
{
    fc_http1_field fields[CACHED_FIELDS_MAX];
    fc_http1_head head = {.fields = fields, .fields_max = CACHED_FIELDS_MAX};
    if (meta.n <= sizeof *h || meta.n > FC_BUF_LARGE)
        return false;
    for (size_t i = offsetof(cached_head, must_revalidate); i <= offsetof(cached_head, declared); i++)
        if ((unsigned char)meta.p[i] > 1)
            return false;
    memcpy(h, meta.p, sizeof *h);
    return h->text_len == meta.n - sizeof *h &&
           fc_http1_parse_response(meta.p + sizeof *h, h->text_len, 0, &proxy->settings.http.parse, FC_METHOD_GET,
                                   &head) == (int)h->text_len &&
           head.status == h->status && h->status >= 200 && h->status != 304 &&
           is_header_value(&head, h->etag_at, h->etag_len) && is_header_value(&head, h->modified_at, h->modified_len);
}

int fc_cache_peers_load(fc_proxy *proxy, const fc_peer_entry *entry, fc_cache_stamp *stamp)
{
    char meta[FC_BUF_LARGE];
    uint64_t now = fc_monotonic_ns();
    if (entry->age_ns > entry->ttl_ns || entry->ttl_ns > entry->keep_ns)
        return -1;
    fc_cache_new n = {.key = entry->key,
                      .meta = entry->meta,
                      .value = entry->body,
                      .flags = entry->kind,
                      .stamp = stamp,
                      .fresh_until = now + (entry->ttl_ns - entry->age_ns),
                      .keep_until = now + (entry->keep_ns - entry->age_ns)};
    if (entry->kind == CACHED_VARIES) {
        n.fresh_until = n.keep_until = FC_CACHE_NEVER;
    } else {
        cached_head h;
        if (entry->kind != CACHED_RESPONSE || !read_metadata(proxy, entry->meta, &h) ||
            (h.status == 204 && entry->body.n))
            return -1;
        /* Whole seconds go into the initial age, because the entry can be older than this machine's monotonic clock. */
        h.initial_age += (uint32_t)(entry->age_ns / FC_NS_PER_S);
        h.stored_ns = now - entry->age_ns % FC_NS_PER_S;
        h.generation = CACHED_GENERATION_UNKNOWN;
        n.meta.p = memcpy(meta, entry->meta.p, entry->meta.n);
        memcpy(meta, &h, sizeof h);
    }
    for (uint32_t i = 0; i < entry->tags_len; i++)
        if (fc_cache_stamp_tag(proxy->cache, stamp, tag_slice(&entry->tags[i])) != 0)
            return -1;
    fc_cache_item item;
    fc_cache_set(proxy->cache, &n, true, now);
    return fc_cache_find(proxy->cache, entry->key, now, &item) == FC_CACHE_FRESH;
}
