/* Response relaying: validates and rewrites the upstream's head, then streams the body by reference with backpressure
 * from the client. */
#include <errno.h>

#include "exchange.h"
#include "proxy/cache/response_cache.h"
#include "proxy/transform/content_coding.h"

/* Maximum number of headers in an upstream response. */
#define REPLY_FIELDS_MAX 256
/* Maximum consecutive reads from one upstream connection before yielding to others. */
#define READS_PER_ITERATION 4
/* Space reserved before and after received data, so that chunk framing can be added in place. */
#define CHUNK_PADDING FC_CHUNK_HEAD_MAX
/* Bodies up to this size are copied into the head's buffer, which saves an iovec. */
#define INLINE_BODY_MAX 2048
/* Maximum number of 1xx responses before the final response. */
#define INTERIM_MAX 32

/* --- towards the client ------------------------------------------------------------------------------------------- */

void exchange_release_upstream(fc_exchange *ex)
{
    bool clean =
        ex->upstream_reusable && ex->request_done && !ex->write_failed && ex->pos == (ex->in ? ex->in->used : 0);
    fc_lease_release(&ex->lease, clean, ex->latency_ns, false);
}

void exchange_complete(fc_exchange *ex)
{
    exchange_release_upstream(ex);
    if (ex->cache && exchange_cache_storing(ex))
        exchange_cache_commit(ex);
    exchange_end(ex);
}

static int send_reply(fc_exchange *ex, fc_buf *buf, const char *p, size_t n)
{
    if (ex->hook_buffering)
        return exchange_hook_body(ex, p, n);
    if (ex->cache && exchange_cache_storing(ex))
        exchange_cache_store(ex, p, n);
    if (ex->encoder)
        return exchange_encode(ex, p, n, FC_ENCODE_MORE);
    return exchange_send(ex, buf, p, n);
}

int exchange_end_encoded(fc_exchange *ex)
{
    int rc = exchange_encode_end(ex);
    return rc < 0 ? rc : exchange_send(ex, NULL, "0\r\n\r\n", 5);
}

/* Send the body bytes p[0..n), which lie in ex->in. For a chunked response, the chunk header and the final CRLF are
 * written around the data in place; reserve_input and on_read leave space for both. */
static int send_input(fc_exchange *ex, char *p, size_t n)
{
    if (!ex->reply_chunked || ex->encoder || ex->hook_buffering)
        return send_reply(ex, ex->in, p, n);
    char head[FC_CHUNK_HEAD_MAX];
    size_t head_len = fc_chunk_head(head, n);
    if (ex->cache && exchange_cache_storing(ex))
        exchange_cache_store(ex, p, n);
    memcpy(p - head_len, head, head_len);
    memcpy(p + n, "\r\n", 2);
    return exchange_send(ex, ex->in, p - head_len, head_len + n + 2);
}

enum relayed { RELAY_MORE, RELAY_DONE, RELAY_BAD, RELAY_NO_MEMORY };

static enum relayed relay_length(fc_exchange *ex)
{
    size_t n = ex->in->used - ex->pos;
    if (n > ex->reply_left)
        n = ex->reply_left;
    if (send_reply(ex, ex->in, ex->in->data + ex->pos, n) < 0)
        return RELAY_NO_MEMORY;
    ex->pos += (uint32_t)n;
    ex->reply_left -= n;
    if (ex->reply_left)
        return RELAY_MORE;
    return ex->encoder && exchange_end_encoded(ex) < 0 ? RELAY_NO_MEMORY : RELAY_DONE;
}

static enum relayed relay_close(fc_exchange *ex)
{
    size_t n = ex->in->used - ex->pos;
    char *p = ex->in->data + ex->pos;
    ex->pos = ex->in->used;
    return n && send_input(ex, p, n) < 0 ? RELAY_NO_MEMORY : RELAY_MORE;
}

static int send_trailers(fc_exchange *ex, const char *base, const fc_http1_head *trailers)
{
    fc_outq text;
    fc_outq_init(&text);
    int rc = exchange_put_last_chunk(ex, &text, base, trailers);
    for (uint32_t i = 0; rc == 0 && i < text.len; i++)
        rc = exchange_send(ex, text.segs[i].buf, text.segs[i].p, text.segs[i].n);
    fc_outq_clear(&text);
    return rc;
}

