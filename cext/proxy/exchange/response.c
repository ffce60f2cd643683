/* Filters and sends response heads. They are serialized from parsed values, so the upstream's formatting cannot affect
 * how the client parses them. */
#include "response.h"

#include <errno.h>

#include "forward.h"
#include "request.h"

/* Upper bound on the status line without its reason phrase, and on the framing and Connection headers. */
#define HEAD_EXTRA (64 + MESSAGE_FRAMING_MAX)

static fc_slice reason_phrase(unsigned status)
{
    static const struct {
        uint16_t status;
        const char *text;
    } reasons[] = {
        {200, "OK"},
        {201, "Created"},
        {202, "Accepted"},
        {204, "No Content"},
        {206, "Partial Content"},
        {301, "Moved Permanently"},
        {302, "Found"},
        {303, "See Other"},
        {304, "Not Modified"},
        {307, "Temporary Redirect"},
        {308, "Permanent Redirect"},
        {400, "Bad Request"},
        {401, "Unauthorized"},
        {403, "Forbidden"},
        {404, "Not Found"},
        {405, "Method Not Allowed"},
        {408, "Request Timeout"},
        {410, "Gone"},
        {413, "Content Too Large"},
        {429, "Too Many Requests"},
        {451, "Unavailable For Legal Reasons"},
        {500, "Internal Server Error"},
        {501, "Not Implemented"},
        {502, "Bad Gateway"},
        {503, "Service Unavailable"},
        {504, "Gateway Timeout"},
    };
    for (size_t i = 0; i < FC_ARRAY_LEN(reasons); i++)
        if (reasons[i].status == status)
            return (fc_slice){reasons[i].text, strlen(reasons[i].text)};
    return (fc_slice){"", 0}; /* RFC 9112 4: a reason phrase may be empty */
}

void response_set_status(response *r, uint16_t status)
{
    r->message.head.status = status;
    r->message.head.reason = message_store(&r->message, reason_phrase(status));
}

static response *begin(fc_exchange *ex, response_source source)
{
    response *r = &proxy_of(ex->req)->messages->response;
    *r = (response){.message = scratch_message(ex), .source = source};
    if (!(source & (FROM_UPSTREAM | FROM_INTERIM)))
        ex->output.filters = NULL; /* They belong to the response that this one replaces. */
    return r;
}

response *exchange_new_response(fc_exchange *ex, response_source source, uint16_t status)
{
    response *r = begin(ex, source);
    response_set_status(r, status);
    message_set_length(&r->message, 0);
    return r;
}

response *exchange_load_response(fc_exchange *ex, response_source source, fc_slice text, const fc_http1_head *head)
{
    response *r = begin(ex, source);
    message *m = &r->message;
    message_load(m, text, head);
    m->head.has_upgrade = head->status == 101 || (head->status == 426 && head->has_upgrade);
    bool trailers = head->framing == FC_BODY_CHUNKED && ex->req->head.te_trailers && ex->req->head.minor;
    uint32_t kept = 0;
    for (const fc_http1_field *f = m->head.fields; f < m->head.fields + m->head.fields_len; f++)
        if (exchange_forwards_reply_header(text.p, head, f) || (f->id == FC_FIELD_TRAILER && trailers) ||
            (f->id == FC_FIELD_UPGRADE && m->head.has_upgrade))
            m->head.fields[kept++] = *f;
    m->head.fields_len = kept;
    return r;
}

bool exchange_resume_filters(fc_exchange *ex, response *r)
{
    return ex->subrequest || proxy_of(ex->req)->pipeline->response_filters(ex, r);
}

bool exchange_filter_response(fc_exchange *ex, response *r)
{
    if (r->source != FROM_INTERIM)
        ex->output.status = r->message.head.status;
    ex->output.next_filter = 0;
    return exchange_resume_filters(ex, r);
}

static size_t head_size(const message *m) { return m->head.reason.len + message_headers_size(m) + HEAD_EXTRA; }

bool exchange_may_inline(const fc_exchange *ex, const response *r, uint64_t n)
{
    const message *m = &r->message;
    return !ex->output.filters && m->head.framing != FC_BODY_CHUNKED && m->head.framing != FC_BODY_CLOSE &&
           (r->body_buf || (n <= FC_BUF_MEDIUM && fc_text_len(&m->text) <= FC_BUF_MEDIUM));
}

/* Decide how the body is delimited, and whether the connection stays open. */
static void select_framing(fc_exchange *ex, fc_http1_head *head)
{
    const fc_http_req *req = ex->req;
    if (head->framing == FC_BODY_CHUNKED || head->framing == FC_BODY_CLOSE)
        head->framing = req->head.minor ? FC_BODY_CHUNKED : FC_BODY_CLOSE;
    ex->output.status = head->status;
    ex->output.chunked = head->framing == FC_BODY_CHUNKED;
    /* Disable keep-alive if the request body is incomplete, because the client may keep sending it. */
    ex->output.keep_alive = fc_http_can_keep_alive(req) && req->body_done && head->framing != FC_BODY_CLOSE;
}

