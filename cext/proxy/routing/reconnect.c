/* Keeps a browser's EventSource alive while its upstream restarts. It gives up for good after an error status, but
 * reconnects after a response without events (HTML standard, section 9.2.3). */
#include "proxy/exchange/forward.h"
#include "proxy/exchange/request.h"
#include "proxy/exchange/response.h"
#include "routing.h"

static const context_type reconnect_type = {.survives_redirect = true};

/* A first request gets the error, because its page has yet to show that the URL is a stream at all. */
static bool is_resuming(const fc_exchange *ex)
{
    return ex->req->head_len && ex->req->head.method_id == FC_METHOD_GET &&
           fc_slice_is_nocase(exchange_header(ex->req, SLICE("Accept")), "text/event-stream") &&
           exchange_header(ex->req, SLICE("Last-Event-ID")).n;
}

bool routing_ask_to_reconnect(fc_exchange *ex, const exchange_error *error)
{
    uint16_t status = problem_status(error->problem);
    bool is_temporary = 502 <= status && status <= 504 && error->problem != PROBLEM_BAD_REDIRECT;
    if (!is_temporary || !ex->route || !(is_resuming(ex) || routing_redirects_to_event_stream(ex)))
        return true;
    /* The context records the attempt, so that the error is sent if this response fails too. */
    if (exchange_context_of(ex, &reconnect_type) || !exchange_attach(ex, &reconnect_type, sizeof(exchange_context)))
        return true;
    fc_lease_cancel(&ex->upstream.lease);
    fc_slice body = SLICE("retry: 1000\n: the server of this stream is unavailable\n\n");
    response *r = exchange_new_response(ex, FROM_GATEWAY, 200);
    message_add(&r->message, SLICE("Content-Type"), SLICE("text/event-stream"));
    message_add(&r->message, SLICE("Cache-Control"), SLICE("no-store"));
    message_set_length(&r->message, body.n);
    return exchange_respond(ex, r, body);
}
