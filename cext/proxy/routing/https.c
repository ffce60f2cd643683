/* ACME challenges, and the redirect from HTTP to HTTPS. */
#include "proxy/exchange/credentials.h"
#include "proxy/exchange/request.h"
#include "proxy/exchange/response.h"
#include "routing.h"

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

/* The response depends only on the token and the account, so any worker of any gateway with the same account key can
 * send it without knowing about the order. It is useless to other accounts. */
bool routing_serve_acme_challenge(fc_exchange *ex)
{
    const fc_proxy *proxy = proxy_of(ex->req);
    char lower[FC_HOST_MAX], body[256];
    fc_slice token = proxy->acme_domains.n ? challenge_token(ex->req) : SLICE("");
    if (!token.n)
        return true;
    fc_slice host = exchange_host(ex->req, lower);
    if (host.n && host.p[host.n - 1] == '.')
        host.n--;
    fc_text text = fc_text_at(body, sizeof body);
    fc_text_slice(&text, token);
    FC_TEXT_LIT(&text, ".");
    fc_text_slice(&text, proxy->acme_thumbprint);
    if (text.overflow || !host.n || !fc_http_list_has(proxy->acme_domains.p, proxy->acme_domains.n, host.p, host.n))
        return true;
    response *r = exchange_new_response(ex, FROM_GATEWAY, 200);
    message_add(&r->message, SLICE("Content-Type"), SLICE("text/plain"));
    message_add(&r->message, SLICE("X-Content-Type-Options"), SLICE("nosniff"));
    message_set_length(&r->message, fc_text_len(&text));
    return exchange_respond(ex, r, (fc_slice){body, fc_text_len(&text)});
}

static bool send_redirect(fc_exchange *ex, fc_router_request *q, fc_slice host)
{
    response *r = exchange_new_response(ex, FROM_GATEWAY, ex->table->https_redirect_status);
    fc_text *out = &r->message.text;
    fc_http1_field location = message_begin_header(&r->message, SLICE("Location"));
    FC_TEXT_LIT(out, "https://");
    fc_text_slice(out, host);
    if (ex->table->https_port != 443) {
        FC_TEXT_LIT(out, ":");
        fc_text_u64(out, ex->table->https_port);
    }
    fc_text_slice(out, q->path);
    q->scheme = scheme_name(true); /* The route that the request would match over HTTPS names its credentials. */
    if (q->query.n)
        exchange_put_public_query(out, ex, exchange_find_route(ex, q));
    message_end_header(&r->message, location);
    return exchange_respond(ex, r, SLICE(""));
}

bool routing_redirect_to_https(fc_exchange *ex)
{
    if (!ex->table->https_redirect_status || ex->route || exchange_is_https(ex->req) || challenge_token(ex->req).n)
        return true;
    fc_router_request q = exchange_router_request(ex);
    fc_router_match match;
    fc_router_result result = fc_router_find(ex->table->router, &q, &match, proxy_of(ex->req)->scratch);
    /* A request without a route is redirected too, because its route may match only HTTPS. */
    if (result == FC_ROUTER_BAD_PATH || result == FC_ROUTER_AMBIGUOUS ||
        (result == FC_ROUTER_FOUND && ex->table->routes[match.index].allows_http))
        return true;
    char lower[FC_HOST_MAX];
    fc_slice host = exchange_host(ex->req, lower);
    if (host.n)
        return send_redirect(ex, &q, host);
    return exchange_send_error(ex, PROBLEM_BAD_REQUEST, "the request must have a Host header to be redirected to HTTPS",
                               NULL);
}
