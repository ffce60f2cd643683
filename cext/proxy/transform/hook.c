/* Request and response hooks: suspends the exchange, passes the head and optionally the body to the hook, and applies
 * the result. */
#include <errno.h>
#include <string.h>

#include "proxy/exchange/forward.h"
#include "proxy/exchange/request.h"
#include "proxy/exchange/response.h"
#include "proxy/exchange/route.h"
#include "transform.h"

#define FIELDS_MAX 256

static const fc_http1_limits limits = {.head_bytes_max = FC_BUF_LARGE - 1024,
                                       .target_bytes_max = FC_BUF_LARGE,
                                       .flags = FC_HTTP1_LENIENT_MISSING_HOST | FC_HTTP1_LENIENT_STATUS};

typedef struct hook_context {
    exchange_context context;
    body_filter filter; /* Collects the response body. */
    fc_hook_call *call;
    bool body_ended; /* The upstream's response is complete. */
} hook_context;

static void end_call(fc_exchange *ex, exchange_context *context)
{
    hook_context *c = (hook_context *)context;
    if (!c->call)
        return;
    fc_budget_release(exchange_memory(ex), fc_http_account(ex->req), c->call->body.len);
    fc_hook_cancel(c->call);
}

static void collect_request_body(fc_exchange *ex, fc_buf *buf, const char *p, size_t n);
static void end_request_body(fc_exchange *ex);

static const context_type hook_type = {.end = end_call, .body = collect_request_body, .body_end = end_request_body};

static hook_context *context_of(const fc_exchange *ex) { return exchange_context_of(ex, &hook_type); }
static fc_slice slice_of_grow(const fc_grow *text) { return (fc_slice){text->p, text->len}; }
static void fail_hook(fc_exchange *ex, const char *detail) { exchange_send_error(ex, PROBLEM_HOOK, detail, NULL); }

/* Give the hook the head as HTTP/1.1 text. */
static bool put_head(fc_grow *to, const message *m)
{
    char buffer[FC_BUF_LARGE];
    fc_text out = fc_text_at(buffer, sizeof buffer);
    if (m->head.status) {
        put_status_line(&out, m->head.status, message_slice(m, m->head.reason));
    } else {
        fc_text_slice(&out, message_slice(m, m->head.method));
        FC_TEXT_LIT(&out, " ");
        fc_text_slice(&out, message_slice(m, m->head.target));
        FC_TEXT_LIT(&out, " HTTP/1.1\r\n");
    }
    message_put_headers(&out, m);
    message_put_framing(&out, &m->head);
    FC_TEXT_LIT(&out, "\r\n");
    return !out.overflow && !m->text.overflow && fc_grow_add(to, buffer, fc_text_len(&out));
}

static bool is_streamed_type(fc_slice type)
{
    static const char *const prefixes[] = {"image/", "audio/", "video/", "font/", "text/event-stream"};
    for (size_t i = 0; i < FC_ARRAY_LEN(prefixes); i++)
        if (fc_slice_starts_with_nocase(type, prefixes[i]))
            return true;
    return false;
}

static bool wants_body(const message *m, fc_hook_bodies bodies)
{
    bool is_streamed = bodies == FC_HOOK_JSON_BODIES;
    for (uint32_t i = 0; bodies != FC_HOOK_ALL_BODIES && i < m->head.fields_len; i++) {
        if (m->head.fields[i].id != FC_FIELD_CONTENT_TYPE)
            continue;
        is_streamed |= is_streamed_type(message_value(m, i));
        for (fc_slice type = message_value(m, i); type.n; type.p++, type.n--)
            if (fc_slice_starts_with_nocase(type, "json"))
                return true;
    }
    return !is_streamed;
}

