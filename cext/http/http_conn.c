/* The state machine of a client connection. fc/net/http_server.h describes the states. */
#include <errno.h>
#include <stdlib.h>
#include <string.h>

#include "conn_internal.h"
#include "fc/ds/list.h"

/* Maximum number of requests that continue after their HTTP/2 stream was reset. They count towards neither the stream
 * limit nor the connection limit, so they need their own. */
#define ORPHANS_MAX 256

static const fc_conn_ops conn_ops;

static fc_http_conn *http_conn_of(fc_conn *conn) { return FC_CONTAINER_OF(conn, fc_http_conn, conn); }

/* Return whether the application is handling a request. c->req exists from the first byte of a head, but the
 * application must not see it before ops->request or ops->refuse. */
static bool has_active_request(const fc_http_conn *c) { return c->req && c->state != FC_HTTP_HEAD && !c->req->ended; }

/* --- deadlines --------------------------------------------------------------------------------------------------- */

static void arm_deadline(fc_http_conn *c)
{
    uint64_t at = c->read_deadline_ms;
    if (c->write_deadline_ms && (!at || c->write_deadline_ms < at))
        at = c->write_deadline_ms;
    if (at != c->conn.deadline_ms)
        fc_conn_deadline(&c->conn, at);
}

void fc_http_conn_read_deadline(fc_http_conn *c, uint32_t in_ms)
{
    c->read_deadline_ms = in_ms ? now_ms(c) + in_ms : 0;
    arm_deadline(c);
}

/* Return the deadline for more request body, given that data last arrived at `seen_ms`. It is the earlier of the idle
 * timeout and the time at which the upload falls below body_rate_min. */
static uint64_t body_deadline(const fc_http_conn *c, uint64_t seen_ms)
{
    const fc_http_settings *s = &c->server->settings;
    uint64_t at = seen_ms + s->body_timeout_ms;
    if (c->req->body_rate_min) {
        uint64_t earned = c->body_clock_ms + s->body_timeout_ms + c->req->body_in * 1000 / c->req->body_rate_min;
        if (earned < at)
            at = earned;
    }
    return at;
}

void fc_http_conn_body_deadline(fc_http_conn *c)
{
    /* A fast start earns no time for a trickle later. The clock may wrap around, which body_deadline reverses. */
    uint64_t earned_ms = c->req->body_rate_min ? c->req->body_in * 1000 / c->req->body_rate_min : 0;
    if (c->body_clock_ms + earned_ms > now_ms(c))
        c->body_clock_ms = now_ms(c) - earned_ms;
    c->read_deadline_ms = c->req->no_body_timeout ? 0 : body_deadline(c, now_ms(c));
    arm_deadline(c);
}

void fc_http_conn_stalled(fc_http_conn *c)
{
    if (c->server->stalled)
        c->server->stalled(c->server, &c->peer);
}

/* Measure the idle timeout from when the last response left the socket's send buffer. While part of that response is
 * unsent, the write timeout applies instead. */
bool fc_http_conn_extend_idle(fc_http_conn *c, uint32_t idle_ms)
{
    if (!c->requests)
        return false;
    uint64_t now = now_ms(c), progress = fc_conn_progress_ms(&c->conn), at = progress + idle_ms;
    if (fc_conn_backlog(&c->conn)) {
        at = progress + c->server->settings.write_timeout_ms;
        if (at <= now)
            fc_http_conn_stalled(c);
        else if (at > now + idle_ms)
            at = now + idle_ms;
        c->idle_extended = false;
    } else if (c->idle_extended) {
        /* Extend the idle deadline only once, or our replies to HTTP/2 PING frames would keep the connection open
         * forever. */
        return false;
    } else {
        c->idle_extended = true;
    }
    if (at <= now)
        return false;
    c->read_deadline_ms = at;
    arm_deadline(c);
    return true;
}

static void write_deadline(fc_http_conn *c)
{
    uint64_t written = c->queued - c->conn.out.bytes;
    if (!c->conn.out.len && !(c->stream && fc_h2_awaits_window(&c->conn))) {
        c->write_deadline_ms = 0;
    } else if (!c->write_deadline_ms || written != c->write_mark) {
        c->write_mark = written;
        c->write_deadline_ms = now_ms(c) + c->server->settings.write_timeout_ms;
    }
    arm_deadline(c);
}