static enum relayed relay_trailers(fc_exchange *ex)
{
    fc_http1_field fields[FC_H2_TRAILERS_MAX];
    fc_http1_head head = {.fields = fields, .fields_max = FC_ARRAY_LEN(fields)};
    fc_http1_limits limits = proxy_of(ex->req)->settings.http.parse;
    limits.head_bytes_max = FC_H2_TRAILER_BYTES;
    const char *base = ex->in->data + ex->pos;
    size_t len = ex->in->used - ex->pos;
    int rc = fc_http1_parse_trailers(base, len, ex->last_len, &limits, &head);
    if (rc == FC_HTTP1_PARTIAL) {
        ex->last_len = (uint32_t)len;
        return RELAY_MORE;
    }
    if (rc < 0)
        return RELAY_BAD;
    ex->pos += (uint32_t)rc;
    if (ex->grpc)
        exchange_grpc_on_trailers(ex, base, &head);
    /* Drop trailers if the body is not chunked, or is buffered for a hook. */
    if (!ex->reply_chunked || ex->hook_buffering)
        return RELAY_DONE;
    if (ex->encoder && exchange_encode_end(ex) < 0)
        return RELAY_NO_MEMORY;
    bool wanted = ex->req->head.te_trailers && head.fields_len;
    rc = wanted ? send_trailers(ex, base, &head) : exchange_send(ex, NULL, "0\r\n\r\n", 5);
    return rc < 0 ? RELAY_NO_MEMORY : RELAY_DONE;
}

/* Decode all buffered chunks in place and forward their data as a single chunk. */
static enum relayed relay_chunked(fc_exchange *ex)
{
    if (ex->reply_trailers)
        return relay_trailers(ex);
    char *start = ex->in->data + ex->pos, *to = start;
    fc_chunk got = FC_CHUNK_MORE;
    do {
        size_t used;
        fc_slice data;
        got = fc_chunked_next(&ex->reply_chunks, ex->in->data + ex->pos, ex->in->used - ex->pos, &used, &data);
        ex->pos += (uint32_t)used;
        if (got == FC_CHUNK_DATA) {
            memmove(to, data.p, data.n);
            to += data.n;
        }
    } while (got == FC_CHUNK_DATA);
    size_t n = (size_t)(to - start);
    if (n && send_input(ex, start, n) < 0)
        return RELAY_NO_MEMORY;
    if (got == FC_CHUNK_ERROR)
        return RELAY_BAD;
    if (got != FC_CHUNK_LAST)
        return RELAY_MORE;
    ex->reply_trailers = true;
    ex->last_len = 0;
    return relay_trailers(ex);
}

static void invalid_reply(fc_exchange *ex, const char *detail)
{
    exchange_fail(ex, PROBLEM_BAD_RESPONSE, detail, NULL);
}

/* Fails the exchange without blaming the upstream: a client can inflate a response head with values that the upstream
 * echoes, such as the URL in a redirect or the Origin. */
static void oversized_reply(fc_exchange *ex, const char *detail)
{
    if (ex->lease.conn)
        fc_lease_release(&ex->lease, false, 0, false);
    invalid_reply(ex, detail);
}

/* Relay the buffered body bytes. Returns false if the body is complete or the exchange has failed. */
static bool relay(fc_exchange *ex)
{
    enum relayed result = RELAY_DONE;
    if (ex->state == EX_TUNNEL || ex->reply_framing == FC_BODY_CLOSE)
        result = relay_close(ex);
    else if (ex->reply_framing == FC_BODY_LENGTH)
        result = relay_length(ex);
    else if (ex->reply_framing == FC_BODY_CHUNKED)
        result = relay_chunked(ex);
    switch (result) {
    case RELAY_MORE:
        /* Flush the compressor when a streaming response pauses, so that events are not delayed. */
        if (ex->encoder && ex->reply_framing != FC_BODY_LENGTH && !exchange_upstream(ex)->readable &&
            exchange_encode(ex, NULL, 0, FC_ENCODE_FLUSH) < 0)
            break;
        fc_http_flush(ex->req);
        return true;
    case RELAY_DONE:
        if (ex->hook_buffering)
            exchange_hook_body_end(ex);
        else
            exchange_complete(ex);
        return false;
    case RELAY_BAD:
    case RELAY_NO_MEMORY:
        break;
    }
    if (ex->response_started)
        exchange_abort(ex);
    else if (result == RELAY_BAD)
        invalid_reply(ex, "the upstream's response body is malformed");
    else if (!fc_conn_admits(&ex->req->conn->conn))
        exchange_fail_no_buffers(ex);
    else /* The remaining cause is that the body outgrew the buffer in which it was collected for a response hook. */
        proxy_send_error(ex, PROBLEM_HOOK, "the response body exceeds the size limit of the route's response hook",
                         NULL);
    return false;
}

