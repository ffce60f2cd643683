/* An fc_conn transport that lets HTTP/1.1 code read an HTTP/2 stream, and write its body. */
#include <errno.h>
#include <string.h>
#include <sys/epoll.h>

#include "fc/base/hash.h"
#include "fc/ds/list.h"
#include "internal.h"

/* The time between the end of an early response and the reset that cancels the rest of its request. curl 7.88 discards
 * a response if it receives the reset in the same read. */
#define CANCEL_DELAY_MS 100
/* A refused stream stays open for a random time below this. Clients retry it at once, so immediate resets would let one
 * address keep the worker busy, and a fixed delay would make its retries arrive in bursts. */
#define REFUSAL_DELAY_MS 2000

static const fc_transport_ops transport_ops;

static fc_h2_stream *stream_of(const fc_conn *c) { return (fc_h2_stream *)c->transport; }

/* --- lifecycle --- */

static void drop_input(fc_h2_stream *s)
{
    size_t held = s->body.bytes;
    fc_outq_clear(&s->body);
    fc_buf_clear(&s->text);
    fc_buf_clear(&s->trailers);
    fc_buf_clear(&s->tail);
    if (s->h2 && held)
        h2_release(s->h2, held);
}

/* Free the stream if nghttp2 has closed it, no fc_conn uses it, and no deferred callback is pending for it. */
static void free_if_unused(fc_h2_stream *s, fc_loop *loop)
{
    if (!s->closed || s->conn || s->task.queued)
        return;
    drop_input(s);
    fc_outq_clear(&s->ready);
    fc_buf_clear(&s->out_trailers);
    fc_loop_timer_cancel(loop, &s->linger);
    if (s->link)
        FC_LIST_REMOVE(s);
    fc_object_recycle(loop->bufs, s);
}

static void on_task(fc_loop *loop, fc_task *task)
{
    fc_h2_stream *s = FC_CONTAINER_OF(task, fc_h2_stream, task);
    uint32_t events = s->events;
    s->events = 0;
    if (s->conn)
        fc_conn_event(s->conn, events);
    else
        free_if_unused(s, loop);
}

/* Return the time at which the peer last read data of this stream. Activity on the shared connection counts only while
 * this stream has data queued there. Otherwise PING frames or other streams could keep an unread stream from timing
 * out. */
static uint64_t progress_ms(fc_h2_stream *s)
{
    fc_h2 *h2 = s->h2;
    if (!h2)
        return s->progress_ms;
    bool waits_for_others = s->ready.bytes && nghttp2_session_get_stream_remote_window_size(h2->session, s->id) > 0;
    uint64_t end = waits_for_others ? h2->data_end : s->data_end;
    uint64_t backlog = fc_conn_backlog(h2->conn), sent = h2->queued > backlog ? h2->queued - backlog : 0;
    /* If this stream had unsent data at the previous check, count the connection's latest write progress as the
     * stream's own. Do so only where sending can be slow: for a large body, or for data that waits for other
     * streams. */
    bool left_recently = s->sent_mark < end && (waits_for_others || s->data_bytes > H2_READY_BYTES);
    s->sent_mark = sent;
    if (sent < end || left_recently) {
        uint64_t at = fc_conn_progress_ms(h2->conn);
        if (at > s->progress_ms)
            s->progress_ms = at;
    }
    return s->progress_ms;
}

/* Reset a stream without an owner, if it was refused, its output is sent, or the peer has stopped reading it. */
static void on_linger(fc_timer *timer, void *ctx)
{
    fc_loop *loop = ctx;
    fc_h2_stream *s = FC_CONTAINER_OF(timer, fc_h2_stream, linger);
    if (s->closed)
        return;
    if (s->h2->server && (s->out_sent || s->is_refused)) {
        uint32_t code = s->is_refused ? NGHTTP2_REFUSED_STREAM : NGHTTP2_NO_ERROR;
        nghttp2_submit_rst_stream(s->h2->session, NGHTTP2_FLAG_NONE, s->id, code);
        h2_schedule(s->h2);
        return;
    }
    uint64_t at = progress_ms(s) + s->h2->settings.linger_ms;
    if (at > fc_loop_now_ms(loop)) {
        fc_loop_timer(loop, timer, at);
        return;
    }
    if (s->h2->ops->stalled)
        s->h2->ops->stalled(s->h2);
    nghttp2_submit_rst_stream(s->h2->session, NGHTTP2_FLAG_NONE, s->id, NGHTTP2_CANCEL);
    h2_schedule(s->h2);
}

