/* Growable byte buffer with a size limit.
 *
 * It accumulates data such as a fragmented message or compressor output. The capacity doubles as data arrives, so a
 * peer cannot force an allocation by merely declaring a large length.
 *
 * len <= cap <= max always holds, and a failed call changes nothing. Not thread-safe. */
#pragma once

#include <stdlib.h>
#include <string.h>

#include "fc/base/base.h"

typedef struct fc_grow {
    char *p;
    size_t len, cap, max;
} fc_grow;

#define FC_GROW_FIRST 256u /* Initial capacity in bytes. */

static inline void fc_grow_init(fc_grow *g, size_t max) { *g = (fc_grow){.max = max}; }

/* Ensure capacity for `n` more bytes. Returns false if that exceeds the limit or allocation fails. */
static inline bool fc_grow_reserve(fc_grow *g, size_t n)
{
    if (FC_LIKELY(n <= g->cap - g->len))
        return true;
    if (n > g->max - g->len)
        return false;
    size_t cap = g->cap > FC_GROW_FIRST / 2 ? g->cap : FC_GROW_FIRST / 2;
    do
        cap = cap > g->max / 2 ? g->max : cap * 2;
    while (cap - g->len < n);
    char *p = realloc(g->p, cap);
    if (p == NULL)
        return false;
    g->p = p;
    g->cap = cap;
    return true;
}

/* Append `n` bytes. Returns false if that exceeds the limit or allocation fails. */
static inline bool fc_grow_add(fc_grow *g, const char *p, size_t n)
{
    if (!fc_grow_reserve(g, n))
        return false;
    if (n)
        memcpy(g->p + g->len, p, n);
    g->len += n;
    return true;
}

/* Empty the buffer, and free its memory if the capacity exceeds `keep` bytes. */
static inline void fc_grow_reset(fc_grow *g, size_t keep)
{
    g->len = 0;
    if (g->cap > keep) {
        free(g->p);
        g->p = NULL;
        g->cap = 0;
    }
}