/* --- input ------------------------------------------------------------------------------------------------------- */

bool fc_http_conn_input_reserve(fc_http_conn *c, size_t want)
{
    size_t have = input_len(c);
    if (c->in && c->in->refs == 1) {
        if (have == 0)
            c->in->used = c->pos = 0;
        if (fc_buf_available(c->in) >= want)
            return true;
    }
    fc_buf *fresh = fc_http_alloc(c, have + want);
    if (!fresh)
        return false;
    if (have)
        memcpy(fresh->data, c->in->data + c->pos, have);
    drop_input(c);
    fresh->used = (uint32_t)have;
    c->in = fresh;
    return true;
}

ssize_t fc_http_conn_input_read(fc_http_conn *c)
{
    ssize_t n = fc_conn_recv(&c->conn, c->in->data + c->in->used, fc_buf_available(c->in));
    if (n > 0)
        c->in->used += (uint32_t)n;
    if (n == 0)
        c->eof = true;
    return n;
}

/* --- request allocation --- */

fc_http_req *fc_http_conn_req_new(fc_http_conn *c)
{
    fc_http_server *server = c->server;
    uint32_t fields = server->settings.fields_max;
    fc_buf *mem = fc_http_alloc(c, sizeof(fc_http_req) + fields * sizeof(fc_http1_field) + 15 +
                                       server->settings.app_bytes + server->settings.app_spare_bytes);
    if (!mem)
        return NULL;
    fc_http_req *req = (fc_http_req *)(void *)mem->data;
    memset(req, 0, sizeof *req);
    req->conn = c;
    req->server = server;
    req->mem = mem;
    req->head.fields = (fc_http1_field *)(void *)(req + 1);
    req->head.fields_max = fields;
    memset(fc_http_app(req), 0, server->settings.app_bytes);
    return req;
}

void fc_http_conn_req_free(fc_http_conn *c)
{
    fc_http_req *req = c->req;
    c->req = NULL;
    if (req->body_charge)
        set_body_charge(req, 0);
    fc_buf_clear(&req->head_buf);
    fc_buf_unref(req->mem);
}

/* --- closing --- */

void fc_http_conn_idle(fc_http_conn *c, bool idle)
{
    if (c->idle != idle)
        c->server->stats.idle += idle ? 1 : (uint32_t)-1;
    c->idle = idle;
}

void fc_http_conn_close(fc_http_conn *c)
{
    fc_http_conn_idle(c, false);
    drop_input(c);
    if (c->h2)
        fc_h2_free(c->h2);
    c->h2 = NULL;
    fc_conn_close(&c->conn);
}

static void on_closed(fc_conn *conn)
{
    fc_http_conn *c = http_conn_of(conn);
    fc_http_server *server = c->server;
    if (c->app)
        server->closed(c);
    FC_LIST_REMOVE(c);
    if (c->stream)
        server->stats.streams--;
    else
        server->stats.open--;
    server->stats.orphans -= c->orphan;
    fc_budget_release(&server->connections, c->peer_account, c->peer_account && !c->stream);
    bool stream = c->stream;
    fc_object_recycle(server->loop->bufs, c);
    fc_http_server_conn_closed(server, stream);
}

void fc_http_conn_kill(fc_http_conn *c, fc_http_failure why)
{
    if (c->conn.dead)
        return;
    if (has_active_request(c)) {
        c->req->ended = true; /* Further output from the application is dropped. */
        c->server->ops->failed(c->req, why);
    }
    if (c->req)
        fc_http_conn_req_free(c);
    fc_http_conn_close(c);
}

void fc_http_conn_fail(fc_http_conn *c, fc_http_failure why)
{
    fc_http_req *req = c->req;
    if (!has_active_request(c) || why == FC_HTTP_CLIENT_CLOSED || why == FC_HTTP_WRITE_TIMEOUT) {
        fc_http_conn_kill(c, why);
        return;
    }
    c->close_after = true;
    c->state = FC_HTTP_RESPONSE;
    c->server->ops->failed(req, why);
    if (c->req == req && !req->ended) {
        req->ended = true;
        fc_http_conn_req_free(c);
        fc_http_conn_close(c);
    }
}

/* Make a close reset the connection while it could truncate a response that ends with the connection, as one to an
 * HTTP/1.0 client may. The client would otherwise take the response for complete (RFC 9112 6.3 and 9.8). */
