/* HTTP/2 sessions: nghttp2 callbacks, flow control, flood protection and lifecycle. */
#include <errno.h>
#include <stdlib.h>
#include <string.h>
#include <sys/epoll.h>

#include "fc/base/bytes.h"
#include "internal.h"

/* Buffers read before yielding to other connections. */
#define READS_PER_EVENT 4
/* Allowance for framing overhead in the size limit of a header block. */
#define BLOCK_SLACK (16u * 1024u)

fc_h2_settings fc_h2_settings_default(void)
{
    return (fc_h2_settings){
        .streams_max = 128,
        .stream_window = 256 * 1024,
        .connection_window = 1024 * 1024,
        .head_bytes_max = 32 * 1024,
        .control_burst = 1000,
        .control_rate = 100,
        .linger_ms = 30 * 1000,
    };
}

void *fc_h2_owner(const fc_h2 *h2) { return h2->owner; }
uint64_t fc_h2_queued(const fc_h2 *h2) { return h2->queued; }
uint32_t fc_h2_streams(const fc_h2 *h2) { return h2->open; }
bool fc_h2_in_header(const fc_h2 *h2) { return h2->block.open; }
bool fc_h2_is_draining(const fc_h2 *h2) { return h2->draining; }

bool fc_h2_can_open_stream(const fc_h2 *h2)
{
    uint32_t allowed = nghttp2_session_get_remote_settings(h2->session, NGHTTP2_SETTINGS_MAX_CONCURRENT_STREAMS);
    return !h2->draining && !h2->exclusive && h2->open < allowed && h2->open < h2->settings.streams_max &&
           nghttp2_session_check_request_allowed(h2->session);
}

bool fc_h2_is_congested(const fc_h2 *h2)
{
    return h2->blocked || nghttp2_session_get_remote_window_size(h2->session) <= 0;
}

uint32_t fc_h2_header_list_max(const fc_h2 *h2)
{
    return nghttp2_session_get_remote_settings(h2->session, NGHTTP2_SETTINGS_MAX_HEADER_LIST_SIZE);
}

void fc_h2_reserve(fc_h2 *h2) { h2->exclusive = true; }

void h2_schedule(fc_h2 *h2) { fc_loop_later(h2->conn->loop, &h2->task); }

/* --- flood protection and flow control --- */

/* Count a received control frame against the rate limit, and terminate the session if the peer exceeds that limit. */
static void charge_control_frame(fc_h2 *h2)
{
    uint64_t now = h2->conn->loop->now_ns, cost_ns = FC_NS_PER_S / h2->settings.control_rate;
    if (h2->budget_ns < now)
        h2->budget_ns = now;
    h2->budget_ns += cost_ns;
    if (h2->budget_ns - now <= cost_ns * h2->settings.control_burst || h2->error_text)
        return;
    h2->error_text = "the peer exceeded the rate limit for HTTP/2 control frames";
    nghttp2_session_terminate_session(h2->session, NGHTTP2_ENHANCE_YOUR_CALM);
}

void h2_release(fc_h2 *h2, size_t n)
{
    h2->held -= n;
    if (h2->withheld_window && h2->held <= h2->settings.connection_window / 2) {
        nghttp2_session_consume_connection(h2->session, h2->withheld_window);
        h2->withheld_window = 0;
        h2_schedule(h2);
    }
}

static void hold(fc_h2 *h2, size_t n)
{
    h2->held += n;
    /* The streams of a client session belong to different users, so only their own windows may limit them. */
    if (!h2->server || h2->held <= h2->settings.connection_window)
        nghttp2_session_consume_connection(h2->session, n);
    else
        h2->withheld_window += n;
}

/* --- incoming frames --- */

static void notify_waiting_streams(fc_h2 *h2, int connected)
{
    h2->connected = connected;
    for (fc_h2_stream *s = h2->streams; s; s = s->next)
        h2_stream_event(s, EPOLLOUT);
}