static void put_head(fc_text *out, const fc_exchange *ex, const message *m)
{
    bool is_final = m->head.status >= 200, closes = is_final && !ex->output.keep_alive;
    put_status_line(out, m->head.status, message_slice(m, m->head.reason));
    message_put_headers(out, m);
    if (is_final)
        message_put_framing(out, &m->head);
    if (m->head.has_upgrade)
        put_header(out, "Connection: ", closes ? SLICE("close, upgrade") : SLICE("upgrade"));
    else if (closes)
        FC_TEXT_LIT(out, "Connection: close\r\n");
    else if (is_final && ex->req->head.minor == 0)
        FC_TEXT_LIT(out, "Connection: keep-alive\r\n");
    FC_TEXT_LIT(out, "\r\n");
}

/* No failure counts against the upstream here: a client can inflate a response head with values that are echoed, such
 * as the URL in a redirect or the Origin. */
static void fail_head(fc_exchange *ex, response_source source, bool too_large)
{
    if (source == FROM_ERROR) { /* There is no memory for an error response either. */
        exchange_finish(ex);
        fc_http_abort(ex->req);
    } else if (source & (FROM_GATEWAY | FROM_FILE) && too_large) {
        exchange_send_error(ex, PROBLEM_HEADER_TOO_LARGE,
                            "the response headers generated for this request are too large", NULL);
    } else if (source & (FROM_GATEWAY | FROM_FILE)) {
        exchange_send_no_buffers(ex);
    } else if (too_large) {
        exchange_discard_response(ex, false);
        exchange_fail(ex, PROBLEM_BAD_RESPONSE, "the upstream's response headers are too large", NULL);
    } else {
        exchange_fail_no_buffers(ex);
    }
}

bool response_fits(const response *r) { return !r->message.text.overflow && head_size(&r->message) <= FC_BUF_LARGE; }

static int queue_http2_head(fc_exchange *ex, response *r, fc_slice body)
{
    fc_http1_head *head = &r->message.head;
    if (!response_fits(r) || ex->req->ended)
        return -EPIPE;
    if (ex->grpc.is_call && !head->content_length) /* gRPC's Trailers-Only response has no Content-Length. */
        head->has_length = false;
    fc_h2_send_head(&ex->req->conn->conn, r->message.text.start, head, (fc_slice){NULL, 0});
    ex->req->bytes_out += message_headers_size(&r->message);
    ex->output.started = true;
    if (!body.n)
        return 0;
    return r->body_buf ? fc_http_send(ex->req, r->body_buf, body.p, body.n)
                       : fc_http_send_copy(ex->req, body.p, body.n);
}

/* Queue the head and `body` as one piece. Returns 0 or -errno. */
static int queue_head(fc_exchange *ex, response *r, fc_slice body)
{
    if (fc_h2_is_stream(&ex->req->conn->conn))
        return queue_http2_head(ex, r, body);
    if (r->body_buf && body.n) {
        fc_text out = fc_text_at(r->body_buf->data, (size_t)(body.p - r->body_buf->data));
        put_head(&out, ex, &r->message);
        size_t n = fc_text_len(&out);
        if (!out.overflow)
            return fc_http_send(ex->req, r->body_buf, memmove(out.end - n, out.start, n), n + body.n);
    }
    size_t size = head_size(&r->message), copied = r->body_buf ? 0 : body.n;
    fc_buf *buf = exchange_alloc(ex, size + copied);
    if (!buf)
        return -ENOMEM;
    fc_text out = fc_text_at(buf->data, buf->cap);
    put_head(&out, ex, &r->message);
    fc_text_put(&out, body.p, copied);
    int rc = fc_http_send(ex->req, buf, buf->data, fc_text_len(&out));
    fc_buf_unref(buf);
    ex->output.started = rc == 0;
    return rc < 0 || copied == body.n ? rc : fc_http_send(ex->req, r->body_buf, body.p, body.n);
}

bool exchange_send_head(fc_exchange *ex, response *r, fc_slice body)
{
    if (r->message.head.status >= 200)
        select_framing(ex, &r->message.head);
    if (!ex->subrequest && (r->message.text.overflow || queue_head(ex, r, body) < 0)) {
        fail_head(ex, r->source, !response_fits(r));
        return false;
    }
    ex->output.started = r->source != FROM_INTERIM;
    return true;
}

void exchange_send_response(fc_exchange *ex, response *r, fc_slice body)
{
    if (ex->req->head.method_id == FC_METHOD_HEAD)
        body.n = 0;
    bool inlined = exchange_may_inline(ex, r, body.n);
    if (!exchange_send_head(ex, r, inlined ? body : (fc_slice){NULL, 0}))
        return;
    int rc = inlined ? 0 : exchange_write_body_copy(ex, ex->output.filters, body);
    if (rc < 0)
        exchange_fail_output(ex, rc);
    else
        exchange_end_body(ex, NULL, NULL);
}

bool exchange_respond(fc_exchange *ex, response *r, fc_slice body)
{
    if (exchange_filter_response(ex, r))
        exchange_send_response(ex, r, body);
    return false;
}
