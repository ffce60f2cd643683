#include "format.h"

#include <errno.h>
#include <stdlib.h>
#include <string.h>

#include "fc/base/crc32c.h"
#include "fc/base/varint.h"

#define MAGIC "fckvcop3"

/* The offsets of the header's fields, which follow MAGIC. */
enum { CLOCK_AT = 8, APPLIED_AT = 16, POSITION_AT = 24, KEYS_AT = 32, RAFT_SIZE_AT = 40, RAFT_AT = 48 };

void kvs_snapshot_encode_header(const snapshot_header *h, char to[SNAPSHOT_HEADER_BYTES])
{
    memset(to, 0, SNAPSHOT_HEADER_BYTES);
    memcpy(to, MAGIC, 8);
    fc_put64(to + CLOCK_AT, h->clock_ms);
    fc_put64(to + APPLIED_AT, h->applied);
    fc_put64(to + POSITION_AT, h->position);
    fc_put64(to + KEYS_AT, h->keys);
    if (h->raft.index) { /* Only the snapshot of a Raft group has this metadata. */
        uint64_t raft_bytes = fc_raft_snapshot_meta_write(&h->raft, to + RAFT_AT);
        fc_put64(to + RAFT_SIZE_AT, raft_bytes);
    }
}

void kvs_snapshot_encode_block_header(char to[BLOCK_HEADER_BYTES], const char *p, size_t n, uint32_t *crc)
{
    *crc = fc_crc32c(*crc, p, n);
    fc_put32(to, (uint32_t)n);
    fc_put32(to + 4, fc_crc32c_mask(*crc));
}

/* Reads the file's header, and starts the running checksum with it. Returns 0 or -errno, which is -EILSEQ if the header
 * is corrupt. */
static int read_header(snapshot_reader *r)
{
    char header[SNAPSHOT_HEADER_BYTES];
    snapshot_header *h = &r->header;
    int error = fc_file_read(r->file, header, sizeof header, 0);
    if (error)
        return error == FC_DISK_SHORT ? -EILSEQ : error;
    uint64_t raft_bytes = fc_get64(header + RAFT_SIZE_AT);
    *h = (snapshot_header){.clock_ms = fc_get64(header + CLOCK_AT),
                           .applied = fc_get64(header + APPLIED_AT),
                           .position = fc_get64(header + POSITION_AT),
                           .keys = fc_get64(header + KEYS_AT)};
    r->crc = fc_crc32c(0, header, sizeof header);
    if (memcmp(header, MAGIC, 8) != 0 || raft_bytes > FC_RAFT_SNAPSHOT_META_MAX)
        return -EILSEQ;
    if (raft_bytes && fc_raft_snapshot_meta_read(&h->raft, header + RAFT_AT, raft_bytes) < 0)
        return -EILSEQ;
    h->bytes = SNAPSHOT_HEADER_BYTES;
    return 0;
}

int kvs_snapshot_reader_open(snapshot_reader *r, fc_disk *disk, const char *name)
{
    memset(r, 0, sizeof *r);
    fc_grow_init(&r->block, SNAPSHOT_BLOCK_MAX);
    int error = fc_disk_file(disk, name, FC_FILE_READ, &r->file);
    return error ? error : read_header(r);
}

/* Reads and verifies the next block into r->block. Returns 1, 0 for the empty block that ends the file, or -errno. */
int kvs_snapshot_reader_next(snapshot_reader *r)
{
    char block_header[BLOCK_HEADER_BYTES], expected[BLOCK_HEADER_BYTES];
    fc_grow *block = &r->block;
    /* r->header.bytes counts the bytes read so far, so it is the offset of the next block. */
    uint64_t data_at = r->header.bytes + sizeof block_header;
    int64_t bytes_left = fc_file_size(r->file) - (int64_t)data_at;
    if (bytes_left < 0)
        return -EILSEQ;
    int error = fc_file_read(r->file, block_header, sizeof block_header, r->header.bytes);
    if (error)
        return error;
    uint32_t size = fc_get32(block_header);
    block->len = 0;
    if (size > bytes_left || !fc_grow_reserve(block, size + 1)) /* With 1 more, even an empty block has a buffer. */
        return -EILSEQ;
    error = size ? fc_file_read(r->file, block->p, size, data_at) : 0;
    if (error)
        return error;
    /* Encoding the block's header again checks its checksum, and advances the running one. */
    kvs_snapshot_encode_block_header(expected, block->p, size, &r->crc);
    if (memcmp(block_header, expected, sizeof block_header))
        return -EILSEQ;
    block->len = size;
    r->header.bytes = data_at + size;
    return size > 0;
}

void kvs_snapshot_reader_close(snapshot_reader *r)
{
    free(r->block.p);
    if (r->file)
        fc_file_close(r->file);
}
