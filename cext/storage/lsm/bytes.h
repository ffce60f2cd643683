/* A growable byte buffer. */
#pragma once

#include <stdlib.h>
#include <string.h>

#include "fc/base/varint.h"

typedef struct bytes {
    char *p;
    size_t n, cap;
} bytes;

/* Reserve space for `n` more bytes. On success b->p is non-NULL, even if `n` is 0. */
static inline bool bytes_reserve(bytes *b, size_t n)
{
    if (FC_LIKELY(n <= b->cap - b->n && b->p != NULL))
        return true;
    size_t cap = b->cap * 2 > b->n + n ? b->cap * 2 : b->n + n + 64;
    char *p = realloc(b->p, cap);
    if (p == NULL)
        return false;
    b->p = p;
    b->cap = cap;
    return true;
}

/* The bytes_put functions require space reserved by bytes_reserve. */
static inline void bytes_put(bytes *b, const void *p, size_t n)
{
    if (n)
        memcpy(b->p + b->n, p, n);
    b->n += n;
}

static inline void bytes_put_varint(bytes *b, uint64_t v) { b->n = (size_t)(fc_put_varint(b->p + b->n, v) - b->p); }

static inline void bytes_put_slice(bytes *b, fc_slice s)
{
    bytes_put_varint(b, s.n);
    bytes_put(b, s.p, s.n);
}

/* Replace the contents. Returns false and leaves them unchanged if out of memory. */
static inline bool bytes_set(bytes *b, const void *p, size_t n)
{
    size_t before = b->n;
    b->n = 0;
    if (!bytes_reserve(b, n)) {
        b->n = before;
        return false;
    }
    bytes_put(b, p, n);
    return true;
}

static inline void bytes_free(bytes *b)
{
    free(b->p);
    *b = (bytes){0};
}

static inline fc_slice bytes_slice(const bytes *b) { return (fc_slice){b->p ? b->p : "", b->n}; }