/* --- response head ------------------------------------------------------------------------------------------------ */

static bool pass_interim(fc_exchange *ex, const char *base, const fc_http1_head *head, size_t head_len)
{
    fc_http_req *req = ex->req;
    if (head->status == 100 && (!req->head.expect_continue || ex->body_buffered))
        return true; /* Drop a 100 Continue that the client is not waiting for. */
    if (req->head.minor == 0)
        return true; /* HTTP/1.0 clients must not receive 1xx responses (RFC 9110 15.2). */
    size_t capacity = head_len + 2 * head->fields_len + 512 + exchange_route_headers_size(ex);
    fc_buf *buf = exchange_alloc(ex, capacity);
    if (!buf) {
        exchange_fail_no_buffers(ex);
        return false;
    }
    fc_text out = fc_text_at(buf->data, buf->cap);
    exchange_build_interim(ex, base, head, &out);
    bool fits = !out.overflow;
    if (fits)
        fc_http_send(req, buf, buf->data, fc_text_len(&out));
    fc_buf_unref(buf);
    if (!fits) {
        oversized_reply(ex, "an interim response of the upstream is too large");
        return false;
    }
    if (head->status == 100)
        req->continue_sent = true;
    fc_http_flush(req);
    return true;
}

static bool begin_tunnel(fc_exchange *ex, const char *base, const fc_http1_head *head, size_t head_len)
{
    if (!ex->upgrade) {
        invalid_reply(ex, "the upstream switched protocols without an Upgrade request");
        return false;
    }
    ex->status = 101;
    ex->first_byte_ns = exchange_loop(ex)->now_ns;
    if (!pass_interim(ex, base, head, head_len))
        return false;
    ex->response_started = true;
    ex->state = EX_TUNNEL;
    /* Release the adaptive concurrency permit, because a long-lived tunnel says nothing about the upstream's load. */
    if (ex->admitted_ns)
        exchange_admit_end(ex);
    /* Only the idle timeout applies to a tunnel. */
    fc_loop_timer_cancel(exchange_loop(ex), &ex->total);
    ex->reply_chunked = ex->request_chunked = false;
    if (!ex->cache && !ex->invalidates)
        fc_buf_clear(&ex->head_out);
    fc_http_tunnel(ex->req);
    exchange_set_timeout(ex, ex->route->tunnel_idle_ms);
    return relay(ex);
}

