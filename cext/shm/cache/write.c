/* Cache updates: set, delete, touch, claim and expire. Streaming insertion is in put.c. */
#include "internal.h"
#include "put.h"

#define EXPIRE_BATCH 1024 /* Blocks scanned per lock acquisition. */

int cache_check(const fc_cache *c, const fc_cache_new *n)
{
    uint64_t limit = c->options.item_max;
    if (n->key.n > FC_CACHE_KEY_MAX || n->key.n > limit || n->meta.n > limit - n->key.n ||
        n->value.n > limit - n->key.n - n->meta.n)
        return FC_CACHE_EBIG;
    uint32_t tags = n->stamp != NULL ? n->stamp->len : 0;
    if (tags > FC_CACHE_TAGS_MAX)
        return FC_CACHE_ETAGS;
    uint64_t left = limit - n->key.n - n->meta.n - n->value.n;
    return tags > CACHE_FREE_TAGS && 8 * (tags - CACHE_FREE_TAGS) > left ? FC_CACHE_EBIG : 0;
}

cache_cursor cache_write_head(const fc_cache *c, cache_shard *s, uint32_t first, const cache_entry *head,
                              const fc_cache_new *n)
{
    cache_cursor to = {first, 0};
    cache_meta_of(c, s)[first].tenant = n->tenant % FC_CACHE_TENANTS;
    cache_copy_in(c, s, &to, head, sizeof *head);
    if (n->stamp != NULL)
        cache_copy_in(c, s, &to, n->stamp->tags, 8 * n->stamp->len);
    cache_copy_in(c, s, &to, n->key.p, (uint32_t)n->key.n);
    to.at = cache_pad8(to.at);
    cache_copy_in(c, s, &to, n->meta.p, (uint32_t)n->meta.n);
    to.at = cache_pad8(to.at);
    return to;
}

cache_entry cache_head_for(const fc_cache_new *n, uint64_t hash, uint64_t now)
{
    return (cache_entry){.hash = hash,
                         .fresh_until = n->fresh_until,
                         .keep_until = n->keep_until > n->fresh_until ? n->keep_until : n->fresh_until,
                         .stored = now,
                         .flags = n->flags,
                         .meta_len = (uint32_t)n->meta.n,
                         .key_len = (uint16_t)n->key.n,
                         .tags = n->stamp ? (uint8_t)n->stamp->len : 0};
}

bool cache_fresh(const fc_cache *c, const cache_shard *s, uint64_t hash, fc_slice key, uint64_t now)
{
    uint32_t b = cache_lookup(c, s, hash, key);
    return b != 0 && cache_state(c, s, b, cache_entry_of(c, s, b), now) == FC_CACHE_FRESH;
}

/* Allocate, write and publish an entry while holding the lock. Returns false if there is no space. */
static bool insert(fc_cache *c, cache_shard *s, cache_entry *head, const fc_cache_new *n, uint64_t now)
{
    uint64_t bytes = (uint64_t)cache_value_at(head->tags, head->key_len, head->meta_len) + n->value.n;
    head->value_len = (uint32_t)n->value.n;
    head->blocks = (uint32_t)cache_blocks_for(c, bytes);
    uint32_t first = cache_alloc_chain(c, s, head->blocks, now, &head->last);
    if (first == 0)
        return false;
    cache_cursor to = cache_write_head(c, s, first, head, n);
    cache_copy_in(c, s, &to, n->value.p, (uint32_t)n->value.n);
    cache_publish(c, s, first);
    return true;
}

static int set_large(fc_cache *c, const fc_cache_new *n, bool absent_only, uint64_t now)
{
    fc_cache_put put;
    int error = cache_put_begin(c, &put, n, absent_only, now);
    if (error)
        return error < 0 ? error : 0;
    error = fc_cache_put_write(c, &put, n->value.p, n->value.n, now);
    if (error) {
        fc_cache_put_abort(c, &put);
        return error;
    }
    return cache_put_commit(c, &put, absent_only, now);
}

int fc_cache_set(fc_cache *c, const fc_cache_new *n, bool absent_only, uint64_t now)
{
    int result = cache_check(c, n);
    if (result)
        return result;
    if (n->value.n > FC_CACHE_COPY_MAX) {
        result = set_large(c, n, absent_only, now);
    } else {
        uint64_t hash = fc_hash(&c->options.key, n->key.p, n->key.n);
        uint32_t shard_index = cache_shard_no(c, hash);
        cache_shard *s = cache_acquire_shard(c, shard_index);
        if (s == NULL) {
            result = FC_CACHE_EBUSY;
        } else {
            bool outdated = n->stamp != NULL && n->stamp->epoch != s->epoch;
            cache_entry head = cache_head_for(n, hash, now);
            if (!outdated && !(absent_only && cache_fresh(c, s, hash, n->key, now)))
                result = insert(c, s, &head, n, now) ? 1 : FC_CACHE_EFULL;
            cache_unlock(c, shard_index);
        }
    }
    if (result < 0 && !absent_only)
        cache_hide_key(c, n->key);
    return result;
}

int fc_cache_delete(fc_cache *c, fc_slice key, uint64_t now)
{
    uint64_t hash = fc_hash(&c->options.key, key.p, key.n);
    uint32_t shard_index = cache_shard_no(c, hash);
    cache_shard *s = cache_acquire_shard(c, shard_index);
    if (s == NULL) {
        cache_hide_key(c, key);
        return FC_CACHE_EBUSY;
    }
    uint32_t b = cache_lookup(c, s, hash, key);
    int found = 0;
    if (b != 0) {
        fc_cache_state state = cache_state(c, s, b, cache_entry_of(c, s, b), now);
        found = state == FC_CACHE_FRESH || state == FC_CACHE_STALE;
        cache_remove(c, s, b);
    }
    cache_unlock(c, shard_index);
    return found;
}

