/* Byte-string cache shared by all worker processes.
 *
 * The cache occupies one section of a region (fc/shm/region.h) and is sharded by key hash. An entry is a chain of
 * fixed-size blocks, which avoids external fragmentation. Eviction uses CLOCK, in which a hit only sets a visited byte.
 * LRU would need a lock on every hit. SIEVE resists scans better, but when the popular keys change, its hand stays
 * among the new entries and evicts them, while the unused old ones remain.
 *
 * Every entry belongs to a tenant, and every tenant has its own eviction queue in each shard. A full shard frees an
 * expired entry from the front of any queue, or else evicts from the tenant that occupies the most blocks. One tenant
 * can therefore use all free memory, but cannot displace a smaller tenant. The tenants from FC_CACHE_GUESTS upwards are
 * for writers that can obtain new identities at will: they compete as one against the others, and then among
 * themselves.
 *
 *     header   magic, version, options, latest tag generation, epoch (incremented by clear), per-CPU hits and misses
 *     tags     two 64-bit generations per slot
 *     shards   lock, epoch, eviction queues, counters, insertions in progress; index (8 words per bucket);
 *              per-block version, next link and visited byte; the blocks, numbered from 1
 *
 * The overhead is 29 bytes per block. An entry takes 72 bytes, 8 per tag, its key and metadata (each padded to 8) and
 * its value, rounded up to whole blocks.
 *
 * Any number of threads and processes may use a handle concurrently. Writers take a per-shard lock that stores their
 * thread ID. Readers never lock or wait, and write only the visited byte and the counters.
 *
 * Invariants
 *   1. An index word refers to a complete entry (odd version) or a hidden one (even version, see 6). Entries share no
 *      blocks. The word is stored after the entry, so replacing a value is atomic.
 *   2. A block's 64-bit version only increases, and becomes even before any block of its entry is reused. A reader that
 *      sees the same version before and after copying has consistent data (a seqlock per entry).
 *   3. Free lists, eviction queues and counters are rebuilt from the index when the lock is taken from a dead owner.
 *      A writer may therefore crash at any instruction; its unpublished blocks are freed.
 *   4. A rebuild resets the eviction order to block order.
 *   5. An insertion in progress records its PID, so its blocks can be freed if the process dies. A shard allows
 *      FC_CACHE_INSERTIONS of them, using at most half of its blocks.
 *   6. A writer waits at most wait_ns for a lock, and waits again only after the owner changes. On timeout it hides the
 *      key's entry with a compare-and-swap and returns FC_CACHE_EBUSY, so the outdated value cannot be read.
 *   7. Values above FC_CACHE_COPY_MAX are copied without the lock. An eviction skips at most FC_CACHE_SWEEP entries.
 *   8. All processes share a PID namespace. If a dead lock owner's ID is reused, writes to the shard fail until
 *      fc_cache_release is called or the new process exits.
 *
 * Callers pass all times in nanoseconds of a common clock (fc_monotonic_ns). */
#pragma once

#include "fc/base/base.h"
#include "fc/base/hash.h"

#define FC_CACHE_VERSION 2
#define FC_CACHE_ALIGN 4096 /* Required alignment of the cache's memory, in bytes. */
#define FC_CACHE_SHARDS_MAX 64
/* Maximum tags per entry. The first 16 do not count towards the entry size limit (item_max); each further tag counts as
 * 8 bytes. */
#define FC_CACHE_TAGS_MAX 255
#define FC_CACHE_KEY_MAX 65535
#define FC_CACHE_INSERTIONS 16 /* Maximum concurrent streaming or large insertions per shard. */
/* Values up to this many bytes are copied with the shard locked (about 3 us). Larger ones are copied unlocked. */
#define FC_CACHE_COPY_MAX 16384
/* Maximum entries to skip while searching for one to evict, which bounds the search to about 10 us. */
#define FC_CACHE_SWEEP 256
#define FC_CACHE_TENANTS 1024u
/* Tenant IDs from this value up are for guests, such as anonymous clients. All guests together count as one tenant when
 * memory is divided fairly. */