static bool begin_reply(fc_exchange *ex, const char *base, const fc_http1_head *head, size_t head_len)
{
    fc_http_req *req = ex->req;
    fc_proxy *proxy = proxy_of(req);
    ex->status = head->status;
    ex->first_byte_ns = proxy->server.loop->now_ns;
    /* The latency is known now, and the duration of the body says nothing about the upstream's load. */
    if (ex->admitted_ns)
        exchange_admit_end(ex);
    if (ex->body && (ex->request_done || !ex->body_buffered)) /* No retry can follow. */
        spool_close(&ex->body);
    ex->reply_framing = head->framing;
    ex->reply_left = head->framing == FC_BODY_LENGTH ? head->content_length : 0;
    if (head->framing == FC_BODY_CHUNKED) {
        fc_chunked_init(&ex->reply_chunks, proxy->settings.http.chunk_ext_max);
        ex->reply_chunks.allow_padding = true;
    }
    ex->upstream_reusable = head->keep_alive && head->framing != FC_BODY_CLOSE;
    const fc_route_hooks *hooks = ex->route->hooks;
    bool hooked = hooks && hooks->response >= 0;
    if (ex->route->coding && !(hooked && hooks->response_body_max)) /* Do not re-encode a body that a hook will read. */
        exchange_select_encoding(ex, base, head);
    bool unbounded = head->framing == FC_BODY_CHUNKED || head->framing == FC_BODY_CLOSE || ex->encoder;
    ex->reply_chunked = unbounded && req->head.minor > 0;
    /* Disable keep-alive if the request body is incomplete, because the client may keep sending it. */
    ex->keep_client = fc_http_can_keep_alive(req) && req->body_done && (!unbounded || ex->reply_chunked);
    size_t have = ex->in->used - ex->pos;
    bool complete = head->framing == FC_BODY_NONE || (head->framing == FC_BODY_LENGTH && have >= ex->reply_left);
    if (!complete && !exchange_select_buffering(ex, base, head))
        return false;
    size_t inline_len = complete && ex->reply_left <= INLINE_BODY_MAX && !ex->encoder && !hooked ? ex->reply_left : 0;
    size_t capacity = head_len + 2 * head->fields_len + 512 + inline_len +
                      (ex->limit_state ? exchange_limit_headers_size(ex) : 0) + exchange_route_headers_size(ex) +
                      (ex->cache ? exchange_cache_headers_size(ex) : 0);
    fc_buf *buf = exchange_alloc(ex, capacity);
    if (!buf) {
        exchange_fail_no_buffers(ex);
        return false;
    }
    fc_text out = fc_text_at(buf->data, buf->cap);
    exchange_build_reply(ex, base, head, &out);
    size_t built = fc_text_len(&out);
    fc_text_put(&out, ex->in->data + ex->pos, inline_len);
    if (out.overflow) {
        fc_buf_unref(buf);
        oversized_reply(ex, "the upstream's response headers are too large");
        return false;
    }
    if (hooked) {
        bool buffers_body = exchange_hook_reply(ex, buf->data, built);
        fc_buf_unref(buf);
        if (!buffers_body)
            return false;
        ex->state = EX_RELAY;
        exchange_set_timeout(ex, exchange_between_bytes_ms(ex));
        if (!complete || ex->reply_left)
            return relay(ex);
        exchange_hook_body_end(ex);
        return false;
    }
    int rc = fc_http_send(req, buf, buf->data, built + inline_len);
    fc_buf_unref(buf);
    if (rc < 0) {
        exchange_fail_no_buffers(ex);
        return false;
    }
    ex->response_started = true;
    ex->state = EX_RELAY;
    if (inline_len && ex->cache && exchange_cache_storing(ex))
        exchange_cache_store(ex, ex->in->data + ex->pos, inline_len);
    ex->pos += (uint32_t)inline_len;
    if (complete && inline_len == ex->reply_left) {
        exchange_complete(ex);
        return false;
    }
    exchange_set_timeout(ex, exchange_between_bytes_ms(ex));
    return relay(ex);
}

void exchange_after_response_hook(fc_exchange *ex, bool complete)
{
    if (complete) {
        exchange_end(ex);
        return;
    }
    ex->state = EX_RELAY;
    if (ex->reply_framing == FC_BODY_NONE || (ex->reply_framing == FC_BODY_LENGTH && !ex->reply_left)) {
        exchange_complete(ex);
        return;
    }
    fc_conn *from = exchange_upstream(ex);
    exchange_set_timeout(ex, exchange_between_bytes_ms(ex));
    if ((ex->in && ex->in->used > ex->pos && !relay(ex)) || ex->finished)
        return;
    fc_conn_resume(from);
    fc_http_flush(ex->req);
}

/* Return whether the whole response is buffered, so that the connection can be reused even if the response is
 * discarded. */
static bool is_fully_received(const fc_exchange *ex, const fc_http1_head *head)
{
    size_t have = ex->in->used - ex->pos;
    return head->keep_alive && ex->request_done && !ex->write_failed &&
           ((head->framing == FC_BODY_NONE && have == 0) ||
            (head->framing == FC_BODY_LENGTH && have == head->content_length));
}

/* Parse the upstream's 1xx responses and its final response head. Returns false if processing must stop, for example
 * because an invalid response ended the exchange. The caller must then not use `ex` again. */
