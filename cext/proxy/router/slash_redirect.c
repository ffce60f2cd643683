/* Redirects a path such as /admin to the access-controlled route /admin/, as nginx does. Users often omit the slash.
 * Without the redirect, the router would reject the request as ambiguous, because some upstreams treat both paths
 * alike. */
#include <stdlib.h>

#include "proxy/auth/access_control.h"
#include "proxy/exchange.h"

/* Return the route that the path with a slash appended unambiguously matches, if it has higher precedence (a lower
 * rank) than `rank`. Otherwise return NULL. */
static const fc_route *find_route_with_slash(fc_exchange *ex, fc_router_request q, uint32_t rank)
{
    char *path = malloc(q.path.n + 1);
    if (!path)
        return NULL;
    memcpy(path, q.path.p, q.path.n);
    path[q.path.n] = '/';
    q.path = (fc_slice){path, q.path.n + 1};
    fc_router_match match;
    bool found = fc_router_find(ex->table->router, &q, &match, proxy_of(ex->req)->scratch) == FC_ROUTER_FOUND;
    free(path);
    return found && match.rank < rank ? &ex->table->routes[match.index] : NULL;
}

bool exchange_redirect_to_slash(fc_exchange *ex, uint32_t rank)
{
    fc_router_request q = exchange_router_request(ex);
    /* Redirect only paths without escapes, backslashes or repeated slashes, to prevent an open redirect such as
     * "//host". */
    if (!fc_path_is_plain(q.path.p, q.path.n) || q.path.p[q.path.n - 1] == '/')
        return false;
    const fc_route *route = find_route_with_slash(ex, q, rank);
    if (!route)
        return false;
    fc_buf *buf = proxy_alloc_response(ex, 256 + q.path.n + q.query.n + exchange_route_headers_size(ex));
    if (!buf)
        return true;
    fc_text out = fc_text_at(buf->data, buf->cap);
    FC_TEXT_LIT(&out, "HTTP/1.1 308 Permanent Redirect\r\nLocation: ");
    fc_text_slice(&out, q.path);
    FC_TEXT_LIT(&out, "/");
    if (q.query.n)
        exchange_put_public_query(&out, ex->req, route);
    FC_TEXT_LIT(&out, "\r\nContent-Length: 0\r\n");
    proxy_send_response(ex, buf, &out, 308, (fc_slice){NULL, 0});
    return true;
}
