/* A small set of integers: a sorted array of 2, 4 or 8 bytes per number, as in Redis. It uses the allocation and the
 * `count` of a pack, but not its entry format. */
#pragma once

#include <string.h>

#include "pack.h"

/* Returns the number of bytes that `v` needs. */
static inline uint8_t intset_width(int64_t v)
{
    if (v == (int16_t)v)
        return 2;
    return v == (int32_t)v ? 4 : 8;
}

static inline int64_t intset_at(const pack *p, uint8_t width, uint32_t index)
{
    const char *at = p->bytes + p->begin + index * width;
    if (width == 2) {
        int16_t small;
        memcpy(&small, at, sizeof small);
        return small;
    }
    if (width == 4) {
        int32_t medium;
        memcpy(&medium, at, sizeof medium);
        return medium;
    }
    int64_t large;
    memcpy(&large, at, sizeof large);
    return large;
}

/* Returns whether `v` is a member, and stores the index that it has or would get. */
static inline bool intset_find(const pack *p, uint8_t width, int64_t v, uint32_t *index)
{
    uint32_t low = 0;
    uint32_t high = p->count;
    while (low < high) {
        uint32_t middle = (low + high) / 2;
        if (intset_at(p, width, middle) < v)
            low = middle + 1;
        else
            high = middle;
    }
    *index = low;
    return low < p->count && intset_at(p, width, low) == v;
}

/* REQUIRES: intset_width(v) <= width. */
static inline void intset_insert(pack **p, uint8_t width, uint32_t index, int64_t v)
{
    /* The encoding is little-endian, so the first `width` bytes hold the whole value. */
    char bytes[8];
    fc_put64(bytes, (uint64_t)v);
    uint32_t at = pack_open_gap(p, (*p)->begin + index * width, width);
    memcpy((*p)->bytes + at, bytes, width);
    (*p)->count++;
}
