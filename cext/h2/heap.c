/* nghttp2's allocator. It charges the client, because a few bytes of an unfinished header allocate over 100 KB. */
#include <malloc.h>
#include <stdlib.h>

#include "internal.h"

/* An idle session takes about this much, which the limit on connections bounds. */
#define UNCHARGED_BYTES (40u << 10)
#define CHARGE_STEP 4096u

static fc_bufpool *pool_of(const fc_h2 *h2) { return h2->conn->loop->bufs; }

/* Record that `p`, which may be NULL, has replaced a block of `old_size` bytes. */
static inline void *record(fc_h2 *h2, size_t old_size, void *p)
{
    if (!h2->server)
        return p;
    h2->heap_bytes += malloc_usable_size(p) - old_size;
    size_t due = h2->heap_bytes > UNCHARGED_BYTES ? (h2->heap_bytes - UNCHARGED_BYTES) / CHARGE_STEP * CHARGE_STEP : 0;
    if (due != h2->heap_charged) {
        fc_budget *memory = fc_bufpool_budget(pool_of(h2));
        fc_budget_release(memory, h2->conn->out.account, h2->heap_charged);
        fc_budget_charge(memory, h2->conn->out.account, h2->heap_charged = due);
    }
    return p;
}

static void *on_malloc(size_t n, void *ctx)
{
    fc_h2 *h2 = ctx;
    bool refused = h2->server && n > FC_BUF_MEDIUM && h2->heap_bytes + n > UNCHARGED_BYTES && !fc_conn_admits(h2->conn);
    return refused ? NULL : record(h2, 0, fc_object_get(pool_of(h2), n));
}

static void *on_calloc(size_t count, size_t size, void *ctx) { return record(ctx, 0, calloc(count, size)); }

static void *on_realloc(void *p, size_t n, void *ctx)
{
    size_t old_size = malloc_usable_size(p);
    p = realloc(p, n);
    return p || !n ? record(ctx, old_size, p) : NULL;
}

static void on_free(void *p, void *ctx)
{
    record(ctx, ((fc_h2 *)ctx)->server ? malloc_usable_size(p) : 0, NULL);
    fc_object_recycle(pool_of(ctx), p);
}

nghttp2_mem h2_heap(fc_h2 *h2) { return (nghttp2_mem){h2, on_malloc, on_free, on_calloc, on_realloc}; }
