/* Responses without an upstream: redirects, configured bodies, and the answer to OPTIONS for the gateway itself. */
#include "proxy/exchange/request.h"
#include "proxy/exchange/response.h"
#include "proxy/exchange/url.h"
#include "routing.h"

/* Return whether the request is addressed to the gateway itself: `OPTIONS *`, or OPTIONS with Max-Forwards: 0. */
static bool is_last_hop(const fc_http_req *req)
{
    uint64_t hops;
    return req->head.method_id == FC_METHOD_OPTIONS &&
           (req->head.target_form == FC_TARGET_ASTERISK || (exchange_max_forwards(req, &hops) && hops == 0));
}

bool routing_answer_last_hop(fc_exchange *ex)
{
    if (!is_last_hop(ex->req))
        return true;
    response *r = exchange_new_response(ex, FROM_GATEWAY, 204);
    message_add(&r->message, SLICE("Allow"), SLICE("GET, HEAD, POST, PUT, DELETE, OPTIONS, PATCH, QUERY"));
    return exchange_respond(ex, r, SLICE(""));
}

static void add_location(const fc_exchange *ex, message *m, const fc_value *location)
{
    fc_http1_field header = message_begin_header(m, SLICE("Location"));
    char *value = m->text.p;
    exchange_put_value(&m->text, ex, location, false);
    /* Browsers read a leading "//" as another host, so keep it only if it comes from the configuration rather than the
     * request. */
    if (location->parts[0].kind != FC_VALUE_LITERAL || location->parts[0].text.n < 2)
        exchange_merge_leading_slashes(&m->text, value);
    message_end_header(m, header);
}

bool routing_respond_directly(fc_exchange *ex)
{
    if (ex->route->upstream)
        return true;
    const fc_direct_response *fixed = ex->route->fixed;
    if (!fixed)
        return routing_reject_unmatched(ex);
    response *r = exchange_new_response(ex, FROM_GATEWAY, fixed->status);
    if (fixed->location.parts_len)
        add_location(ex, &r->message, &fixed->location);
    if (fixed->status == 204 || fixed->status == 304) {
        r->message.head.has_length = false;
        return exchange_respond(ex, r, SLICE(""));
    }
    if (fixed->type.n)
        message_add(&r->message, SLICE("Content-Type"), fixed->type);
    message_set_length(&r->message, fixed->body.n);
    return exchange_respond(ex, r, fixed->body);
}
