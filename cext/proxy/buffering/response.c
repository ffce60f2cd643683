/* Response buffering: spools the bytes that a slow client has not read, so that the upstream can finish.
 *
 * The spool holds the response as it goes on the wire, after compression and with chunk framing and trailers. While it
 * has unread bytes, either the client's `drain` callback or the spool's `wake` callback is due. */
#include "proxy/cache/response_cache.h"
#include "proxy/exchange.h"

/* A response that does not fit in the spool blocks its upstream, and with it other clients. */
bool exchange_refuse_unread(fc_exchange *ex)
{
    if (!spool_overused_by(proxy_of(ex->req), fc_http_account(ex->req)))
        return false;
    if (ex->lease.conn)
        fc_lease_release(&ex->lease, false, 0, false);
    proxy_send_error(ex, PROBLEM_SPOOL, "this client has too many unread responses", "Retry-After: 1\r\n");
    return true;
}

bool exchange_select_buffering(fc_exchange *ex, const char *base, const fc_http1_head *head)
{
    ex->buffers_response = ex->route->buffer_responses && !ex->grpc_timeouts;
    for (const fc_http1_field *f = head->fields; f < head->fields + head->fields_len; f++)
        if (fc_slice_is_nocase(fc_slice_at(base, f->name), "X-Accel-Buffering") &&
            fc_slice_is_nocase(fc_slice_at(base, f->value), "no"))
            ex->buffers_response = false;
    bool small = head->framing == FC_BODY_LENGTH && head->content_length <= SPOOL_MEMORY_BYTES;
    /* A write was checked before it was forwarded, because a 503 invites the client to repeat it. */
    return small || !ex->buffers_response || ex->background || exchange_is_unsafe(ex->req) ||
           !exchange_refuse_unread(ex);
}

static void on_wake(void *owner) { exchange_drained(owner); }

/* Return whether the client's queue stays full after a flush. Only then does a `drain` callback follow. */
static bool client_is_full(fc_http_req *req)
{
    if (!fc_http_full(req))
        return false;
    fc_http_flush(req);
    return fc_http_full(req);
}

bool exchange_response_blocked(fc_exchange *ex)
{
    if (ex->backlog && spool_full(ex->backlog))
        return true;
    if (!exchange_has_backlog(ex) && !client_is_full(ex->req))
        return false;
    if (!ex->buffers_response || ex->state != EX_RELAY)
        return true;
    if (!ex->backlog)
        ex->backlog = spool_open(proxy_of(ex->req), fc_http_account(ex->req), SPOOL_RESPONSE, on_wake, ex);
    return !ex->backlog;
}

/* Queue a copy of a short piece. Otherwise each event of a stream would occupy a large buffer until it is read. */
static int send_packed(fc_exchange *ex, const char *p, size_t n)
{
    if (n > FC_BUF_SMALL)
        return fc_http_send_copy(ex->req, p, n);
    return fc_http_send_small(ex->req, &ex->framing, p, n);
}

int exchange_send(fc_exchange *ex, fc_buf *buf, const char *p, size_t n)
{
    if (ex->backlog && (spool_unread(ex->backlog) || client_is_full(ex->req)))
        return spool_append(ex->backlog, buf, p, n);
    if (!ex->req->conn->conn.writable && buf && n < buf->cap / 4)
        return send_packed(ex, p, n);
    return fc_http_send(ex->req, buf, p, n);
}

bool exchange_send_backlog(fc_exchange *ex)
{
    fc_seg seg;
    int rc = 0;
    while (rc == 0 && !client_is_full(ex->req) && (rc = spool_read(ex->backlog, &seg)) > 0) {
        rc = fc_http_send(ex->req, seg.buf, seg.p, seg.n);
        fc_buf_unref(seg.buf);
    }
    if (rc < 0) {
        ex->error = "spool";
        exchange_abort(ex);
        return false;
    }
    fc_http_flush(ex->req);
    if (ex->state != EX_BACKLOG)
        return !exchange_response_blocked(ex);
    exchange_end(ex);
    return false;
}
