/* X-Accel-Redirect: the upstream decides on access, and lets an internal route send the content, as in nginx. */
#include "proxy/exchange/forward.h"
#include "proxy/exchange/response.h"
#include "proxy/exchange/url.h"
#include "routing.h"

/* The upstream's headers that the final response keeps. */
typedef struct accel_context {
    exchange_context context;
    bool is_event_stream;
    size_t len;
    char lines[];
} accel_context;

static const context_type accel_type = {.survives_redirect = true};

static bool is_kept(fc_slice name, bool is_event_stream)
{
    static const char *const names[] = {"Content-Type", "Content-Disposition", "Cache-Control", "Expires",
                                        "Set-Cookie"};
    /* Which pages may read a stream is part of the upstream's decision on access. A stream is never cached. */
    if (is_event_stream && fc_slice_starts_with_nocase(name, "access-control-"))
        return true;
    for (size_t i = 0; i < FC_ARRAY_LEN(names); i++)
        if (fc_slice_is_nocase(name, names[i]))
            return true;
    return false;
}

static bool announces_event_stream(const upstream_response *received)
{
    for (const fc_http1_field *f = received->head->fields; f < received->head->fields + received->head->fields_len; f++)
        if (fc_slice_is_nocase(fc_slice_at(received->base, f->name), "Content-Type"))
            return fc_slice_starts_with_nocase(fc_slice_at(received->base, f->value), "text/event-stream");
    return false;
}

static bool keep_headers(fc_exchange *ex, const upstream_response *received)
{
    char buffer[FC_BUF_LARGE];
    fc_text out = fc_text_at(buffer, sizeof buffer);
    bool is_event_stream = announces_event_stream(received);
    for (const fc_http1_field *f = received->head->fields; f < received->head->fields + received->head->fields_len; f++)
        if (f->value.len && is_kept(fc_slice_at(received->base, f->name), is_event_stream))
            put_named_header(&out, fc_slice_at(received->base, f->name), fc_slice_at(received->base, f->value));
    accel_context *c = exchange_attach(ex, &accel_type, sizeof *c + fc_text_len(&out));
    if (!c)
        return false;
    c->is_event_stream = is_event_stream;
    c->len = fc_text_len(&out);
    memcpy(c->lines, buffer, c->len);
    return true;
}

bool routing_follow_accel_redirect(fc_exchange *ex, const upstream_response *received)
{
    const fc_http1_field *f = received->head->fields, *end = f + received->head->fields_len;
    while (f < end && !fc_slice_is_nocase(fc_slice_at(received->base, f->name), "X-Accel-Redirect"))
        f++;
    if (f == end)
        return true;
    exchange_accept_response(ex, received);
    exchange_discard_response(ex, received->reusable);
    if (ex->subrequest) {
        exchange_cancel_subrequest(ex);
        return false;
    }
    /* Applications often append a name that the client chose, so a dot segment must not leave their directory. */
    fc_slice uri = fc_slice_at(received->base, f->value), rest = uri, path = take_until(&rest, "?");
    if (!path.n || *path.p != '/' || fc_path_variant_flags(path) & FC_VARIANT_RESOLVE_DOTS)
        return exchange_send_error(ex, PROBLEM_BAD_REDIRECT,
                                   "the upstream's X-Accel-Redirect must be a path without dot segments", NULL);
    return keep_headers(ex, received) ? exchange_redirect(ex, uri, REDIRECT_UPSTREAM) : exchange_send_no_buffers(ex);
}

/* A browser's EventSource gives up for good after an error status, but reconnects after a response without events (HTML
 * standard, section 9.2.3). So it outlasts a restart of the server that sends the stream.
 *
 * Only the upstream's redirect may cause this. If a client's headers could turn an error into 200, a proxy in front
 * would take the failure of an authentication service for its consent. */
bool routing_ask_to_reconnect(fc_exchange *ex, const exchange_error *error)
{
    accel_context *c = exchange_context_of(ex, &accel_type);
    if (!c || !c->is_event_stream || error->problem == PROBLEM_BAD_REDIRECT || problem_status(error->problem) < 502)
        return true;
    c->is_event_stream = false; /* If this response fails too, the error is sent. */
    fc_lease_cancel(&ex->upstream.lease);
    fc_slice body = SLICE("retry: 1000\n: the server of this stream is unavailable\n\n");
    response *r = exchange_new_response(ex, FROM_GATEWAY, 200);
    message_set_length(&r->message, body.n);
    return exchange_respond(ex, r, body);
}

/* The upstream's headers replace those of the content, except for cookies. An error gets only the cookies. */
bool routing_add_accel_headers(fc_exchange *ex, response *r)
{
    accel_context *c = exchange_context_of(ex, &accel_type);
    if (!c)
        return true;
    message *m = &r->message;
    uint32_t own = m->head.fields_len;
    for (fc_slice lines = {c->lines, c->len}, name, value; take_header_line(&lines, &name, &value);) {
        bool is_cookie = fc_slice_is_nocase(name, "Set-Cookie");
        if (!is_cookie && m->head.status >= 400)
            continue;
        for (uint32_t i = is_cookie ? 0 : own; i-- > 0;)
            if (fc_slice_equal_nocase(message_name(m, i), name)) {
                message_remove(m, i);
                own--;
            }
        message_add(m, name, value);
    }
    if (c->is_event_stream && r->source == FROM_UPSTREAM) /* A stream may last for hours, so free the buffer now. */
        exchange_detach(ex, &c->context);
    return true;
}
