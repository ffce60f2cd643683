/* Operations under a shard's lock: block allocation, eviction, indexing and crash recovery. */
#include "internal.h"

static void set32(uint32_t *p, uint32_t v) { __atomic_store_n(p, v, __ATOMIC_RELEASE); }

void cache_hide(cache_meta *meta, uint64_t version)
{
    if (version & 1)
        __atomic_compare_exchange_n(&meta->version, &version, version + 1, false, __ATOMIC_ACQ_REL, __ATOMIC_RELAXED);
}

/* --- blocks ------------------------------------------------------------------------------------------------------- */

void cache_free_chain(fc_cache *c, cache_shard *s, uint32_t first, uint32_t last)
{
    set32(&cache_meta_of(c, s)[last].next, s->free);
    s->free = first;
}

bool cache_sweep_records(fc_cache *c, cache_shard *s)
{
    bool found = false;
    for (int i = 0; i < FC_CACHE_INSERTIONS; i++) {
        cache_record *r = &s->records[i];
        uint32_t owner = __atomic_load_n(&r->owner, __ATOMIC_ACQUIRE);
        if (owner == 0 || fc_pid_alive(owner))
            continue;
        cache_free_chain(c, s, r->first, r->last);
        cache_add32(&s->pending, -r->blocks);
        __atomic_store_n(&r->owner, 0, __ATOMIC_RELEASE);
        found = true;
    }
    return found;
}

static void link_newest(const fc_cache *c, cache_shard *s, uint32_t b)
{
    cache_entry *e = cache_entry_of(c, s, b);
    uint32_t tenant = cache_meta_of(c, s)[b].tenant;
    cache_queue *q = &s->queues[tenant];
    set32(&e->older, q->newest);
    set32(&e->newer, 0);
    if (q->newest != 0)
        set32(&cache_entry_of(c, s, q->newest)->newer, b);
    else
        q->oldest = b;
    q->newest = b;
    q->blocks += e->blocks;
    if (tenant > s->last_tenant)
        s->last_tenant = tenant;
    cache_add32(&s->entries, 1);
}

static void unlink_entry(const fc_cache *c, cache_shard *s, uint32_t b)
{
    const cache_entry *e = cache_entry_of(c, s, b);
    cache_queue *q = &s->queues[cache_meta_of(c, s)[b].tenant];
    if (e->older != 0)
        set32(&cache_entry_of(c, s, e->older)->newer, e->newer);
    else
        q->oldest = e->newer;
    if (e->newer != 0)
        set32(&cache_entry_of(c, s, e->newer)->older, e->older);
    else
        q->newest = e->older;
    q->blocks -= e->blocks;
    cache_add32(&s->entries, -1u);
}

/* Free an entry that is no longer in the index. It is hidden from readers before its blocks can be reused. */
static void retire(fc_cache *c, cache_shard *s, uint32_t b)
{
    cache_meta *meta = &cache_meta_of(c, s)[b];
    const cache_entry *e = cache_entry_of(c, s, b);
    cache_hide(meta, __atomic_load_n(&meta->version, __ATOMIC_RELAXED));
    unlink_entry(c, s, b);
    meta->role = CACHE_NONE;
    cache_add32(&s->used, -e->blocks);
    cache_free_chain(c, s, b, e->last);
}

void cache_remove(fc_cache *c, cache_shard *s, uint32_t b)
{
    uint64_t hash = cache_entry_of(c, s, b)->hash, word = cache_index_word(b, hash);
    for (int which = 0; which < 2; which++) {
        cache_word *bucket = cache_index_of(c, s) + (uint64_t)CACHE_WAYS * cache_bucket(c, hash, which);
        for (int i = 0; i < CACHE_WAYS; i++)
            if (bucket[i] == word)
                cache_word_put(&bucket[i], 0);
    }
    retire(c, s, b);
}

/* Return the tenant queue to evict from. Prefer a queue whose oldest entry has expired. Otherwise choose the tenant
 * that uses the most blocks. */
