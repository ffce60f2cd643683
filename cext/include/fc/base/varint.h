/* Integer encodings: fixed-width little-endian, and LEB128 varints. Varint decoders never read outside [p, end). */
#pragma once

#include <string.h>

#include "fc/base/base.h"

#define FC_VARINT32_MAX 5u
#define FC_VARINT64_MAX 10u

_Static_assert(__BYTE_ORDER__ == __ORDER_LITTLE_ENDIAN__, "fixed-width encoding requires a little-endian host");

static inline void fc_put32(char *p, uint32_t v) { memcpy(p, &v, sizeof v); }
static inline void fc_put64(char *p, uint64_t v) { memcpy(p, &v, sizeof v); }

static inline uint32_t fc_get32(const char *p)
{
    uint32_t v;
    memcpy(&v, p, sizeof v);
    return v;
}

static inline uint64_t fc_get64(const char *p)
{
    uint64_t v;
    memcpy(&v, p, sizeof v);
    return v;
}

/* Encode `v` in at most FC_VARINT64_MAX bytes, and return a pointer past the last one. */
static inline char *fc_put_varint(char *p, uint64_t v)
{
    for (; v >= 0x80; v >>= 7)
        *p++ = (char)(v | 0x80);
    *p++ = (char)v;
    return p;
}

/* Decode a varint and return a pointer past it. Returns NULL if it is truncated or exceeds 64 bits. */
static inline const char *fc_get_varint(const char *p, const char *end, uint64_t *v)
{
    uint64_t value = 0;
    for (unsigned shift = 0; shift < 64 && p < end; shift += 7) {
        uint64_t byte = (uint8_t)*p++;
        if (shift == 63 && byte > 1)
            return NULL;
        value |= (byte & 0x7F) << shift;
        if (byte < 0x80) {
            *v = value;
            return p;
        }
    }
    return NULL;
}

static inline const char *fc_get_varint32(const char *p, const char *end, uint32_t *v)
{
    if (FC_LIKELY(p < end && (uint8_t)*p < 0x80)) {
        *v = (uint8_t)*p;
        return p + 1;
    }
    uint64_t wide;
    p = fc_get_varint(p, end, &wide);
    if (p == NULL || wide > UINT32_MAX)
        return NULL;
    *v = (uint32_t)wide;
    return p;
}

/* Decode a length-prefixed slice. Returns the next position, or NULL if the input is truncated. */
static inline const char *fc_get_slice(const char *p, const char *end, fc_slice *out)
{
    uint64_t n;
    p = fc_get_varint(p, end, &n);
    if (p == NULL || n > (uint64_t)(end - p))
        return NULL;
    *out = (fc_slice){p, (size_t)n};
    return p + n;
}
