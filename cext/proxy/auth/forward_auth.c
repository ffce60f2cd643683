/* The proxy's side of forward auth: describes a request to the verifier, which calls the auth service, and relays that
 * service's denial to the client. */
#include "proxy/auth/access_control.h"
#include "proxy/cache/response_cache.h"
#include "proxy/exchange.h"

/* Return whether an upstream could resolve `path` to one outside the prefix that the auth service sees. The router
 * cannot decide this, because it does not know the service's rules. */
static bool is_ambiguous(fc_slice path)
{
    return (path.n > 1 && path.p[1] == '/') || (fc_path_variant_flags(path) & FC_VARIANT_RESOLVE_DOTS);
}

bool exchange_describe_request(fc_exchange *ex, fc_text *out)
{
    const fc_http_req *req = ex->req;
    fc_router_request q = exchange_router_request(ex);
    fc_router_match match;
    if (fc_router_find(ex->table->router, &q, &match, proxy_of(req)->scratch) != FC_ROUTER_FOUND ||
        is_ambiguous(match.path)) {
        proxy_send_error(ex, PROBLEM_BAD_REQUEST, "the path must not start with // or contain an encoded dot segment",
                         NULL);
        return false;
    }
    fc_text_slice(out, q.method);
    FC_TEXT_LIT(out, " ");
    fc_text_slice(out, exchange_scheme(req));
    FC_TEXT_LIT(out, " ");
    fc_text_lower(out, q.host);
    FC_TEXT_LIT(out, " ");
    fc_text_slice(out, match.path);
    exchange_put_public_query(out, req, ex->route);
    FC_TEXT_LIT(out, "\r\n");
    for (uint32_t i = 0; i < req->head.fields_len; i++) {
        const fc_http1_field *f = &req->head.fields[i];
        fc_slice name = fc_http_slice(req, f->name);
        if (f->id == FC_FIELD_AUTHORIZATION ||
            (exchange_forwards_header(ex, f->id, name) && !exchange_is_condition(name)))
            put_named_header(out, name, fc_http_slice(req, f->value));
    }
    put_header(out, "X-Request-Id: ", (fc_slice){ex->request_id, ex->request_id_len});
    if (out->overflow)
        proxy_send_error(ex, PROBLEM_HEADER_TOO_LARGE, "the request headers are too large for forward auth", NULL);
    return !out->overflow;
}

/* Write a header line of a denial, subject to the route's CORS policy and response transforms. */
static void put_denial_header(fc_text *out, const fc_route *route, fc_slice line)
{
    const char *colon = memchr(line.p, ':', line.n);
    fc_slice name = {line.p, colon ? (size_t)(colon - line.p) : 0}, new_name = name;
    uint64_t seen = 0;
    if ((route->cors && fc_slice_starts_with_nocase(name, "access-control-")) ||
        (route->reply_edits && exchange_edit(route->reply_edits, name, &seen, &new_name) == FC_ACTION_DROP))
        return;
    fc_text_slice(out, new_name);
    fc_text_put(out, line.p + name.n, line.n - name.n);
}

void exchange_relay_denial(fc_exchange *ex)
{
    const fc_auth_result *v = exchange_auth_result(ex);
    const char *body = ex->identity->data + fc_auth_result_size(v) - v->body_len;
    ex->error = v->reason == FC_AUTH_LOGIN ? "auth_login" : "auth_forbidden";
    fc_buf *buf = proxy_alloc_response(ex, v->reply_len + 1024u + exchange_route_headers_size(ex));
    if (!buf)
        return;
    fc_text out = fc_text_at(buf->data, buf->cap);
    for (const char *p = body - v->reply_len, *eol; (eol = memchr(p, '\n', (size_t)(body - p))); p = eol + 1)
        put_denial_header(&out, ex->route, (fc_slice){p, (size_t)(eol + 1 - p)});
    put_number_header(&out, "Content-Length: ", v->body_len);
    proxy_send_response(ex, buf, &out, v->status,
                        (fc_slice){body, ex->req->head.method_id == FC_METHOD_HEAD ? 0 : v->body_len});
}
