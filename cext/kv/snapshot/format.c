#include "format.h"

#include <errno.h>
#include <stdlib.h>
#include <string.h>

#include "fc/base/crc32c.h"
#include "fc/base/varint.h"

#define MAGIC "fckvcop2"

void copy_head_write(const copy_head *h, char to[COPY_HEAD_BYTES])
{
    memset(to, 0, COPY_HEAD_BYTES);
    memcpy(to, MAGIC, 8);
    fc_put64(to + 8, h->clock_ms);
    fc_put64(to + 16, h->applied);
    fc_put64(to + 24, h->position);
    fc_put64(to + 32, h->keys);
    if (h->place.index)
        fc_put64(to + 40, fc_raft_copy_write(&h->place, to + 48));
}

void copy_mark(char to[COPY_MARK_BYTES], const char *p, size_t n, uint32_t *crc)
{
    *crc = fc_crc32c(*crc, p, n);
    fc_put32(to, (uint32_t)n);
    fc_put32(to + 4, fc_crc32c_mask(*crc));
}

static int read_head(copy_reader *r)
{
    char head[COPY_HEAD_BYTES];
    copy_head *h = &r->head;
    int error = fc_file_read(r->file, head, sizeof head, 0);
    if (error)
        return error == FC_DISK_SHORT ? -EILSEQ : error;
    uint64_t place = fc_get64(head + 40);
    *h = (copy_head){.clock_ms = fc_get64(head + 8),
                     .applied = fc_get64(head + 16),
                     .position = fc_get64(head + 24),
                     .keys = fc_get64(head + 32)};
    r->crc = fc_crc32c(0, head, sizeof head);
    if (memcmp(head, MAGIC, 8) || place > FC_RAFT_COPY_TEXT ||
        (place && fc_raft_copy_read(&h->place, head + 48, place) < 0))
        return -EILSEQ;
    h->bytes = COPY_HEAD_BYTES;
    return 0;
}

int copy_reader_open(copy_reader *r, fc_disk *disk, const char *name)
{
    memset(r, 0, sizeof *r);
    fc_grow_init(&r->piece, COPY_PIECE_MAX);
    int error = fc_disk_file(disk, name, FC_FILE_READ, &r->file);
    return error ? error : read_head(r);
}

int copy_reader_next(copy_reader *r)
{
    char mark[COPY_MARK_BYTES], right[COPY_MARK_BYTES];
    fc_grow *piece = &r->piece;
    uint64_t at = r->head.bytes + sizeof mark;
    int64_t left = fc_file_size(r->file) - (int64_t)at;
    int error = left >= 0 ? fc_file_read(r->file, mark, sizeof mark, r->head.bytes) : -EILSEQ;
    if (error)
        return error;
    uint32_t n = fc_get32(mark);
    piece->len = 0;
    if (n > left || !fc_grow_room(piece, n + 1))
        return -EILSEQ;
    error = n ? fc_file_read(r->file, piece->p, n, at) : 0;
    if (error)
        return error;
    copy_mark(right, piece->p, n, &r->crc);
    if (memcmp(mark, right, sizeof mark))
        return -EILSEQ;
    piece->len = n;
    r->head.bytes = at + n;
    return n > 0;
}

void copy_reader_close(copy_reader *r)
{
    free(r->piece.p);
    if (r->file)
        fc_file_close(r->file);
}