/* Returns NULL if the client has too many calls or memory is short. */
static hook_context *create_call(fc_exchange *ex, const message *m, void (*on_complete)(fc_hook_call *call))
{
    const fc_route_hooks *hooks = ex->route->hooks;
    bool is_response = m->head.status;
    uint32_t body_max = is_response ? hooks->response_body_max : hooks->request_body_max;
    if (!wants_body(m, is_response ? hooks->response_bodies : hooks->request_bodies))
        body_max = 0;
    hook_context *c = exchange_attach(ex, &hook_type, sizeof *c);
    if (!c ||
        !(c->call = fc_hook_new(proxy_of(ex->req)->hooks, ex, on_complete,
                                is_response ? hooks->response : hooks->request, body_max, fc_http_account(ex->req))))
        return NULL;
    fc_hook_call *call = c->call;
    fc_addr client = exchange_client(ex->req);
    call->response = is_response;
    call->has_body = body_max > 0;
    call->client_len = (uint8_t)fc_addr_text(&client, call->client);
    memcpy(call->request_id, ex->request_id, ex->request_id_len);
    exchange_trace_id(ex, call->trace_id);
    return fc_grow_add(&call->subject, ex->identity.subject.p, ex->identity.subject.n) && put_head(&call->head, m)
               ? c
               : NULL;
}

/* Buffer body bytes. Returns 0, -E2BIG at the hook's limit, or -ENOMEM at the client's share of memory. */
static int collect(fc_exchange *ex, fc_hook_call *call, const char *p, size_t n)
{
    if (!fc_conn_admits(&ex->req->conn->conn))
        return -ENOMEM;
    if (!fc_grow_add(&call->body, p, n))
        return -E2BIG;
    fc_budget_charge(exchange_memory(ex), fc_http_account(ex->req), n);
    return 0;
}

/* Return whether the exchange fails. `changed` is whether the hook returned a valid replacement. */
static bool has_failed(const fc_exchange *ex, const fc_hook_call *call, bool changed)
{
    return (call->result == FC_HOOK_FAILED || (call->result == FC_HOOK_CHANGED && !changed)) &&
           !ex->route->hooks->fail_open;
}

static bool parse_response(const fc_grow *text, fc_http_method method, fc_http1_head *head)
{
    int rc = fc_http1_parse_response(text->p, text->len, 0, &limits, method, head);
    return rc > 0 && (size_t)rc == text->len && head->status >= 200;
}

/* --- requests ----------------------------------------------------------------------------------------------------- */

/* Parse and validate the request head that the hook returned. If the hook received the body, Content-Length must match
 * the body that it returned. Otherwise Content-Length and Transfer-Encoding must be unchanged. */
static bool parse_request(const fc_exchange *ex, const fc_hook_call *call, fc_http1_head *head)
{
    const fc_http1_head *before = &ex->request->message.head;
    int rc = fc_http1_parse_request(call->new_head.p, call->new_head.len, 0, &limits, head);
    if (rc <= 0 || (size_t)rc != call->new_head.len ||
        (ex->route->host_mode == FC_HOST_UPSTREAM) != !head->authority.len)
        return false;
    if (call->has_body)
        return head->framing != FC_BODY_CHUNKED && head->content_length == call->new_body.len;
    return head->framing == before->framing &&
           (head->framing != FC_BODY_LENGTH || head->content_length == before->content_length);
}

/* Return the path in the request line of a valid head. */
static fc_slice request_path(const fc_grow *head)
{
    const char *path = (const char *)memchr(head->p, ' ', head->len) + 1;
    size_t n = 0;
    while (path[n] != ' ' && path[n] != '?')
        n++;
    return (fc_slice){path, n};
}

/* Return whether the hook changed the path to one with a dot segment. */
static bool adds_dot_segment(const fc_hook_call *call)
{
    fc_slice before = request_path(&call->head), after = request_path(&call->new_head);
    bool same = fc_slice_equal(before, after);
    return !same && *after.p == '/' && (fc_path_variant_flags(after) & FC_VARIANT_RESOLVE_DOTS);
}

/* Return what follows the request line of a valid head. */
static fc_slice header_lines(const fc_grow *head)
{
    const char *eol = memchr(head->p, '\n', head->len);
    return (fc_slice){eol, (size_t)(head->p + head->len - eol)};
}

static bool changes_headers(const fc_hook_call *call)
{
    return !fc_slice_equal(header_lines(&call->head), header_lines(&call->new_head));
}

