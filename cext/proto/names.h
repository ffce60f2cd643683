/* Case-insensitive comparison with known header names. Private to cext/proto. */
#pragma once

#include <stdbool.h>
#include <string.h>

#include "fc/base/base.h"

/* Compares 8 bytes case-insensitively, and returns nonzero if they differ. `name` must hold only lowercase letters,
 * digits and '-'. Case is folded only where `name` has a letter (bit 0x40 set), so that a control byte cannot match
 * '-'. */
static inline uint64_t fc_name_differs(uint64_t word, uint64_t name)
{
    return (word | (name & 0x4040404040404040ull) >> 1) ^ name;
}

static inline uint64_t fc_name_differs8(const char *p, const char *name)
{
    uint64_t a, b;
    memcpy(&a, p, 8);
    memcpy(&b, name, 8);
    return fc_name_differs(a, b);
}

static inline uint64_t fc_name_differs4(const char *p, const char *name)
{
    uint32_t a, b;
    memcpy(&a, p, 4);
    memcpy(&b, name, 4);
    return fc_name_differs(a, b);
}

/* Returns whether p[0..len) equals the lower-case `name`, ignoring case; len must be at most 24. Overlapping loads
 * avoid both a loop and out-of-bounds reads. */
static inline bool fc_name_same(const char *p, const char *name, size_t len)
{
    if (len >= 8) {
        size_t middle = len > 16 ? 8 : 0;
        return (fc_name_differs8(p, name) | fc_name_differs8(p + middle, name + middle) |
                fc_name_differs8(p + len - 8, name + len - 8)) == 0;
    }
    if (len >= 4)
        return (fc_name_differs4(p, name) | fc_name_differs4(p + len - 4, name + len - 4)) == 0;
    uint64_t difference = 0;
    for (size_t i = 0; i < len; i++)
        difference |= fc_name_differs((uint8_t)p[i], (uint8_t)name[i]);
    return difference == 0;
}
