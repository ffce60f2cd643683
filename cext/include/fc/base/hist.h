/* Log-linear histogram in a caller-owned array of uint64 cells, in the style of HdrHistogram.
 *
 * Each octave (power-of-two range) has 2^sub equal buckets, so quantiles are overestimated by a fraction of at most
 * 2^-sub. The cells may be in shared memory. Their layout is:
 *     [0] count, [1] sum, [2 .. 2 + buckets) bucket counts
 *
 * With base = max(min_log2, sub), the buckets are:
 *   - 2^sub linear buckets of width 2^(base - sub) for values below 2^base;
 *   - 2^sub buckets for each octave [2^e, 2^(e+1)), base <= e < max_log2;
 *   - one overflow bucket for values of 2^max_log2 and above.
 *
 * Invariants
 *   1. Each array has one writer. Accesses are relaxed atomics, which prevent tearing and need no lock prefix.
 *   2. Cells never decrease, but a reader may see a partial update. Sum the buckets for a consistent count.
 *   3. Recording is inline. With a constant layout it takes a clz, two shifts, an add, a min and three increments. */
#pragma once

#include "fc/base/base.h"

typedef struct fc_hist_layout {
    uint8_t sub;      /* Each power-of-two range of values is split into 2^sub buckets. From 0 to 6. */
    uint8_t min_log2; /* Values below 2^min_log2 go into buckets of equal width. */
    /* Values from 2^max_log2 up share the last bucket. Must exceed `sub` and `min_log2`, and be at most 63. */
    uint8_t max_log2;
} fc_hist_layout;

/* Layout for latencies in microseconds: 1 us to 67 s, 4 buckets per octave (error <= 25%). */
#define FC_HIST_LATENCY_US ((fc_hist_layout){.sub = 2, .min_log2 = 0, .max_log2 = 26})

#define FC_HIST_COUNT 0
#define FC_HIST_SUM 1
#define FC_HIST_FIRST 2

static inline int fc_hist_valid(fc_hist_layout l)
{
    return l.sub <= 6 && l.max_log2 <= 63 && l.min_log2 < l.max_log2 && l.sub < l.max_log2;
}

static inline uint32_t fc_hist_base(fc_hist_layout l) { return l.min_log2 > l.sub ? l.min_log2 : l.sub; }

static inline uint32_t fc_hist_buckets(fc_hist_layout l) { return ((l.max_log2 - fc_hist_base(l) + 1u) << l.sub) + 1; }

static inline uint32_t fc_hist_cells(fc_hist_layout l) { return fc_hist_buckets(l) + FC_HIST_FIRST; }

/* Return the index of the histogram bucket that counts `value`. Values below 2^base go into equal-width buckets;
 * setting bit `base` before finding the highest set bit handles them without a branch. */
static inline uint32_t fc_hist_index(fc_hist_layout l, uint64_t value)
{
    uint32_t base = fc_hist_base(l), last = fc_hist_buckets(l) - 1;
    uint32_t octave = 63u - (uint32_t)__builtin_clzll(value | 1ull << base);
    uint32_t i = ((octave - base) << l.sub) + (uint32_t)(value >> (octave - l.sub));
    return i < last ? i : last;
}

static inline void fc_hist_bump(uint64_t *cell, uint64_t n)
{
    __atomic_store_n(cell, __atomic_load_n(cell, __ATOMIC_RELAXED) + n, __ATOMIC_RELAXED);
}

static inline void fc_hist_record_many(fc_hist_layout l, uint64_t *cells, uint64_t value, uint64_t n)
{
    fc_hist_bump(&cells[FC_HIST_COUNT], n);
    fc_hist_bump(&cells[FC_HIST_SUM], n * value);
    fc_hist_bump(&cells[FC_HIST_FIRST + fc_hist_index(l, value)], n);
}

static inline void fc_hist_record(fc_hist_layout l, uint64_t *cells, uint64_t value)
{
    fc_hist_record_many(l, cells, value, 1);
}

/* Return the smallest value of bucket `i`. If `i` is one past the last bucket, the result is 0 (2^64 wrapped around),
 * so fc_hist_floor(l, i + 1) - 1 always gives the largest value of bucket `i`. */
uint64_t fc_hist_floor(fc_hist_layout l, uint32_t i);

/* Return quantile `q` (clamped to 0..1): the inclusive upper bound of the bucket that holds rank ceil(q * count).
 * Returns 0 if the histogram is empty, and 2^max_log2 for the overflow bucket. Safe during concurrent recording. */
uint64_t fc_hist_quantile(fc_hist_layout l, const uint64_t *cells, double q);
