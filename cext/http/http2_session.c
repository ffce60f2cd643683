/* Start, timeouts and shutdown of server-side HTTP/2 sessions. Each stream is a separate fc_http_conn. */
#include <errno.h>
#include <nghttp2/nghttp2.h>
#include <string.h>

#include "conn_internal.h"

static int on_opened(fc_h2 *h2, fc_h2_stream *stream)
{
    fc_http_conn *c = fc_h2_owner(h2);
    if (!fc_conn_admits(&c->conn)) {
        fc_http_server_over_share(c->server, c->peer);
        return -ENOBUFS;
    }
    c->requests++;
    c->idle_extended = false;
    return fc_http_conn_start_stream(c, stream);
}

/* Update the session's read deadline and idle state. */
static void on_changed(fc_h2 *h2)
{
    fc_http_conn *c = fc_h2_owner(h2);
    const fc_http_settings *s = &c->server->settings;
    bool idle = fc_h2_streams(h2) == 0, in_header = fc_h2_in_header(h2);
    if (in_header) {
        if (!c->in_header_block)
            fc_http_conn_read_deadline(c, s->header_timeout_ms);
    } else if (idle) {
        if (!c->idle || c->in_header_block)
            fc_http_conn_read_deadline(c, c->server->draining ? s->drain_idle_ms : s->idle_timeout_ms);
    } else if (!c->server->draining) {
        fc_http_conn_read_deadline(c, 0);
    }
    c->in_header_block = in_header;
    fc_http_conn_idle(c, idle && !in_header);
}

static void on_flush(fc_h2 *h2)
{
    fc_http_conn *c = fc_h2_owner(h2);
    c->queued = fc_h2_queued(h2);
    fc_http_conn_flush(c);
}

static void on_failed(fc_h2 *h2, const char *why)
{
    fc_http_conn *c = fc_h2_owner(h2);
    bool graceful = fc_h2_is_draining(h2);
    if (!graceful)
        c->server->stats.h2_failed++;
    if (fc_conn_flush(&c->conn) < 0 || !graceful || !fc_conn_backlog(&c->conn)) {
        fc_http_conn_close(c);
        return;
    }
    /* The last responses are still waiting to be sent. Use the HTTP/1.1 lingering close, so that a slow client receives
     * them. */
    fc_h2_free(h2);
    c->h2 = NULL;
    c->state = FC_HTTP_RESPONSE;
    c->close_after = true;
    c->linger_left = FC_HTTP_LINGER_BYTES;
    fc_http_conn_idle(c, false);
    fc_http_conn_read_deadline(c, 0);
    fc_http_conn_flush(c);
    fc_http_conn_after_response(c);
}

static void on_stalled(fc_h2 *h2) { fc_http_conn_stalled(fc_h2_owner(h2)); }

static const fc_h2_ops session_ops = {
    .opened = on_opened,
    .changed = on_changed,
    .flush = on_flush,
    .failed = on_failed,
    .stalled = on_stalled,
};

static int start_session(fc_http_conn *c)
{
    c->h2 = fc_h2_new(&c->conn, true, c->secure, &c->server->settings.streams, &session_ops, c);
    if (!c->h2)
        return -ENOMEM;
    c->state = FC_HTTP_SESSION;
    c->processing = false;
    c->server->stats.h2_sessions++;
    /* The client's SETTINGS must follow its preface promptly. */
    fc_http_conn_read_deadline(c, c->server->settings.header_timeout_ms);
    if (c->server->draining)
        fc_http_session_drain(c);
    fc_buf *in = c->in;
    uint32_t pos = c->pos;
    c->in = NULL;
    c->pos = 0;
    if (in) {
        fc_h2_feed(c->h2, in->data + pos, in->used - pos);
        fc_buf_unref(in);
    }
    if (!c->conn.dead)
        fc_conn_force_read(&c->conn);
    return 1;
}

int fc_http_session_detect(fc_http_conn *c)
{
    size_t n = input_len(c) < FC_H2_PREFACE_LEN ? input_len(c) : FC_H2_PREFACE_LEN;
    if (c->secure) {
        fc_slice protocol = c->conn.transport->ops->protocol(&c->conn);
        if (protocol.n != 2 || memcmp(protocol.p, "h2", 2) != 0)
            return 0; /* Over TLS, HTTP/2 requires ALPN (RFC 9113 3.2). */
    }
    if (n == 0)
        return -EAGAIN;
    bool matches_preface = memcmp(c->in->data + c->pos, FC_H2_PREFACE, n) == 0;
    if (!c->secure && !matches_preface)
        return 0;
    if (!c->secure && n < FC_H2_PREFACE_LEN)
        return -EAGAIN;
    if (start_session(c) < 0)
        fc_http_conn_kill(c, FC_HTTP_NO_MEMORY);
    return 1; /* The preface needs no check after ALPN, because nghttp2 validates it. */
}

void fc_http_session_read(fc_http_conn *c)
{
    if (fc_h2_read(c->h2) < 0)
        fc_http_conn_close(c);
}

void fc_http_session_drain(fc_http_conn *c)
{
    /* Send a shutdown notice now, and the final GOAWAY once requests in transit have arrived (RFC 9113 6.8). */
    fc_h2_drain(c->h2, false);
    fc_http_conn_read_deadline(c, c->server->settings.drain_idle_ms);
}

void fc_http_session_timeout(fc_http_conn *c)
{
    if (c->in_header_block) {
        c->server->stats.h2_failed++;
        fc_h2_terminate(c->h2, NGHTTP2_ENHANCE_YOUR_CALM);
        fc_http_conn_close(c);
    } else if (fc_h2_streams(c->h2) == 0) {
        const fc_http_settings *s = &c->server->settings;
        if (fc_http_conn_extend_idle(c, c->server->draining ? s->drain_idle_ms : s->idle_timeout_ms))
            return;
        fc_h2_terminate(c->h2, NGHTTP2_NO_ERROR);
        fc_http_conn_close(c);
    } else if (c->server->draining) {
        fc_h2_drain(c->h2, true);
    }
}
