/* CRC-16 and Redis Cluster key slots.
 *
 * A key's slot is CRC16(key) mod 16384 (Redis Cluster specification, "Key distribution model"). The variant is
 * CRC-16/XMODEM: polynomial 0x1021, initial value 0, not reflected; "123456789" gives 0x31C3. All functions are
 * pure. */
#pragma once

#include "fc/base/base.h"

#define FC_CRC16_SLOTS 16384u

/* Compute the CRC-16 of p[0..n). Pass 0 as `crc`, or a previous result to continue it. */
uint16_t fc_crc16(uint16_t crc, const void *p, size_t n);

/* Return the key's hash tag: the bytes between the first '{' and the next '}'. Returns the whole key if the tag is
 * missing or empty. */
fc_slice fc_crc16_tag(const char *key, size_t n);

static inline uint32_t fc_crc16_slot(const char *key, size_t n)
{
    fc_slice tag = fc_crc16_tag(key, n);
    return fc_crc16(0, tag.p, tag.n) % FC_CRC16_SLOTS;
}
