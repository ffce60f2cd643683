/* Finds the route of a request, and rejects requests that have none. */
#include <stdlib.h>

#include "proxy/exchange/credentials.h"
#include "proxy/exchange/forward.h"
#include "proxy/exchange/request.h"
#include "proxy/exchange/response.h"
#include "proxy/exchange/url.h"
#include "routing.h"

/* Remove identity headers, and forwarding headers unless the peer is a trusted proxy. */
static void remove_forged_headers(fc_exchange *ex)
{
    fc_http1_head *head = &ex->req->head;
    uint32_t kept = 0;
    for (uint32_t i = 0; i < head->fields_len; i++) {
        fc_slice name = fc_http_slice(ex->req, head->fields[i].name);
        bool forged = table_is_identity_header(ex->table, name) ||
                      (exchange_is_forwarding_header(head->fields[i].id, name) && !exchange_peer_is_trusted(ex->req));
        if (!forged)
            head->fields[kept++] = head->fields[i];
    }
    head->fields_len = kept;
}

bool routing_select_table(fc_exchange *ex)
{
    if (!(ex->table = proxy_of(ex->req)->table))
        return exchange_send_error(ex, PROBLEM_NO_ROUTE, "no routes are configured", NULL);
    ex->table->refs++;
    remove_forged_headers(ex);
    return true;
}

/* Respond with 405 and an Allow header that lists the methods of the matching routes. */
static void reject_method(fc_exchange *ex, const fc_router_match *match)
{
    char allow[512];
    fc_text out = fc_text_at(allow, sizeof allow - 1);
    FC_TEXT_LIT(&out, "Allow: ");
    bool first = true;
    for (unsigned m = 1; m < FC_METHOD_COUNT + match->other_methods_len; m++) {
        fc_slice name;
        if (m < FC_METHOD_COUNT) {
            const char *text = fc_http_method_name((fc_http_method)m);
            name = (fc_slice){text, match->allowed & (1u << m) ? strlen(text) : 0};
        } else {
            name = match->other_methods[m - FC_METHOD_COUNT];
        }
        if (!name.n)
            continue;
        if (!first)
            FC_TEXT_LIT(&out, ", ");
        fc_text_slice(&out, name);
        first = false;
    }
    FC_TEXT_LIT(&out, "\r\n");
    *out.p = 0;
    exchange_send_error(ex, PROBLEM_METHOD, "the request method is not allowed for this path",
                        out.overflow ? NULL : allow);
}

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

/* Redirect a path such as /admin to the access-controlled route /admin/, as nginx does. The router finds it ambiguous,
 * because some upstreams treat both paths alike. Returns whether the request was handled. */
static bool redirect_to_slash(fc_exchange *ex, uint32_t rank)
{
    fc_router_request q = exchange_router_request(ex);
    /* Redirect only paths without escapes, backslashes or repeated slashes, to prevent an open redirect such as
     * "//host". */
    if (!fc_path_is_plain(q.path.p, q.path.n) || q.path.p[q.path.n - 1] == '/')
        return false;
    const fc_route *route = find_route_with_slash(ex, q, rank);
    if (!route)
        return false;
    response *r = exchange_new_response(ex, FROM_GATEWAY, 308);
    fc_text *out = &r->message.text;
    fc_http1_field location = message_begin_header(&r->message, SLICE("Location"));
    fc_text_slice(out, q.path);
    FC_TEXT_LIT(out, "/");
    if (q.query.n)
        exchange_put_public_query(out, ex, route);
    message_end_header(&r->message, location);
    exchange_respond(ex, r, SLICE(""));
    return true;
}

static void reject_unrouted(fc_exchange *ex, fc_router_result result, const fc_router_match *match)
{
    count(proxy_of(ex->req), FC_CELL_UNROUTED, 1);
    if (result == FC_ROUTER_METHOD)
        reject_method(ex, match);
    else if (result == FC_ROUTER_BAD_PATH)
        exchange_send_error(ex, match->path_error == FC_PATH_TOO_LONG ? PROBLEM_URL_TOO_LONG : PROBLEM_BAD_REQUEST,
                            fc_path_error_text(match->path_error), NULL);
    else if (result != FC_ROUTER_AMBIGUOUS)
        exchange_send_error(ex, PROBLEM_NO_ROUTE, "no route matches this host and path", NULL);
    else if (ex->redirects.count || !redirect_to_slash(ex, match->rank))
        exchange_send_error(
            ex, PROBLEM_BAD_REQUEST,
            "the request is ambiguous: an upstream could match it to a route with stricter access rules; "
            "to allow this path, configure a separate route for it",
            NULL);
}

