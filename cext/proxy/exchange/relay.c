/* Response relaying: validates and rewrites the upstream's head, then streams the body by reference with backpressure
 * from the client. */
#include <errno.h>

#include "forward.h"
#include "response.h"

/* Maximum number of headers in an upstream response. */
#define REPLY_FIELDS_MAX 256
/* Maximum consecutive reads from one upstream connection before yielding to others. */
#define READS_PER_ITERATION 4
#define INLINE_BODY_MAX 2048
/* Maximum number of 1xx responses before the final response. */
#define INTERIM_MAX 32

/* --- the response body -------------------------------------------------------------------------------------------- */

/* End the response. The connection is pooled only if both messages ended cleanly. */
static void complete(fc_exchange *ex, const char *base, const fc_http1_head *trailers)
{
    bool clean = ex->input.keep_alive && ex->upload.done && !ex->upstream.write_failed &&
                 ex->input.pos == (ex->input.buf ? ex->input.buf->used : 0);
    fc_lease_release(&ex->upstream.lease, clean, ex->upstream.latency_ns, false);
    exchange_end_body(ex, base, trailers);
}

void exchange_discard_response(fc_exchange *ex, bool reusable)
{
    if (ex->upstream.lease.conn)
        fc_lease_release(&ex->upstream.lease, reusable, reusable ? ex->upstream.latency_ns : 0, false);
}

static void invalid_reply(fc_exchange *ex, const char *detail)
{
    exchange_fail(ex, PROBLEM_BAD_RESPONSE, detail, NULL);
}

/* Fails the exchange without blaming the upstream: a client can inflate a response head with values that the upstream
 * echoes, such as the URL in a redirect or the Origin. */
static void oversized_reply(fc_exchange *ex, const char *detail)
{
    exchange_discard_response(ex, false);
    invalid_reply(ex, detail);
}

/* This and the following functions return whether more of the body is expected. If not, the exchange may have ended. */
static bool fail_malformed(fc_exchange *ex)
{
    fc_lease_log_failure(&ex->upstream.lease, "its response body is malformed", 0);
    if (ex->output.started)
        exchange_abort(ex);
    else
        invalid_reply(ex, "the upstream's response body is malformed");
    return false;
}

/* reserve_input and on_read leave CHUNK_PADDING around the bytes. */
static bool pass_body(fc_exchange *ex, const char *p, size_t n)
{
    int rc = exchange_write_body(ex, ex->output.filters, ex->input.buf, p, n);
    if (rc < 0)
        exchange_fail_output(ex, rc);
    return rc == 0;
}

/* Relay a body that is not chunked, or the bytes of a tunnel. */
static bool relay_plain(fc_exchange *ex)
{
    exchange_input *in = &ex->input;
    bool until_close = in->framing == FC_BODY_CLOSE;
    size_t n = in->buf ? in->buf->used - in->pos : 0;
    if (!until_close) {
        n = n < in->left ? n : in->left;
        in->left -= n;
    }
    in->pos += (uint32_t)n;
    if (n && !pass_body(ex, in->buf->data + in->pos - n, n))
        return false;
    if (until_close || in->left)
        return true;
    complete(ex, NULL, NULL);
    return false;
}

static bool relay_trailers(fc_exchange *ex)
{
    fc_http1_field fields[FC_H2_TRAILERS_MAX];
    fc_http1_head head = {.fields = fields, .fields_max = FC_ARRAY_LEN(fields)};
    fc_http1_limits limits = proxy_of(ex->req)->settings.http.parse;
    limits.head_bytes_max = FC_H2_TRAILER_BYTES;
    const char *base = ex->input.buf->data + ex->input.pos;
    size_t len = ex->input.buf->used - ex->input.pos;
    int rc = fc_http1_parse_trailers(base, len, ex->input.last_len, &limits, &head);
    if (rc == FC_HTTP1_PARTIAL) {
        ex->input.last_len = (uint32_t)len;
        return true;
    }
    if (rc < 0)
        return fail_malformed(ex);
    ex->input.pos += (uint32_t)rc;
    if (ex->grpc.is_call)
        exchange_grpc_on_trailers(ex, base, &head);
    complete(ex, base, &head);
    return false;
}

