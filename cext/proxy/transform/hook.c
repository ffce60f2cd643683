/* Request and response hooks: suspends the exchange, passes the head and optionally the body to the hook, and applies
 * the result. */
#include <errno.h>
#include <string.h>

#include "proxy/exchange.h"

static const fc_http1_limits limits = {.head_bytes_max = FC_BUF_LARGE - 1024,
                                       .target_bytes_max = FC_BUF_LARGE,
                                       .flags = FC_HTTP1_LENIENT_MISSING_HOST | FC_HTTP1_LENIENT_STATUS};

static void fail_hook(fc_exchange *ex, const char *detail) { proxy_send_error(ex, PROBLEM_HOOK, detail, NULL); }

static void detach_call(fc_exchange *ex)
{
    fc_budget_release(exchange_memory(ex), fc_http_account(ex->req), ex->hook->body.len);
    ex->hook = NULL;
    ex->hook_buffering = false;
}

void exchange_hook_cancel(fc_exchange *ex)
{
    fc_hook_call *call = ex->hook;
    bool submitted = ex->state == EX_HOOK && !ex->hook_buffering;
    detach_call(ex);
    if (!call->done)
        fc_hook_cancel(call, submitted);
    else
        call->owner = NULL;
}

static fc_hook_call *create_call(fc_exchange *ex, bool response, void (*on_complete)(fc_hook_call *call))
{
    const fc_route_hooks *hooks = ex->route->hooks;
    fc_addr client = exchange_client(ex->req);
    uint32_t body_max = response ? hooks->response_body_max : hooks->request_body_max;
    fc_hook_call *call = fc_hook_new(proxy_of(ex->req)->hooks, ex, on_complete,
                                     response ? hooks->response : hooks->request, body_max, fc_http_account(ex->req));
    if (!call)
        return NULL;
    call->response = response;
    call->has_body = body_max > 0;
    call->client_len = (uint8_t)fc_addr_text(&client, call->client);
    memcpy(call->request_id, ex->request_id, ex->request_id_len);
    exchange_trace_id(ex, call->trace_id);
    ex->hook = call;
    ex->hook_buffering = call->has_body;
    if (fc_grow_add(&call->subject, ex->subject.p, ex->subject.n))
        return call;
    exchange_hook_cancel(ex);
    return NULL;
}

static void submit(fc_exchange *ex)
{
    ex->hook_buffering = false;
    ex->state = EX_HOOK;
    fc_hook_submit(ex->hook);
}

/* --- requests ----------------------------------------------------------------------------------------------------- */

/* Validate the request headers that the hook returned, and store them in ex->head_out. If the hook received the body,
 * Content-Length must match the body that it returned. Otherwise Content-Length and Transfer-Encoding must be
 * unchanged. Returns false on failure. */
