/* CRC-32C (Castagnoli; RFC 3720, section 12.1 and appendix B.4), the checksum of log records and table blocks.
 *
 * It detects every burst error of up to 32 bits, but not deliberate tampering. Throughput is about 20 GB/s with SSE4.2
 * and PCLMULQDQ, which are detected at run time, and about 2 GB/s with the slicing-by-8 fallback. All functions are
 * pure.
 *
 * Invariants
 *   1. fc_crc32c(fc_crc32c(0, a, m), b, n) is the checksum of a followed by b. Empty input has checksum 0.
 *   2. Both implementations give the same result on every machine. */
#pragma once

#include "fc/base/base.h"

/* Compute the CRC-32C of p[0..n). Pass 0 as `crc`, or a previous result to continue it. */
uint32_t fc_crc32c(uint32_t crc, const void *p, size_t n);

/* Compute the CRC-32C without hardware acceleration. Exported so that tests can compare the implementations. */
uint32_t fc_crc32c_portable(uint32_t crc, const void *p, size_t n);

/* Mask a checksum for storage, as LevelDB does. A CRC over data that embeds its own unmasked CRC detects errors
 * poorly. */
static inline uint32_t fc_crc32c_mask(uint32_t crc) { return ((crc >> 15) | (crc << 17)) + 0xA282EAD8u; }

static inline uint32_t fc_crc32c_unmask(uint32_t masked)
{
    uint32_t rotated = masked - 0xA282EAD8u;
    return (rotated >> 17) | (rotated << 15);
}