#define FC_CACHE_GUESTS 512u
#define FC_CACHE_NEVER UINT64_MAX
/* Default lock timeout (10 ms, about three scheduler time slices), long enough for a preempted lock owner to resume. */
#define FC_CACHE_WAIT_NS 10000000ull

enum {
    FC_CACHE_ESIZE = -1,    /* An option is out of range, or the memory is too small. */
    FC_CACHE_EVERSION = -2, /* The memory has an incompatible layout version. */
    FC_CACHE_EBUSY = -3,    /* The lock was not released within wait_ns. */
    FC_CACHE_EBIG = -4,     /* The entry exceeds item_max, or the key exceeds FC_CACHE_KEY_MAX. */
    /* The shard has too many unfinished insertions, or they have reserved too much of its memory. */
    FC_CACHE_EFULL = -5,
    FC_CACHE_ETAGS = -6, /* The entry has more than FC_CACHE_TAGS_MAX tags. */
    /* The streaming insertion is not active in this process, or the cache was cleared after the entry's fc_cache_stamp
     * was created. */
    FC_CACHE_ELOST = -7,
};

typedef struct fc_cache_options {
    uint64_t capacity;  /* Total bytes of block storage, rounded up to whole blocks per shard. */
    uint64_t item_max;  /* Maximum bytes of key, metadata and value combined. Must fit in half a shard. */
    uint32_t shards;    /* Number of shards, 1 to FC_CACHE_SHARDS_MAX. Each allows one writer at a time. */
    uint32_t block;     /* Block size in bytes: a power of two from 256 to 65536. */
    uint32_t tag_slots; /* Number of slots in the hash table that records which tags were invalidated: 1 to 2^20. */
    fc_hash_key key;    /* Hash key. It must be random, because cache keys and tags are untrusted. */
} fc_cache_options;

/* Process-local handle to a cache. It remains valid after fork. */
typedef struct fc_cache {
    char *base;
    fc_cache_options options;
    uint32_t blocks, buckets; /* Number of blocks and of index buckets in each shard. */
    uint32_t item_blocks;     /* Maximum number of blocks per entry. */
    uint32_t block_log2;
    uint64_t shards_at, stride;          /* Offset of the first shard, and bytes per shard. */
    uint64_t index_at, meta_at, data_at; /* Offsets within a shard. */
    uint64_t wait_ns;                    /* Lock timeout. The caller may change it. */
    bool is_fifo; /* Lookups through this handle do not delay an eviction. The caller may change it. */
    /* For each shard, the value that its lock had when a wait for it last timed out. If the lock still has that value,
     * the same owner is still stuck, so writers fail immediately instead of waiting again. */
    uint64_t stuck[FC_CACHE_SHARDS_MAX];
} fc_cache;

/* Return the bytes of shared memory that a cache with these options needs, or 0 if an option is out of range. */
uint64_t fc_cache_size(const fc_cache_options *o);
/* Initialize a cache in zeroed memory, or attach to an existing one and use its options. `o` may be NULL when
 * attaching. `base` must be aligned to FC_CACHE_ALIGN. Returns 0 or a negative error code. */
int fc_cache_open(fc_cache *c, void *base, uint64_t size, const fc_cache_options *o);
const char *fc_cache_strerror(int64_t error);

/* --- tags --------------------------------------------------------------------------------------------------------- */

/* A snapshot of the cache's invalidation counters, together with an entry's tags. Create it with fc_cache_stamp_now
 * before reading the data to be cached. Every later invalidation then applies to the entry, even for tags that are
 * added to the stamp afterwards. If two tags hash to the same slot, invalidating either invalidates both. */
typedef struct fc_cache_stamp {
    uint64_t epoch;
    uint64_t generation; /* Value of the cache's tag invalidation counter when the stamp was created. */
    uint32_t len;
    uint64_t tags[FC_CACHE_TAGS_MAX];
} fc_cache_stamp;

