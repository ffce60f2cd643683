/* Jump consistent hashing (Lamping and Veach, "A fast, minimal memory, consistent hash algorithm", 2014).
 *
 * Distributes keys evenly over n buckets without a table. Adding a bucket moves 1 / (n + 1) of the keys, all to the new
 * bucket. Only the last bucket can be removed. The functions are pure and give the same results on all IEEE 754
 * machines. */
#ifndef FC_DS_JUMP_H
#define FC_DS_JUMP_H

#include "fc/base/base.h"
#include "fc/base/hash.h"

/* Return the key's bucket in [0, buckets), in about ln(buckets) steps. `buckets` must be between 1 and 2^31. */
static inline uint32_t fc_jump(uint64_t key, uint32_t buckets)
{
    int64_t bucket = -1, next = 0;
    while (next < (int64_t)buckets) {
        bucket = next;
        key = key * 2862933555777941757ull + 1;
        next = (int64_t)((double)(bucket + 1) * (2147483648.0 / (double)((key >> 33) + 1)));
    }
    return (uint32_t)bucket;
}

#define FC_JUMP_N_MAX 65534u

/* Choose up to `max_count` distinct buckets for `key`, write them to `out` and return their number. `buckets` must not
 * exceed FC_JUMP_N_MAX.
 *
 * The first is fc_jump(key). The others are fc_jump of successive hashes of the key, so they too rarely change when a
 * bucket is added. If 16 * buckets attempts yield too few, the lowest unused buckets fill the rest. */
uint32_t fc_jump_n(uint64_t key, uint32_t buckets, uint32_t *out, uint32_t max_count);

#endif
