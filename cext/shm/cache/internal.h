/* Memory layout and internal functions of the shared cache. See fc/shm/cache.h for the design. */
#pragma once

#include <string.h>

#include "fc/shm/cache.h"
#include "fc/shm/pidlock.h"
#include "fc/shm/region.h"

#define CACHE_WAYS 8          /* Slots per hash index bucket, which fill one cache line. */
#define CACHE_FREE_TAGS 16    /* Number of tags per entry that do not count towards the size limit, item_max. */
#define CACHE_STRIPES 64      /* Number of per-CPU hit and miss counters. */
#define CACHE_DEAD UINT32_MAX /* Owner value of an abandoned lock or insertion that needs cleanup. */

typedef struct cache_head {
    uint64_t magic; /* Written last, to mark the memory as initialized. */
    uint32_t version;
    fc_pidlock lock; /* Held during initialization. */
    fc_cache_options options;
    uint64_t generation; /* Cache-wide counter of tag invalidations. */
    char pad0[2 * FC_CACHE_LINE - 24 - sizeof(fc_cache_options)];
    uint64_t epoch;
    char pad1[FC_CACHE_LINE - 8];
    struct {
        uint64_t hits, misses;
        char pad[FC_CACHE_LINE - 16];
    } counts[CACHE_STRIPES];
} cache_head;

/* Records when the tags that hash to one slot were last invalidated. Both fields are values of the cache-wide
 * invalidation counter. `now` is updated by every invalidation. `hard` is updated only by those that remove entries,
 * and not by those that mark entries as stale. */
typedef struct cache_tag {
    uint64_t now, hard;
} cache_tag;

/* For each of its tags, an entry stores the tag's slot index and this many bits of the invalidation counter. At a
 * million invalidations per second, 44 bits take more than five months to wrap around. */
#define CACHE_TAG_BITS 44
#define CACHE_TAG_MASK ((1ull << CACHE_TAG_BITS) - 1)

typedef struct cache_record { /* An insertion in progress. */
    uint32_t owner;           /* The inserting PID, or 0 if the record is free. */
    uint32_t first, last, blocks;
    uint64_t ticket;
} cache_record;

typedef struct cache_queue { /* The entries of one tenant, in the order of eviction. */
    uint32_t oldest, newest; /* Block numbers, or 0 for none. */
    uint32_t blocks;
} cache_queue;

typedef struct cache_shard {
    uint64_t lock; /* Acquisition count << 32 | owner's thread ID. The ID is 0 when unlocked. */
    char pad0[FC_CACHE_LINE - 8];
    /* How many times the cache had been cleared when this shard was last rebuilt. If the cache-wide count is higher,
     * all of the shard's entries are invalid. */
    uint64_t epoch;
    char pad1[FC_CACHE_LINE - 8];
    /* Changing the fields below requires the shard's lock. The counters may be read without it for statistics. */
    uint32_t free;          /* Head of the free block list. */
    uint32_t top;           /* Highest block number ever allocated. */
    uint32_t used, pending; /* Blocks held by entries and by insertions in progress. */
    uint32_t entries;
    uint32_t last_tenant; /* The eviction queues of all tenants with a higher ID are empty. */
    uint32_t unused[2];
    uint64_t stored, evicted, removed, repairs;
    cache_record records[FC_CACHE_INSERTIONS];
    cache_queue queues[FC_CACHE_TENANTS];
    char pad2[FC_CACHE_LINE];
} cache_shard;

typedef enum cache_role { CACHE_NONE, CACHE_FIRST, CACHE_BODY } cache_role;

typedef struct cache_meta {
    uint64_t version; /* Odd if this is the first block of a readable entry. */
    uint32_t next;
    uint8_t visited;
    uint8_t role;    /* CACHE_FIRST for an entry's first block. CACHE_BODY is used only during a rebuild. */
    uint16_t tenant; /* Tenant of the entry that starts in this block. */
} cache_meta;

/* The header of a cache entry. It is followed by the tags, key and metadata, each padded to a multiple of 8 bytes, and
 * then the value. Readers copy the header's first 64 bytes without a lock. All writes must be atomic release stores,
 * because a reader may still be reading the entry that used this block before. */