static int on_begin_headers(nghttp2_session *session, const nghttp2_frame *frame, void *ctx)
{
    fc_h2 *h2 = ctx;
    fc_h2_stream *s = nghttp2_session_get_stream_user_data(session, frame->hd.stream_id);
    if (frame->headers.cat == NGHTTP2_HCAT_REQUEST) {
        if (h2->error_text || !(s = h2_stream_new(h2, frame->hd.stream_id)))
            return NGHTTP2_ERR_TEMPORAL_CALLBACK_FAILURE;
        nghttp2_session_set_stream_user_data(session, frame->hd.stream_id, s);
    }
    h2_block_begin(h2, s, s && s->in_head);
    h2->ops->changed(h2);
    return 0;
}

static int on_header(nghttp2_session *session, const nghttp2_frame *frame, nghttp2_rcbuf *name, nghttp2_rcbuf *value,
                     uint8_t flags, void *ctx)
{
    return h2_block_field(ctx, name, value) < 0 ? NGHTTP2_ERR_TEMPORAL_CALLBACK_FAILURE : 0;
}

/* Reset the stream, because an invalid header makes the message malformed (RFC 9113 8.1.1). nghttp2 would otherwise
 * just ignore the header. */
static int on_invalid_header(nghttp2_session *session, const nghttp2_frame *frame, nghttp2_rcbuf *name,
                             nghttp2_rcbuf *value, uint8_t flags, void *ctx)
{
    return NGHTTP2_ERR_TEMPORAL_CALLBACK_FAILURE;
}

static int on_headers(fc_h2 *h2, const nghttp2_frame *frame, fc_h2_stream *s)
{
    bool end = frame->hd.flags & NGHTTP2_FLAG_END_STREAM;
    int rc = h2_block_end(h2, end);
    h2->ops->changed(h2);
    if (!s)
        return 0;
    if (end)
        s->in_end = true;
    if (rc == 0 && frame->headers.cat == NGHTTP2_HCAT_REQUEST)
        rc = h2->ops->opened(h2, s);
    if (rc == 0) {
        h2_stream_event(s, EPOLLIN);
        return 0;
    }
    fc_buf_clear(&s->text); /* The stream lasts until the peer has read the reset. */
    if (frame->headers.cat == NGHTTP2_HCAT_REQUEST && !s->conn)
        h2_stream_refuse(s);
    else
        nghttp2_submit_rst_stream(h2->session, NGHTTP2_FLAG_NONE, s->id, NGHTTP2_INTERNAL_ERROR);
    return 0;
}

static int on_frame(nghttp2_session *session, const nghttp2_frame *frame, void *ctx)
{
    fc_h2 *h2 = ctx;
    bool ack = frame->hd.flags & NGHTTP2_FLAG_ACK;
    fc_h2_stream *s = nghttp2_session_get_stream_user_data(session, frame->hd.stream_id);
    switch (frame->hd.type) {
    case NGHTTP2_HEADERS:
        return on_headers(h2, frame, s);
    case NGHTTP2_DATA:
        if (frame->hd.flags & NGHTTP2_FLAG_END_STREAM) {
            if (s) {
                s->in_end = true;
                h2_stream_event(s, EPOLLIN);
            }
        } else if (frame->hd.length == 0) {
            charge_control_frame(h2);
        }
        return 0;
    case NGHTTP2_SETTINGS:
        if (!ack)
            charge_control_frame(h2);
        if (!ack && h2->connected > 0)
            notify_waiting_streams(h2, 0);
        for (s = ack ? NULL : h2->streams; s; s = s->next) /* The initial window size may have grown. */
            if (s->awaits_window)
                h2_stream_event(s, EPOLLOUT);
        h2->ops->changed(h2);
        return 0;
    case NGHTTP2_WINDOW_UPDATE:
        if (s && s->awaits_window)
            h2_stream_event(s, EPOLLOUT);
        return 0;
    case NGHTTP2_GOAWAY:
        h2->draining = true;
        h2->limit_exceeded = frame->goaway.error_code == NGHTTP2_ENHANCE_YOUR_CALM;
        h2->ops->changed(h2);
        return 0;
    case NGHTTP2_PING:
        /* Do not rate-limit the first PING after we sent DATA. gRPC peers send one per round trip to estimate the
         * bandwidth-delay product. */
        if (!ack && h2->ping_mark == h2->data_end)
            charge_control_frame(h2);
        h2->ping_mark = h2->data_end;
        return 0;
    case NGHTTP2_RST_STREAM:
        if (s)
            s->rejected = frame->rst_stream.error_code != NGHTTP2_REFUSED_STREAM;
        /* Rate-limit RST_STREAM frames only when acting as a server. Otherwise one client could provoke many resets
         * from an upstream server, and thereby close an upstream connection that all clients share. */
        if (h2->server)
            charge_control_frame(h2);
        return 0;
    case NGHTTP2_PRIORITY:
        charge_control_frame(h2);
        return 0;
    default:
        return 0;
    }
}