int fc_cache_touch(fc_cache *c, fc_slice key, uint64_t fresh_until, uint64_t keep_until, const fc_cache_stamp *stamp,
                   uint64_t now)
{
    uint64_t hash = fc_hash(&c->options.key, key.p, key.n);
    uint32_t shard_index = cache_shard_no(c, hash);
    cache_shard *s = cache_acquire_shard(c, shard_index);
    if (s == NULL)
        return FC_CACHE_EBUSY;
    uint32_t b = cache_lookup(c, s, hash, key);
    cache_entry *e = b != 0 ? cache_entry_of(c, s, b) : NULL;
    fc_cache_state state = e ? cache_state(c, s, b, e, now) : FC_CACHE_MISS;
    int found = state == FC_CACHE_FRESH || state == FC_CACHE_STALE;
    if (found) {
        /* Update the tags and expiry times in place. A concurrent reader may see only part of the update, which is
         * harmless because the cached value does not change. */
        if (stamp != NULL && stamp->len == e->tags) {
            cache_cursor to = {b, sizeof(cache_entry)};
            cache_copy_in(c, s, &to, stamp->tags, 8 * stamp->len);
        }
        cache_word_put(&e->keep_until, keep_until > fresh_until ? keep_until : fresh_until);
        cache_word_put(&e->fresh_until, fresh_until);
        cache_word_put(&e->claimed, 0);
    }
    cache_unlock(c, shard_index);
    return found;
}

int fc_cache_claim(fc_cache *c, fc_slice key, uint64_t until, uint64_t now)
{
    fc_cache_new n = {.key = key, .keep_until = until};
    int result = cache_check(c, &n);
    if (result)
        return result;
    uint64_t hash = fc_hash(&c->options.key, key.p, key.n);
    uint32_t shard_index = cache_shard_no(c, hash);
    cache_shard *s = cache_acquire_shard(c, shard_index);
    if (s == NULL)
        return FC_CACHE_EBUSY;
    uint32_t b = cache_lookup(c, s, hash, key);
    cache_entry *e = b != 0 ? cache_entry_of(c, s, b) : NULL;
    fc_cache_state state = e ? cache_state(c, s, b, e, now) : FC_CACHE_MISS;
    if (state == FC_CACHE_MISS) {
        cache_entry head = cache_head_for(&n, hash, now);
        head.pending = 1;
        result = insert(c, s, &head, &n, now) ? 1 : FC_CACHE_EFULL;
    } else if (state == FC_CACHE_STALE && now >= e->claimed) {
        cache_word_put(&e->claimed, until);
        result = 1;
    }
    cache_unlock(c, shard_index);
    return result;
}

int fc_cache_update_claim(fc_cache *c, fc_slice key, uint64_t from, uint64_t until)
{
    uint64_t hash = fc_hash(&c->options.key, key.p, key.n);
    uint32_t shard_index = cache_shard_no(c, hash);
    cache_shard *s = cache_acquire_shard(c, shard_index);
    if (s == NULL)
        return FC_CACHE_EBUSY;
    uint32_t b = cache_lookup(c, s, hash, key);
    cache_entry *e = b != 0 ? cache_entry_of(c, s, b) : NULL;
    int held = e && (e->pending ? e->keep_until : e->claimed) == from;
    if (held && e->pending && until == 0)
        cache_remove(c, s, b);
    else if (held)
        cache_word_put(e->pending ? &e->keep_until : &e->claimed, until);
    cache_unlock(c, shard_index);
    return held;
}

uint64_t fc_cache_expire(fc_cache *c, uint64_t now)
{
    uint64_t freed = 0;
    for (uint32_t shard_index = 0; shard_index < c->options.shards; shard_index++) {
        for (uint32_t b = 1, end = 0; b == 1 || b <= end;) {
            cache_shard *s = cache_acquire_shard(c, shard_index);
            if (s == NULL)
                break;
            if (b == 1)
                cache_sweep_records(c, s);
            end = s->top;
            for (uint32_t n = 0; n < EXPIRE_BATCH && b <= end; n++, b++) {
                if (cache_meta_of(c, s)[b].role != CACHE_FIRST ||
                    cache_state(c, s, b, cache_entry_of(c, s, b), now) != FC_CACHE_MISS)
                    continue;
                cache_remove(c, s, b);
                cache_add64(&s->removed, 1);
                freed++;
            }
            cache_unlock(c, shard_index);
            if (end == 0)
                break;
        }
    }
    return freed;
}

void fc_cache_release(fc_cache *c, uint32_t pid)
{
    for (uint32_t shard_index = 0; pid != 0 && shard_index < c->options.shards; shard_index++) {
        cache_shard *s = cache_shard_of(c, shard_index);
        bool needs_cleanup = cache_lock_release_dead(c, shard_index, pid);
        for (int i = 0; i < FC_CACHE_INSERTIONS; i++) {
            uint32_t owner = pid;
            needs_cleanup |= __atomic_compare_exchange_n(&s->records[i].owner, &owner, CACHE_DEAD, false,
                                                         __ATOMIC_RELAXED, __ATOMIC_RELAXED);
        }
        if (needs_cleanup && (s = cache_acquire_shard(c, shard_index)) != NULL) {
            cache_sweep_records(c, s);
            cache_unlock(c, shard_index);
        }
    }
}
