/* Reads request heads from a client connection and dispatches the requests. */
#include <errno.h>

#include "conn_internal.h"

/* What an application server holds outside the buffer pool for a waiting request, apart from the start of its body. */
#define WAITING_BYTES (24u << 10)
/* What an unread response takes at least. A burst of streams is admitted before any of their responses arrives. */
#define RESPONSE_BYTES (12u << 10)

static const char OVER_SHARE[] = "this client's requests in progress have used up its share of the server's memory";

/* Select the account of the request's client, and return whether its share allows another request. */
static bool admit_request(fc_http_conn *c)
{
    fc_http_req *req = c->req;
    fc_addr client = c->server->client_of ? c->server->client_of(req) : c->peer;
    if (memcmp(client.ip, c->peer.ip, sizeof client.ip) != 0) {
        c->conn.out.account = fc_account_of(&c->server->account_key, client);
        fc_buf_charge(req->mem, req->mem->account ? c->conn.out.account : 0);
        fc_buf_charge(req->head_buf, req->head_buf->account ? c->conn.out.account : 0);
    }
    if (FC_LIKELY(fc_conn_admits(&c->conn)))
        return true;
    fc_http_server_over_share(c->server, client);
    return false;
}

static void begin_request(fc_http_conn *c, int head_len)
{
    fc_http_req *req = c->req;
    fc_http_server *server = c->server;
    c->pos += (uint32_t)head_len;
    c->last_len = 0;
    c->requests++;
    server->stats.requests++;
    req->started_ns = c->conn.loop->now_ns;
    uint64_t max = server->settings.body_bytes_max;
    switch (req->head.framing) {
    case FC_BODY_LENGTH:
        req->body_left = req->head.content_length;
        break;
    case FC_BODY_CHUNKED:
        fc_chunked_init(&req->chunked, server->settings.chunk_ext_max);
        break;
    default:
        req->body_done = true;
    }
    if (req->body_done) {
        c->state = FC_HTTP_RESPONSE;
        fc_http_conn_read_deadline(c, 0);
    } else {
        c->state = FC_HTTP_BODY;
        c->body_clock_ms = now_ms(c);
        fc_http_conn_body_deadline(c);
    }
    if (max && req->head.framing == FC_BODY_LENGTH && req->head.content_length > max) {
        c->close_after = true;
        server->stats.refused++;
        server->ops->refuse(req, 413, "the request body is larger than this server accepts");
        return;
    }
    if (!admit_request(c)) {
        c->close_after = true;
        server->ops->refuse(req, 503, OVER_SHARE);
        return;
    }
    if (!req->body_done && !server->proxies)
        set_body_charge(req, WAITING_BYTES +
                                 (req->body_left && req->body_left < FC_BUF_LARGE ? req->body_left : FC_BUF_LARGE));
    else if (c->extra_stream)
        set_body_charge(req, RESPONSE_BYTES);
    server->ops->request(req);
    if (c->req == req && req->body_done && !req->ended)
        server->ops->body_end(req, NULL, NULL);
}

/* Have the application reject a request with invalid or incomplete headers. The connection closes afterwards. */
static void refuse(fc_http_conn *c, int status, const char *reason)
{
    c->req->body_done = true;
    c->req->started_ns = c->conn.loop->now_ns;
    c->state = FC_HTTP_RESPONSE;
    c->close_after = true;
    c->server->stats.refused++;
    c->server->ops->refuse(c->req, status, reason);
}

static void refuse_partial(fc_http_conn *c, int status, const char *reason)
{
    fc_http_req *req = c->req;
    fc_http1_head *head = &req->head;
    /* Clear the partly parsed request headers, so that the application does not see incomplete values. */
    *head = (fc_http1_head){.fields = head->fields, .fields_max = head->fields_max};
    req->head_buf = fc_buf_ref(c->in);
    req->base = c->in->data + c->pos;
    refuse(c, status, reason);
}

/* Replace the head of `len` bytes with a copy whose target is percent-encoded, because software disagrees about raw
 * bytes: some reads 0xA0 as white space, 0x85 as the end of a log line, or a backslash as a slash. Returns false after
 * setting req->head.error. */
