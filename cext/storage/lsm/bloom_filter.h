/* A blocked Bloom filter (Putze et al., "Cache-, hash- and space-efficient Bloom filters", 2007). All bits of a key are
 * in one cache line, so a lookup costs one cache miss, where a standard Bloom filter costs six. In exchange, the
 * measured false positive rate at 10 bits per key rises from 0.8% to 0.95%.
 *
 * The filter consists of 64-byte lines, followed by one byte with the number of bits to test per key (probes). The
 * upper half of a key's hash selects the line. The hash is then mixed again, and each probe uses nine of its bits as a
 * bit position in that line. */
#pragma once

#include "fc/base/hash.h"

#define FILTER_LINE 64u
#define FILTER_PROBES_MAX 7u

static inline size_t filter_bytes(uint64_t keys, uint32_t bits)
{
    return (size_t)((keys * bits + FILTER_LINE * 8 - 1) / (FILTER_LINE * 8)) * FILTER_LINE + 1;
}

static inline unsigned filter_probes(uint32_t bits)
{
    /* A standard Bloom filter does best with ln 2 (0.69) probes per bit of space per key. This one uses 0.6, because
     * some of its cache lines receive more keys than others. */
    unsigned probes = bits * 6 / 10;
    return probes < 1 ? 1 : probes > FILTER_PROBES_MAX ? FILTER_PROBES_MAX : probes;
}

/* Return the byte offset of the cache line for `hash`. */
static inline size_t filter_line(size_t n, uint64_t hash)
{
    return (size_t)((hash >> 32) * (uint64_t)((n - 1) / FILTER_LINE) >> 32) * FILTER_LINE;
}

/* Build a filter from key hashes. REQUIRES: `out` is zeroed, and `n` comes from filter_bytes and exceeds 1. */
static inline void filter_build(char *out, size_t n, uint32_t bits, const uint64_t *hashes, uint64_t keys)
{
    unsigned probes = filter_probes(bits);
    out[n - 1] = (char)probes;
    for (uint64_t i = 0; i < keys; i++) {
        char *line = out + filter_line(n, hashes[i]);
        uint64_t draw = fc_hash_mix(hashes[i]);
        for (unsigned k = 0; k < probes; k++, draw >>= 9)
            line[(draw & 511) / 8] |= (char)(1 << (draw & 7));
    }
}

/* Return whether the filter has a valid size and probe count. */
static inline bool filter_is_valid(const char *p, size_t n)
{
    return n > FILTER_LINE && n % FILTER_LINE == 1 && (uint8_t)p[n - 1] >= 1 && (uint8_t)p[n - 1] <= FILTER_PROBES_MAX;
}

static inline bool filter_may_contain(const char *p, size_t n, uint64_t hash)
{
    const char *line = p + filter_line(n, hash);
    uint64_t draw = fc_hash_mix(hash);
    for (unsigned k = (uint8_t)p[n - 1]; k > 0; k--, draw >>= 9)
        if (!((uint8_t)line[(draw & 511) / 8] >> (draw & 7) & 1))
            return false;
    return true;
}
