/* The snapshot file format: all keys and values of a shard at one log position.
 *
 * The header has six 8-byte fields: magic, timestamp, number of applied writes, log position, number of keys, and
 * length of the Raft metadata (0 on a standalone node). The Raft metadata follows, padded to a fixed size.
 *
 * The rest of the file is blocks for fc_keyspace_load. Each starts with a 4-byte length and a 4-byte CRC-32C that
 * continues from the previous block. An empty block ends the file. */
#pragma once

#include "fc/base/grow.h"
#include "fc/raft/raft.h"
#include "fc/raft/raft_host.h"
#include "fc/storage/disk.h"

#define SNAPSHOT_HEADER_BYTES (48u + FC_RAFT_SNAPSHOT_META_MAX)
#define BLOCK_HEADER_BYTES 8u
#define SNAPSHOT_BLOCK_MAX (1u << 31)

typedef struct snapshot_header {
    uint64_t clock_ms, applied, position, keys;
    fc_raft_snapshot_meta raft; /* Raft index, term and membership. The index is 0 on a standalone node. */
    uint64_t bytes;             /* File size. */
} snapshot_header;

void kvs_snapshot_encode_header(const snapshot_header *h, char to[SNAPSHOT_HEADER_BYTES]);
/* Encodes the length and checksum that precede a block, and updates the running checksum *crc. */
void kvs_snapshot_encode_block_header(char to[BLOCK_HEADER_BYTES], const char *p, size_t n, uint32_t *crc);

typedef struct snapshot_reader {
    fc_file *file;
    snapshot_header header; /* header.bytes is the number of bytes verified so far. */
    fc_grow block;
    uint32_t crc;
} snapshot_reader;

/* Opens a snapshot and reads its header. Returns 0 or -errno (-EILSEQ if it is corrupt). The reader must be closed even
 * after a failure. */
int kvs_snapshot_reader_open(snapshot_reader *r, fc_disk *disk, const char *name);
/* Reads the next block into r->block. Returns 1, 0 at the end of the snapshot, or a negative error code. */
int kvs_snapshot_reader_next(snapshot_reader *r);
void kvs_snapshot_reader_close(snapshot_reader *r);
