#include "internal.h"

#define MAGIC 0x3165686361636600ull /* The bytes "\0fcache1" in little-endian order. */
#define BLOCKS_MAX (1u << 30)
/* The hash index has one 8-slot bucket per this many data blocks, so it is at most 5/8 full. */
#define BUCKET_BLOCKS 5

static uint64_t align_to(uint64_t n, uint64_t to) { return (n + to - 1) & ~(to - 1); }

/* Compute the memory layout. Returns the section size in bytes, or 0 if an option is out of range. */
static uint64_t compute_layout(fc_cache *c, const fc_cache_options *o)
{
    if (o->shards < 1 || o->shards > FC_CACHE_SHARDS_MAX || o->block < 256 || o->block > 65536 ||
        (o->block & (o->block - 1)) != 0 || o->tag_slots < 1 || o->tag_slots > 1u << 20 || o->capacity < 1 ||
        o->item_max < 1 || o->item_max > UINT32_MAX / 2)
        return 0;
    uint64_t share = (o->capacity + o->shards - 1) / o->shards, blocks = (share + o->block - 1) / o->block;
    if (blocks < 2 || blocks > BLOCKS_MAX)
        return 0;
    *c = (fc_cache){.options = *o, .blocks = (uint32_t)blocks, .wait_ns = FC_CACHE_WAIT_NS};
    c->block_log2 = (uint32_t)__builtin_ctz(o->block);
    c->buckets = c->blocks / BUCKET_BLOCKS + 1;
    /* Size of the largest entry. The 14 allows for up to 7 bytes of padding after the key and 7 after the metadata. */
    uint64_t longest = sizeof(cache_entry) + 8 * CACHE_FREE_TAGS + 14 + o->item_max;
    if (cache_blocks_for(c, longest) > blocks / 2)
        return 0;
    c->item_blocks = (uint32_t)cache_blocks_for(c, longest);
    c->shards_at = align_to(sizeof(cache_head) + sizeof(cache_tag) * (uint64_t)o->tag_slots, FC_CACHE_ALIGN);
    c->index_at = sizeof(cache_shard);
    c->meta_at = c->index_at + sizeof(cache_word) * CACHE_WAYS * (uint64_t)c->buckets;
    c->data_at = align_to(c->meta_at + sizeof(cache_meta) * (blocks + 1), FC_CACHE_LINE);
    c->stride = align_to(c->data_at + (blocks << c->block_log2), FC_CACHE_ALIGN);
    return c->shards_at + c->stride * o->shards;
}

uint64_t fc_cache_size(const fc_cache_options *o)
{
    fc_cache c;
    return compute_layout(&c, o);
}

int fc_cache_open(fc_cache *c, void *base, uint64_t size, const fc_cache_options *o)
{
    cache_head *h = base;
    if (size < sizeof(cache_head))
        return FC_CACHE_ESIZE;
    if (__atomic_load_n(&h->magic, __ATOMIC_ACQUIRE) == 0) {
        uint64_t needed = o ? fc_cache_size(o) : 0;
        if (needed == 0 || needed > size)
            return FC_CACHE_ESIZE;
        if (fc_pidlock_acquire(&h->lock, FC_PIDLOCK_WAIT_NS) != 0)
            return FC_CACHE_EBUSY;
        if (__atomic_load_n(&h->magic, __ATOMIC_RELAXED) == 0) {
            h->version = FC_CACHE_VERSION;
            h->options = *o;
            __atomic_store_n(&h->magic, MAGIC, __ATOMIC_RELEASE);
        }
        fc_pidlock_release(&h->lock);
    }
    if (h->magic != MAGIC || h->version != FC_CACHE_VERSION)
        return FC_CACHE_EVERSION;
    uint64_t needed = fc_cache_size(&h->options);
    if (needed == 0 || needed > size)
        return FC_CACHE_ESIZE;
    compute_layout(c, &h->options);
    c->base = base;
    return 0;
}

void fc_cache_stamp_now(const fc_cache *c, fc_cache_stamp *stamp)
{
    stamp->epoch = __atomic_load_n(&cache_head_of(c)->epoch, __ATOMIC_ACQUIRE);
    stamp->generation = __atomic_load_n(&cache_head_of(c)->generation, __ATOMIC_ACQUIRE);
    stamp->len = 0;
}

static uint32_t slot_of(const fc_cache *c, fc_slice tag)
{
    /* Mix the hash once more, so that a tag and a cache key with the same text get unrelated table positions. */
    return cache_scale((uint32_t)(fc_hash_mix(fc_hash(&c->options.key, tag.p, tag.n)) >> 32), c->options.tag_slots);
}

int fc_cache_stamp_tag(const fc_cache *c, fc_cache_stamp *stamp, fc_slice tag)
{
    if (stamp->len == FC_CACHE_TAGS_MAX)
        return FC_CACHE_ETAGS;
    uint32_t slot = slot_of(c, tag);
    uint64_t now = __atomic_load_n(&cache_tags_of(c)[slot].now, __ATOMIC_ACQUIRE);
    /* If the tag was invalidated after `stamp` was created, the data to be cached may be outdated. Store the
     * invalidation counter from the stamp's creation, so that lookups treat the entry as invalidated. */
    if (now > stamp->generation)
        now = stamp->generation;
    stamp->tags[stamp->len++] = (uint64_t)slot << CACHE_TAG_BITS | (now & CACHE_TAG_MASK);
    return 0;
}