static bool parse_head(fc_exchange *ex)
{
    fc_http1_field fields[REPLY_FIELDS_MAX];
    fc_proxy *proxy = proxy_of(ex->req);
    while (ex->state == EX_AWAIT) {
        fc_http1_head head = {.fields = fields, .fields_max = REPLY_FIELDS_MAX};
        const char *base = ex->in->data + ex->pos;
        size_t len = ex->in->used - ex->pos;
        if (len == ex->last_len)
            return true;
        int rc = fc_http1_parse_response(base, len, ex->last_len, &proxy->settings.http.parse,
                                         (fc_http_method)ex->req->head.method_id, &head);
        if (rc == FC_HTTP1_PARTIAL) {
            ex->last_len = (uint32_t)len;
            return true;
        }
        if (rc < 0) {
            const char *detail = fc_http1_error_text((fc_http1_error)head.error);
            if (head.error == FC_HTTP1_HEAD_TOO_LARGE || head.error == FC_HTTP1_TOO_MANY_FIELDS)
                oversized_reply(ex, detail);
            else
                invalid_reply(ex, detail);
            return false;
        }
        ex->pos += (uint32_t)rc;
        ex->last_len = 0;
        if (head.status == 101 || head.status >= 200) {
            if (ex->grpc ? exchange_grpc_on_reply(ex, base, &head)
                         : exchange_retry_status(ex, head.status, is_fully_received(ex, &head)))
                return false;
        }
        if (head.status == 101)
            return begin_tunnel(ex, base, &head, (size_t)rc);
        if (ex->invalidates)
            exchange_cache_invalidate(ex, base, &head);
        if (head.status >= 200 && ex->cache &&
            exchange_cache_on_reply(ex, base, &head, (size_t)rc, is_fully_received(ex, &head)))
            return false;
        if (head.status >= 200)
            return begin_reply(ex, base, &head, (size_t)rc);
        if (++ex->interims > INTERIM_MAX) {
            invalid_reply(ex, "the upstream sent too many interim (1xx) responses");
            return false;
        }
        if (!pass_interim(ex, base, &head, (size_t)rc))
            return false;
    }
    return true;
}

/* --- from the upstream -------------------------------------------------------------------------------------------- */

void exchange_drop_input(fc_exchange *ex)
{
    fc_buf_clear(&ex->in);
    ex->pos = 0;
}

/* Make space in ex->in for the next read from the upstream, leaving CHUNK_PADDING bytes before and after the data for
 * chunk framing. If the buffer is too small or still holds data queued for the client, move the unparsed bytes to a new
 * one. Returns false if that fails. */
static bool reserve_input(fc_exchange *ex)
{
    size_t left = ex->in ? ex->in->used - ex->pos : 0;
    bool large = ex->state != EX_AWAIT && (ex->reply_framing != FC_BODY_LENGTH || ex->reply_left > FC_BUF_MEDIUM);
    size_t want = fc_conn_read_size(&ex->req->conn->conn, large ? FC_BUF_LARGE : FC_BUF_MEDIUM);
    if (ex->in && ex->in->refs == 1) {
        if (left == 0)
            ex->in->used = ex->pos = CHUNK_PADDING;
        if (fc_buf_available(ex->in) > CHUNK_PADDING && ex->in->cap >= want)
            return true;
    }
    if (left > want / 2)
        want = FC_BUF_LARGE;
    fc_buf *fresh = left + 3 * CHUNK_PADDING < want ? exchange_alloc(ex, want) : NULL;
    if (!fresh)
        return false;
    if (left)
        memcpy(fresh->data + CHUNK_PADDING, ex->in->data + ex->pos, left);
    exchange_drop_input(ex);
    fresh->used = (uint32_t)(CHUNK_PADDING + left);
    ex->pos = CHUNK_PADDING;
    ex->in = fresh;
    return true;
}

static void on_read(fc_lease *lease)
{
    fc_exchange *ex = exchange_of_lease(lease);
    for (int i = 0;; i++) {
        fc_conn *from = exchange_upstream(ex);
        if (!from->readable || from->paused)
            break;
        if (i == READS_PER_ITERATION) {
            fc_conn_schedule_read(from);
            break;
        }
        if (!reserve_input(ex)) {
            if (ex->in && ex->in->used - ex->pos + 3 * CHUNK_PADDING >= FC_BUF_LARGE)
                oversized_reply(ex, "the upstream's response headers are too large");
            else
                exchange_fail_no_buffers(ex);
            return;
        }
        ssize_t n = fc_conn_recv(from, ex->in->data + ex->in->used, fc_buf_available(ex->in) - CHUNK_PADDING);
        if (n == -EAGAIN && !ex->write_failed) {
            /* The upstream has no more data for now, so call relay() to flush the compressor. The flush was skipped
             * after the previous read, which filled the buffer and so suggested that more data would follow. */
            if (ex->encoder && ex->state == EX_RELAY && ex->reply_framing != FC_BODY_LENGTH && !relay(ex))
                return;
            break;
        }
        if (n <= 0) {
            exchange_on_upstream_closed(ex, n == 0 && !ex->write_failed);
            return;
        }
        ex->in->used += (uint32_t)n;
        if (ex->state == EX_AWAIT) {
            if (!parse_head(ex))
                return;
        } else {
            exchange_restart_timeout(ex);
            if (!relay(ex))
                return;
        }
        if (exchange_response_blocked(ex)) {
            /* Apply backpressure: stop reading and suspend the upstream timeout until the client catches up. */
            fc_conn_pause(from);
            fc_lease_suspend(lease);
            exchange_set_timeout(ex, 0);
        }
    }
    if (ex->in && ex->in->used == ex->pos)
        exchange_drop_input(ex);
}