/* Decode all buffered chunks in place and forward their data as a single chunk. */
static bool relay_chunked(fc_exchange *ex)
{
    exchange_input *in = &ex->input;
    if (!in->buf)
        return true;
    if (in->in_trailers)
        return relay_trailers(ex);
    char *start = in->buf->data + in->pos, *to = start;
    fc_chunk got = FC_CHUNK_MORE;
    do {
        size_t used;
        fc_slice data;
        got = fc_chunked_next(&in->chunks, in->buf->data + in->pos, in->buf->used - in->pos, &used, &data);
        in->pos += (uint32_t)used;
        if (got == FC_CHUNK_DATA) {
            memmove(to, data.p, data.n);
            to += data.n;
        }
    } while (got == FC_CHUNK_DATA);
    if (!pass_body(ex, start, (size_t)(to - start)))
        return false;
    if (got == FC_CHUNK_ERROR)
        return fail_malformed(ex);
    if (got != FC_CHUNK_LAST)
        return true;
    in->in_trailers = true;
    in->last_len = 0;
    return relay_trailers(ex);
}

static bool relay(fc_exchange *ex)
{
    if (!(ex->input.framing == FC_BODY_CHUNKED ? relay_chunked(ex) : relay_plain(ex)))
        return false;
    /* Flush the filters when a streaming response pauses, so that events are not delayed. */
    int rc = ex->input.framing != FC_BODY_LENGTH && !exchange_upstream(ex)->readable ? exchange_flush_body(ex) : 0;
    if (rc < 0)
        exchange_fail_output(ex, rc);
    else
        fc_http_flush(ex->req);
    return rc == 0;
}

static bool begin_body(fc_exchange *ex)
{
    ex->state = EX_RELAY;
    if (ex->report.open_ended) /* No retry can follow, and a stream may last for hours. */
        upstream_request_clear(&ex->request);
    if (ex->input.framing == FC_BODY_CHUNKED || ex->input.framing == FC_BODY_CLOSE || ex->input.left)
        exchange_set_timeout(ex, exchange_between_bytes_ms(ex));
    return relay(ex);
}

void exchange_hold_response(fc_exchange *ex, exchange_context *owner)
{
    ex->state = EX_SUSPENDED;
    ex->owner = owner;
    if (!ex->upstream.lease.conn) {
        exchange_drop_input(ex);
        return;
    }
    fc_conn_pause(exchange_upstream(ex));
    exchange_set_timeout(ex, 0);
}

void exchange_relay_body(fc_exchange *ex)
{
    fc_conn_resume(exchange_upstream(ex));
    begin_body(ex);
}

/* --- the response head -------------------------------------------------------------------------------------------- */

static bool pass_interim(fc_exchange *ex, const char *base, const fc_http1_head *head, size_t head_len)
{
    fc_http_req *req = ex->req;
    if (head->status == 100 && (!req->head.expect_continue || ex->upload.buffered))
        return true; /* Drop a 100 Continue that the client is not waiting for. */
    if (req->head.minor == 0)
        return true; /* HTTP/1.0 clients must not receive 1xx responses (RFC 9110 15.2). */
    response *r =
        exchange_load_response(ex, head->status == 101 ? FROM_UPGRADE : FROM_INTERIM, (fc_slice){base, head_len}, head);
    if (!exchange_filter_response(ex, r) || !exchange_send_head(ex, r, (fc_slice){NULL, 0}))
        return false;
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
    ex->upstream.first_byte_ns = exchange_loop(ex)->now_ns;
    if (!pass_interim(ex, base, head, head_len))
        return false;
    ex->state = EX_TUNNEL;
    /* Release the adaptive concurrency permit, because a long-lived tunnel says nothing about the upstream's load. */
    exchange_admit_end(ex);
    /* Only the idle timeout applies to a tunnel. */
    fc_loop_timer_cancel(exchange_loop(ex), &ex->total);
    ex->input.framing = FC_BODY_CLOSE;
    ex->upload.chunked = false;
    upstream_request_clear(&ex->request);
    fc_http_tunnel(ex->req);
    exchange_set_timeout(ex, ex->route->tunnel_idle_ms);
    return relay(ex);
}