typedef struct cache_entry {
    uint64_t hash;
    uint64_t fresh_until, keep_until;
    uint64_t stored;
    /* Time until which one caller has the exclusive right to refresh this entry (see fc_cache_claim). */
    uint64_t claimed;
    uint32_t value_len, flags;
    uint32_t meta_len;
    uint16_t key_len;
    uint8_t tags;
    uint8_t pending; /* Set if the entry is a placeholder from fc_cache_claim, which has no value yet. */
    uint32_t last, blocks;
    uint32_t older, newer; /* Eviction queue links. */
} cache_entry;

#define CACHE_ENTRY_READ 64

_Static_assert(sizeof(cache_entry) == 72 && offsetof(cache_entry, older) == CACHE_ENTRY_READ,
               "cache_entry must match the documented layout");
_Static_assert(FC_CACHE_TAGS_MAX <= UINT8_MAX, "the tag count must fit in one byte");
_Static_assert(sizeof(cache_meta) == 16 && sizeof(cache_shard) % FC_CACHE_LINE == 0,
               "cache_meta and cache_shard must match the documented layout");
_Static_assert(offsetof(cache_head, epoch) == 2 * FC_CACHE_LINE, "the epoch must have its own cache line");

/* A word of block memory that may alias any struct. */
typedef uint64_t __attribute__((may_alias)) cache_word;

static inline uint64_t cache_word_get(const cache_word *p) { return __atomic_load_n(p, __ATOMIC_ACQUIRE); }

static inline void cache_word_put(cache_word *p, uint64_t v) { __atomic_store_n(p, v, __ATOMIC_RELEASE); }

static inline cache_head *cache_head_of(const fc_cache *c) { return (cache_head *)(void *)c->base; }

static inline cache_tag *cache_tags_of(const fc_cache *c)
{
    return (cache_tag *)(void *)(c->base + sizeof(cache_head));
}

static inline cache_shard *cache_shard_of(const fc_cache *c, uint32_t s)
{
    return (cache_shard *)(void *)(c->base + c->shards_at + c->stride * s);
}

static inline cache_word *cache_index_of(const fc_cache *c, const cache_shard *s)
{
    return (cache_word *)((char *)(uintptr_t)s + c->index_at);
}

/* Return the shard's per-block metadata array. Block numbers start at 1, so element 0 is unused. */
static inline cache_meta *cache_meta_of(const fc_cache *c, const cache_shard *s)
{
    return (cache_meta *)(void *)((char *)(uintptr_t)s + c->meta_at);
}

static inline char *cache_block(const fc_cache *c, const cache_shard *s, uint32_t b)
{
    return (char *)(uintptr_t)s + c->data_at + ((uint64_t)(b - 1) << c->block_log2);
}

static inline cache_entry *cache_entry_of(const fc_cache *c, const cache_shard *s, uint32_t b)
{
    return (cache_entry *)(void *)cache_block(c, s, b);
}

static inline uint32_t cache_pad8(uint32_t n) { return (n + 7) & ~7u; }

/* Byte offsets of the key, metadata and value within an entry. */
static inline uint32_t cache_key_at(uint32_t tags) { return (uint32_t)sizeof(cache_entry) + 8 * tags; }

static inline uint32_t cache_meta_at(uint32_t tags, uint32_t key_len)
{
    return cache_key_at(tags) + cache_pad8(key_len);
}

static inline uint32_t cache_value_at(uint32_t tags, uint32_t key_len, uint32_t meta_len)
{
    return cache_meta_at(tags, key_len) + cache_pad8(meta_len);
}

static inline uint64_t cache_blocks_for(const fc_cache *c, uint64_t bytes)
{
    return (bytes + c->options.block - 1) >> c->block_log2;
}

/* Map a 32-bit hash value to the range [0, n), using a multiplication instead of the slower modulo. */
static inline uint32_t cache_scale(uint32_t bits, uint32_t n) { return (uint32_t)((uint64_t)bits * n >> 32); }

static inline uint32_t cache_shard_no(const fc_cache *c, uint64_t hash)
{
    return cache_scale((uint32_t)(hash >> 32), c->options.shards);
}

static inline uint32_t cache_bucket(const fc_cache *c, uint64_t hash, int which)
{
    return cache_scale((uint32_t)(which == 0 ? hash : fc_hash_mix(hash)), c->buckets);
}