static void on_drain(fc_lease *lease)
{
    fc_exchange *ex = exchange_of_lease(lease);
    if (ex->state == EX_AWAIT && !ex->request_done) {
        exchange_restart_timeout(ex);
        fc_lease_suspend(lease);
    }
    if (ex->body_buffered)
        exchange_send_buffered_body(ex);
    else
        exchange_resume_body(ex);
}

static void on_sent(fc_lease *lease) { exchange_pass_fin(exchange_of_lease(lease)); }

static uint64_t max_ms(uint64_t a_ms, uint64_t b_ms) { return a_ms > b_ms ? a_ms : b_ms; }

static void on_timeout(fc_lease *lease)
{
    fc_exchange *ex = exchange_of_lease(lease);
    fc_conn *c = exchange_upstream(ex);
    /* Find the time of the last activity. That includes the upstream reading the request and, in a tunnel, traffic on
     * the client's side. */
    uint64_t active = fc_conn_progress_ms(c);
    if (ex->state != EX_AWAIT)
        active = max_ms(active, c->received_ms);
    if (ex->state == EX_TUNNEL) {
        fc_conn *client = &ex->req->conn->conn;
        active = max_ms(active, max_ms(fc_conn_progress_ms(client), client->received_ms));
    }
    uint32_t limit_ms = ex->state == EX_AWAIT && fc_conn_backlog(c) ? exchange_between_bytes_ms(ex) : ex->timeout_ms;
    uint64_t at = limit_ms ? active + limit_ms : UINT64_MAX, now = fc_loop_now_ms(c->loop);
    /* The connection has not been idle for limit_ms yet, so rearm the timer. Wait no longer than ex->timeout_ms,
     * because that limit replaces between_bytes_ms as soon as the queued request bytes have been sent. */
    if (at > now) {
        fc_conn_deadline(c, at < now + ex->timeout_ms ? at : now + ex->timeout_ms);
        return;
    }
    if (ex->state == EX_TUNNEL) {
        ex->error = "tunnel_idle";
        exchange_complete(ex);
        return;
    }
    if (ex->state == EX_AWAIT && ex->request_done && exchange_permit_expires(ex)) {
        exchange_admit_end(ex);
        return;
    }
    if (ex->state == EX_AWAIT && !ex->request_done && !c->out.len)
        return; /* The client has stalled, so its own timeout applies. More body data rearms this timer. */
    if (ex->state == EX_AWAIT) {
        if (exchange_retry_timeout(ex))
            return;
        fc_lease_avoid(lease, false);
    }
    if (c->out.len)
        exchange_fail(ex, PROBLEM_SEND_TIMEOUT, "timed out sending the request to the upstream", NULL);
    else
        exchange_fail(ex, PROBLEM_FIRST_BYTE_TIMEOUT, "timed out waiting for the upstream's response", NULL);
}

/* Handle a failed write to the upstream. Keep reading, because a server that rejects a body may respond before it
 * closes. Later reads report an ordinary EOF, so set `write_failed` to remember that the connection broke. */
static void on_broken(fc_lease *lease, int err)
{
    (void)err;
    fc_exchange *ex = exchange_of_lease(lease);
    fc_conn *c = exchange_upstream(ex);
    ex->write_failed = true;
    fc_outq_clear(&c->out);
    fc_conn_force_read(c);
}

const fc_lease_ops exchange_lease_ops = {
    .ready = exchange_on_ready,
    .failed = exchange_on_lease_failed,
    .read = on_read,
    .drain = on_drain,
    .sent = on_sent,
    .timeout = on_timeout,
    .broken = on_broken,
};