/* Return whether the upstream marks a response as a stream of events, between which any time may pass. */
static bool is_stream(const char *base, const fc_http1_head *head)
{
    static const char *const type_prefixes[] = {
        "text/event-stream",    "application/x-ndjson", "application/jsonl",         "application/json-seq",
        "application/grpc-web", "application/connect+", "multipart/x-mixed-replace",
    };
    if (head->framing != FC_BODY_CHUNKED && head->framing != FC_BODY_CLOSE)
        return false;
    for (const fc_http1_field *f = head->fields; f < head->fields + head->fields_len; f++) {
        fc_slice value = fc_slice_at(base, f->value);
        if (fc_slice_is_nocase(fc_slice_at(base, f->name), "X-Accel-Buffering") && fc_slice_is_nocase(value, "no"))
            return true;
        for (size_t i = 0; f->id == FC_FIELD_CONTENT_TYPE && i < FC_ARRAY_LEN(type_prefixes); i++)
            if (fc_slice_starts_with_nocase(value, type_prefixes[i]))
                return true;
    }
    return false;
}

/* Return whether the upstream will take another request on this connection. After the 500 of an unhandled exception,
 * uvicorn closes an HTTP/1.1 connection without having announced it, which would fail the next request. */
static bool stays_open(const fc_exchange *ex, const fc_http1_head *head)
{
    return head->keep_alive && (head->status != 500 || fc_h2_is_stream(exchange_upstream(ex)));
}

static void begin_input(fc_exchange *ex, const fc_http1_head *head)
{
    exchange_input *in = &ex->input;
    in->framing = head->framing;
    in->left = head->framing == FC_BODY_LENGTH ? head->content_length : 0;
    in->keep_alive = stays_open(ex, head) && head->framing != FC_BODY_CLOSE;
    if (head->framing == FC_BODY_CHUNKED) {
        fc_chunked_init(&in->chunks, proxy_of(ex->req)->settings.http.chunk_ext_max);
        in->chunks.allow_padding = true;
    }
}

void exchange_accept_response(fc_exchange *ex, const upstream_response *received)
{
    ex->output.status = received->head->status;
    ex->upstream.first_byte_ns = exchange_loop(ex)->now_ns;
    /* The latency is known now, and the duration of the body says nothing about the upstream's load. */
    exchange_admit_end(ex);
}

static bool begin_reply(fc_exchange *ex, const upstream_response *received)
{
    const fc_http1_head *head = received->head;
    exchange_input *in = &ex->input;
    if (!proxy_of(ex->req)->pipeline->upstream_phases(ex, received))
        return false;
    exchange_accept_response(ex, received);
    if (ex->upload.spool && (ex->upload.done || !ex->upload.buffered)) /* No retry can follow. */
        spool_close(&ex->upload.spool);
    begin_input(ex, head);
    /* A subrequest has no client that could end the stream by leaving. */
    in->is_stream = !ex->subrequest && is_stream(received->base, head);
    if (in->is_stream)
        exchange_watch_peers(ex);
    bool whole =
        head->framing == FC_BODY_NONE || (head->framing == FC_BODY_LENGTH && in->buf->used - in->pos >= in->left);
    if (!whole && !exchange_select_buffering(ex, received->base, head))
        return false;
    response *r = exchange_load_response(ex, FROM_UPSTREAM, (fc_slice){received->base, received->head_len}, head);
    if (!exchange_filter_response(ex, r))
        return false;
    /* Copying a small body into the head's buffer saves an iovec. */
    size_t inlined = whole && in->left <= INLINE_BODY_MAX && exchange_may_inline(ex, r, in->left) ? in->left : 0;
    if (!exchange_send_head(ex, r, (fc_slice){in->buf->data + in->pos, inlined}))
        return false;
    in->pos += (uint32_t)inlined;
    in->left -= inlined;
    return begin_body(ex);
}