static int on_data(nghttp2_session *session, uint8_t flags, int32_t id, const uint8_t *data, size_t n, void *ctx)
{
    fc_h2 *h2 = ctx;
    fc_h2_stream *s = nghttp2_session_get_stream_user_data(session, id);
    if (!s || !s->conn) { /* No connection object reads this stream, so discard the data. */
        nghttp2_session_consume(session, id, n);
        return 0;
    }
    hold(h2, n);
    size_t expected = s->body.bytes + n;
    if (h2_stream_data(s, h2->in, (const char *)data, n) < 0) {
        h2_release(h2, expected - s->body.bytes);
        nghttp2_session_consume_stream(session, id, n);
        nghttp2_submit_rst_stream(session, NGHTTP2_FLAG_NONE, id, NGHTTP2_INTERNAL_ERROR);
    }
    return 0;
}

static int on_stream_close(nghttp2_session *session, int32_t id, uint32_t code, void *ctx)
{
    fc_h2_stream *s = nghttp2_session_get_stream_user_data(session, id);
    if (s)
        h2_stream_closed(s, code);
    return 0;
}

/* --- outgoing frames --- */

int h2_copy_packed(fc_outq *q, fc_bufpool *pool, fc_buf **tail, const char *p, size_t n)
{
    while (n) {
        size_t space = *tail && fc_buf_available(*tail) ? fc_buf_available(*tail) : FC_BUF_SMALL;
        size_t part = space < n ? space : n;
        int rc = fc_outq_push_small(q, pool, tail, p, part);
        if (rc < 0)
            return rc;
        p += part;
        n -= part;
    }
    return 0;
}

int h2_put(fc_h2 *h2, const char *p, size_t n)
{
    h2->queued += n;
    return h2_copy_packed(&h2->conn->out, h2->conn->loop->bufs, &h2->framing, p, n);
}

static ssize_t on_send(nghttp2_session *session, const uint8_t *data, size_t n, int flags, void *ctx)
{
    fc_h2 *h2 = ctx;
    if ((h2->blocked = fc_conn_full(h2->conn)))
        return NGHTTP2_ERR_WOULDBLOCK;
    return h2_put(h2, (const char *)data, n) < 0 ? NGHTTP2_ERR_CALLBACK_FAILURE : (ssize_t)n;
}

static int on_send_data(nghttp2_session *session, nghttp2_frame *frame, const uint8_t *head, size_t n,
                        nghttp2_data_source *source, void *ctx)
{
    fc_h2 *h2 = ctx;
    if ((h2->blocked = fc_conn_full(h2->conn)))
        return NGHTTP2_ERR_WOULDBLOCK;
    return h2_stream_send_data(source->ptr, head, n) < 0 ? NGHTTP2_ERR_CALLBACK_FAILURE : 0;
}