fc_h2_stream *h2_stream_new(fc_h2 *h2, int32_t id)
{
    fc_h2_stream *s = fc_object_get_zeroed(h2->conn->loop->bufs, sizeof *s);
    if (!s)
        return NULL;
    s->base.ops = &transport_ops;
    s->h2 = h2;
    s->id = id;
    s->task.fn = on_task;
    s->linger.fn = on_linger;
    fc_outq_init(&s->body);
    fc_outq_init(&s->ready);
    FC_LIST_PUSH(&h2->streams, s);
    h2->open++;
    return s;
}

void h2_stream_refuse(fc_h2_stream *s)
{
    fc_loop *loop = s->h2->conn->loop;
    s->is_refused = true;
    fc_loop_timer(loop, &s->linger,
                  fc_loop_now_ms(loop) + fc_hash_mix(loop->now_ns + (uint64_t)s->id) % REFUSAL_DELAY_MS);
}

fc_transport *fc_h2_transport(fc_h2_stream *s, fc_conn *conn)
{
    s->conn = conn;
    return &s->base;
}

bool fc_h2_is_stream(const fc_conn *c) { return c->transport && c->transport->ops == &transport_ops; }

fc_conn *fc_h2_underlying(fc_conn *c) { return fc_h2_is_stream(c) && stream_of(c)->h2 ? stream_of(c)->h2->conn : c; }

bool fc_h2_await_window(fc_conn *c)
{
    if (!fc_h2_is_stream(c))
        return false;
    fc_h2_stream *s = stream_of(c);
    s->awaits_window = !s->closed && nghttp2_session_get_stream_remote_window_size(s->h2->session, s->id) <=
                                         (int64_t)(s->ready.bytes + c->out.bytes);
    c->over_high |= s->awaits_window;
    return s->awaits_window;
}

bool fc_h2_awaits_window(const fc_conn *c) { return fc_h2_is_stream(c) && stream_of(c)->awaits_window; }

bool fc_h2_refused(const fc_conn *c) { return fc_h2_is_stream(c) && stream_of(c)->error == -ECONNREFUSED; }

bool fc_h2_rejected(const fc_conn *c) { return fc_h2_is_stream(c) && stream_of(c)->rejected; }

bool fc_h2_collateral(const fc_conn *c) { return fc_h2_is_stream(c) && stream_of(c)->collateral; }

void h2_stream_event(fc_h2_stream *s, uint32_t events)
{
    if (!s->conn)
        return;
    s->events |= events;
    fc_loop_later(s->conn->loop, &s->task);
}

static void closed(fc_h2_stream *s)
{
    fc_h2 *h2 = s->h2;
    s->closed = true;
    s->rejected |= h2->limit_exceeded;
    h2->open--;
    /* This stream had exclusive use of the connection, which ends now. If its request got no complete response, do not
     * reuse the connection, because the peer may yet close it in reaction to that request. */
    if (h2->exclusive) {
        h2->exclusive = false;
        h2->draining |= s->head_sent && !s->in_end;
    }
    if (h2->block.stream == s) { /* nghttp2 skips the rest of the header block without callbacks. */
        h2->block.stream = NULL;
        h2->block.open = false;
    }
    if (!h2->dead)
        h2->ops->changed(h2);
}

static const char *stream_error_text(const fc_h2_stream *s)
{
    return !s->h2 ? s->error_text : s->h2->error_text ? s->h2->error_text : fc_conn_error_text(s->h2->conn);
}

void h2_stream_closed(fc_h2_stream *s, uint32_t code)
{
    closed(s);
    if (code != NGHTTP2_NO_ERROR || !s->in_end || (s->h2->server && !s->out_sent))
        s->error = code == NGHTTP2_REFUSED_STREAM ? -ECONNREFUSED : -ECONNRESET;
    if (s->error)
        h2_stream_event(s, EPOLLIN | EPOLLOUT | EPOLLERR);
    free_if_unused(s, s->h2->conn->loop);
}

