/* Keeps the small blocks that Lua's garbage collector frees, for the values that the next scripts create.
 *
 * The collector frees hundreds of blocks at a time. That overflows glibc's cache of seven per size, and the server
 * turns its fastbins off, so malloc and free would take a fifth of the time of a short script. */
#pragma once

#include <stddef.h>

#define BLOCK_CLASSES 8

/* Zeros are an empty cache. A block of class i has room for at least 16 * i + 24 bytes. */
typedef struct block_cache {
    struct free_block *lists[BLOCK_CLASSES];
    size_t bytes;
} block_cache;

/* Works like realloc for NULL or a block from this function. `n` must not be 0. */
void *kvs_block_resize(block_cache *cache, void *p, size_t n);
/* Frees a block whose last requested size was `n`. `p` may be NULL. */
void kvs_block_free(block_cache *cache, void *p, size_t n);
/* Returns all cached blocks to the system's allocator. */
void kvs_block_cache_clear(block_cache *cache);