static int on_frame_sent(nghttp2_session *session, const nghttp2_frame *frame, void *ctx)
{
    fc_h2 *h2 = ctx;
    if (frame->hd.type == NGHTTP2_RST_STREAM) {
        /* When we reset a stream for a protocol error, count that toward the peer's flood limit. Malformed upstream
         * responses are exempt: one client could provoke enough of them to close a connection that all clients
         * share. */
        if (!h2->server && nghttp2_session_get_stream_user_data(session, frame->hd.stream_id))
            return 0;
        uint32_t code = frame->rst_stream.error_code;
        if (code == NGHTTP2_PROTOCOL_ERROR || code == NGHTTP2_FLOW_CONTROL_ERROR || code == NGHTTP2_STREAM_CLOSED ||
            code == NGHTTP2_FRAME_SIZE_ERROR)
            charge_control_frame(h2);
        return 0;
    }
    if (frame->hd.type == NGHTTP2_DATA || frame->hd.type == NGHTTP2_HEADERS) {
        fc_h2_stream *s = nghttp2_session_get_stream_user_data(session, frame->hd.stream_id);
        if (s)
            s->head_sent = true;
        if (s && (frame->hd.flags & NGHTTP2_FLAG_END_STREAM))
            h2_stream_out_sent(s);
    }
    return 0;
}

/* Encode GOAWAY by hand, because nghttp2 sends nothing after some errors. */
static void put_goaway(fc_h2 *h2, uint32_t code)
{
    uint32_t last = h2->server ? (uint32_t)nghttp2_session_get_last_proc_stream_id(h2->session) : 0;
    char frame[17] = {0, 0, 8, NGHTTP2_GOAWAY};
    fc_store_be64(frame + 9, (uint64_t)last << 32 | code);
    h2_put(h2, frame, sizeof frame);
}

static void fail(fc_h2 *h2, uint32_t code, const char *why)
{
    if (!h2->error_text)
        h2->error_text = why;
    put_goaway(h2, code);
    h2->ops->failed(h2, h2->error_text);
}

void fc_h2_write(fc_h2 *h2)
{
    if (h2->dead || !h2->begun)
        return;
    do {
        h2->blocked = false;
        int rc = nghttp2_session_send(h2->session);
        if (rc < 0) {
            fail(h2, NGHTTP2_INTERNAL_ERROR, nghttp2_strerror(rc));
            return;
        }
        if (h2->conn->out.len)
            h2->ops->flush(h2);
        /* Repeat if nghttp2 stopped at a full output queue and the flush has freed space. No callback would resume
         * writing in that case. */
    } while (!h2->dead && h2->blocked && !fc_conn_full(h2->conn));
    if (!h2->dead && !h2->streams)
        fc_buf_clear(&h2->framing);
    if (!h2->dead && !nghttp2_session_want_read(h2->session) && !nghttp2_session_want_write(h2->session))
        h2->ops->failed(h2, h2->error_text ? h2->error_text : "the HTTP/2 session was closed");
}

static void on_task(fc_loop *loop, fc_task *task)
{
    fc_h2 *h2 = FC_CONTAINER_OF(task, fc_h2, task);
    if (h2->dead)
        free(h2);
    else
        fc_h2_write(h2);
}

/* --- reading --- */

/* Pass `n` bytes of h2->in to nghttp2. Returns false if the session has failed. */
static bool process_input(fc_h2 *h2, size_t n)
{
    h2->received += n;
    ssize_t used = nghttp2_session_mem_recv(h2->session, (const uint8_t *)h2->in->data, n);
    if (used < 0) {
        fail(h2, used == NGHTTP2_ERR_FLOODED ? NGHTTP2_ENHANCE_YOUR_CALM : NGHTTP2_PROTOCOL_ERROR,
             nghttp2_strerror((int)used));
        return false;
    }
    if (h2->block.open && h2->received - h2->block.received > 2ull * h2->settings.head_bytes_max + BLOCK_SLACK) {
        fail(h2, NGHTTP2_ENHANCE_YOUR_CALM, "an HTTP/2 header block exceeds the size limit");
        return false;
    }
    return true;
}