bool fc_cache_stamp_is_outdated(const fc_cache *c, const fc_cache_stamp *stamp)
{
    for (uint32_t i = 0; i < stamp->len; i++) {
        const cache_tag *tag = &cache_tags_of(c)[stamp->tags[i] >> CACHE_TAG_BITS];
        if (__atomic_load_n(&tag->now, __ATOMIC_ACQUIRE) > stamp->generation)
            return true;
    }
    return false;
}

static void atomic_max(uint64_t *word, uint64_t value)
{
    uint64_t old = __atomic_load_n(word, __ATOMIC_RELAXED);
    while (old < value && !__atomic_compare_exchange_n(word, &old, value, true, __ATOMIC_ACQ_REL, __ATOMIC_RELAXED)) {
    }
}

void fc_cache_invalidate(fc_cache *c, fc_slice tag, bool soft)
{
    cache_tag *t = &cache_tags_of(c)[slot_of(c, tag)];
    uint64_t *latest = &cache_head_of(c)->generation;
    /* Ensure that the cache-wide invalidation counter `latest` is at least this tag's counter. It can be lower after a
     * live upgrade from a fastcore version that had only per-tag counters. */
    atomic_max(latest, __atomic_load_n(&t->now, __ATOMIC_ACQUIRE));
    uint64_t generation = __atomic_add_fetch(latest, 1, __ATOMIC_ACQ_REL);
    atomic_max(&t->now, generation);
    if (!soft)
        atomic_max(&t->hard, generation);
}

void fc_cache_clear(fc_cache *c) { __atomic_fetch_add(&cache_head_of(c)->epoch, 1, __ATOMIC_ACQ_REL); }

/* Maximum attempts to read a shard's block counters without a writer changing them at the same time. */
#define SNAPSHOT_ATTEMPTS 64

/* Read how many of the shard's blocks belong to entries (*used) and to unfinished insertions (*pending). The read takes
 * no lock, and is retried if a writer was active. If all attempts fail, some blocks may be counted twice, so the sum is
 * capped at the shard's size. */
static void count_blocks(const fc_cache *c, const cache_shard *s, uint32_t *used, uint32_t *pending)
{
    for (int attempt = 0; attempt < SNAPSHOT_ATTEMPTS; attempt++) {
        uint64_t word = __atomic_load_n(&s->lock, __ATOMIC_ACQUIRE);
        *used = __atomic_load_n(&s->used, __ATOMIC_ACQUIRE);
        *pending = __atomic_load_n(&s->pending, __ATOMIC_ACQUIRE);
        if ((uint32_t)word == 0 && __atomic_load_n(&s->lock, __ATOMIC_RELAXED) == word)
            return;
    }
    if (*pending > c->blocks - *used)
        *pending = c->blocks - *used;
}

void fc_cache_stats_get(const fc_cache *c, fc_cache_stats *stats)
{
    const cache_head *h = cache_head_of(c);
    *stats = (fc_cache_stats){.capacity = ((uint64_t)c->blocks << c->block_log2) * c->options.shards};
    for (int i = 0; i < CACHE_STRIPES; i++) {
        stats->hits += __atomic_load_n(&h->counts[i].hits, __ATOMIC_RELAXED);
        stats->misses += __atomic_load_n(&h->counts[i].misses, __ATOMIC_RELAXED);
    }
    uint64_t epoch = __atomic_load_n(&h->epoch, __ATOMIC_ACQUIRE), used = 0, pending = 0;
    for (uint32_t i = 0; i < c->options.shards; i++) {
        const cache_shard *s = cache_shard_of(c, i);
        stats->stored += __atomic_load_n(&s->stored, __ATOMIC_RELAXED);
        stats->evicted += __atomic_load_n(&s->evicted, __ATOMIC_RELAXED);
        stats->removed += __atomic_load_n(&s->removed, __ATOMIC_RELAXED);
        stats->repairs += __atomic_load_n(&s->repairs, __ATOMIC_RELAXED);
        uint32_t in_entries, in_insertions;
        count_blocks(c, s, &in_entries, &in_insertions);
        pending += in_insertions;
        if (__atomic_load_n(&s->epoch, __ATOMIC_ACQUIRE) == epoch) {
            stats->entries += __atomic_load_n(&s->entries, __ATOMIC_RELAXED);
            used += in_entries;
        }
    }
    stats->bytes = used << c->block_log2;
    stats->pending = pending << c->block_log2;
}

const char *fc_cache_strerror(int64_t error)
{
    switch (error) {
    case FC_CACHE_ESIZE:
        return "cache options are out of range or the section is too small: shards must be 1 to 64, the block size a "
               "power of two from 256 to 65536, tag slots 1 to 2^20, and item_max at most half a shard";
    case FC_CACHE_EVERSION:
        return "the section does not hold a cache of a compatible version";
    case FC_CACHE_EBUSY:
        return "timed out waiting for another process to release the cache lock";
    case FC_CACHE_EBIG:
        return "entry is too large: key, metadata and value must fit in item_max, and the key must be at most 65535 "
               "bytes";
    case FC_CACHE_EFULL:
        return "too many insertions are in progress, or they have reserved all available space in the cache; retry "
               "later";
    case FC_CACHE_ETAGS:
        return "an entry must have at most 255 tags";
    case FC_CACHE_ELOST:
        return "the cache entry or insertion is no longer valid";
    default:
        return "unknown error";
    }
}
