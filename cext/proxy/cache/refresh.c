/* Background revalidation (RFC 5861 3).
 *
 * A refresh is a subrequest. It starts with the upstream request of the exchange
 * that found the stale entry, so access checks, hooks and mirroring are not repeated, and then takes the normal path.
 *
 * A claim on the entry keeps other workers from refreshing it too. The claim is short and is extended while the refresh
 * runs, so that it expires soon after a worker dies. */
#include "internal.h"

#define REFRESHES_MAX 64 /* Per worker. */
#define CLAIM_NS (5 * FC_NS_PER_S)
#define EXTEND_INTERVAL_MS 1000
#define BODY_TIMEOUT_MS 60000u /* Without a total timeout, a refresh may take this much longer than first_byte_ms. */

static void on_timer(fc_timer *timer, void *ctx)
{
    fc_loop *loop = ctx;
    cached_context *use = FC_CONTAINER_OF(timer, cached_context, timer);
    fc_exchange *ex = use->exchange;
    if (ex->output.started && !use->storing) { /* The body turned out to be too large. */
        exchange_end(ex);
        return;
    }
    cached_extend_claim(ex, loop->now_ns + CLAIM_NS);
    fc_loop_timer(loop, timer, fc_loop_now_ms(loop) + EXTEND_INTERVAL_MS);
    if (ex->state == EX_SUSPENDED)
        exchange_send_upstream(ex);
}

/* Give the refresh the result of the lookup `from`, and move the claim to it. */
static void inherit_lookup(cached_context *use, cached_context *from)
{
    use->forwarded = from->forwarded;
    use->forwarded_base = from->forwarded_base;
    use->sent = upstream_request_ref(from->sent);
    memcpy(use->primary, from->primary, sizeof use->primary);
    memcpy(use->key, from->key, sizeof use->key);
    use->url_id = from->url_id;
    use->request = from->request;
    use->item = from->item;
    use->head = from->head;
    use->text = fc_buf_ref(from->text);
    use->found = use->validating = true;
    use->claimed_until = from->claimed_until;
    from->claimed_until = 0;
}

static bool start(fc_exchange *client)
{
    fc_exchange *ex = exchange_begin_subrequest(client, client->route, client->request, true);
    if (!ex)
        return false;
    if (!cached_begin(ex, on_timer)) {
        exchange_end(ex);
        return false;
    }
    proxy_of(ex->req)->refreshes++;
    inherit_lookup(cached_of(ex), cached_of(client));
    cached_prepare_fetch(ex);
    const fc_route *route = ex->route;
    fc_loop *loop = exchange_loop(ex);
    uint64_t now = fc_loop_now_ms(loop);
    fc_loop_timer(loop, &ex->total,
                  route->total_ms ? now + route->total_ms : now + route->first_byte_ms + BODY_TIMEOUT_MS);
    /* Contact the upstream only after the client has been served. */
    exchange_suspend(ex, &cached_of(ex)->context);
    fc_loop_timer(loop, &cached_of(ex)->timer, now);
    return true;
}

void cached_refresh(fc_exchange *client)
{
    fc_proxy *proxy = proxy_of(client->req);
    if (cached_claim(client, exchange_loop(client)->now_ns + CLAIM_NS) != 1)
        return;
    bool started = proxy->refreshes < REFRESHES_MAX && start(client);
    count(proxy, started ? FC_CELL_CACHE_REFRESHES : FC_CELL_CACHE_REFRESHES_SKIPPED, 1);
    if (!started) {
        cached_of(client)->detail = "refresh-skipped";
        cached_release_claim(client);
    }
}

bool cached_refresh_superseded(const fc_exchange *ex)
{
    const cached_context *use = cached_of(ex);
    fc_cache_item item;
    return ex->subrequest &&
           fc_cache_find(proxy_of(ex->req)->cache, key_slice(use->key), ex->req->server->loop->now_ns, &item) !=
               FC_CACHE_MISS &&
           item.flags == CACHED_RESPONSE && item.stored > use->item.stored;
}

void cached_refresh_end(fc_exchange *ex)
{
    fc_proxy *proxy = proxy_of(ex->req);
    proxy->refreshes--;
    if (!ex->report.error)
        return;
    count(proxy, FC_CELL_CACHE_REFRESHES_FAILED, 1);
    ex->report.unlogged = false;
}
