#include "format.h"

#include <stdio.h>
#include <stdlib.h>
#include <string.h>

#include "fc/base/crc32c.h"
#include "fc/base/unsafe.h"
#include "fc/base/varint.h"

#define MAGIC "fcwal002"
#define TERMINATOR_SEARCH_BYTES (1u << 20)

/* Return the initial CRC value for the record at log position `begin` in a segment with this `salt`. A record is thus
 * valid only where it was written. Old records in a recycled segment, and payload bytes that look like a record, fail
 * the checksum. */
static uint32_t seed(uint32_t salt, uint64_t begin)
{
    /* These bytes are `salt` followed by `begin`. They are stored in the word sizes in which fc_crc32c loads them,
     * because a load that spans two recent stores stalls the CPU. */
    char bytes[12];
    fc_put64(bytes, salt | begin << 32);
    fc_put32(bytes + 8, (uint32_t)(begin >> 32));
    return fc_crc32c(0, bytes, sizeof bytes);
}

void wal_name(char out[WAL_NAME], uint64_t base) { snprintf(out, WAL_NAME, "%016llx.wal", (unsigned long long)base); }

bool wal_parse_name(const char *name, uint64_t *base)
{
    if (strlen(name) != 20 || strcmp(name + 16, ".wal") != 0 || strspn(name, "0123456789abcdef") != 16)
        return false;
    *base = strtoull(name, NULL, 16);
    return true;
}

void wal_encode_segment(char out[WAL_HEADER], wal_extent e)
{
    memcpy(out, MAGIC, 8);
    fc_put64(out + 8, e.base);
    fc_put64(out + 16, e.size);
    fc_put32(out + 24, e.salt);
    fc_put32(out + 28, fc_crc32c_mask(fc_crc32c(0, out, 28)));
}

int wal_decode_segment(const char in[WAL_HEADER], uint64_t base, wal_extent *out)
{
    if (memcmp(in, MAGIC, 5) != 0 || fc_get32(in + 28) != fc_crc32c_mask(fc_crc32c(0, in, 28)))
        return FC_WAL_ECORRUPT;
    if (memcmp(in, MAGIC, 8) != 0)
        return FC_WAL_EFORMAT;
    *out = (wal_extent){fc_get64(in + 8), fc_get64(in + 16), fc_get32(in + 24)};
    bool valid = out->base == base && base <= WAL_POSITION_MAX && out->size >= WAL_SEGMENT_MIN &&
                 out->size <= WAL_SEGMENT_MAX && out->size % WAL_ALIGN == 0;
    return valid ? 0 : FC_WAL_ECORRUPT;
}

static uint32_t header_checksum(const char *p, uint32_t initial) { return fc_crc32c(initial, p + 4, 9) & 0xFFFFFF; }

void wal_seal(char *out, uint32_t salt, uint64_t begin, wal_head head)
{
    uint32_t initial = seed(salt, begin);
    fc_put64(out + 4, head.length | (uint64_t)head.batch << 32);
    out[12] = (char)head.type;
    uint32_t check = header_checksum(out, initial);
    out[13] = (char)check;
    out[14] = (char)(check >> 8);
    out[15] = (char)(check >> 16);
    fc_put32(out, fc_crc32c_mask(fc_crc32c(initial, out + 4, WAL_RECORD - 4 + head.length)));
}

bool wal_peek(const char *p, uint32_t salt, uint64_t begin, wal_head *head)
{
    *head = (wal_head){fc_get32(p + 4), fc_get32(p + 8), (uint8_t)p[12]};
    uint32_t check = (uint8_t)p[13] | (uint32_t)(uint8_t)p[14] << 8 | (uint32_t)(uint8_t)p[15] << 16;
    return head->type != 0 && head->batch <= begin && check == header_checksum(p, seed(salt, begin));
}

/* Return whether a valid record starts at `p`. A data record is invalid if it leaves no space for the segment's end
 * marker. */
bool wal_check(const char *p, wal_extent e, uint64_t offset, wal_head *head)
{
    uint64_t begin = e.base + offset, remaining = e.size - offset;
    if (offset > e.size || remaining < WAL_RECORD || !wal_peek(p, e.salt, begin, head))
        return false;
    uint64_t bytes = wal_record_bytes(head->length);
    if (bytes + (head->type == WAL_END ? 0 : WAL_RECORD) > remaining)
        return false;
    uint32_t crc = fc_crc32c(seed(e.salt, begin), p + 4, WAL_RECORD - 4 + head->length);
    return fc_get32(p) == fc_crc32c_mask(crc) || FC_UNSAFE(FC_UNSAFE_LOG_TORN_RECORD);
}

uint64_t wal_unreadable_bytes(const char *p, wal_extent e, uint64_t offset, bool terminated)
{
    static const char zeros[WAL_RECORD];
    uint64_t n = 0, left = e.size - offset;
    wal_head head;
    if (left >= WAL_RECORD && wal_peek(p, e.salt, e.base + offset, &head))
        return wal_record_bytes(head.length) < left ? wal_record_bytes(head.length) : left;
    while (terminated && n + WAL_RECORD <= left && n < TERMINATOR_SEARCH_BYTES &&
           memcmp(p + n, zeros, WAL_RECORD) != 0 && !wal_check(p + n, e, offset + n, &head))
        n += WAL_ALIGN;
    return n;
}