bool routing_reject_unmatched(fc_exchange *ex)
{
    bool other_method_matches = ex->match.allowed || ex->match.other_methods_len;
    reject_unrouted(ex, other_method_matches ? FC_ROUTER_METHOD : FC_ROUTER_NONE, &ex->match);
    return false;
}

/* The client must not learn an application's internal paths, so only the well-known one of streams is named. */
static const char *describe_missing_route(fc_slice path)
{
    if (fc_slice_equal(path, SLICE("/_fastcore/stream")))
        return "streams need the route {exact: /_fastcore/stream, internal: true, upstream: realtime} in the gateway";
    return "the upstream's X-Accel-Redirect must name a route with internal: true";
}

bool routing_find_route(fc_exchange *ex)
{
    if (ex->route)
        return true;
    fc_router_match *match = &ex->match;
    fc_router_request q = exchange_router_request(ex);
    fc_router_result result = fc_router_find(ex->table->router, &q, match, proxy_of(ex->req)->scratch);
    bool internal = result == FC_ROUTER_FOUND && ex->table->routes[match->index].internal;
    if (!internal && ex->redirects.kind == REDIRECT_UPSTREAM)
        return exchange_send_error(ex, PROBLEM_BAD_REDIRECT, describe_missing_route(q.path), NULL);
    if (internal && !ex->redirects.count)
        result = FC_ROUTER_NONE;
    if (result != FC_ROUTER_FOUND) {
        reject_unrouted(ex, result, match);
        return false;
    }
    ex->route = &ex->table->routes[match->index];
    if (match->path.p == q.path.p)
        return true;
    /* The normalized path is in the router's scratch space, which the next lookup overwrites. */
    fc_buf_clear(&ex->path);
    if (!(ex->path = exchange_alloc(ex, match->path.n)))
        return exchange_send_no_buffers(ex);
    match->path.p = memcpy(ex->path->data, match->path.p, match->path.n);
    return true;
}

/* Return whether an Upgrade header names a protocol that carries further HTTP requests: a version of HTTP, a draft of
 * HTTP/2 such as h2c-14, or TLS (RFC 2817), which Apache HttpClient offers with ordinary requests. */
static bool offers_http_tunnel(fc_slice protocols)
{
    while (protocols.n) {
        fc_slice protocol = take_member(&protocols, ","), name = take_until(&protocol, "/-");
        if (fc_slice_is_nocase(name, "h2c") || fc_slice_is_nocase(name, "h2") || fc_slice_is_nocase(name, "HTTP") ||
            fc_slice_is_nocase(name, "TLS"))
            return true;
    }
    return false;
}

/* Return whether to forward the Upgrade header. HTTP requests inside a tunnel would bypass routing. */
static bool may_upgrade(const fc_http_req *req)
{
    const fc_http1_head *head = &req->head;
    if (!head->has_upgrade || head->framing != FC_BODY_NONE || head->minor == 0)
        return false;
    for (uint32_t i = 0; i < head->fields_len; i++)
        if (head->fields[i].id == FC_FIELD_UPGRADE && offers_http_tunnel(fc_http_slice(req, head->fields[i].value)))
            return false;
    return true;
}

bool routing_apply_settings(fc_exchange *ex)
{
    fc_http_req *req = ex->req;
    uint64_t max = ex->upload.ignored ? 0 : ex->route->body_bytes_max;
    if (max && req->head.framing == FC_BODY_LENGTH && req->head.content_length > max) {
        exchange_fail_body_limit(ex);
        return false;
    }
    req->ignore_reset = ex->route->ignore_client_abort;
    ex->upgrade = !ex->upload.ignored && may_upgrade(req);
    uint32_t total_ms = ex->route->total_ms, grpc_ms = ex->grpc.is_call ? exchange_grpc_timeout(req) : 0;
    if (grpc_ms && (!total_ms || grpc_ms < total_ms))
        total_ms = grpc_ms;
    if (total_ms)
        fc_loop_timer(exchange_loop(ex), &ex->total, fc_loop_now_ms(exchange_loop(ex)) + total_ms);
    return true;
}
