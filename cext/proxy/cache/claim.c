/* Claims: the right of one request, among all workers, to fetch a missing or stale entry. */
#include "internal.h"

#define CLIENT_CHECK_INTERVAL_MS 100

int cached_claim(fc_exchange *ex, uint64_t until)
{
    int rc = fc_cache_claim(proxy_of(ex->req)->cache, key_slice(cached_of(ex)->key), until, exchange_loop(ex)->now_ns);
    cached_of(ex)->claimed_until = rc == 1 ? until : 0;
    return rc;
}

void cached_extend_claim(fc_exchange *ex, uint64_t until)
{
    cached_context *use = cached_of(ex);
    if (!use->claimed_until)
        return;
    int rc = fc_cache_update_claim(proxy_of(ex->req)->cache, key_slice(use->key), use->claimed_until, until);
    if (rc >= 0)
        use->claimed_until = rc ? until : 0;
}

void cached_release_claim(fc_exchange *ex)
{
    cached_extend_claim(ex, 0);
    cached_of(ex)->claimed_until = 0;
}

void cached_watch_client(fc_exchange *ex)
{
    fc_loop *loop = exchange_loop(ex);
    /* A response that is being spooled pauses only for the disk, unless the spool is exhausted. */
    bool stalled = ex->output.backlog ? spool_exhausted(ex->output.backlog) : ex->req->conn->conn.over_high;
    if (stalled && ex->upstream.lease.conn && exchange_upstream(ex)->paused)
        cached_release_claim(ex);
    else if (cached_of(ex)->claimed_until)
        fc_loop_timer(loop, &cached_of(ex)->timer, fc_loop_now_ms(loop) + CLIENT_CHECK_INTERVAL_MS);
}