void fc_h2_feed(fc_h2 *h2, const char *p, size_t n)
{
    while (n && !h2->dead) {
        h2->in = fc_buf_get(h2->conn->loop->bufs, n < FC_BUF_LARGE ? n : FC_BUF_LARGE);
        if (!h2->in) {
            fail(h2, NGHTTP2_INTERNAL_ERROR, "out of buffers for HTTP/2 input");
            return;
        }
        size_t part = n < h2->in->cap ? n : h2->in->cap;
        memcpy(h2->in->data, p, part);
        bool ok = process_input(h2, part);
        fc_buf_clear(&h2->in);
        if (!ok)
            return;
        p += part;
        n -= part;
    }
    h2_schedule(h2);
}

/* Reading continues while the output queue is full, or two peers could deadlock. Output is still bounded: DATA by flow
 * control, SETTINGS and PING acknowledgements by nghttp2, and resets by the control frame budget. */
int fc_h2_read(fc_h2 *h2)
{
    fc_conn *c = h2->conn;
    int rc = 0;
    for (int i = 0; !h2->dead && c->readable; i++) {
        if (i == READS_PER_EVENT) {
            fc_conn_schedule_read(c);
            break;
        }
        if (!h2->in || h2->in->refs > 1) {
            fc_buf_clear(&h2->in);
            if (!(h2->in = fc_buf_get(c->loop->bufs, FC_BUF_LARGE))) {
                fail(h2, NGHTTP2_INTERNAL_ERROR, "out of buffers for HTTP/2 input");
                return 0;
            }
        }
        ssize_t n = fc_conn_recv(c, h2->in->data, h2->in->cap);
        if (n <= 0) {
            rc = n == -EAGAIN ? 0 : n == 0 ? -ECONNRESET : (int)n;
            break;
        }
        if (!process_input(h2, (size_t)n))
            break;
        h2_schedule(h2);
    }
    fc_buf_clear(&h2->in);
    return rc;
}

/* --- lifecycle --- */

static int new_session(fc_h2 *h2)
{
    nghttp2_session_callbacks *callbacks;
    nghttp2_option *option;
    if (nghttp2_session_callbacks_new(&callbacks))
        return -ENOMEM;
    if (nghttp2_option_new(&option)) {
        nghttp2_session_callbacks_del(callbacks);
        return -ENOMEM;
    }
    nghttp2_session_callbacks_set_on_begin_headers_callback(callbacks, on_begin_headers);
    nghttp2_session_callbacks_set_on_header_callback2(callbacks, on_header);
    nghttp2_session_callbacks_set_on_invalid_header_callback2(callbacks, on_invalid_header);
    nghttp2_session_callbacks_set_on_frame_recv_callback(callbacks, on_frame);
    nghttp2_session_callbacks_set_on_data_chunk_recv_callback(callbacks, on_data);
    nghttp2_session_callbacks_set_on_stream_close_callback(callbacks, on_stream_close);
    nghttp2_session_callbacks_set_send_callback(callbacks, on_send);
    nghttp2_session_callbacks_set_send_data_callback(callbacks, on_send_data);
    nghttp2_session_callbacks_set_on_frame_send_callback(callbacks, on_frame_sent);
    nghttp2_option_set_no_auto_window_update(option, 1);
    nghttp2_option_set_no_closed_streams(option, 1);
#if NGHTTP2_VERSION_NUM >= 0x013200
    /* Real peers send values with surrounding whitespace, which the HTTP/1.1 parser trims. */
    nghttp2_option_set_no_rfc9113_leading_and_trailing_ws_validation(option, 1);
#endif
    nghttp2_mem heap = h2_heap(h2);
    int rc = h2->server ? nghttp2_session_server_new3(&h2->session, callbacks, h2, option, &heap)
                        : nghttp2_session_client_new3(&h2->session, callbacks, h2, option, &heap);
    nghttp2_option_del(option);
    nghttp2_session_callbacks_del(callbacks);
    return rc ? -ENOMEM : 0;
}

