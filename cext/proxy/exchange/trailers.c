/* Forwards the trailers of requests and responses. */
#include "forward.h"
#include "request.h"
#include "route.h"

/* Return false for framing, routing and authentication fields, which must not be smuggled in as trailers (RFC 9110
 * 6.5.1). */
static bool trailer_allowed(uint32_t id)
{
    switch (id) {
    case FC_FIELD_HOST:
    case FC_FIELD_CONTENT_LENGTH:
    case FC_FIELD_TRANSFER_ENCODING:
    case FC_FIELD_CONNECTION:
    case FC_FIELD_KEEP_ALIVE:
    case FC_FIELD_PROXY_CONNECTION:
    case FC_FIELD_TE:
    case FC_FIELD_TRAILER:
    case FC_FIELD_UPGRADE:
    case FC_FIELD_EXPECT:
    case FC_FIELD_MAX_FORWARDS:
    case FC_FIELD_AUTHORIZATION:
    case FC_FIELD_PROXY_AUTHORIZATION:
    case FC_FIELD_PROXY_AUTHENTICATE:
    case FC_FIELD_COOKIE:
    case FC_FIELD_FORWARDED:
    case FC_FIELD_X_FORWARDED_FOR:
    case FC_FIELD_X_FORWARDED_HOST:
    case FC_FIELD_X_FORWARDED_PROTO:
    case FC_FIELD_X_FORWARDED_PORT:
    case FC_FIELD_X_REAL_IP:
    case FC_FIELD_CONTENT_TYPE:
        return false;
    default:
        return true;
    }
}

/* Return whether to forward a request trailer. Some servers, such as uvicorn, merge trailers into the headers, so a
 * trailer must pass the same filters as a header. It is also dropped if a route condition, a request hook or a forward
 * auth service might have checked that name, because those checks ran before the trailers arrived. */
static bool forwards_request_trailer(const fc_exchange *ex, fc_http_field id, fc_slice name)
{
    if (route_has_request_hook(ex->route) || fc_router_tested_has(&ex->tested_headers, name) ||
        fc_header_name_overrides_method(name))
        return false;
    if (exchange_has_forward_auth(ex))
        return false;
    /* The trailer X_User could be joined to a header X-User. No protocol needs such a name in a request's trailers. */
    if (!fc_header_name_is_plain(name))
        return false;
    return exchange_forwards_header(ex, id, name) && route_request_header_action(ex->route, name) == FC_ACTION_KEEP;
}

/* Return whether to forward a response trailer, which is dropped if the route removes or replaces such a header. */
static bool forwards_response_trailer(const fc_exchange *ex, fc_slice name)
{
    uint64_t seen = 0;
    fc_slice renamed;
    return !ex->route->reply_edits || route_edit(ex->route->reply_edits, name, &seen, &renamed) != FC_ACTION_DROP;
}

int exchange_put_last_chunk(fc_exchange *ex, fc_outq *to, bool is_request, const char *base,
                            const fc_http1_head *trailers)
{
    fc_bufpool *pool = exchange_loop(ex)->bufs;
    int rc = fc_outq_push_small(to, pool, &ex->framing, "0\r\n", 3);
    for (uint32_t i = 0; rc == 0 && trailers && i < trailers->fields_len; i++) {
        const fc_http1_field *f = &trailers->fields[i];
        fc_slice name = {base + f->name.off, f->name.len};
        if (!trailer_allowed(f->id) || exchange_is_restricted_header(f->id, name) ||
            table_is_identity_header(ex->table, name) ||
            !(is_request ? forwards_request_trailer(ex, f->id, name) : forwards_response_trailer(ex, name)))
            continue;
        if ((rc = fc_outq_push_copy(to, pool, name.p, name.n)) == 0 &&
            (rc = fc_outq_push_small(to, pool, &ex->framing, ": ", 2)) == 0 &&
            (rc = fc_outq_push_copy(to, pool, base + f->value.off, f->value.len)) == 0)
            rc = fc_outq_push_small(to, pool, &ex->framing, "\r\n", 2);
    }
    return rc < 0 ? rc : fc_outq_push_small(to, pool, &ex->framing, "\r\n", 2);
}