static cache_queue *choose_queue(const fc_cache *c, cache_shard *s, uint64_t now)
{
    /* largest[0] tracks the biggest eviction queue of a regular tenant, and largest[1] that of a guest (anonymous)
     * tenant. */
    cache_queue *largest[2] = {&s->queues[0], &s->queues[FC_CACHE_GUESTS]};
    uint32_t guest_blocks = 0;
    for (uint32_t tenant = 0; tenant <= s->last_tenant; tenant++) {
        cache_queue *q = &s->queues[tenant];
        if (q->oldest == 0)
            continue;
        if (cache_entry_of(c, s, q->oldest)->keep_until <= now)
            return q;
        bool is_guest = tenant >= FC_CACHE_GUESTS;
        guest_blocks += is_guest ? q->blocks : 0;
        if (q->blocks > largest[is_guest]->blocks)
            largest[is_guest] = q;
    }
    return largest[guest_blocks > largest[0]->blocks];
}

/* Evict one entry with the CLOCK algorithm: remove the oldest entry that has expired or was not read since it was last
 * passed over, and move those before it to the end of the queue. To bound the time under the lock, at most
 * FC_CACHE_SWEEP entries are passed over. Returns false if the shard is empty. */
static bool evict(fc_cache *c, cache_shard *s, uint64_t now)
{
    cache_meta *meta = cache_meta_of(c, s);
    cache_queue *q = choose_queue(c, s, now);
    for (int passed = 0;; passed++) {
        uint32_t b = q->oldest;
        if (b == 0)
            return false;
        const cache_entry *e = cache_entry_of(c, s, b);
        bool expired = cache_state(c, s, b, e, now) == FC_CACHE_MISS;
        if (expired || passed == FC_CACHE_SWEEP || !__atomic_load_n(&meta[b].visited, __ATOMIC_RELAXED)) {
            cache_add64(expired ? &s->removed : &s->evicted, 1);
            cache_remove(c, s, b);
            return true;
        }
        __atomic_store_n(&meta[b].visited, 0, __ATOMIC_RELAXED);
        unlink_entry(c, s, b);
        link_newest(c, s, b);
    }
}

uint32_t cache_alloc_chain(fc_cache *c, cache_shard *s, uint32_t n, uint64_t now, uint32_t *last)
{
    cache_meta *meta = cache_meta_of(c, s);
    while (c->blocks - s->used - s->pending < n)
        if (!evict(c, s, now) && !cache_sweep_records(c, s))
            return 0;
    uint32_t first = 0;
    for (uint32_t i = 0; i < n; i++) {
        uint32_t b = s->free;
        if (b != 0)
            s->free = meta[b].next;
        else
            b = ++s->top;
        set32(&meta[b].next, 0);
        if (first == 0)
            first = b;
        else
            set32(&meta[*last].next, b);
        *last = b;
    }
    return first;
}

/* --- index -------------------------------------------------------------------------------------------------------- */

uint32_t cache_lookup(const fc_cache *c, const cache_shard *s, uint64_t hash, fc_slice key)
{
    const cache_meta *meta = cache_meta_of(c, s);
    for (int which = 0; which < 2; which++) {
        const cache_word *bucket = cache_index_of(c, s) + (uint64_t)CACHE_WAYS * cache_bucket(c, hash, which);
        for (int i = 0; i < CACHE_WAYS; i++) {
            uint32_t b = (uint32_t)(bucket[i] >> 32);
            if (b == 0 || bucket[i] != cache_index_word(b, hash))
                continue;
            const cache_entry *e = cache_entry_of(c, s, b);
            if (e->hash == hash && e->key_len == key.n && (__atomic_load_n(&meta[b].version, __ATOMIC_RELAXED) & 1) &&
                cache_equal(c, s, (cache_cursor){b, cache_key_at(e->tags)}, key.p, (uint32_t)key.n))
                return b;
        }
    }
    return 0;
}

/* Return the hash index slot of an entry, even an invalidated one, with the same key as the entry that starts at block
 * `first`. Returns NULL if there is none. */