/* Initialize a stamp without tags. It records the current invalidation counters, so that any later clear or tag
 * invalidation applies to an entry that is stored with it. */
void fc_cache_stamp_now(const fc_cache *c, fc_cache_stamp *stamp);
/* Add an invalidation tag to the stamp, so that invalidating the tag affects entries stored with this stamp. Returns 0,
 * or FC_CACHE_ETAGS if there are too many tags. */
int fc_cache_stamp_tag(const fc_cache *c, fc_cache_stamp *stamp, fc_slice tag);
/* Return whether one of the stamp's tags has been invalidated, even softly, since its `generation`. */
bool fc_cache_stamp_is_outdated(const fc_cache *c, const fc_cache_stamp *stamp);
/* Invalidate all entries with this tag. This includes entries stored later with an fc_cache_stamp that was created
 * before this call. With `soft`, the entries become stale but stay readable. Takes no lock. */
void fc_cache_invalidate(fc_cache *c, fc_slice tag, bool soft);
/* Invalidate all entries without locking. The next writer of each shard frees their blocks. */
void fc_cache_clear(fc_cache *c);

/* --- reading ------------------------------------------------------------------------------------------------------ */

typedef enum fc_cache_state {
    FC_CACHE_MISS,
    FC_CACHE_FRESH,
    FC_CACHE_STALE,   /* Past fresh_until or soft-invalidated, but before keep_until. */
    FC_CACHE_PENDING, /* No value yet. A caller of fc_cache_claim has until keep_until to store one. */
} fc_cache_state;

typedef struct fc_cache_item {
    fc_cache_state state;
    uint32_t flags; /* Caller-defined flags. */
    uint32_t meta_len, value_len;
    uint64_t fresh_until, keep_until, stored;
    /* The entry's location, for internal use. */
    uint32_t shard, block, meta_at, value_at, cursor_block, cursor;
    uint64_t version;
} fc_cache_item;

/* Look up the key, and mark its entry as recently used for the eviction policy. After FC_CACHE_MISS, only item->state
 * is valid. */
fc_cache_state fc_cache_find(const fc_cache *c, fc_slice key, uint64_t now, fc_cache_item *item);
/* Copy `n` bytes at offset `at` of the value to `out`. The range must lie within the value; sequential reads are
 * fastest. Returns false if the entry was replaced or evicted, in which case `out` is undefined. This can happen
 * between two reads. */
bool fc_cache_read(const fc_cache *c, fc_cache_item *item, uint32_t at, void *out, uint32_t n);
/* Copy the item->meta_len bytes of metadata to `out`. Returns false if the entry was replaced or evicted. */
bool fc_cache_read_meta(const fc_cache *c, fc_cache_item *item, void *out);
/* Return whether the entry has been neither replaced nor removed since fc_cache_find. */
bool fc_cache_unchanged(const fc_cache *c, const fc_cache_item *item);
/* Record a hit or miss in the statistics. The caller decides what counts as a hit. */
void fc_cache_count(const fc_cache *c, bool hit);

/* --- writing ------------------------------------------------------------------------------------------------------ */

typedef struct fc_cache_new {
    fc_slice key, meta, value;
    /* The entry is fresh until fresh_until. If keep_until is later, it is kept as a stale entry until then. */
    uint64_t fresh_until, keep_until;
    uint32_t flags;
    uint16_t tenant; /* Owner of the entry, for fair eviction. Must be below FC_CACHE_TENANTS. */
    /* The entry's tags, and the moment after which invalidations apply to it. If NULL, the entry has no tags and only
     * future invalidations apply. */
    const fc_cache_stamp *stamp;
} fc_cache_new;

/* Store the entry that `n` describes. Returns 1 if stored, or a negative error code. Returns 0 without storing it if
 * the cache was cleared after the caller obtained n->stamp, or if `absent_only` is set and the key has a fresh
 * entry. */
