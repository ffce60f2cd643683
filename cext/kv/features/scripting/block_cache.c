#include "block_cache.h"

#include <stdlib.h>

/* These are the sizes that glibc provides on 64-bit machines anyway, so rounding up to them wastes nothing. */
#define SMALLEST_BYTES 24u
#define STEP_BYTES 16u
#define LARGEST_BYTES (SMALLEST_BYTES + STEP_BYTES * (BLOCK_CLASSES - 1))

#ifndef __has_feature
#define __has_feature(name) 0
#endif
#if defined(__SANITIZE_ADDRESS__) || __has_feature(address_sanitizer)
#define CACHED_BYTES_MAX 0u /* The sanitizer must see each block being freed. */
#else
#define CACHED_BYTES_MAX (256u << 10)
#endif

typedef struct free_block {
    struct free_block *next;
} free_block;

static size_t class_of(size_t n) { return n <= SMALLEST_BYTES ? 0 : (n - SMALLEST_BYTES - 1) / STEP_BYTES + 1; }
static size_t bytes_of(size_t size_class) { return SMALLEST_BYTES + STEP_BYTES * size_class; }

void *kvs_block_resize(block_cache *cache, void *p, size_t n)
{
    if (n > LARGEST_BYTES || CACHED_BYTES_MAX == 0) /* The block is too large, or the cache is disabled. */
        return realloc(p, n);
    size_t size_class = class_of(n);
    free_block *block = cache->lists[size_class];
    /* The cache serves only new blocks (p is NULL). Otherwise, allocate the full size of the class, so that the block
     * can serve any request of that class once it is freed. */
    if (p || !block)
        return realloc(p, bytes_of(size_class));
    cache->lists[size_class] = block->next;
    cache->bytes -= bytes_of(size_class);
    return block;
}

/* Keeps a small block for reuse, or frees it if it is large or the cache is full. `n` is its last requested size. */
void kvs_block_free(block_cache *cache, void *p, size_t n)
{
    if (!p || n > LARGEST_BYTES || cache->bytes + LARGEST_BYTES > CACHED_BYTES_MAX) {
        free(p);
        return;
    }
    size_t size_class = class_of(n);
    free_block *block = p;
    block->next = cache->lists[size_class];
    cache->lists[size_class] = block;
    cache->bytes += bytes_of(size_class);
}

void kvs_block_cache_clear(block_cache *cache)
{
    for (size_t size_class = 0; size_class < BLOCK_CLASSES; size_class++) {
        while (cache->lists[size_class]) {
            free_block *block = cache->lists[size_class];
            cache->lists[size_class] = block->next;
            free(block);
        }
    }
    cache->bytes = 0;
}