static cache_word *find_same_key(const fc_cache *c, const cache_shard *s, uint32_t first)
{
    const cache_entry *e = cache_entry_of(c, s, first);
    for (int which = 0; which < 2; which++) {
        cache_word *bucket = cache_index_of(c, s) + (uint64_t)CACHE_WAYS * cache_bucket(c, e->hash, which);
        for (int i = 0; i < CACHE_WAYS; i++) {
            uint32_t b = (uint32_t)(bucket[i] >> 32);
            if (b == 0 || bucket[i] != cache_index_word(b, e->hash))
                continue;
            const cache_entry *other = cache_entry_of(c, s, b);
            if (other->hash == e->hash && other->key_len == e->key_len &&
                cache_equal_chains(c, s, (cache_cursor){first, cache_key_at(e->tags)},
                                   (cache_cursor){b, cache_key_at(other->tags)}, e->key_len))
                return &bucket[i];
        }
    }
    return NULL;
}

/* Return a free index slot in the emptier of the key's two hash buckets. In the rare case that both are full, evict one
 * of their entries, preferably one without a recent hit. */
static cache_word *find_free_word(fc_cache *c, cache_shard *s, uint64_t hash)
{
    cache_word *best = NULL;
    int max_free = 0;
    uint32_t victim = 0;
    for (int which = 0; which < 2; which++) {
        cache_word *bucket = cache_index_of(c, s) + (uint64_t)CACHE_WAYS * cache_bucket(c, hash, which), *empty = NULL;
        int free_count = 0;
        for (int i = 0; i < CACHE_WAYS; i++) {
            uint32_t b = (uint32_t)(bucket[i] >> 32);
            if (b == 0) {
                free_count++;
                empty = &bucket[i];
            } else if (victim == 0 || !__atomic_load_n(&cache_meta_of(c, s)[b].visited, __ATOMIC_RELAXED)) {
                victim = b;
            }
        }
        if (free_count > max_free) {
            max_free = free_count;
            best = empty;
        }
    }
    if (best == NULL) {
        cache_add64(&s->evicted, 1);
        cache_remove(c, s, victim);
        return find_free_word(c, s, hash);
    }
    return best;
}

void cache_publish(fc_cache *c, cache_shard *s, uint32_t first)
{
    cache_meta *meta = cache_meta_of(c, s);
    const cache_entry *e = cache_entry_of(c, s, first);
    cache_word *word = find_same_key(c, s, first);
    uint32_t old = word ? (uint32_t)(*word >> 32) : 0;
    /* The new value inherits the visited flag, so that a hot key is not evicted after an update. */
    uint8_t visited = old != 0 ? __atomic_load_n(&meta[old].visited, __ATOMIC_RELAXED) : 0;
    if (word == NULL)
        word = find_free_word(c, s, e->hash);
    cache_add32(&s->used, e->blocks);
    link_newest(c, s, first);
    meta[first].role = CACHE_FIRST;
    __atomic_store_n(&meta[first].visited, visited, __ATOMIC_RELAXED);
    __atomic_fetch_add(&meta[first].version, 1, __ATOMIC_ACQ_REL);
    cache_word_put(word, cache_index_word(first, e->hash));
    if (old != 0)
        retire(c, s, old);
    cache_add64(&s->stored, 1);
}

/* --- rebuilding after a crash or clear --- */

/* Mark a chain of `n` blocks as in use and return its last block. If it is broken or overlaps another, mark nothing and
 * return 0. */
static uint32_t claim_chain(const fc_cache *c, cache_shard *s, uint32_t first, uint32_t n, cache_role role)
{
    cache_meta *meta = cache_meta_of(c, s);
    uint32_t b = first, last = 0, done = 0;
    for (; done < n && b != 0 && b <= s->top && meta[b].role == CACHE_NONE; done++) {
        meta[b].role = CACHE_BODY;
        last = b;
        b = meta[b].next;
    }
    if (done < n) {
        for (b = first; done > 0; done--, b = meta[b].next)
            meta[b].role = CACHE_NONE;
        return 0;
    }
    meta[first].role = (uint8_t)role;
    return last;
}