static int submit_preface(fc_h2 *h2)
{
    const fc_h2_settings *s = &h2->settings;
    nghttp2_settings_entry entries[] = {
        {NGHTTP2_SETTINGS_INITIAL_WINDOW_SIZE, s->stream_window < H2_FIRST_WINDOW ? s->stream_window : H2_FIRST_WINDOW},
        {NGHTTP2_SETTINGS_MAX_HEADER_LIST_SIZE, s->head_bytes_max},
        {h2->server ? NGHTTP2_SETTINGS_MAX_CONCURRENT_STREAMS : NGHTTP2_SETTINGS_ENABLE_PUSH,
         h2->server ? s->streams_max : 0},
    };
    if (nghttp2_submit_settings(h2->session, NGHTTP2_FLAG_NONE, entries, FC_ARRAY_LEN(entries)) ||
        nghttp2_session_set_local_window_size(h2->session, NGHTTP2_FLAG_NONE, 0, (int32_t)s->connection_window))
        return -ENOMEM;
    return 0;
}

fc_h2 *fc_h2_new(fc_conn *conn, bool server, bool secure, const fc_h2_settings *settings, const fc_h2_ops *ops,
                 void *owner)
{
    fc_h2 *h2 = calloc(1, sizeof *h2);
    if (!h2)
        return NULL;
    h2->conn = conn;
    h2->server = server;
    h2->secure = secure;
    h2->settings = *settings;
    h2->ops = ops;
    h2->owner = owner;
    h2->task.fn = on_task;
    h2->connected = server ? 0 : 1;
    h2->begun = server;
    if (new_session(h2) < 0 || submit_preface(h2) < 0) {
        nghttp2_session_del(h2->session);
        free(h2);
        return NULL;
    }
    if (server) {
        /* Queue the preface now, because it must be the first frame (RFC 9113 3.4). */
        nghttp2_session_send(h2->session);
        h2_schedule(h2);
    }
    return h2;
}

void fc_h2_free(fc_h2 *h2)
{
    if (h2->dead)
        return;
    h2->dead = true;
    h2_block_clear(&h2->block);
    while (h2->streams)
        h2_stream_session_lost(h2->streams);
    nghttp2_session_del(h2->session);
    h2->session = NULL;
    fc_buf_clear(&h2->framing);
    fc_loop_later(h2->conn->loop, &h2->task);
}

void fc_h2_drain(fc_h2 *h2, bool last)
{
    if (last)
        nghttp2_submit_goaway(h2->session, NGHTTP2_FLAG_NONE, nghttp2_session_get_last_proc_stream_id(h2->session),
                              NGHTTP2_NO_ERROR, NULL, 0);
    else
        nghttp2_submit_shutdown_notice(h2->session);
    h2->draining = true;
    h2_schedule(h2);
}

void fc_h2_ping(fc_h2 *h2)
{
    nghttp2_submit_ping(h2->session, NGHTTP2_FLAG_NONE, NULL);
    h2_schedule(h2);
}

void fc_h2_terminate(fc_h2 *h2, uint32_t code)
{
    put_goaway(h2, code);
    fc_conn_flush(h2->conn);
}

fc_h2_stream *fc_h2_open(fc_h2 *h2) { return h2_stream_new(h2, 0); }

bool fc_h2_is_connected(const fc_h2 *h2) { return h2->connected == 0; }

void fc_h2_begin(fc_h2 *h2)
{
    h2->begun = true;
    h2_schedule(h2);
}

void fc_h2_fail_connect(fc_h2 *h2, int error, const char *why)
{
    if (!h2->error_text)
        h2->error_text = why;
    notify_waiting_streams(h2, error);
}