void h2_stream_session_lost(fc_h2_stream *s)
{
    fc_loop *loop = s->h2->conn->loop;
    bool client = !s->h2->server;
    if (!s->closed) {
        s->collateral = client && nghttp2_session_get_next_stream_id(s->h2->session) > 3;
        closed(s);
    }
    s->error_text = stream_error_text(s);
    if (s->error != -ECONNREFUSED)
        s->error = client && !s->head_sent ? -ECONNREFUSED : -ECONNRESET;
    FC_LIST_REMOVE(s);
    s->h2 = NULL;
    h2_stream_event(s, EPOLLIN | EPOLLOUT | EPOLLERR);
    free_if_unused(s, loop);
}

/* --- input --- */

int h2_stream_data(fc_h2_stream *s, fc_buf *buf, const char *p, size_t n)
{
    int rc = 0;
    fc_account account = s->body.account = s->conn->out.account;
    const fc_budget *memory = fc_bufpool_budget(buf->pool);
    /* A window cannot be withdrawn. Only a reset stops a client that opens thousands and lets them fill up later. */
    if (s->body.bytes && memory->held[account] > memory->total / 3) {
        s->rejected = true;
        return -ENOMEM;
    }
    /* This cannot underflow, because nghttp2 rejects data beyond Content-Length. */
    s->in_left -= s->in_chunked ? 0 : n;
    /* Keep a reference to the 64 KB input buffer only for a payload of about 4 KB or more. Copy smaller payloads, so
     * that they do not keep the whole buffer allocated. Also copy for a paused reader, which may hold the data for
     * long. */
    if (n >= FC_BUF_SMALL && !s->conn->paused && fc_bufpool_optional(buf->pool, account))
        rc = fc_outq_push(&s->body, fc_buf_charge(buf, account), p, n);
    else
        rc = h2_copy_packed(&s->body, s->conn->loop->bufs, &s->tail, p, n);
    if (rc == 0)
        h2_stream_event(s, EPOLLIN);
    return rc;
}

static size_t read_text(fc_h2_stream *s, char *p, size_t n)
{
    size_t left = s->text->used - s->text_pos, part = left < n ? left : n;
    memcpy(p, s->text->data + s->text_pos, part);
    s->text_pos += (uint32_t)part;
    if (part == left) {
        fc_buf_clear(&s->text);
        s->text_pos = 0;
    }
    return part;
}

/* Let the peer replace `n` bytes that the owner has read. */
static void renew_window(fc_h2_stream *s, size_t n)
{
    nghttp2_session_consume_stream(s->h2->session, s->id, n);
    s->read_bytes += n;
    if (!s->has_full_window && s->read_bytes > 2 * H2_FIRST_WINDOW &&
        fc_bufpool_optional(s->conn->loop->bufs, s->conn->out.account)) {
        s->has_full_window = true;
        nghttp2_session_set_local_window_size(s->h2->session, NGHTTP2_FLAG_NONE, s->id,
                                              (int32_t)s->h2->settings.stream_window);
    }
}

static size_t read_data(fc_h2_stream *s, char *p, size_t n)
{
    const char *at;
    size_t max = s->in_chunked && s->chunk_left < n ? s->chunk_left : n;
    ssize_t got = fc_outq_peek(&s->body, p, max, &at);
    if (got <= 0)
        return 0;
    if (at != p)
        memcpy(p, at, (size_t)got);
    fc_outq_consume(&s->body, (size_t)got);
    if (!s->body.bytes)
        fc_buf_clear(&s->tail);
    if (s->h2) {
        if (!s->closed)
            renew_window(s, (size_t)got);
        h2_release(s->h2, (size_t)got);
        h2_schedule(s->h2);
    }
    return (size_t)got;
}

static void set_chunk_framing(fc_h2_stream *s, const char *p, size_t n)
{
    memcpy(s->frame, p, n);
    s->frame_pos = 0;
    s->frame_len = (uint8_t)n;
}