static bool claim_entry(const fc_cache *c, cache_shard *s, uint64_t word, uint32_t bucket)
{
    uint32_t b = (uint32_t)(word >> 32);
    if (b == 0 || b > s->top || !(__atomic_load_n(&cache_meta_of(c, s)[b].version, __ATOMIC_RELAXED) & 1))
        return false;
    cache_entry *e = cache_entry_of(c, s, b);
    uint64_t bytes = cache_value_at(e->tags, e->key_len, e->meta_len) + (uint64_t)e->value_len;
    if (word != cache_index_word(b, e->hash) || e->blocks != cache_blocks_for(c, bytes) || e->blocks > c->item_blocks ||
        (bucket != cache_bucket(c, e->hash, 0) && bucket != cache_bucket(c, e->hash, 1)))
        return false;
    uint32_t last = claim_chain(c, s, b, e->blocks, CACHE_FIRST);
    if (last == 0)
        return false;
    set32(&e->last, last);
    cache_add32(&s->used, e->blocks);
    return true;
}

/* Rebuild a shard's free list, eviction queues and counters from its hash index and its insertions in progress. If
 * `keep` is false, drop all entries. If the process dies during the rebuild, another one can safely run it again. */
static void rebuild(fc_cache *c, cache_shard *s, bool keep)
{
    cache_meta *meta = cache_meta_of(c, s);
    cache_word *index = cache_index_of(c, s);
    if (s->top > c->blocks)
        s->top = c->blocks;
    for (uint32_t b = 1; b <= s->top; b++)
        meta[b].role = CACHE_NONE;
    cache_add32(&s->used, -s->used);
    cache_add32(&s->pending, -s->pending);
    cache_add32(&s->entries, -s->entries);
    memset(s->queues, 0, sizeof s->queues);
    s->last_tenant = s->free = 0;
    for (uint32_t bucket = 0; bucket < c->buckets; bucket++)
        for (int i = 0; i < CACHE_WAYS; i++, index++)
            if (*index != 0 && !(keep && claim_entry(c, s, *index, bucket)))
                cache_word_put(index, 0);
    for (int i = 0; i < FC_CACHE_INSERTIONS; i++) {
        cache_record *r = &s->records[i];
        uint32_t owner = __atomic_load_n(&r->owner, __ATOMIC_ACQUIRE);
        if (owner == 0)
            continue;
        uint32_t last = fc_pid_alive(owner) ? claim_chain(c, s, r->first, r->blocks, CACHE_BODY) : 0;
        if (last != 0) {
            r->last = last;
            cache_add32(&s->pending, r->blocks);
        } else {
            __atomic_store_n(&r->owner, 0, __ATOMIC_RELEASE);
        }
    }
    /* Mark all discarded entries as unreadable before freeing any block. Freeing changes the links between blocks, and
     * a concurrent reader notices this only if the version of the entry's first block has changed. */
    for (uint32_t b = 1; b <= s->top; b++)
        if (meta[b].role == CACHE_NONE)
            cache_hide(&meta[b], __atomic_load_n(&meta[b].version, __ATOMIC_RELAXED));
    for (uint32_t b = s->top; b > 0; b--) {
        if (meta[b].role == CACHE_FIRST) {
            link_newest(c, s, b);
        } else if (meta[b].role == CACHE_BODY) {
            meta[b].role = CACHE_NONE;
        } else {
            cache_free_chain(c, s, b, b);
        }
    }
}

cache_shard *cache_acquire_shard(fc_cache *c, uint32_t shard_index)
{
    int taken = cache_lock(c, shard_index);
    if (taken < 0)
        return NULL;
    cache_shard *s = cache_shard_of(c, shard_index);
    uint64_t epoch = __atomic_load_n(&cache_head_of(c)->epoch, __ATOMIC_ACQUIRE);
    bool keep = s->epoch == epoch;
    if (taken == 1 || !keep) {
        rebuild(c, s, keep);
        cache_add64(&s->repairs, taken == 1);
        __atomic_store_n(&s->epoch, epoch, __ATOMIC_RELEASE);
    }
    return s;
}
