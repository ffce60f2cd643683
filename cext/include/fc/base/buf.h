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
#pragma once

#include "fc/base/budget.h"

typedef struct fc_bufpool fc_bufpool;

typedef struct fc_buf {
    struct fc_buf *next; /* Free list link; unused while the buffer is referenced. */
    fc_bufpool *pool;
    uint32_t refs;
    uint32_t cap;       /* Capacity of `data` in bytes. */
    uint32_t used;      /* Bytes filled. Starts at 0 and is maintained by the owner. */
    fc_account account; /* The client that is charged for the buffer, or 0. */
    _Alignas(8) char data[];
} fc_buf;

#define FC_BUF_SMALL (4096u - sizeof(fc_buf))
#define FC_BUF_MEDIUM (16384u - sizeof(fc_buf))
#define FC_BUF_LARGE (65536u - sizeof(fc_buf))

/* Create a pool that maps at most `bytes_max` bytes. Returns NULL if allocation fails. */
fc_bufpool *fc_bufpool_new(size_t bytes_max);
/* Raise the limit to `bytes_max`, if it is lower. The budget of clients stays the same. */
void fc_bufpool_raise_limit(fc_bufpool *pool, size_t bytes_max);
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

/* Allocate like malloc and calloc, but reuse small objects that fc_object_recycle has released. The pool keeps up to
 * 2 MB of them until it is trimmed. An HTTP/2 connection frees hundreds at once, and glibc caches seven per size. */
void *fc_object_get(fc_bufpool *pool, size_t n);
void *fc_object_get_zeroed(fc_bufpool *pool, size_t n);
/* Release memory from these functions or from malloc. `object` may be NULL. */
void fc_object_recycle(fc_bufpool *pool, void *object);

/* Return the budget for the memory that clients hold. Its total starts as `bytes_max`.
 *
 * A request that has been admitted cannot be refused a buffer, so a client is slowed down before its share is gone:
 * first it loses optional memory (fc_bufpool_optional), and then it may start nothing new (fc_bufpool_admits). */
fc_budget *fc_bufpool_budget(fc_bufpool *pool);
/* Return how many bytes the client may spend on what only improves speed, such as long queues and compression. */
uint64_t fc_bufpool_optional(const fc_bufpool *pool, fc_account client);
/* Return whether the client may start more work. Its share must have space for its current work to triple. */
bool fc_bufpool_admits(const fc_bufpool *pool, fc_account client);
/* Return how many bytes to read at a time for the client: FC_BUF_LARGE, or a smaller size when memory is short. */
size_t fc_bufpool_read_size(const fc_bufpool *pool, fc_account client);
/* Charge `buf` to the client, instead of any other, until it is recycled. Returns `buf`, which may be NULL. */
fc_buf *fc_buf_charge(fc_buf *buf, fc_account client);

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
