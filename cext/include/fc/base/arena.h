/* Bump allocator for many small objects that are freed together, such as a route table.
 *
 * Pointers stay valid until fc_arena_free. Not thread-safe.
 *
 * Invariants
 *   1. Every allocation is zeroed and aligned to 16 bytes.
 *   2. The arena requests at most `max` bytes from malloc. A failed allocation returns NULL and changes nothing. */
#pragma once

#include "fc/base/base.h"

typedef struct fc_arena {
    struct fc_arena_chunk *chunks;
    size_t used;  /* Bytes used in the newest chunk. */
    size_t bytes; /* Total bytes obtained from malloc. */
    size_t max;
} fc_arena;

/* Initialize an empty arena with a limit of `max` bytes. */
void fc_arena_init(fc_arena *a, size_t max);
/* Allocate `n` zeroed bytes, or return NULL on failure. */
void *fc_arena_alloc(fc_arena *a, size_t n);
/* Allocate `n` items of `size` bytes. Returns NULL on failure, including integer overflow. */
void *fc_arena_array(fc_arena *a, size_t n, size_t size);
/* Return a NUL-terminated copy of p[0..n), or NULL if allocation fails. */
char *fc_arena_copy(fc_arena *a, const char *p, size_t n);
/* Free all allocations. The arena can then be reused. */
void fc_arena_free(fc_arena *a);
