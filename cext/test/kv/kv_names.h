/* Deterministic member names of varying length for collection tests. */
#pragma once

#include <stdio.h>

#include "fc/base/hash.h"

static uint64_t rng;

static inline uint32_t random_below(uint32_t n) { return (uint32_t)(fc_hash_next(&rng) % n); }

/* Formats the number in decimal. One number in eight gets up to `tail` bytes of padding. */
static inline fc_slice text_of(uint32_t number, uint32_t tail, char *space)
{
    int n = sprintf(space, "%u", number);
    if (tail && number % 8 == 7)
        for (uint32_t more = (uint32_t)fc_hash_mix(number) % tail; more > 0; more--)
            space[n++] = 'x';
    return (fc_slice){space, (size_t)n};
}

static inline bool same(fc_slice a, fc_slice b) { return a.n == b.n && memcmp(a.p, b.p, a.n) == 0; }
