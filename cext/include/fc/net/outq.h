/* A socket's output queue, made of segments that reference buffers, files or static data.
 *
 * Appending takes a reference and copies nothing. The owner must limit the queue's size (see the watermarks in
 * fc/net/conn.h). One segment is stored inline. A longer queue allocates an array and frees it when empty, so an
 * idle connection holds no extra memory. Not thread-safe. */
#pragma once

#include <sys/types.h>

#include "fc/base/base.h"
#include "fc/base/buf.h"

typedef struct fc_seg {
    fc_buf *buf; /* The buffer that this segment holds a reference to; NULL for static data and owned files. */
    union {
        const char *p;
        off_t off; /* File offset. */
    };
    size_t n;
    int fd; /* The file to send with sendfile(2) and, unless `buf` is set, to close; -1 for bytes in memory. */
} fc_seg;

typedef struct fc_outq {
    fc_seg *segs; /* Ring buffer of `cap` segments. Points to `local` until the queue outgrows it. */
    uint32_t head, len, cap;
    /* The client that is charged for copies and small buffers, or 0. A larger buffer may be shared between clients, so
     * its creator must charge it. */
    fc_account account;
    size_t bytes;
    fc_seg local[1];
} fc_outq;

void fc_outq_init(fc_outq *q);
/* Discard all segments, releasing their buffers and closing their files. */
void fc_outq_clear(fc_outq *q);

/* Append the `n` bytes at `p` to the queue without copying them; `n` may be 0. `buf` is the buffer that contains the
 * bytes, or NULL for static data. Returns 0, or -ENOMEM without taking a reference to `buf`. */
int fc_outq_push(fc_outq *q, fc_buf *buf, const char *p, size_t n); /* Adds a reference to `buf`, if not NULL. */
/* Append `n` bytes of file `fd`, starting at offset `off`. Returns 0 or -ENOMEM. The queue takes ownership of the
 * descriptor only on success. */
int fc_outq_push_file(fc_outq *q, int fd, off_t off, size_t n);
/* Like fc_outq_push_file, but add a reference to `owner` instead of taking the descriptor. The caller must keep the
 * descriptor open while that reference exists. REQUIRES n > 0. */
int fc_outq_push_shared_file(fc_outq *q, fc_buf *owner, int fd, off_t off, size_t n);
/* Append a copy of `n` bytes, using new buffers from `pool`. Returns 0, or -ENOMEM after appending only a part. */
int fc_outq_push_copy(fc_outq *q, fc_bufpool *pool, const char *p, size_t n);
/* Append a copy of at most FC_BUF_SMALL bytes. Successive calls fill the same buffer *shared, which is replaced from
 * `pool` when it is NULL or full. The caller must eventually release *shared. Returns 0 or -ENOMEM. */
int fc_outq_push_small(fc_outq *q, fc_bufpool *pool, fc_buf **shared, const char *p, size_t n);

/* Send as much as the socket accepts. Returns 0 if the queue is now empty, -EAGAIN if the socket is full, or another
 * -errno, which may be a file's read error. */
int fc_outq_send(fc_outq *q, int fd);

/* Point *p at up to `n` contiguous bytes from the front of the queue, copying them to `scratch` (`n` bytes) if
 * necessary. They stay queued until fc_outq_consume. Returns their number, -EIO if a file is too short, or another
 * -errno. */
ssize_t fc_outq_peek(fc_outq *q, char *scratch, size_t n, const char **p);
void fc_outq_consume(fc_outq *q, size_t n);
/* Return the first segment without copying. The result is empty if the queue is empty or starts with a file. */
static inline fc_slice fc_outq_front(const fc_outq *q)
{
    const fc_seg *s = &q->segs[q->head];
    return q->len && s->fd < 0 ? (fc_slice){s->p, s->n} : (fc_slice){NULL, 0};
}
/* Move the first `n` bytes (at most from->bytes) to the end of `to`, by reference. Returns 0, or -errno if memory or
 * descriptors run out; a partial move is not undone. */
int fc_outq_move(fc_outq *from, fc_outq *to, size_t n);
