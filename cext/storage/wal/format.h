/* Encoding of WAL segments and records. The layout is described in fc/storage/wal.h. */
#pragma once

#include <stdbool.h>

#include "fc/storage/wal.h"

#define WAL_HEADER 32u /* Segment header size. */
#define WAL_RECORD 16u /* Record header size. */
#define WAL_ALIGN 8u
#define WAL_END 255 /* Record type of the end marker in a full segment. */
#define WAL_NAME 24 /* Buffer size for "0123456789abcdef.wal". */
#define WAL_SEGMENT_MIN 4096u
#define WAL_SEGMENT_MAX (1u << 30)
/* Highest accepted start position of a segment, so that a forged header cannot cause an integer overflow. */
#define WAL_POSITION_MAX (UINT64_MAX / 2)

/* A segment's start position, size and checksum salt. */
typedef struct wal_extent {
    uint64_t base, size;
    uint32_t salt;
} wal_extent;

typedef struct wal_head {
    uint32_t length, batch;
    uint8_t type;
} wal_head;

static inline uint64_t wal_record_bytes(uint64_t length)
{
    return (WAL_RECORD + length + WAL_ALIGN - 1) & ~(uint64_t)(WAL_ALIGN - 1);
}

void wal_name(char out[WAL_NAME], uint64_t base);
/* Parse the base position from a segment file name. Returns false for any other name. */
bool wal_parse_name(const char *name, uint64_t *base);

void wal_encode_segment(char out[WAL_HEADER], wal_extent e);
/* Decode a segment header. Returns 0, FC_WAL_EFORMAT or FC_WAL_ECORRUPT. */
int wal_decode_segment(const char in[WAL_HEADER], uint64_t base, wal_extent *out);

/* Write the header and checksums for the payload at out + WAL_RECORD. `begin` is the record's start position. */
void wal_seal(char *out, uint32_t salt, uint64_t begin, wal_head head);
/* Decode and validate a record header without checking the payload. */
bool wal_peek(const char *p, uint32_t salt, uint64_t begin, wal_head *head);
/* Return whether a complete, valid record starts at `p`, which is at `offset` in its segment. */
bool wal_check(const char *p, wal_extent e, uint64_t offset, wal_head *head);
/* Return the size in bytes of the damaged record at `p`, which is at `offset` in its segment, or 0 if the log simply
 * ends there. Pass `terminated` as true if the end of this log is marked with zeros. Nonzero bytes without a valid
 * header then count as damage, and not as old contents of a recycled segment. */
uint64_t wal_unreadable_bytes(const char *p, wal_extent e, uint64_t offset, bool terminated);
