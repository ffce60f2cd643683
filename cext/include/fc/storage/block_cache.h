/* A bounded, scan-resistant cache of SSTable blocks.
 *
 * Each shard uses S3-FIFO (Yang et al., "FIFO queues are all you need for cache eviction", SOSP 2023). New blocks enter
 * a small queue that has 10% of the capacity. Blocks that are hit there move to the main queue; the others are evicted
 * and leave a ghost entry. A block with a ghost entry is inserted directly into the main queue, where each hit (up to
 * three) earns one reinsertion. Unlike in LRU, a hit only increments a counter.
 *
 * Each open file has an array of block pointers (8 bytes per block). A hash table would be smaller for mostly uncached
 * files, but would add a CPU cache miss to the roughly five of each lookup.
 *
 * Blocks are reference-counted. Eviction drops only the cache's reference.
 *
 * Invariants:
 *   1. Cached blocks, their headers and ghost entries never exceed `bytes_max`. The per-file arrays and evicted blocks
 *   that are still referenced are not counted. Blocks larger than a shard are not cached.
 *   2. Cached blocks are immutable.
 *   3. A closed file has no cached blocks.
 *
 * All functions except fc_block_cache_free are thread-safe. */
#pragma once

#include "fc/base/base.h"

typedef struct fc_block_cache fc_block_cache;
typedef struct fc_cached_file fc_cached_file;

typedef struct fc_block {
    uint64_t refs;
    struct fc_block **slot;         /* Entry in the file's block array, once cached. */
    uint64_t hash;                  /* Hash of the file and the block number. */
    struct fc_block *newer, *older; /* Eviction queue links. */
    uint32_t n;                     /* Size of `data` in bytes. */
    uint8_t uses, queue;
    char data[];
} fc_block;

typedef struct fc_block_cache_stats {
    uint64_t bytes, blocks, hits, misses, inserted, evicted;
    uint64_t returned; /* Number of blocks that were inserted again soon after their eviction (ghost hits). */
} fc_block_cache_stats;

#define FC_BLOCK_CACHE_MIN_BYTES 65536u

/* Create a cache. `shards` must be a power of two, or 0 for one shard per 512 KiB (at most 16). Returns NULL if out of
 * memory or if an argument is out of range. */
fc_block_cache *fc_block_cache_new(uint64_t bytes_max, unsigned shards);
/* Free the cache. Referenced blocks stay valid until released. REQUIRES: all files are closed and no other thread uses
 * the cache. */
void fc_block_cache_free(fc_block_cache *c);

/* Register a file with the given number of blocks. Returns NULL if out of memory. */
fc_cached_file *fc_block_cache_open(fc_block_cache *c, uint32_t blocks);
/* Evict the file's blocks and free `f`, which may be NULL. REQUIRES: no other thread uses `f`. */
void fc_block_cache_close(fc_block_cache *c, fc_cached_file *f);

/* Allocate a block of `n` uninitialized bytes. The caller owns the only reference. Returns NULL if out of memory. */
fc_block *fc_block_new(uint32_t n);
void fc_block_retain(fc_block *b);
/* Release a reference to `b`, which may be NULL. */
void fc_block_release(fc_block *b);

/* Return a new reference to block `i`, or NULL on a miss. `bytes` is the approximate block size, for prefetching. */
fc_block *fc_block_cache_get(fc_block_cache *c, fc_cached_file *f, uint32_t i, uint32_t bytes);
/* Insert `b` as block `i` and return it. If another thread inserted the block first, release `b` and return a reference
 * to the cached block instead. */
fc_block *fc_block_cache_put(fc_block_cache *c, fc_cached_file *f, uint32_t i, fc_block *b);
/* Return whether block `i`, of `bytes` bytes, is worth inserting although it is cheap to read again. That is always so
 * if it fits. Otherwise only a random sample is admitted, because an eviction costs about as much as a read from the
 * page cache. Frequently read blocks soon get into the sample. */
bool fc_block_cache_admits(fc_block_cache *c, const fc_cached_file *f, uint32_t i, uint32_t bytes);

void fc_block_cache_get_stats(fc_block_cache *c, fc_block_cache_stats *out);
