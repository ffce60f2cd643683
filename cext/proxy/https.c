/* The request's scheme, ACME challenges, and the redirect from HTTP to HTTPS. */
#include <stdio.h>

#include "exchange.h"
#include "proxy/auth/access_control.h"

bool exchange_is_https(const fc_http_req *req)
{
    /* Use the last value, which the trusted proxy wrote. Earlier ones may come from the client. */
    for (uint32_t i = exchange_peer_is_trusted(req) ? req->head.fields_len : 0; i-- > 0;) {
        if (req->head.fields[i].id != FC_FIELD_X_FORWARDED_PROTO)
            continue;
        fc_slice value = fc_http_slice(req, req->head.fields[i].value);
        const char *comma = memrchr(value.p, ',', value.n);
        if (comma)
            value = fc_slice_trim((fc_slice){comma + 1, (size_t)(value.p + value.n - comma - 1)});
        /* Traefik sends "wss" for a WebSocket handshake. */
        return fc_slice_is_nocase(value, "https") || fc_slice_is_nocase(value, "wss");
    }
    return req->conn->listener->https;
}

/* Return the token if the request is an ACME HTTP-01 challenge (RFC 8555 8.3), and otherwise an empty slice. */
static fc_slice challenge_token(const fc_http_req *req)
{
    static const char prefix[] = "/.well-known/acme-challenge/";
    static const fc_slice none;
    fc_slice path = fc_http_slice(req, req->head.path);
    if (req->head.method_id != FC_METHOD_GET || path.n < sizeof prefix ||
        memcmp(path.p, prefix, sizeof prefix - 1) != 0)
        return none;
    fc_slice token = {path.p + sizeof prefix - 1, path.n - (sizeof prefix - 1)};
    for (size_t i = 0; i < token.n; i++) {
        char c = fc_ascii_lower(token.p[i]);
        if (!((c >= 'a' && c <= 'z') || (c >= '0' && c <= '9') || c == '-' || c == '_'))
            return none;
    }
    return token;
}

/* Return the route that the request would match over HTTPS, or NULL. */
static const fc_route *find_https_route(fc_exchange *ex)
{
    fc_router_request q = exchange_router_request(ex);
    fc_router_match match;
    q.scheme = scheme_name(true);
    bool found = fc_router_find(ex->table->router, &q, &match, proxy_of(ex->req)->scratch) == FC_ROUTER_FOUND;
    return found ? &ex->table->routes[match.index] : NULL;
}

/* The response depends only on the token and the account, so any worker of any gateway with the same account key can
 * send it without knowing about the order. It is useless to other accounts. */
bool exchange_serve_acme_challenge(fc_exchange *ex)
{
    const fc_proxy *proxy = proxy_of(ex->req);
    char lower[FC_HOST_MAX], body[256];
    fc_slice token = challenge_token(ex->req);
    if (!token.n)
        return false;
    fc_slice host = exchange_host(ex->req, lower);
    if (host.n && host.p[host.n - 1] == '.')
        host.n--;
    fc_text text = fc_text_at(body, sizeof body);
    fc_text_slice(&text, token);
    FC_TEXT_LIT(&text, ".");
    fc_text_slice(&text, proxy->acme_thumbprint);
    if (text.overflow || !host.n || !fc_http_list_has(proxy->acme_domains.p, proxy->acme_domains.n, host.p, host.n))
        return false;
    fc_buf *buf = proxy_alloc_response(ex, 512 + sizeof body + exchange_route_headers_size(ex));
    if (!buf)
        return true;
    fc_text out = fc_text_at(buf->data, buf->cap);
    FC_TEXT_LIT(&out, "HTTP/1.1 200 OK\r\nContent-Type: text/plain\r\nX-Content-Type-Options: nosniff\r\n");
    put_number_header(&out, "Content-Length: ", fc_text_len(&text));
    proxy_send_response(ex, buf, &out, 200, (fc_slice){body, fc_text_len(&text)});
    return true;
}

static void send_redirect(fc_exchange *ex, fc_slice host)
{
    fc_slice path = fc_http_slice(ex->req, ex->req->head.path), query = fc_http_slice(ex->req, ex->req->head.query);
    fc_buf *buf = proxy_alloc_response(ex, 256 + host.n + path.n + query.n + exchange_route_headers_size(ex));
    if (!buf)
        return;
    fc_text out = fc_text_at(buf->data, buf->cap);
    put_status_line(&out, ex->table->https_redirect_status, proxy_reason_phrase(ex->table->https_redirect_status));
    FC_TEXT_LIT(&out, "Location: https://");
    fc_text_slice(&out, host);
    if (ex->table->https_port != 443) {
        char port[sizeof ":65535"];
        fc_text_put(&out, port, (size_t)snprintf(port, sizeof port, ":%u", ex->table->https_port));
    }
    fc_text_slice(&out, path);
    if (query.n)
        exchange_put_public_query(&out, ex->req, find_https_route(ex));
    FC_TEXT_LIT(&out, "\r\nContent-Length: 0\r\n");
    proxy_send_response(ex, buf, &out, ex->table->https_redirect_status, (fc_slice){NULL, 0});
}

bool exchange_redirect_to_https(fc_exchange *ex, fc_router_result result, const fc_router_match *match)
{
    /* A request without a route is redirected too, because its route may match only HTTPS. */
    if (exchange_is_https(ex->req) || result == FC_ROUTER_BAD_PATH || result == FC_ROUTER_AMBIGUOUS ||
        (result == FC_ROUTER_FOUND && ex->table->routes[match->index].allows_http) || challenge_token(ex->req).n)
        return false;
    char lower[FC_HOST_MAX];
    fc_slice host = exchange_host(ex->req, lower);
    if (host.n)
        send_redirect(ex, host);
    else
        proxy_send_error(ex, PROBLEM_BAD_REQUEST, "the request must have a Host header to be redirected to HTTPS",
                         NULL);
    return true;
}