/* Copy the next part of the HTTP/1.1 message to `p`. Returns its length, or 0 if nothing is available. */
static size_t read_next(fc_h2_stream *s, char *p, size_t n)
{
    if (s->frame_pos < s->frame_len) {
        size_t left = (size_t)(s->frame_len - s->frame_pos), part = left < n ? left : n;
        memcpy(p, s->frame + s->frame_pos, part);
        s->frame_pos += (uint8_t)part;
        return part;
    }
    if (s->text)
        return read_text(s, p, n);
    if (!s->in_head)
        return 0;
    if (s->body.bytes && s->in_chunked && !s->chunk_left) {
        char head[FC_CHUNK_HEAD_MAX];
        s->chunk_left = s->body.bytes;
        set_chunk_framing(s, head, fc_chunk_head(head, s->chunk_left));
        return read_next(s, p, n);
    }
    if (s->body.bytes) {
        size_t got = read_data(s, p, n);
        if (s->in_chunked && !(s->chunk_left -= got))
            set_chunk_framing(s, "\r\n", 2);
        return got;
    }
    if (!s->in_end || !s->in_chunked || s->last_chunk_emitted)
        return 0;
    s->last_chunk_emitted = true;
    s->text = s->trailers;
    s->trailers = NULL;
    set_chunk_framing(s, "0\r\n\r\n", s->text ? 3 : 5);
    return read_next(s, p, n);
}

static bool stream_pull(fc_conn *c)
{
    const fc_h2_stream *s = stream_of(c);
    return s->text || s->frame_pos < s->frame_len || s->body.bytes || s->error ||
           (s->in_head && s->in_end && s->in_chunked && !s->last_chunk_emitted);
}

static ssize_t stream_recv(fc_conn *c, void *p, size_t n)
{
    fc_h2_stream *s = stream_of(c);
    size_t got = 0, part;
    while (got < n && (part = read_next(s, (char *)p + got, n - got)) > 0)
        got += part;
    c->readable = stream_pull(c);
    if (got)
        return (ssize_t)got;
    return s->error ? s->error : s->in_end ? 0 : -EAGAIN;
}

/* --- output --- */

static ssize_t read_body(nghttp2_session *session, int32_t id, uint8_t *scratch, size_t n, uint32_t *flags,
                         nghttp2_data_source *source, void *ctx)
{
    fc_h2_stream *s = source->ptr;
    if (s->ready.bytes < n)
        n = s->ready.bytes;
    if (n == 0 && !s->out_eof) {
        s->deferred = true;
        return NGHTTP2_ERR_DEFERRED;
    }
    *flags |= NGHTTP2_DATA_FLAG_NO_COPY;
    if (s->out_eof && n == s->ready.bytes) {
        *flags |= NGHTTP2_DATA_FLAG_EOF;
        if (s->out_trailers) {
            *flags |= NGHTTP2_DATA_FLAG_NO_END_STREAM;
            if (h2_write_trailers(s) < 0)
                return NGHTTP2_ERR_TEMPORAL_CALLBACK_FAILURE;
        }
    }
    return (ssize_t)n;
}

nghttp2_data_provider h2_stream_body(fc_h2_stream *s)
{
    return (nghttp2_data_provider){.source.ptr = s, .read_callback = read_body};
}

/* Notify a blocked writer that the stream is writable again, once its send queue is at most half full. */
static void notify_writable(fc_h2_stream *s)
{
    if (s->conn && (s->conn->out.len || s->conn->over_high || s->conn->write_blocked) &&
        s->ready.bytes <= H2_READY_BYTES / 2)
        h2_stream_event(s, EPOLLOUT);
}

int h2_stream_send_data(fc_h2_stream *s, const uint8_t *frame_head, size_t n)
{
    fc_h2 *h2 = s->h2;
    int rc = h2_put(h2, (const char *)frame_head, 9);
    if (rc == 0 && n && n <= H2_COPY_BYTES) {
        char scratch[H2_COPY_BYTES];
        const char *at;
        ssize_t got = fc_outq_peek(&s->ready, scratch, n, &at);
        rc = got < (ssize_t)n ? -EIO : h2_put(h2, at, n);
        fc_outq_consume(&s->ready, n);
    } else if (rc == 0 && n) {
        rc = fc_outq_move(&s->ready, &h2->conn->out, n);
        h2->queued += n;
    }
    s->data_bytes += n;
    s->data_end = h2->data_end = h2->queued;
    s->progress_ms = fc_loop_now_ms(h2->conn->loop);
    notify_writable(s);
    return rc;
}