static void guard_against_truncation(fc_http_conn *c)
{
    if (c->stream || c->state == FC_HTTP_TUNNEL || c->state == FC_HTTP_SESSION)
        return;
    bool incomplete = has_active_request(c) ? c->req->head.minor == 0 && c->req->bytes_out > 0
                                            : c->close_after && c->conn.out.len > 0;
    if (incomplete != c->conn.aborting)
        fc_conn_reset_on_close(&c->conn, incomplete);
}

static void linger_or_close(fc_http_conn *c)
{
    /* An HTTP/2 stream can close at once, because unread request data cannot cause a TCP reset there. */
    if (c->stream) {
        fc_http_conn_close(c);
        return;
    }
    /* Linger if more input may arrive, because input on a closed socket resets the connection and discards the unsent
     * response. A TLS client may send KeyUpdate or close_notify at any time. */
    bool unread = !c->eof && (input_len(c) > 0 || c->conn.readable || c->linger_left > 0 ||
                              (c->conn.transport && fc_conn_backlog(&c->conn)));
    if (unread || c->conn.transport)
        fc_conn_shutdown_write(&c->conn);
    if (!unread && !c->conn.finishing) {
        fc_http_conn_close(c);
        return;
    }
    drop_input(c);
    c->state = FC_HTTP_LINGER;
    c->linger_left = FC_HTTP_LINGER_BYTES;
    c->write_deadline_ms = 0;
    fc_http_conn_read_deadline(c, FC_HTTP_LINGER_MS);
    fc_conn_resume(&c->conn);
    fc_conn_force_read(&c->conn);
}

void fc_http_conn_finish(fc_http_conn *c)
{
    if (c->req)
        fc_http_conn_req_free(c);
    if (!c->conn.out.len) {
        fc_http_conn_close(c);
        return;
    }
    fc_http_conn_idle(c, false);
    c->close_after = true;
    /* Read no more requests. on_read or on_sent closes the connection once the output is sent. */
    c->state = FC_HTTP_RESPONSE;
    fc_http_conn_read_deadline(c, 0);
}

static void await_request(fc_http_conn *c)
{
    const fc_http_settings *s = &c->server->settings;
    c->state = FC_HTTP_HEAD;
    c->conn.out.account = c->peer_account;
    c->last_len = 0;
    c->idle_extended = false;
    fc_http_conn_idle(c, input_len(c) == 0);
    fc_http_conn_read_deadline(c, c->server->draining ? s->drain_idle_ms
                                  : c->requests       ? s->idle_timeout_ms
                                                      : s->header_timeout_ms);
}

void fc_http_conn_after_response(fc_http_conn *c)
{
    guard_against_truncation(c);
    if (c->close_after) {
        if (c->conn.out.len == 0)
            linger_or_close(c);
        else
            c->state = FC_HTTP_RESPONSE; /* Wait for the output to be sent; on_sent then calls this function again. */
        return;
    }
    fc_conn_resume(&c->conn);
    if (input_len(c) == 0)
        drop_input(c);
    await_request(c);
    if ((c->in || c->conn.readable) && !c->processing)
        fc_conn_force_read(&c->conn);
}

/* --- events ------------------------------------------------------------------------------------------------------ */

void fc_http_conn_flush(fc_http_conn *c)
{
    if (has_active_request(c))
        guard_against_truncation(c);
    int rc = fc_conn_flush(&c->conn);
    if (rc < 0) {
        /* Let a deferred read event report the write failure. The application may be the caller of this function, so
         * its callbacks must not run here. */
        c->conn.reset = c->conn.readable = true;
        fc_conn_resume(&c->conn);
        fc_conn_schedule_read(&c->conn);
        return;
    }
    guard_against_truncation(c);
    write_deadline(c);
}

/* Close a connection that the client has reset, unless the application wants its request to continue. */
static void handle_reset(fc_http_conn *c)
{
    bool continues = c->req && c->req->ignore_reset && c->state == FC_HTTP_RESPONSE && !c->conn.out.len;
    if (continues && c->stream && !c->orphan) {
        continues = c->orphan = c->server->stats.orphans < ORPHANS_MAX;
        c->server->stats.orphans += c->orphan;
    }
    if (!continues)
        fc_http_conn_kill(c, FC_HTTP_CLIENT_CLOSED);
}

