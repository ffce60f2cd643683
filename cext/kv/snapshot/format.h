/* copy_file.h - a file with all keys and values of a shard, as they were after some entry of its log.
 *
 * A head: magic, time, count of writes, position, count of keys (8 bytes each), of several nodes the length of
 * fc_raft_copy_write's text (8 bytes), and that text in FC_RAFT_COPY_TEXT bytes. Then pieces (fc_keyspace_load) with 8
 * bytes in front: length, and a checksum that goes on from that of the piece before. Then one without bytes. */
#ifndef FC_KV_SNAPSHOT_FORMAT_H
#define FC_KV_SNAPSHOT_FORMAT_H

#include "fc/base/grow.h"
#include "fc/raft/raft.h"
#include "fc/raft/raft_host.h"
#include "fc/storage/disk.h"

#define COPY_HEAD_BYTES (48u + FC_RAFT_COPY_TEXT)
#define COPY_MARK_BYTES 8u
#define COPY_PIECE_MAX (1u << 31)

/* What a copy says of itself. */
typedef struct copy_head {
    uint64_t clock_ms, applied, position, keys;
    fc_raft_copy place; /* among several nodes; index 0: this one stands alone */
    uint64_t bytes;     /* of the file */
} copy_head;

void copy_head_write(const copy_head *h, char to[COPY_HEAD_BYTES]);
/* What stands before a piece. *crc: of all that comes before it, and with it. */
void copy_mark(char to[COPY_MARK_BYTES], const char *p, size_t n, uint32_t *crc);

typedef struct copy_reader {
    fc_file *file;
    copy_head head; /* bytes: how far it was sound */
    fc_grow piece;
    uint32_t crc;
} copy_reader;

/* 0 or an error, -EILSEQ: it is damaged. To be closed in any case. */
int copy_reader_open(copy_reader *r, fc_disk *disk, const char *name);
/* 1: r->piece has the next; 0: that was all; or an error. */
int copy_reader_next(copy_reader *r);
void copy_reader_close(copy_reader *r);

#endif