static inline uint64_t cache_index_word(uint32_t block, uint64_t hash)
{
    return (uint64_t)block << 32 | ((uint32_t)(hash >> 29) ^ (uint32_t)hash);
}

/* A position in a chain of blocks. */
typedef struct cache_cursor {
    uint32_t block, at;
} cache_cursor;

/* Follow the chain until the cursor's offset lies within its block. Returns false on an invalid link, which a
 * concurrent write can cause. */
static inline bool cache_seek(const fc_cache *c, const cache_shard *s, cache_cursor *at)
{
    const cache_meta *meta = cache_meta_of(c, s);
    while (at->at >= c->options.block) {
        at->block = __atomic_load_n(&meta[at->block].next, __ATOMIC_ACQUIRE);
        at->at -= c->options.block;
        if (at->block == 0 || at->block > c->blocks)
            return false;
    }
    return true;
}

/* Add to a counter under the shard lock. The store is atomic because statistics read it without the lock. */
static inline void cache_add32(uint32_t *p, uint32_t n) { __atomic_store_n(p, *p + n, __ATOMIC_RELAXED); }

static inline void cache_add64(uint64_t *p, uint64_t n) { __atomic_store_n(p, *p + n, __ATOMIC_RELAXED); }

/* Copy `n` bytes out of or into a block chain. Returns false if the chain ends early. */
bool cache_copy_out(const fc_cache *c, const cache_shard *s, cache_cursor *from, void *out, uint32_t n);
bool cache_copy_in(const fc_cache *c, cache_shard *s, cache_cursor *to, const void *p, uint32_t n);
/* Return whether the chain's next `n` bytes equal p[0..n). The cursor must be 8-byte aligned. */
bool cache_equal(const fc_cache *c, const cache_shard *s, cache_cursor from, const char *p, uint32_t n);
/* Return whether two chains in the shard have the same next `n` bytes. */
bool cache_equal_chains(const fc_cache *c, const cache_shard *s, cache_cursor a, cache_cursor b, uint32_t n);

/* Hide the key's entry from readers without taking the lock. */
void cache_hide_key(fc_cache *c, fc_slice key);
/* Return an entry's state, based on its version, expiry times and tags. */
fc_cache_state cache_state(const fc_cache *c, const cache_shard *s, uint32_t block, const cache_entry *e, uint64_t now);

/* Lock a shard. Returns 0, 1 if the previous owner died holding the lock, or FC_CACHE_EBUSY. */
int cache_lock(fc_cache *c, uint32_t s);
void cache_unlock(const fc_cache *c, uint32_t s);
/* If the dead thread `tid` holds the lock of shard `s`, mark the lock as abandoned and return true. Otherwise return
 * false. */
bool cache_lock_release_dead(fc_cache *c, uint32_t s, uint32_t tid);

/* --- shard.c: operations under the shard lock --- */
/* Lock and return shard `s`, or return NULL on timeout. The shard is rebuilt first if the lock's previous owner died or
 * the cache was cleared. */
cache_shard *cache_acquire_shard(fc_cache *c, uint32_t s);
/* Allocate a chain of `n` blocks, evicting as needed. Returns the first block and sets `*last`, or returns 0 if
 * insertions in progress hold too many blocks. */
uint32_t cache_alloc_chain(fc_cache *c, cache_shard *s, uint32_t n, uint64_t now, uint32_t *last);
void cache_free_chain(fc_cache *c, cache_shard *s, uint32_t first, uint32_t last);
/* Publish the fully written entry at block `first`, replacing any entry with the same key. */
void cache_publish(fc_cache *c, cache_shard *s, uint32_t first);
/* Return the first block of the key's entry, or 0. */
uint32_t cache_lookup(const fc_cache *c, const cache_shard *s, uint64_t hash, fc_slice key);
void cache_remove(fc_cache *c, cache_shard *s, uint32_t first);
/* Free the unfinished insertions of dead processes. Returns whether there were any. */
bool cache_sweep_records(fc_cache *c, cache_shard *s);
/* Make an entry invisible to readers by advancing its version from odd (readable) to even. Concurrent calls advance it
 * only once. */
void cache_hide(cache_meta *meta, uint64_t version);
