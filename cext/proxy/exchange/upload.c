/* Passes the request body to the upstream, or to the buffer (upload_buffer.c). */
#include <errno.h>

#include "forward.h"

/* Flush the full output queue to the upstream, and stop reading from the client if it is still full. The flush must
 * come first: the `drain` callback that resumes reading fires only after a write has blocked. */
static void flush_or_pause(fc_exchange *ex)
{
    exchange_flush_request(ex);
    if (ex->finished || !ex->upstream.lease.conn || !fc_conn_full(exchange_upstream(ex)))
        return;
    if (ex->state == EX_AWAIT)
        fc_lease_resume(&ex->upstream.lease);
    fc_http_pause(ex->req);
}

static int frame_body(fc_exchange *ex, fc_conn *to, fc_buf *buf, const char *p, size_t n)
{
    if (!ex->upload.chunked)
        return fc_conn_write(to, buf, p, n);
    char head[FC_CHUNK_HEAD_MAX];
    int rc = fc_outq_push_small(&to->out, exchange_loop(ex)->bufs, &ex->framing, head, fc_chunk_head(head, n));
    if (rc == 0)
        rc = fc_conn_write(to, buf, p, n);
    return rc < 0 ? rc : fc_conn_write(to, NULL, "\r\n", 2);
}

int exchange_replay_body(fc_exchange *ex)
{
    fc_conn *to = exchange_upstream(ex);
    int rc = 0;
    fc_seg seg;
    spool_rewind(ex->upload.spool);
    while (rc == 0 && (rc = spool_read(ex->upload.spool, &seg)) > 0) {
        rc = frame_body(ex, to, seg.buf, seg.p, seg.n);
        fc_buf_unref(seg.buf);
    }
    return rc == 0 && ex->upload.done && ex->upload.chunked ? exchange_put_last_chunk(ex, &to->out, true, NULL, NULL)
                                                            : rc;
}

void exchange_resume_body(fc_exchange *ex)
{
    if (ex->upload.filter && ex->upload.filter->type->resume_body)
        ex->upload.filter->type->resume_body(ex);
    else
        fc_http_resume(ex->req);
}

int exchange_put_body(fc_exchange *ex, fc_buf *buf, const char *p, size_t n)
{
    if (ex->state == EX_BUFFER)
        return exchange_buffer_body(ex, buf, p, n);
    if (n && ex->upload.tee)
        ex->upload.tee->type->body(ex, buf, p, n);
    if (exchange_discards_body(ex))
        return 0;
    fc_conn *to = exchange_upstream(ex);
    if (n && frame_body(ex, to, buf, p, n) < 0)
        return -ENOMEM;
    if (ex->state == EX_AWAIT)
        exchange_set_timeout(ex, exchange_between_bytes_ms(ex));
    if (fc_conn_full(to))
        flush_or_pause(ex);
    else
        exchange_flush_request_later(ex);
    return 0;
}

static void pass_tunnel(fc_exchange *ex, fc_buf *buf, const char *p, size_t n)
{
    fc_conn *to = exchange_upstream(ex);
    if (fc_conn_write(to, buf, p, n) < 0) {
        exchange_abort(ex);
        return;
    }
    exchange_set_timeout(ex, ex->route->tunnel_idle_ms);
    if (fc_conn_full(to))
        flush_or_pause(ex);
    else
        exchange_flush_request_later(ex);
}

void exchange_on_body(fc_http_req *req, fc_buf *buf, const char *p, size_t n)
{
    fc_exchange *ex = exchange_of(req);
    if (ex->upload.ignored)
        return;
    /* Save the body for a possible retry even if writing to the upstream has failed. Whether to retry is decided later,
     * when reading from the upstream fails too. */
    if (ex->upstream.lease.conn)
        exchange_retry_save_body(ex, p, n);
    bool discards = exchange_discards_body(ex);
    if (ex->state == EX_TUNNEL) {
        if (!discards)
            pass_tunnel(ex, buf, p, n);
        return;
    }
    uint64_t max = ex->route && !(ex->grpc.streaming && ex->route->grpc.unlimited_body) ? ex->route->body_bytes_max : 0;
    int rc;
    if (max && req->body_in > max && !discards)
        exchange_fail_body_limit(ex);
    else if (ex->upload.filter)
        ex->upload.filter->type->body(ex, buf, p, n);
    else if ((rc = exchange_put_body(ex, buf, p, n)) < 0)
        exchange_fail_body(ex, rc);
}

void exchange_pass_fin(fc_exchange *ex)
{
    fc_conn *to = exchange_upstream(ex);
    if (ex->state == EX_TUNNEL && ex->upload.half_closed && !ex->upstream.write_failed && !to->out.len)
        fc_conn_shutdown_write(to);
}

void exchange_on_body_end(fc_http_req *req, const char *base, const fc_http1_head *trailers)
{
    fc_exchange *ex = exchange_of(req);
    if (ex->state == EX_TUNNEL) {
        ex->upload.half_closed = true;
        exchange_flush_request(ex);
        if (!ex->finished)
            exchange_pass_fin(ex);
        return;
    }
    if (ex->upload.done)
        return;
    if (ex->upload.filter)
        ex->upload.filter->type->body_end(ex);
    else
        exchange_put_body_end(ex, base, trailers);
}

void exchange_put_body_end(fc_exchange *ex, const char *base, const fc_http1_head *trailers)
{
    ex->upload.done = true;
    if (ex->state == EX_BUFFER) { /* Trailers are dropped, because the body is sent with Content-Length. */
        if (exchange_seal_body(ex))
            exchange_resume(ex);
        return;
    }
    if (ex->state == EX_AWAIT && ex->route->upstream->adaptive)
        exchange_readmit(ex);
    if (ex->upload.tee)
        ex->upload.tee->type->body_end(ex);
    if (!ex->upstream.lease.conn)
        return;
    /* Drop request trailers: gRPC defines none, and they could break an upstream connection that other calls share. */
    if (ex->grpc.is_call)
        trailers = NULL;
    if (ex->upload.chunked) {
        ex->upload.lost |= trailers != NULL;
        exchange_retry_save_body(ex, NULL, 0);
    }
    if (ex->upstream.write_failed)
        return;
    if (ex->upload.chunked && exchange_put_last_chunk(ex, &exchange_upstream(ex)->out, true, base, trailers) < 0) {
        exchange_fail_no_buffers(ex);
        return;
    }
    if (ex->state == EX_AWAIT) {
        exchange_set_timeout(ex, exchange_first_byte_ms(ex));
        fc_lease_resume(&ex->upstream.lease);
    }
    exchange_flush_request(ex);
}