static void on_hangup(fc_conn *conn)
{
    fc_http_conn *c = http_conn_of(conn);
    if (has_active_request(c) && c->server->ops->hangup)
        c->server->ops->hangup(c->req);
}

static void read_input(fc_http_conn *c)
{
    if (c->conn.reset && (c->state >= FC_HTTP_RESPONSE || c->conn.out.len)) {
        handle_reset(c);
        return;
    }
    switch ((enum fc_http_state)c->state) {
    case FC_HTTP_HEAD:
        fc_http_conn_read_heads(c);
        if (!c->conn.dead && !c->conn.paused && c->state == FC_HTTP_BODY)
            fc_http_conn_read_body(c); /* Part of the body may have arrived with the headers. */
        break;
    case FC_HTTP_BODY:
    case FC_HTTP_TRAILERS:
        fc_http_conn_read_body(c);
        break;
    case FC_HTTP_TUNNEL:
        fc_http_conn_read_tunnel(c);
        break;
    case FC_HTTP_LINGER:
        fc_http_conn_read_linger(c);
        return;
    case FC_HTTP_SESSION:
        fc_http_session_read(c);
        return;
    case FC_HTTP_PROXY_HEADER:
        fc_http_proxy_header_read(c);
        return;
    case FC_HTTP_RESPONSE: /* Do not read the next request until the current response is finished. */
        return;
    }
    if (!c->conn.dead && c->conn.out.len)
        fc_http_conn_flush(c);
    if (c->conn.dead || c->req)
        return;
    /* Close only after the responses to all pipelined requests have been flushed. */
    if (c->close_after && c->state == FC_HTTP_RESPONSE)
        fc_http_conn_after_response(c);
    /* Parsing of pipelined requests stops while the output queue is full. If the flush above emptied the queue, no
     * drain callback will follow, so resume parsing here. Before the first request, the input is a partial preface. */
    else if (c->state == FC_HTTP_HEAD && c->requests && input_len(c) > c->last_len && !fc_conn_full(&c->conn))
        fc_conn_force_read(&c->conn);
}

static void on_read(fc_conn *conn)
{
    fc_http_conn *c = http_conn_of(conn);
    read_input(c);
    if (FC_LIKELY(!conn->peer_closed && !conn->reset) || conn->dead)
        return;
    /* If the reset arrived together with the end of the request, no further event reports it. */
    if (conn->reset && c->stream && c->req && c->state == FC_HTTP_RESPONSE)
        handle_reset(c);
    else
        on_hangup(conn);
}

static void on_sent(fc_conn *conn)
{
    fc_http_conn *c = http_conn_of(conn);
    write_deadline(c);
    if (c->h2)
        fc_h2_write(c->h2);
    else if (!c->req && c->close_after)
        fc_http_conn_after_response(c);
}

static void on_drain(fc_conn *conn)
{
    fc_http_conn *c = http_conn_of(conn);
    write_deadline(c);
    if (c->h2)
        fc_h2_write(c->h2);
    else if (has_active_request(c))
        c->server->ops->drain(c->req);
    else if (c->state == FC_HTTP_HEAD)
        fc_conn_force_read(&c->conn);
}

