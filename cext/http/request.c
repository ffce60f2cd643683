/* The application's request API: sending the response, pausing the body and ending the request. */
#include <errno.h>

#include "conn_internal.h"

/* Return whether the server may read and discard the rest of the request body in order to reuse the connection. Returns
 * false if more than FC_HTTP_SKIP_BYTES remain or the client is waiting for 100 Continue. The length of a chunked body
 * is checked later, while it is read. */
static bool may_skip(const fc_http_req *req)
{
    if (req->body_done)
        return true;
    if (req->head.expect_continue && !req->continue_sent && req->body_in == 0)
        return false;
    return req->head.framing == FC_BODY_CHUNKED || req->body_left <= FC_HTTP_SKIP_BYTES;
}

bool fc_http_can_keep_alive(const fc_http_req *req)
{
    const fc_http_conn *c = req->conn;
    /* Disable keep-alive for an admin connection that uses one of the few reserved file descriptors, so that those stay
     * available for health checks. */
    bool reserved = c->server->admin && !c->borrowed;
    return req->head.keep_alive && !c->close_after && !c->stream && !c->server->draining && !c->eof && !reserved &&
           may_skip(req);
}

void fc_http_pause(fc_http_req *req)
{
    fc_http_conn *c = req->conn;
    if (c->conn.paused)
        return;
    fc_conn_pause(&c->conn);
    c->paused_ms = now_ms(c);
    fc_http_conn_read_deadline(c, 0); /* The client must not time out while the server pauses it. */
}

void fc_http_resume(fc_http_req *req)
{
    fc_http_conn *c = req->conn;
    if (!c->conn.paused)
        return;
    fc_conn_resume(&c->conn);
    if (c->state == FC_HTTP_BODY || c->state == FC_HTTP_TRAILERS) {
        c->body_clock_ms += now_ms(c) - c->paused_ms;
        fc_http_conn_body_deadline(c);
    }
    if (input_len(c) || c->conn.readable)
        fc_conn_force_read(&c->conn);
}

void fc_http_send_continue(fc_http_req *req)
{
    static const char interim[] = "HTTP/1.1 100 Continue\r\n\r\n";
    fc_http_conn *c = req->conn;
    if (!req->head.expect_continue || req->continue_sent || req->body_in || req->bytes_out || req->ended)
        return;
    req->continue_sent = true;
    /* Restart the body timeout, because the client was waiting for 100 Continue. */
    if (c->state == FC_HTTP_BODY && !c->conn.paused) {
        c->body_clock_ms = now_ms(c);
        fc_http_conn_body_deadline(c);
    }
    if (fc_h2_is_stream(&c->conn)) {
        fc_h2_send_head(&c->conn, NULL, &(fc_http1_head){.status = 100}, (fc_slice){NULL, 0});
        return;
    }
    c->queued += sizeof interim - 1;
    if (fc_conn_write(&c->conn, NULL, interim, sizeof interim - 1) == 0)
        fc_http_conn_flush(c);
}

static int queued(fc_http_req *req, size_t n, int rc)
{
    if (req->body_charge && req->bytes_out + n > FC_BUF_SMALL)
        set_body_charge(req, 0);
    if (rc == 0) {
        req->bytes_out += n;
        req->conn->queued += n;
    }
    return rc;
}

int fc_http_send(fc_http_req *req, fc_buf *buf, const char *p, size_t n)
{
    return queued(req, n, req->ended ? -EPIPE : fc_conn_write(&req->conn->conn, buf, p, n));
}

int fc_http_send_copy(fc_http_req *req, const char *p, size_t n)
{
    return queued(req, n, req->ended ? -EPIPE : fc_conn_write_copy(&req->conn->conn, p, n));
}

int fc_http_send_small(fc_http_req *req, fc_buf **shared, const char *p, size_t n)
{
    fc_conn *c = &req->conn->conn;
    return queued(req, n, req->ended ? -EPIPE : fc_outq_push_small(&c->out, c->loop->bufs, shared, p, n));
}

int fc_http_send_file(fc_http_req *req, int fd, off_t off, size_t n)
{
    return queued(req, n, req->ended ? -EPIPE : fc_outq_push_file(&req->conn->conn.out, fd, off, n));
}

int fc_http_send_shared_file(fc_http_req *req, fc_buf *owner, int fd, off_t off, size_t n)
{
    return queued(req, n, req->ended ? -EPIPE : fc_outq_push_shared_file(&req->conn->conn.out, owner, fd, off, n));
}

void fc_http_flush(fc_http_req *req)
{
    if (!req->ended)
        fc_http_conn_flush(req->conn);
}

bool fc_http_full(const fc_http_req *req) { return fc_conn_full(&req->conn->conn); }

bool fc_http_blocked(fc_http_req *req)
{
    fc_http_conn *c = req->conn;
    if (c->stream || fc_http_full(req))
        fc_http_flush(req);
    if (!c->stream || !fc_h2_await_window(&c->conn))
        return fc_http_full(req);
    fc_http_flush(req); /* Starts the write timeout. */
    return true;
}

void fc_http_end(fc_http_req *req, bool keep)
{
    fc_http_conn *c = req->conn;
    if (req->ended)
        return;
    req->ended = true;
    /* Honor `keep` even if a graceful shutdown has begun, because the response has already told the client that the
     * connection stays open. */
    if (!keep || c->state == FC_HTTP_TUNNEL)
        c->close_after = true;
    if (c->state == FC_HTTP_TUNNEL)
        req->body_done = true;
    if (!c->processing)
        fc_http_conn_flush(c);
    if (!req->body_done) {
        if (c->server->proxies)
            c->linger_until_ms = now_ms(c) + FC_HTTP_UPLOAD_LINGER_MS;
        if (!c->close_after && may_skip(req)) {
            if (req->head.framing == FC_BODY_CHUNKED)
                req->body_left = FC_HTTP_SKIP_BYTES;
            fc_http_resume(req);
            fc_conn_force_read(&c->conn);
            return;
        }
        c->close_after = true;
        /* The client is still sending the body. Discard input for a while before closing, so that a TCP reset does not
         * destroy the response. */
        c->linger_left = FC_HTTP_LINGER_BYTES;
    }
    c->state = FC_HTTP_RESPONSE;
    fc_http_conn_req_free(c);
    if (c->processing && c->close_after)
        return; /* on_read closes the connection after flushing. */
    fc_http_conn_after_response(c);
}

void fc_http_abort(fc_http_req *req)
{
    fc_http_conn *c = req->conn;
    if (req->ended)
        return;
    req->ended = true;
    fc_http_conn_req_free(c);
    drop_input(c);
    fc_conn_abort(&c->conn);
}

int fc_http_release(fc_http_req *req, fc_grow *rest, fc_transport **transport)
{
    fc_http_conn *c = req->conn;
    fc_transport *none;
    if (req->ended || !req->body_done || c->stream || (c->conn.transport && !transport) || c->conn.out.len ||
        req->bytes_out)
        return -EOPNOTSUPP;
    if (input_len(c) && !fc_grow_add(rest, c->in->data + c->pos, input_len(c)))
        return -ENOMEM;
    req->ended = true;
    fc_http_conn_req_free(c);
    drop_input(c);
    return fc_conn_release(&c->conn, transport ? transport : &none);
}

void fc_http_tunnel(fc_http_req *req)
{
    fc_http_conn *c = req->conn;
    c->state = FC_HTTP_TUNNEL;
    req->body_done = false;
    fc_http_conn_read_deadline(c, 0);
    fc_conn_resume(&c->conn);
    if (input_len(c) || c->conn.readable)
        fc_conn_force_read(&c->conn);
}
