/* Charges a client for nghttp2's memory. A few bytes of an unfinished header make it allocate over 100 KB. */
#include <malloc.h>
#include <stdlib.h>

#include "internal.h"

/* An idle session takes about this much, which the limit on connections bounds. */
#define UNCHARGED_BYTES (40u << 10)

/* Record that `p`, which may be NULL, has replaced a block of `old_size` bytes. */
static void *record(fc_h2 *h2, size_t old_size, void *p)
{
    fc_budget *memory = fc_bufpool_budget(h2->conn->loop->bufs);
    h2->heap_bytes += malloc_usable_size(p) - old_size;
    fc_budget_release(memory, h2->conn->out.account, h2->heap_charged);
    h2->heap_charged = h2->heap_bytes > UNCHARGED_BYTES ? h2->heap_bytes - UNCHARGED_BYTES : 0;
    fc_budget_charge(memory, h2->conn->out.account, h2->heap_charged);
    return p;
}

static void *on_malloc(size_t n, void *ctx)
{
    fc_h2 *h2 = ctx;
    bool refused = n > FC_BUF_MEDIUM && h2->heap_bytes + n > UNCHARGED_BYTES && !fc_conn_admits(h2->conn);
    return refused ? NULL : record(h2, 0, malloc(n));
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
    record(ctx, malloc_usable_size(p), NULL);
    free(p);
}

nghttp2_mem h2_heap(fc_h2 *h2) { return (nghttp2_mem){h2, on_malloc, on_free, on_calloc, on_realloc}; }