/* Store the complete request body in ex->upload.spool. Returns false after responding with an error. */
static bool keep_body(fc_exchange *ex, const fc_grow *body)
{
    if (!body->len && (ex->req->head.framing == FC_BODY_NONE || ex->upload.ignored))
        return true;
    if (exchange_open_body(ex, SPOOL_MEMORY) && spool_append(ex->upload.spool, NULL, body->p, body->len) == 0)
        return exchange_seal_body(ex);
    exchange_fail_no_buffers(ex);
    return false;
}

static void send_hook_response(fc_exchange *ex, fc_hook_call *call)
{
    fc_http1_field fields[FIELDS_MAX];
    fc_http1_head head = {.fields = fields, .fields_max = FIELDS_MAX};
    if (!fc_grow_add(&call->new_head, "\r\n", 2) || !parse_response(&call->new_head, FC_METHOD_GET, &head) ||
        head.framing == FC_BODY_CHUNKED || head.content_length != call->new_body.len)
        fail_hook(ex, "the request hook returned an invalid response");
    else
        exchange_respond(ex, exchange_load_response(ex, FROM_GATEWAY, slice_of_grow(&call->new_head), &head),
                         slice_of_grow(&call->new_body));
}

static bool replace_request(fc_exchange *ex, const fc_hook_call *call, const fc_http1_head *head)
{
    if (adds_dot_segment(call))
        return exchange_send_error(ex, PROBLEM_BAD_REQUEST,
                                   "a request hook must not add a '.' or '..' segment to the path", NULL);
    message m = scratch_message(ex);
    message_load(&m, slice_of_grow(&call->new_head), head);
    ex->personalized = call->wrote_headers || changes_headers(call);
    return exchange_set_request(ex, &m);
}

static void on_request_hook_done(fc_hook_call *call)
{
    fc_exchange *ex = call->owner;
    ex->state = EX_PHASES;
    exchange_detach(ex, &context_of(ex)->context);
    fc_http1_field fields[FIELDS_MAX];
    fc_http1_head head = {.fields = fields, .fields_max = FIELDS_MAX};
    bool changed = call->result == FC_HOOK_CHANGED && parse_request(ex, call, &head);
    if (call->result == FC_HOOK_RESPOND)
        send_hook_response(ex, call);
    else if (has_failed(ex, call, changed))
        fail_hook(ex, "the route's request hook failed");
    else if ((!changed || replace_request(ex, call, &head)) &&
             (!call->has_body || keep_body(ex, changed ? &call->new_body : &call->body)))
        exchange_resume(ex);
}

static void collect_request_body(fc_exchange *ex, fc_buf *buf, const char *p, size_t n)
{
    int rc = collect(ex, context_of(ex)->call, p, n);
    if (rc == -ENOMEM)
        exchange_fail_no_buffers(ex);
    else if (rc < 0)
        exchange_send_error(ex, PROBLEM_BODY_TOO_LARGE,
                            "the request body exceeds the size limit of the route's request hook", NULL);
}

/* Trailers are dropped. */
static void end_request_body(fc_exchange *ex)
{
    ex->upload.done = true;
    ex->upload.filter = NULL;
    fc_hook_submit(context_of(ex)->call);
}

bool hook_request(fc_exchange *ex)
{
    if (!route_has_request_hook(ex->route))
        return true;
    if (!exchange_prepare(ex))
        return false;
    hook_context *c = create_call(ex, &ex->request->message, on_request_hook_done);
    if (!c)
        return exchange_send_error(ex, PROBLEM_OVERLOADED, "too many requests are queued for Python hooks",
                                   "Retry-After: 1\r\n");
    if (!c->call->has_body || ex->upload.done) {
        exchange_suspend(ex, &c->context);
        fc_hook_submit(c->call);
        return false;
    }
    ex->state = EX_SUSPENDED;
    ex->owner = ex->upload.filter = &c->context;
    /* Send 100 Continue from here if the client expects it, because the hook needs the body before the upstream is
     * contacted. */
    fc_http_send_continue(ex->req);
    fc_http_resume(ex->req); /* Reading may have been paused during authentication. */
    return false;
}

