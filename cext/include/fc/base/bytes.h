/* Byte order conversion, and unaligned loads and stores of 64-bit words.
 *
 * Sorted structures use big-endian words because they compare like memcmp. Checksums and hashes use little-endian
 * words. */
#pragma once

#include <endian.h>
#include <string.h>

#include "fc/base/base.h"

/* Convert between host and big-endian byte order, in either direction. */
static inline uint64_t fc_be64(uint64_t word) { return htobe64(word); }

static inline uint64_t fc_le64(uint64_t word) { return htole64(word); }

static inline uint64_t fc_load_be64(const void *p)
{
    uint64_t word;
    memcpy(&word, p, 8);
    return fc_be64(word);
}

static inline uint64_t fc_load_le64(const void *p)
{
    uint64_t word;
    memcpy(&word, p, 8);
    return fc_le64(word);
}

static inline void fc_store_be64(void *p, uint64_t value)
{
    value = fc_be64(value);
    memcpy(p, &value, 8);
}