int fc_cache_set(fc_cache *c, const fc_cache_new *n, bool absent_only, uint64_t now);
/* Delete the key. Returns 1 if a fresh or stale entry existed, otherwise 0. If the lock times out, returns
 * FC_CACHE_EBUSY, but makes the entry invisible to readers anyway. */
int fc_cache_delete(fc_cache *c, fc_slice key, uint64_t now);
/* Update an entry's expiry times, for example after revalidation. To also refresh an entry that a tag invalidation made
 * stale, pass a `stamp` with the entry's tags that was created after that invalidation; otherwise pass NULL. Returns 1
 * if updated, 0 if the key is absent, or a negative error code. */
int fc_cache_touch(fc_cache *c, fc_slice key, uint64_t fresh_until, uint64_t keep_until, const fc_cache_stamp *stamp,
                   uint64_t now);
/* Claim the right to refresh a stale or missing key until `until`. A missing key gets a placeholder that the next set
 * replaces. Returns 1 if the caller should fetch the value, 0 if it is fresh or already claimed, or a negative error
 * code. */
int fc_cache_claim(fc_cache *c, fc_slice key, uint64_t until, uint64_t now);
/* Move the expiry of a claim from `from` to `until`, or release the claim if `until` is 0. Returns 1 on success, 0 if
 * the key no longer has that claim, or a negative error code. */
int fc_cache_update_claim(fc_cache *c, fc_slice key, uint64_t from, uint64_t until);

/* A streaming insertion, invisible until it is committed. Only the process that began it may use it. */
typedef struct fc_cache_put {
    fc_slice key; /* Borrowed from the caller until commit or abort. */
    uint32_t shard, record, owner;
    uint64_t ticket;
    uint64_t epoch;
    uint32_t first, last, blocks;  /* The reserved block chain. */
    uint32_t cursor_block, cursor; /* The write position. */
    uint32_t value_at;
    uint64_t length; /* Value bytes written so far. */
} fc_cache_put;

/* Begin inserting the entry `n`, whose value is then written in parts with fc_cache_put_write. n->value.n is a size
 * hint, and n->value.p is ignored. Returns 0, FC_CACHE_ELOST if the cache was cleared after n->stamp was created, or
 * another error code. */
int fc_cache_put_begin(fc_cache *c, fc_cache_put *put, const fc_cache_new *n, uint64_t now);
/* Append to the value. Returns 0 or a negative error code, after which the caller must abort the insertion. */
int fc_cache_put_write(fc_cache *c, fc_cache_put *put, const void *p, size_t n, uint64_t now);
/* End the insertion and publish the entry. Returns 1 if stored, 0 if the cache was cleared meanwhile, or an error
 * code. */
int fc_cache_put_commit(fc_cache *c, fc_cache_put *put, uint64_t now);
/* Discard a streaming insertion. Does nothing if it has already ended. */
void fc_cache_put_abort(fc_cache *c, fc_cache_put *put);

/* --- maintenance --- */

/* Free expired and invalidated entries and the insertions of dead processes. Returns the number of entries freed.
 * Eviction does this lazily, so call it only to get exact statistics or to free blocks early. */
uint64_t fc_cache_expire(fc_cache *c, uint64_t now);
/* Release the locks and insertions of the dead process `pid`. Its parent calls this after reaping it. */
void fc_cache_release(fc_cache *c, uint32_t pid);

typedef struct fc_cache_stats {
    uint64_t hits, misses;
    uint64_t stored;  /* Total entries stored. */
    uint64_t evicted; /* Entries evicted before they expired. */
    uint64_t removed; /* Expired or invalidated entries freed. */
    uint64_t repairs; /* Shard rebuilds after a writer crashed. */
    uint64_t entries; /* Current entries, including expired ones not yet freed. */
    uint64_t bytes;   /* Size of the blocks that entries occupy. */
    uint64_t pending; /* Bytes reserved by insertions in progress. */
    uint64_t capacity;
} fc_cache_stats;

/* Sum the statistics of all shards without locking. */
void fc_cache_stats_get(const fc_cache *c, fc_cache_stats *stats);