static void on_timeout(fc_conn *conn)
{
    fc_http_conn *c = http_conn_of(conn);
    const fc_http_settings *s = &c->server->settings;
    uint64_t now = now_ms(c);
    if (c->write_deadline_ms && c->write_deadline_ms <= now) {
        write_deadline(c); /* Extends the deadline if the client has read anything. */
        if (c->write_deadline_ms && c->write_deadline_ms <= now)
            c->write_deadline_ms = fc_conn_progress_ms(conn) + s->write_timeout_ms;
        if (c->write_deadline_ms && c->write_deadline_ms <= now) {
            fc_http_conn_stalled(c);
            fc_http_conn_kill(c, FC_HTTP_WRITE_TIMEOUT);
            return;
        }
    }
    if (!c->read_deadline_ms || c->read_deadline_ms > now) {
        arm_deadline(c);
        return;
    }
    c->read_deadline_ms = 0;
    arm_deadline(c); /* Reads and writes share one timer, so set it again for any remaining write deadline. */
    switch ((enum fc_http_state)c->state) {
    case FC_HTTP_HEAD:
        if (c->req)
            fc_http_conn_head_timeout(c);
        else if (c->conn.out.len) /* The last response is still being sent, so the write deadline applies. */
            await_request(c);
        else if (!fc_http_conn_extend_idle(c, c->server->draining ? s->drain_idle_ms : s->idle_timeout_ms))
            fc_http_conn_close(c);
        return;
    case FC_HTTP_BODY:
    case FC_HTTP_TRAILERS:
        if (conn->received_ms && body_deadline(c, conn->received_ms) > now)
            fc_http_conn_read_deadline(c, (uint32_t)(body_deadline(c, conn->received_ms) - now));
        else if (c->req->ended)
            fc_http_conn_finish(c);
        else
            fc_http_conn_fail(c, FC_HTTP_BODY_TIMEOUT);
        return;
    case FC_HTTP_LINGER:
        if (!fc_http_conn_extend_idle(c, FC_HTTP_LINGER_MS))
            fc_http_conn_close(c);
        return;
    case FC_HTTP_SESSION:
        fc_http_session_timeout(c);
        return;
    case FC_HTTP_PROXY_HEADER:
        fc_http_proxy_header_reject(c, "did not send a PROXY header in time");
        return;
    case FC_HTTP_RESPONSE:
    case FC_HTTP_TUNNEL:
        return;
    }
}

static void on_broken(fc_conn *conn, int err) { handle_reset(http_conn_of(conn)); }

static const fc_conn_ops conn_ops = {
    .read = on_read,
    .drain = on_drain,
    .sent = on_sent,
    .timeout = on_timeout,
    .broken = on_broken,
    .hangup = on_hangup,
    .closed = on_closed,
};

static void register_conn(fc_http_conn *c, fc_http_server *server, const fc_addr *peer)
{
    c->conn.out_high = server->settings.out_high;
    c->conn.out_low = server->settings.out_low;
    c->server = server;
    c->peer = *peer;
    FC_LIST_PUSH(&server->conns, c);
}

void fc_http_conn_begin(fc_http_conn *c)
{
    fc_securer *securer = c->listener->securer;
    if (!fc_http_server_admit(c))
        return;
    await_request(c);
    if (securer && securer->secure(securer, &c->conn, NULL, 0) < 0)
        fc_http_conn_close(c);
    c->secure = securer != NULL;
}

int fc_http_conn_start(fc_http_server *server, int fd, const fc_addr *peer, const fc_http_listener_settings *listener)
{
    fc_http_conn *c = calloc(1, sizeof *c);
    if (!c)
        return -ENOMEM;
    int rc = fc_conn_open(&c->conn, server->loop, fd, &conn_ops);
    if (rc < 0) {
        free(c);
        return rc;
    }
    register_conn(c, server, peer);
    server->stats.open++;
    c->listener = listener;
    if (listener->proxy_protocol || listener->parse_proxy_header)
        fc_http_proxy_header_await(c);
    else
        fc_http_conn_begin(c);
    return 0;
}

fc_http_conn *fc_http_conn_new_stream(const fc_http_conn *session)
{
    fc_http_server *server = session->server;
    fc_http_conn *c = fc_object_get_zeroed(server->loop->bufs, sizeof *c);
    if (!c)
        return NULL;
    fc_conn_open_over(&c->conn, server->loop, NULL, false, &conn_ops);
    register_conn(c, server, &session->peer);
    c->peer_account = session->peer_account;
    c->conn.out.account = session->conn.out.account;
    c->secure = session->secure;
    c->unknown_source = session->unknown_source;
    c->listener = session->listener;
    c->stream = true;
    server->stats.streams++;
    return c;
}

int fc_http_conn_start_stream(fc_http_conn *session, fc_h2_stream *stream)
{
    fc_http_conn *c = fc_http_conn_new_stream(session);
    if (!c)
        return -ENOMEM;
    c->conn.transport = fc_h2_transport(stream, &c->conn);
    c->extra_stream = fc_h2_streams(session->h2) > 1;
    c->state = FC_HTTP_HEAD;
    return 0;
}

void fc_http_conn_drain(fc_http_conn *c)
{
    if (c->h2)
        fc_http_session_drain(c);
    else if (c->optional)
        fc_http_conn_kill(c, FC_HTTP_SHUTDOWN);
    else if (c->idle)
        fc_http_conn_read_deadline(c, c->server->settings.drain_idle_ms);
}