/* --- responses ---------------------------------------------------------------------------------------------------- */

static bool is_valid_response(const fc_hook_call *call, const fc_http1_head *before, const fc_http1_head *after)
{
    if (!call->has_body || call->truncated)
        return before->framing == after->framing && before->content_length == after->content_length;
    return after->framing != FC_BODY_CHUNKED &&
           (after->framing == FC_BODY_NONE ? 0 : after->content_length) == call->new_body.len;
}

static void on_response_hook_done(fc_hook_call *call)
{
    fc_exchange *ex = call->owner;
    bool body_ended = context_of(ex)->body_ended;
    ex->state = EX_RELAY;
    ex->output.filters = NULL;
    exchange_detach(ex, &context_of(ex)->context);
    fc_http1_field fields[2][FIELDS_MAX + 128];
    fc_http1_head before = {.fields = fields[0], .fields_max = FC_ARRAY_LEN(fields[0])}, after = before;
    after.fields = fields[1];
    fc_http_method method = (fc_http_method)ex->req->head.method_id;
    bool parsed = parse_response(&call->head, method, &before);
    bool changed = call->result == FC_HOOK_CHANGED && parse_response(&call->new_head, method, &after) &&
                   is_valid_response(call, &before, &after);
    if (!parsed || has_failed(ex, call, changed)) {
        fail_hook(ex, "the route's response hook failed");
        return;
    }
    response *r = exchange_load_response(ex, FROM_UPSTREAM, slice_of_grow(changed ? &call->new_head : &call->head),
                                         changed ? &after : &before);
    if (!exchange_resume_filters(ex, r))
        return;
    if (body_ended) {
        exchange_send_response(ex, r, slice_of_grow(changed && !call->truncated ? &call->new_body : &call->body));
        return;
    }
    if (!exchange_send_head(ex, r, SLICE("")))
        return;
    int rc = exchange_write_body_copy(ex, ex->output.filters, slice_of_grow(&call->body));
    if (rc < 0)
        exchange_fail_output(ex, rc);
    else
        exchange_relay_body(ex);
}

static int collect_response_body(fc_exchange *ex, body_filter *self, fc_buf *buf, const char *p, size_t n)
{
    hook_context *c = FC_CONTAINER_OF(self, hook_context, filter);
    fc_grow *body = &c->call->body;
    if (n > body->max - body->len && ex->route->hooks->response_bodies == FC_HOOK_POSSIBLE_JSON) {
        body->max = body->len + n;
        c->call->truncated = true;
    }
    int rc = collect(ex, c->call, p, n);
    if (rc == 0 && c->call->truncated) {
        exchange_hold_response(ex, &c->context);
        fc_hook_submit(c->call);
    }
    if (rc != -E2BIG)
        return rc;
    fail_hook(ex, "the response body exceeds the size limit of the route's response hook");
    return -ECANCELED;
}

/* Trailers are dropped. */
static int end_response_body(fc_exchange *ex, body_filter *self)
{
    hook_context *c = FC_CONTAINER_OF(self, hook_context, filter);
    c->body_ended = true;
    exchange_hold_response(ex, &c->context);
    if (!c->call->submitted)
        fc_hook_submit(c->call);
    return -ECANCELED;
}

static const body_filter_ops collect_ops = {.write = collect_response_body, .end = end_response_body};

bool hook_response(fc_exchange *ex, response *r)
{
    if (!ex->route->hooks || ex->route->hooks->response < 0)
        return true;
    if (r->message.head.framing == FC_BODY_CLOSE)
        r->message.head.framing = FC_BODY_CHUNKED;
    hook_context *c = create_call(ex, &r->message, on_response_hook_done);
    if (!c)
        return exchange_send_error(ex, PROBLEM_OVERLOADED, "too many responses are queued for Python hooks", NULL);
    exchange_hold_response(ex, &c->context);
    if (c->call->has_body) {
        exchange_add_body_filter(ex, &c->filter, &collect_ops);
        exchange_relay_body(ex);
    } else {
        fc_hook_submit(c->call);
    }
    return false;
}
