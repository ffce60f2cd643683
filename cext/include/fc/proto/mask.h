/* SIMD masking of WebSocket payloads (RFC 6455 5.3).
 *
 * The code uses unaligned loads. On current CPUs they are slower only across cache lines, so an alignment prologue
 * would just add branches for short frames.
 *
 * A key holds its four bytes in wire order. To mask a payload in parts, rotate the key with fc_mask_rotate after each
 * part.
 *
 * Invariants:
 *  1. Only dst[0..n) is written, and only src[0..n) is read.
 *  2. All SIMD levels produce the same output.
 *  3. dst and src must be equal or must not overlap.
 *
 * All functions are thread-safe. */
#pragma once

#include "fc/base/base.h"

typedef enum fc_mask_level { FC_MASK_PLAIN, FC_MASK_SSE2, FC_MASK_AVX2, FC_MASK_AVX512 } fc_mask_level;

/* Returns the fastest SIMD level that the CPU supports. */
fc_mask_level fc_mask_best(void);

/* Sets dst[i] to src[i] XOR byte (i mod 4) of `key`. */
void fc_mask(char *dst, const char *src, size_t n, uint32_t key, fc_mask_level level);

/* Returns the masking key rotated to line up with the payload after its first n bytes. */
static inline uint32_t fc_mask_rotate(uint32_t key, uint64_t n)
{
    unsigned bits = (unsigned)(n & 3) * 8;
#if __BYTE_ORDER__ == __ORDER_LITTLE_ENDIAN__
    return key >> bits | key << (-bits & 31);
#else
    return key << bits | key >> (-bits & 31);
#endif
}
