/* Slab-allocated, reference-counted I/O buffers.
 *
 * Queues and requests hold references to buffers, so data passes between sockets without being copied. The pool carves
 * 4 KB, 16 KB and 64 KB blocks (including the header) from 256 KB slabs. It maps and unmaps whole slabs, because malloc
 * would keep a fragmented heap resident after a burst of connections.
 *
 * Invariants
 *   1. A pool belongs to one thread. Reference counts are not atomic.
 *   2. Only a sole owner may append to a buffer. With refs > 1, each holder may use only its own byte range.
 *   3. At most `bytes_max` bytes are mapped. At that limit, fc_buf_get returns NULL.
 *   4. A slab is unmapped once it stays unused between two fc_bufpool_trim calls. Unmapping empty slabs immediately
 *      cost one mmap per eight requests at a concurrency of 64. */
#ifndef FC_BASE_BUF_H
#define FC_BASE_BUF_H

#include "fc/base/base.h"

typedef struct fc_bufpool fc_bufpool;

typedef struct fc_buf {
    struct fc_buf *next; /* Free list link; unused while the buffer is referenced. */
    fc_bufpool *pool;
    uint32_t refs;
    uint32_t cap;  /* Capacity of `data` in bytes. */
    uint32_t used; /* Bytes filled. Starts at 0 and is maintained by the owner. */
    uint32_t size_class;
    char data[];
} fc_buf;

#define FC_BUF_SMALL (4096u - sizeof(fc_buf))
#define FC_BUF_MEDIUM (16384u - sizeof(fc_buf))
#define FC_BUF_LARGE (65536u - sizeof(fc_buf))

/* Create a pool that maps at most `bytes_max` bytes. Returns NULL if allocation fails. */
fc_bufpool *fc_bufpool_new(size_t bytes_max);
/* Free the pool. All of its buffers must have been released. */
void fc_bufpool_free(fc_bufpool *pool);
size_t fc_bufpool_mapped(const fc_bufpool *pool); /* Return the number of mapped bytes. */
size_t fc_bufpool_in_use(const fc_bufpool *pool); /* Return the total size of referenced buffers. */

/* Unmap the slabs that have been unused since the previous call. Returns true if other unused slabs remain; call this
 * again after about a second in that case. */
bool fc_bufpool_trim(fc_bufpool *pool);
/* Return whether the pool has unused slabs. */
bool fc_bufpool_has_spare(const fc_bufpool *pool);

/* Allocate a buffer with cap >= n and one reference. Returns NULL if n > FC_BUF_LARGE or the pool is exhausted. */
fc_buf *fc_buf_get(fc_bufpool *pool, size_t n);
void fc_buf_recycle(fc_buf *buf); /* Return a buffer to its pool. Called by fc_buf_unref. */

static inline fc_buf *fc_buf_ref(fc_buf *buf)
{
    buf->refs++;
    return buf;
}

static inline void fc_buf_unref(fc_buf *buf)
{
    if (--buf->refs == 0)
        fc_buf_recycle(buf);
}

static inline size_t fc_buf_available(const fc_buf *buf) { return buf->cap - buf->used; }

/* Release the reference in *buf, if there is one, and set *buf to NULL. */
static inline void fc_buf_clear(fc_buf **buf)
{
    if (*buf)
        fc_buf_unref(*buf);
    *buf = NULL;
}

#endif
