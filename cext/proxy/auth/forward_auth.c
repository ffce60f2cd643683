/* The proxy's side of forward auth: describes a request to the verifier, which calls the auth service, and relays that
 * service's denial to the client. */
#include "auth.h"
#include "proxy/exchange/request.h"
#include "proxy/exchange/response.h"
#include "proxy/exchange/route.h"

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
    if (is_ambiguous(ex->match.path)) {
        exchange_send_error(ex, PROBLEM_BAD_REQUEST,
                            "the path must not start with // or contain an encoded dot segment", NULL);
        return false;
    }
    fc_text_slice(out, q.method);
    FC_TEXT_LIT(out, " ");
    fc_text_slice(out, exchange_scheme(req));
    FC_TEXT_LIT(out, " ");
    fc_text_lower(out, q.host);
    FC_TEXT_LIT(out, " ");
    fc_text_slice(out, ex->match.path);
    route_put_public_query(out, ex->route, req);
    FC_TEXT_LIT(out, "\r\n");
    for (uint32_t i = 0; i < req->head.fields_len; i++) {
        const fc_http1_field *f = &req->head.fields[i];
        fc_slice name = fc_http_slice(req, f->name);
        if (f->id == FC_FIELD_AUTHORIZATION ||
            (exchange_forwards_header(ex, f->id, name) && !exchange_is_condition(name)))
            put_named_header(out, name, fc_http_slice(req, f->value));
    }
    put_header(out, "X-Request-Id: ", exchange_request_id(ex));
    if (out->overflow)
        exchange_send_error(ex, PROBLEM_HEADER_TOO_LARGE, "the request headers are too large for forward auth", NULL);
    return !out->overflow;
}

static bool is_cors(fc_slice name) { return fc_slice_starts_with_nocase(name, "access-control-"); }

void exchange_relay_denial(fc_exchange *ex)
{
    const fc_auth_result *v = exchange_auth_result(ex);
    const char *body = ex->identity.result->data + fc_auth_result_size(v) - v->body_len;
    const char *lines = (const char *)memchr(body - v->reply_len, '\n', v->reply_len) + 1;
    ex->report.error = v->reason == FC_AUTH_LOGIN ? "auth_login" : "auth_forbidden";
    response *r = exchange_new_response(ex, FROM_GATEWAY, v->status);
    message_add_lines(&r->message, (fc_slice){lines, (size_t)(body - lines)});
    if (ex->route->cors)
        message_remove_named(&r->message, is_cors);
    message_set_length(&r->message, v->body_len);
    exchange_respond(ex, r, (fc_slice){body, v->body_len});
}
