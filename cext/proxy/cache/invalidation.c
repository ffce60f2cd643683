/* Invalidates cached responses after a request that may have changed them (RFC 9111 4.4). */
#include "internal.h"

typedef struct write_context {
    exchange_context context;
    bool answered;
} write_context;

/* The upstream may have executed a request that ended without a response. */
static void end_write(fc_exchange *ex, exchange_context *context)
{
    if (!((write_context *)context)->answered && ex->upstream.sends)
        cached_invalidate(ex, NULL);
}

static const context_type write_type = {.end = end_write};

/* Return whether responses for this URL may be in the cache: this request, or a GET for the same URL, matches a route
 * that caches. A POST, PUT or DELETE to any other URL skips cache invalidation, which could drop unrelated responses
 * through hash collisions. */
static bool url_is_cached(fc_exchange *ex)
{
    fc_router_request q = exchange_router_request(ex);
    q.method_id = FC_METHOD_GET;
    q.method = SLICE("GET");
    const fc_route *route = ex->route->cache ? ex->route : exchange_find_route(ex, &q);
    return route && route->cache;
}

/* Return whether a header such as X-HTTP-Method-Override names a method other than GET or HEAD. The upstream may then
 * treat even a GET request as a write. */
static bool overrides_with_write(const fc_http_req *req)
{
    for (uint32_t i = 0; i < req->head.fields_len; i++) {
        fc_slice method = fc_http_slice(req, req->head.fields[i].value);
        if (method.n && fc_header_name_overrides_method(fc_http_slice(req, req->head.fields[i].name)) &&
            !fc_http_list_has(method.p, method.n, "get", 3) && !fc_http_list_has(method.p, method.n, "head", 4))
            return true;
    }
    return false;
}

bool cached_watch_write(fc_exchange *ex)
{
    if (!proxy_of(ex->req)->cache || !(exchange_is_unsafe(ex->req) || overrides_with_write(ex->req)) ||
        !url_is_cached(ex))
        return true;
    return exchange_attach(ex, &write_type, sizeof(write_context)) || exchange_send_no_buffers(ex);
}

bool cached_complete_write(fc_exchange *ex, const upstream_response *received)
{
    write_context *write = exchange_context_of(ex, &write_type);
    if (!write)
        return true;
    write->answered = true;
    if (received->head->status < 400)
        cached_invalidate(ex, received);
    return true;
}