static bool escape_target(fc_http_req *req, size_t len)
{
    size_t size = len + 2 * (size_t)req->head.target.len;
    fc_buf *copy = fc_http_alloc(req->conn, size < FC_BUF_LARGE ? size : FC_BUF_LARGE);
    if (copy) {
        fc_text out = fc_text_at(copy->data, copy->cap);
        fc_http1_escape_target(req->base, len, &req->head, req->server->settings.parse.flags, &out);
        if (!out.overflow) {
            fc_buf_unref(req->head_buf);
            req->head_buf = copy;
            req->base = copy->data;
            req->head_len = (uint32_t)fc_text_len(&out);
            return fc_http1_parse_request(req->base, req->head_len, 0, &req->server->settings.parse, &req->head) > 0;
        }
        fc_buf_unref(copy);
    }
    req->head.error = FC_HTTP1_TARGET_TOO_LONG;
    return false;
}

/* Parse the buffered request headers and dispatch the request. Returns false if more input is needed. */
static bool parse_head(fc_http_conn *c)
{
    if (!c->req) {
        fc_http_conn_idle(c, false);
        fc_http_conn_read_deadline(c, c->server->settings.header_timeout_ms);
        if (!(c->req = fc_http_conn_req_new(c))) {
            fc_http_conn_kill(c, FC_HTTP_NO_MEMORY);
            return false;
        }
    }
    fc_http_req *req = c->req;
    size_t len = input_len(c);
    const char *base = c->in->data + c->pos;
    int rc = fc_http1_parse_request(base, len, c->last_len, &c->server->settings.parse, &req->head);
    if (rc == FC_HTTP1_PARTIAL) {
        c->last_len = (uint32_t)len;
        return false;
    }
    req->base = base;
    req->head_len = rc > 0 ? (uint32_t)rc : 0;
    req->head_buf = fc_buf_ref(c->in);
    if (rc > 0 && (FC_LIKELY(!req->head.raw_target) || escape_target(req, (size_t)rc))) {
        begin_request(c, rc);
    } else {
        fc_http1_error error = (fc_http1_error)req->head.error;
        c->requests++;
        c->linger_left = FC_HTTP_LINGER_BYTES;
        fc_http_conn_read_deadline(c, 0);
        refuse(c, fc_http1_error_status(error), fc_http1_error_text(error));
    }
    return true;
}

/* Makes room for more of a request's head. Returns false after refusing the request or closing the connection. */
static inline bool reserve_input(fc_http_conn *c)
{
    size_t have = input_len(c);
    if (have && c->in->refs == 1 && fc_buf_available(c->in) > 0)
        return true;
    if (c->req && !fc_conn_admits(&c->conn)) {
        fc_http_server_over_share(c->server, c->peer);
        refuse_partial(c, 503, OVER_SHARE);
        return false;
    }
    /* Start with a small buffer. Partial headers move to a larger one only after they have filled the current one. */
    size_t capacity = have == 0 ? FC_BUF_SMALL : have < FC_BUF_MEDIUM / 2 ? FC_BUF_MEDIUM - have : FC_BUF_LARGE - have;
    if (fc_http_conn_input_reserve(c, capacity))
        return true;
    fc_http_conn_kill(c, FC_HTTP_NO_MEMORY);
    return false;
}

void fc_http_conn_read_heads(fc_http_conn *c)
{
    c->processing = true;
    while (c->state == FC_HTTP_HEAD && !c->conn.dead) {
        if (fc_conn_full(&c->conn))
            /* The client sends requests without reading the responses. on_drain resumes this loop once it reads
             * them. */
            break;
        bool unknown = c->server->settings.h2 && !c->requests && !c->req && !c->stream;
        int detected = unknown ? fc_http_session_detect(c) : 0;
        if (detected > 0)
            return;
        if (detected == 0 && input_len(c) > c->last_len && parse_head(c))
            continue;
        if (c->conn.dead || !c->conn.readable || !reserve_input(c))
            break;
        ssize_t n = fc_http_conn_input_read(c);
        if (n > 0)
            continue;
        if (n == 0)
            fc_http_conn_finish(c); /* A partly received request gets no response. */
        else if (n != -EAGAIN)
            fc_http_conn_kill(c, FC_HTTP_CLIENT_CLOSED);
        break;
    }
    if (!c->conn.dead && input_len(c) == 0)
        drop_input(c);
    c->processing = false;
}

void fc_http_conn_head_timeout(fc_http_conn *c) { refuse_partial(c, 408, "timed out waiting for the request headers"); }