static bool apply_request_head(fc_exchange *ex, fc_hook_call *call)
{
    fc_http1_field fields[256];
    fc_http1_head head = {.fields = fields, .fields_max = 256};
    bool add_host = ex->route->host_mode == FC_HOST_UPSTREAM;
    int rc = fc_http1_parse_request(call->new_head.p, call->new_head.len, 0, &limits, &head);
    if (rc <= 0 || (size_t)rc != call->new_head.len || (add_host && head.authority.len) ||
        (!add_host && !head.authority.len))
        return false;
    if (call->has_body ? head.framing == FC_BODY_CHUNKED || head.content_length != call->new_body.len
                       : head.framing != ex->req->head.framing ||
                             (head.framing == FC_BODY_LENGTH && head.content_length != ex->req->head.content_length))
        return false;
    fc_buf *buf =
        exchange_alloc(ex, call->new_head.len + 1024 < FC_BUF_LARGE ? call->new_head.len + 1024 : FC_BUF_LARGE);
    if (!buf)
        return false;
    size_t n = call->new_head.len - (add_host ? 2 : 0);
    memcpy(buf->data, call->new_head.p, n);
    fc_buf_unref(ex->head_out);
    ex->head_out = buf;
    ex->head_out_len = (uint32_t)n;
    return true;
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

/* Store the complete request body in ex->body. Returns false after responding with an error. */
static bool keep_body(fc_exchange *ex, const fc_grow *body)
{
    if (!body->len && ex->req->head.framing == FC_BODY_NONE)
        return true;
    if (exchange_open_body(ex, SPOOL_MEMORY) && spool_append(ex->body, NULL, body->p, body->len) == 0)
        return exchange_seal_body(ex);
    exchange_fail_no_buffers(ex);
    return false;
}

static void send_hook_response(fc_exchange *ex, fc_hook_call *call)
{
    fc_http1_field fields[256];
    fc_http1_head head = {.fields = fields, .fields_max = 256};
    bool no_body = ex->req->head.method_id == FC_METHOD_HEAD;
    int rc = fc_grow_add(&call->new_head, "\r\n", 2)
                 ? fc_http1_parse_response(call->new_head.p, call->new_head.len, 0, &limits, FC_METHOD_GET, &head)
                 : FC_HTTP1_ERROR;
    if (rc <= 0 || (size_t)rc != call->new_head.len || head.status < 200 || head.framing == FC_BODY_CHUNKED ||
        head.content_length != call->new_body.len) {
        fail_hook(ex, "the request hook returned an invalid response");
        return;
    }
    fc_buf *buf = proxy_alloc_response(ex, call->new_head.len + 1024 + exchange_route_headers_size(ex));
    if (!buf)
        return;
    fc_text out = fc_text_at(buf->data, buf->cap);
    fc_text_put(&out, call->new_head.p, call->new_head.len - 2);
    proxy_send_response(ex, buf, &out, head.status,
                        no_body ? (fc_slice){NULL, 0} : (fc_slice){call->new_body.p, call->new_body.len});
}

static void on_request_hook_done(fc_hook_call *call)
{
    fc_exchange *ex = call->owner;
    detach_call(ex);
    if (call->result == FC_HOOK_RESPOND) {
        send_hook_response(ex, call);
        return;
    }
    bool changed = call->result == FC_HOOK_CHANGED && apply_request_head(ex, call);
    if ((call->result == FC_HOOK_FAILED || (call->result == FC_HOOK_CHANGED && !changed)) &&
        !ex->route->hooks->fail_open) {
        fail_hook(ex, "the route's request hook failed");
        return;
    }
    if (changed && adds_dot_segment(call)) {
        proxy_send_error(ex, PROBLEM_BAD_REQUEST, "a request hook must not add a '.' or '..' segment to the path",
                         NULL);
        return;
    }
    if (call->has_body && !keep_body(ex, changed ? &call->new_body : &call->body))
        return;
    ex->hook_changed_headers = changed && ex->route->cache && changes_headers(call);
    ex->state = EX_ROUTE;
    exchange_after_request_hook(ex);
}

void exchange_hook_request(fc_exchange *ex)
{
    fc_http_req *req = ex->req;
    fc_hook_call *call = create_call(ex, false, on_request_hook_done);
    bool add_host = ex->route->host_mode == FC_HOST_UPSTREAM;
    if (!call || !fc_grow_add(&call->head, ex->head_out->data, ex->head_out_len) ||
        (add_host && !fc_grow_add(&call->head, "\r\n", 2))) {
        proxy_send_error(ex, PROBLEM_OVERLOADED, "too many requests are queued for Python hooks", "Retry-After: 1\r\n");
        return;
    }
    ex->state = EX_HOOK;
    if (!ex->hook_buffering || ex->request_done) {
        if (!req->body_done)
            fc_http_pause(req);
        submit(ex);
        return;
    }
    /* Send 100 Continue from here if the client expects it, because the hook needs the body before the upstream is
     * contacted. */
    fc_http_send_continue(req);
    fc_http_resume(req); /* Reading may have been paused during authentication. */
}

int exchange_hook_body(fc_exchange *ex, const char *p, size_t n)
{
    if (!fc_conn_admits(&ex->req->conn->conn))
        return -ENOMEM;
    if (!fc_grow_add(&ex->hook->body, p, n))
        return -E2BIG;
    fc_budget_charge(exchange_memory(ex), fc_http_account(ex->req), n);
    return 0;
}

void exchange_hook_body_end(fc_exchange *ex)
{
    if (ex->hook->response) { /* Release the upstream connection while the hook runs. */
        exchange_release_upstream(ex);
        exchange_drop_input(ex);
    }
    submit(ex);
}

/* --- responses ---------------------------------------------------------------------------------------------------- */

static bool is_valid_response(const fc_exchange *ex, fc_hook_call *call)
{
    fc_http1_field fields[256];
    fc_http1_head head = {.fields = fields, .fields_max = 256};
    fc_http_method method = (fc_http_method)ex->req->head.method_id;
    int rc = fc_http1_parse_response(call->new_head.p, call->new_head.len, 0, &limits, method, &head);
    if (rc <= 0 || (size_t)rc != call->new_head.len || head.status < 200)
        return false;
    if (call->has_body)
        return head.framing != FC_BODY_CHUNKED &&
               (head.framing == FC_BODY_NONE ? call->new_body.len == 0 : head.content_length == call->new_body.len);
    fc_http1_head before = {.fields = fields, .fields_max = 256};
    return fc_http1_parse_response(call->head.p, call->head.len, 0, &limits, method, &before) > 0 &&
           before.framing == head.framing && before.content_length == head.content_length;
}

static void on_response_hook_done(fc_hook_call *call)
{
    fc_exchange *ex = call->owner;
    detach_call(ex);
    bool changed = call->result == FC_HOOK_CHANGED && is_valid_response(ex, call);
    if ((call->result == FC_HOOK_FAILED || (call->result == FC_HOOK_CHANGED && !changed)) &&
        !ex->route->hooks->fail_open) {
        fail_hook(ex, "the route's response hook failed");
        return;
    }
    const fc_grow *head = changed ? &call->new_head : &call->head, *body = changed ? &call->new_body : &call->body;
    bool chunked = call->has_body && !changed && ex->reply_chunked;
    char chunk[FC_CHUNK_HEAD_MAX];
    int rc = fc_http_send_copy(ex->req, head->p, head->len);
    if (rc < 0) {
        proxy_send_error(ex, PROBLEM_OVERLOADED, "the gateway is out of buffers for network I/O", NULL);
        return;
    }
    if (chunked && body->len)
        rc = fc_http_send_copy(ex->req, chunk, fc_chunk_head(chunk, body->len));
    if (rc == 0 && call->has_body && ex->req->head.method_id != FC_METHOD_HEAD)
        rc = fc_http_send_copy(ex->req, body->p, body->len);
    if (rc == 0 && chunked)
        rc = fc_http_send_copy(ex->req, body->len ? "\r\n0\r\n\r\n" : "0\r\n\r\n", body->len ? 7 : 5);
    ex->response_started = true;
    if (rc < 0) {
        exchange_abort(ex);
        return;
    }
    if (changed)
        ex->status = (uint16_t)((head->p[9] - '0') * 100 + (head->p[10] - '0') * 10 + head->p[11] - '0');
    exchange_after_response_hook(ex, call->has_body);
}

bool exchange_hook_reply(fc_exchange *ex, const char *head, size_t n)
{
    fc_hook_call *call = create_call(ex, true, on_response_hook_done);
    if (!call || !fc_grow_add(&call->head, head, n)) {
        proxy_send_error(ex, PROBLEM_OVERLOADED, "too many responses are queued for Python hooks", NULL);
        return false;
    }
    if (ex->hook_buffering)
        return true;
    fc_conn_pause(exchange_upstream(ex));
    exchange_set_timeout(ex, 0); /* Time in the hook does not count toward the upstream timeout. */
    submit(ex);
    return false;
}
