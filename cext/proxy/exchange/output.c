/* Passes the response body through its filters to the client. The bytes that a slow client has not read are spooled, so
 * that the upstream can finish.
 *
 * The spool holds the response as it goes on the wire, after compression and with chunk framing and trailers. While it
 * has unread bytes, either the client's `drain` callback or the spool's `wake` callback is due. */
#include <errno.h>

#include "forward.h"
#include "request.h"
#include "response.h"

/* A response that does not fit in the spool blocks its upstream, and with it other clients. */
static bool check_unread(fc_exchange *ex)
{
    if (!spool_overused_by(proxy_of(ex->req), fc_http_account(ex->req)))
        return true;
    exchange_discard_response(ex, false);
    return exchange_send_error(ex, PROBLEM_SPOOL, "this client has too many unread responses", "Retry-After: 1\r\n");
}

bool exchange_check_unread(fc_exchange *ex) { return !exchange_is_unsafe(ex->req) || check_unread(ex); }

bool exchange_select_buffering(fc_exchange *ex, const char *base, const fc_http1_head *head)
{
    ex->output.buffered = ex->route->buffer_responses && !ex->grpc.streaming;
    for (const fc_http1_field *f = head->fields; f < head->fields + head->fields_len; f++)
        if (fc_slice_is_nocase(fc_slice_at(base, f->name), "X-Accel-Buffering") &&
            fc_slice_is_nocase(fc_slice_at(base, f->value), "no"))
            ex->output.buffered = false;
    bool small = head->framing == FC_BODY_LENGTH && head->content_length <= SPOOL_MEMORY_BYTES;
    /* A write was checked before it was forwarded, because a 503 invites the client to repeat it. */
    return small || !ex->output.buffered || ex->subrequest || exchange_is_unsafe(ex->req) || check_unread(ex);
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
    if (ex->output.backlog && spool_full(ex->output.backlog))
        return true;
    if (!exchange_has_backlog(ex) && !client_is_full(ex->req))
        return false;
    if (!ex->output.buffered || ex->state != EX_RELAY)
        return true;
    if (!ex->output.backlog)
        ex->output.backlog = spool_open(proxy_of(ex->req), fc_http_account(ex->req), SPOOL_RESPONSE, on_wake, ex);
    return !ex->output.backlog;
}

/* Queue a copy of a short piece. Otherwise each event of a stream would occupy a large buffer until it is read. */
static int send_packed(fc_exchange *ex, const char *p, size_t n)
{
    if (n > FC_BUF_SMALL)
        return fc_http_send_copy(ex->req, p, n);
    return fc_http_send_small(ex->req, &ex->framing, p, n);
}

/* Send framed bytes, or spool them if the client is behind. */
static int send_framed(fc_exchange *ex, fc_buf *buf, const char *p, size_t n)
{
    if (ex->subrequest)
        return 0;
    if (ex->output.backlog && (spool_unread(ex->output.backlog) || client_is_full(ex->req)))
        return spool_append(ex->output.backlog, buf, p, n);
    if (!ex->req->conn->conn.writable && buf && n < buf->cap / 4)
        return send_packed(ex, p, n);
    return fc_http_send(ex->req, buf, p, n);
}

bool exchange_send_backlog(fc_exchange *ex)
{
    fc_seg seg;
    int rc = 0;
    while (rc == 0 && !client_is_full(ex->req) && (rc = spool_read(ex->output.backlog, &seg)) > 0) {
        rc = fc_http_send(ex->req, seg.buf, seg.p, seg.n);
        fc_buf_unref(seg.buf);
    }
    if (rc < 0) {
        ex->report.error = "spool";
        exchange_abort(ex);
        return false;
    }
    fc_http_flush(ex->req);
    if (ex->state != EX_BACKLOG)
        return !exchange_response_blocked(ex);
    exchange_end(ex);
    return false;
}

/* --- filters ------------------------------------------------------------------------------------------------------ */

void exchange_add_body_filter(fc_exchange *ex, body_filter *filter, const body_filter_ops *ops)
{
    body_filter **end = &ex->output.filters;
    while (*end)
        end = &(*end)->next;
    *filter = (body_filter){.ops = ops};
    *end = filter;
}

int exchange_write_body(fc_exchange *ex, body_filter *to, fc_buf *buf, const char *p, size_t n)
{
    if (!n)
        return 0;
    if (to)
        return to->ops->write(ex, to, buf, p, n);
    if (!ex->output.chunked)
        return send_framed(ex, buf, p, n);
    char head[FC_CHUNK_HEAD_MAX], *data = buf->data + (p - buf->data);
    size_t head_len = fc_chunk_head(head, n);
    memcpy(data - head_len, head, head_len);
    memcpy(data + n, "\r\n", 2);
    return send_framed(ex, buf, data - head_len, head_len + n + 2);
}

int exchange_write_body_copy(fc_exchange *ex, body_filter *to, fc_slice bytes)
{
    int rc = 0;
    for (size_t at = 0, n; rc == 0 && at < bytes.n; at += n) {
        n = bytes.n - at < FC_BUF_LARGE - 2 * CHUNK_PADDING ? bytes.n - at : FC_BUF_LARGE - 2 * CHUNK_PADDING;
        fc_buf *buf = exchange_alloc(ex, n + 2 * CHUNK_PADDING);
        if (!buf)
            return -ENOMEM;
        buf->used = (uint32_t)(CHUNK_PADDING + n);
        rc = exchange_write_body(ex, to, buf, memcpy(buf->data + CHUNK_PADDING, bytes.p + at, n), n);
        fc_buf_unref(buf);
    }
    return rc;
}

int exchange_flush_body(fc_exchange *ex)
{
    int rc = 0;
    for (body_filter *filter = ex->output.filters; filter; filter = filter->next)
        if (filter->ops->flush && (rc = filter->ops->flush(ex, filter)) < 0)
            break;
    return rc;
}

static int send_trailers(fc_exchange *ex, const char *base, const fc_http1_head *trailers)
{
    fc_outq text;
    fc_outq_init(&text);
    int rc = exchange_put_last_chunk(ex, &text, false, base, trailers);
    for (uint32_t i = 0; rc == 0 && i < text.len; i++)
        rc = send_framed(ex, text.segs[i].buf, text.segs[i].p, text.segs[i].n);
    fc_outq_clear(&text);
    return rc;
}

void exchange_end_body(fc_exchange *ex, const char *base, const fc_http1_head *trailers)
{
    if (trailers && trailers->fields_len)
        proxy_of(ex->req)->pipeline->trailer_observers(ex, base, trailers);
    int rc = 0;
    for (body_filter *filter; rc == 0 && (filter = ex->output.filters);) {
        ex->output.filters = filter->next;
        rc = filter->ops->end(ex, filter);
    }
    if (rc == 0 && ex->output.chunked)
        rc = trailers && trailers->fields_len && ex->req->head.te_trailers ? send_trailers(ex, base, trailers)
                                                                           : send_framed(ex, NULL, "0\r\n\r\n", 5);
    if (rc < 0)
        exchange_fail_output(ex, rc);
    else
        exchange_end(ex);
}

void exchange_fail_output(fc_exchange *ex, int rc)
{
    if (rc == -ECANCELED)
        return;
    if (ex->output.started)
        exchange_abort(ex);
    else
        exchange_fail_no_buffers(ex);
}