/* Cancel the rest of a request whose response is complete (RFC 9113 8.1). */
static void cancel_request_later(fc_h2_stream *s)
{
    fc_loop *loop = s->h2->conn->loop;
    fc_loop_timer(loop, &s->linger, fc_loop_now_ms(loop) + CANCEL_DELAY_MS);
}

void h2_stream_out_sent(fc_h2_stream *s)
{
    s->out_sent = true;
    if (s->h2->server && !s->conn && !s->in_end)
        cancel_request_later(s);
}

static int stream_send(fc_conn *c)
{
    fc_h2_stream *s = stream_of(c);
    if (s->error || !s->h2)
        return s->error ? s->error : -EPIPE;
    int rc = h2_write_body(s);
    if (rc < 0)
        return rc;
    if (s->deferred && (s->ready.bytes || s->out_eof)) {
        s->deferred = false;
        nghttp2_session_resume_data(s->h2->session, s->id);
    }
    h2_schedule(s->h2);
    /* -EAGAIN makes the caller wait for a writable event, which comes only if body data is waiting to be sent. Without
     * such data, c->out holds at most incomplete trailers or chunk framing, and the caller must write the rest. */
    return c->out.len && s->ready.bytes ? -EAGAIN : 0;
}

static int stream_connect(fc_conn *c)
{
    const fc_h2_stream *s = stream_of(c);
    return s->error ? s->error : !s->h2 ? -ECONNRESET : s->h2->connected > 0 ? -EAGAIN : s->h2->connected;
}

/* Do nothing, because the end of the message already sends END_STREAM. */
static int stream_finish(fc_conn *c) { return 0; }

/* Detach the stream from its fc_conn, which is closing. If the outgoing message is complete, it is still sent;
 * otherwise the stream is reset. */
static void stream_free(fc_conn *c)
{
    fc_h2_stream *s = stream_of(c);
    fc_loop *loop = c->loop;
    bool begun = s->out != H2_OUT_HEAD && !s->out_sent;
    if (begun && s->h2 && !s->closed && (s->out != H2_OUT_DONE || c->aborting))
        fc_h2_write(s->h2); /* Flush first, because nghttp2 discards a stream's unsent frames when it is reset. */
    fc_h2 *h2 = s->h2;
    drop_input(s);
    s->conn = NULL;
    if (h2 && !s->closed) {
        bool complete = s->out == H2_OUT_DONE && !c->aborting;
        bool response_received = s->out_sent && s->in_head && !s->in_chunked && !s->in_left;
        if (s->id == 0) {
            closed(s); /* The request was never submitted. */
        } else if (h2->server ? complete && !s->out_sent : response_received && !s->in_end) {
            /* The exchange is almost done, so give it time to finish instead of resetting the stream. As a server, we
             * are still sending a fully queued response. As a client, we have the whole response except for
             * END_STREAM. */
            fc_loop_timer(loop, &s->linger, fc_loop_now_ms(loop) + h2->settings.linger_ms);
        } else if (h2->server && complete && !s->in_end) {
            cancel_request_later(s);
        } else if (!s->in_end || !s->out_sent) {
            uint32_t code = h2->server ? NGHTTP2_INTERNAL_ERROR : NGHTTP2_CANCEL;
            nghttp2_submit_rst_stream(h2->session, NGHTTP2_FLAG_NONE, s->id, code);
        }
        h2_schedule(h2);
    }
    free_if_unused(s, loop);
}

static const char *transport_error_text(const fc_conn *c) { return stream_error_text(stream_of(c)); }

static fc_slice stream_certificate(fc_conn *c)
{
    fc_conn *session_conn = stream_of(c)->h2 ? stream_of(c)->h2->conn : NULL;
    return session_conn && session_conn->transport ? session_conn->transport->ops->certificate(session_conn)
                                                   : (fc_slice){NULL, 0};
}

static fc_slice stream_protocol(fc_conn *c) { return (fc_slice){"h2", 2}; }

static uint64_t stream_progress(fc_conn *c) { return progress_ms(stream_of(c)); }

static const fc_transport_ops transport_ops = {
    .connect = stream_connect,
    .pull = stream_pull,
    .recv = stream_recv,
    .send = stream_send,
    .finish = stream_finish,
    .free = stream_free,
    .error_text = transport_error_text,
    .certificate = stream_certificate,
    .protocol = stream_protocol,
    .progress = stream_progress,
};