/* Return whether the whole response is buffered, so that the connection can be reused even if the response is
 * discarded. */
static bool is_fully_received(const fc_exchange *ex, const fc_http1_head *head)
{
    size_t have = ex->input.buf->used - ex->input.pos;
    return stays_open(ex, head) && ex->upload.done && !ex->upstream.write_failed &&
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
        const char *base = ex->input.buf->data + ex->input.pos;
        size_t len = ex->input.buf->used - ex->input.pos;
        if (len == ex->input.last_len)
            return true;
        int rc = fc_http1_parse_response(base, len, ex->input.last_len, &proxy->settings.http.parse,
                                         (fc_http_method)ex->req->head.method_id, &head);
        if (rc == FC_HTTP1_PARTIAL) {
            ex->input.last_len = (uint32_t)len;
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
        ex->input.pos += (uint32_t)rc;
        ex->input.last_len = 0;
        if (head.status == 101 || head.status >= 200) {
            ex->upstream.status = head.status;
            exchange_count_response(ex, head.status);
            if (ex->grpc.is_call ? exchange_grpc_on_reply(ex, base, &head)
                                 : exchange_retry_status(ex, head.status, is_fully_received(ex, &head)))
                return false;
        }
        if (head.status == 101)
            return begin_tunnel(ex, base, &head, (size_t)rc);
        if (head.status >= 200)
            return begin_reply(ex, &(upstream_response){base, &head, (size_t)rc, is_fully_received(ex, &head)});
        if (++ex->input.interims > INTERIM_MAX) {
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
    fc_buf_clear(&ex->input.buf);
    ex->input.pos = 0;
}

/* Make space in ex->input.buf for the next read from the upstream, leaving CHUNK_PADDING bytes before and after the
 * data for chunk framing. If the buffer is too small or still holds data queued for the client, move the unparsed bytes
 * to a new one. Returns false if that fails. */
static bool reserve_input(fc_exchange *ex)
{
    size_t left = ex->input.buf ? ex->input.buf->used - ex->input.pos : 0;
    bool large = ex->state != EX_AWAIT && (ex->input.framing != FC_BODY_LENGTH || ex->input.left > FC_BUF_MEDIUM);
    size_t want = fc_conn_read_size(&ex->req->conn->conn, large ? FC_BUF_LARGE : FC_BUF_MEDIUM);
    if (ex->input.buf && ex->input.buf->refs == 1) {
        if (left == 0)
            ex->input.buf->used = ex->input.pos = CHUNK_PADDING;
        if (fc_buf_available(ex->input.buf) > CHUNK_PADDING && ex->input.buf->cap >= want)
            return true;
    }
    if (left > want / 2)
        want = FC_BUF_LARGE;
    fc_buf *fresh = left + 3 * CHUNK_PADDING < want ? exchange_alloc(ex, want) : NULL;
    if (!fresh)
        return false;
    if (left)
        memcpy(fresh->data + CHUNK_PADDING, ex->input.buf->data + ex->input.pos, left);
    exchange_drop_input(ex);
    fresh->used = (uint32_t)(CHUNK_PADDING + left);
    ex->input.pos = CHUNK_PADDING;
    ex->input.buf = fresh;
    return true;
}

/* Handle the closing of the upstream connection. `clean_end` means an orderly FIN, which completes a close-delimited
 * response. */
static void on_closed(fc_exchange *ex, bool clean_end)
{
    if (ex->state == EX_TUNNEL || (clean_end && ex->state == EX_RELAY && ex->input.framing == FC_BODY_CLOSE))
        complete(ex, NULL, NULL);
    else if (!exchange_retry_lost(ex))
        exchange_fail(ex, PROBLEM_UPSTREAM_CLOSED,
                      "the upstream closed the connection before its response was complete", NULL);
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
            if (ex->input.buf && ex->input.buf->used - ex->input.pos + 3 * CHUNK_PADDING >= FC_BUF_LARGE)
                oversized_reply(ex, "the upstream's response headers are too large");
            else
                exchange_fail_no_buffers(ex);
            return;
        }
        ssize_t n = fc_conn_recv(from, ex->input.buf->data + ex->input.buf->used,
                                 fc_buf_available(ex->input.buf) - CHUNK_PADDING);
        if (n == -EAGAIN && !ex->upstream.write_failed) {
            /* The upstream has no more data for now, so call relay() to flush the filters. The flush was skipped
             * after the previous read, which filled the buffer and so suggested that more data would follow. */
            if (ex->output.filters && ex->state == EX_RELAY && ex->input.framing != FC_BODY_LENGTH && !relay(ex))
                return;
            break;
        }
        if (n <= 0) {
            on_closed(ex, n == 0 && !ex->upstream.write_failed);
            return;
        }
        ex->input.buf->used += (uint32_t)n;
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
    if (ex->input.buf && ex->input.buf->used == ex->input.pos)
        exchange_drop_input(ex);
    if (ex->report.open_ended) /* An idle stream holds no buffer for chunk sizes. Queued ones keep their reference. */
        fc_buf_clear(&ex->framing);
}

static void on_drain(fc_lease *lease)
{
    fc_exchange *ex = exchange_of_lease(lease);
    if (ex->state == EX_AWAIT && !ex->upload.done) {
        exchange_restart_timeout(ex);
        fc_lease_suspend(lease);
    }
    if (ex->upload.buffered)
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
    uint32_t limit_ms =
        ex->state == EX_AWAIT && fc_conn_backlog(c) ? exchange_between_bytes_ms(ex) : ex->upstream.timeout_ms;
    uint64_t at = limit_ms ? active + limit_ms : UINT64_MAX, now = fc_loop_now_ms(c->loop);
    /* The connection has not been idle for limit_ms yet, so rearm the timer. Wait no longer than
     * ex->upstream.timeout_ms, because that limit replaces between_bytes_ms as soon as the queued request bytes have
     * been sent. */
    if (at > now) {
        fc_conn_deadline(c, at < now + ex->upstream.timeout_ms ? at : now + ex->upstream.timeout_ms);
        return;
    }
    if (ex->state == EX_TUNNEL) {
        ex->report.error = "tunnel_idle";
        complete(ex, NULL, NULL);
        return;
    }
    if (ex->state == EX_AWAIT && ex->upload.done && exchange_permit_expires(ex)) {
        exchange_admit_end(ex);
        return;
    }
    if (ex->state == EX_AWAIT && !ex->upload.done && !c->out.len)
        return; /* The client has stalled, so its own timeout applies. More body data rearms this timer. */
    if (ex->state == EX_AWAIT && exchange_retry_timeout(ex))
        return;
    if (c->out.len)
        exchange_fail(ex, PROBLEM_SEND_TIMEOUT, "timed out sending the request to the upstream", NULL);
    else
        exchange_fail(ex, PROBLEM_FIRST_BYTE_TIMEOUT, "timed out waiting for the upstream's response", NULL);
}

/* Handle a failed write to the upstream. Keep reading, because a server that rejects a body may respond before it
 * closes. Later reads report an ordinary EOF, so set `write_failed` to remember that the connection broke. */
static void on_broken(fc_lease *lease, int err)
{
    fc_exchange *ex = exchange_of_lease(lease);
    fc_conn *c = exchange_upstream(ex);
    ex->upstream.write_failed = true;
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
