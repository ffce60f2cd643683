/* Basic types and macros that all other headers use.
 *
 * The C layer is plain C23 and never includes Python.h. Errors are returned as negative values. Apart from logging
 * (event.h, logline.h, logstream.h), it has no global mutable state, so each extension module can link its own copy. */
#pragma once

#include <stdbool.h>
#include <stddef.h>
#include <stdint.h>

#define FC_LIKELY(x) __builtin_expect(!!(x), 1)
#define FC_UNLIKELY(x) __builtin_expect(!!(x), 0)
#define FC_CONTAINER_OF(ptr, type, member) ((type *)(void *)((char *)(ptr) - offsetof(type, member)))
#define FC_ARRAY_LEN(a) (sizeof(a) / sizeof((a)[0]))

/* A non-owning view of a byte string. */
typedef struct fc_slice {
    const char *p;
    size_t n;
} fc_slice;

/* A byte range given as an offset into a buffer. It stays valid if the buffer moves, and is half the size of a
 * slice. */
typedef struct fc_span {
    uint32_t off;
    uint32_t len;
} fc_span;
