/* Request buffering: receives the whole body before the upstream is contacted, and sends it with Content-Length. */
#include <errno.h>

#include "forward.h"
#include "response.h"

/* Bytes per second. A slower upload would hold its storage almost for free. */
#define UPLOAD_RATE_MIN 256

void exchange_fail_body(fc_exchange *ex, int rc)
{
    if (rc == -ENOMEM)
        exchange_fail_no_buffers(ex);
    else
        exchange_send_error(ex, PROBLEM_SPOOL,
                            "the gateway's temporary storage for request bodies is full or unavailable",
                            "Retry-After: 1\r\n");
}

static void on_wake(void *owner)
{
    fc_exchange *ex = owner;
    if (ex->state != EX_BUFFER)
        exchange_send_buffered_body(ex);
    else if (spool_exhausted(ex->upload.spool))
        exchange_fail_body(ex, -ENOSPC);
    else if (!spool_full(ex->upload.spool))
        exchange_resume_body(ex);
}

bool exchange_open_body(fc_exchange *ex, spool_kind kind)
{
    return (ex->upload.spool = spool_open(proxy_of(ex->req), fc_http_account(ex->req), kind, on_wake, ex)) != NULL;
}

void exchange_share_body(fc_exchange *subrequest, fc_exchange *ex)
{
    subrequest->upload.spool = spool_share(ex->upload.spool, on_wake, subrequest);
    subrequest->upload.buffered = true;
}

bool exchange_buffer_request(fc_exchange *ex)
{
    if (ex->upload.done || !ex->route->buffer_requests || exchange_is_duplex(ex))
        return true;
    uint64_t length = ex->upload.chunked ? 0 : ex->req->head.content_length;
    /* A chunked body is not streamed even without a directory, because some upstreams would treat it as empty. */
    if (length > FC_BUF_MEDIUM && !*proxy_of(ex->req)->spool.directory)
        return true;
    if (!exchange_open_body(ex, SPOOL_REQUEST)) {
        exchange_fail_no_buffers(ex);
    } else if (length > SPOOL_MEMORY_BYTES && !spool_reserve(ex->upload.spool, length)) {
        exchange_fail_body(ex, -ENOSPC);
    } else {
        ex->req->body_rate_min = UPLOAD_RATE_MIN;
        ex->state = EX_BUFFER;
        fc_http_resume(ex->req);
        fc_http_send_continue(ex->req);
    }
    return false;
}

int exchange_buffer_body(fc_exchange *ex, fc_buf *buf, const char *p, size_t n)
{
    int rc = spool_append(ex->upload.spool, buf, p, n);
    if (spool_full(ex->upload.spool))
        fc_http_pause(ex->req);
    return spool_exhausted(ex->upload.spool) ? -ENOSPC : rc;
}

static bool announces_trailers(fc_slice name) { return fc_slice_is_nocase(name, "Trailer"); }

bool exchange_seal_body(fc_exchange *ex)
{
    ex->upload.chunked = false;
    ex->upload.buffered = true;
    fc_http_resume(ex->req);
    if (!message_find(&ex->request->message, SLICE("Trailer")).p)
        return true;
    message *request = exchange_edit_request(ex, ex->request);
    message_remove_named(request, announces_trailers);
    return exchange_set_request(ex, request);
}

void exchange_send_buffered_body(fc_exchange *ex)
{
    if (ex->upload.done || !ex->upstream.lease.conn || ex->state == EX_LEASE || ex->upstream.write_failed)
        return;
    int rc = spool_send(ex->upload.spool, exchange_upstream(ex));
    if (rc < 0 && rc != -EPIPE) {
        exchange_fail(ex, PROBLEM_SPOOL, "the gateway cannot read the buffered request body", NULL);
        return;
    }
    ex->upload.done = !spool_unread(ex->upload.spool);
    if (ex->state == EX_AWAIT) {
        exchange_set_timeout(ex, ex->upload.done ? exchange_first_byte_ms(ex) : exchange_between_bytes_ms(ex));
        /* The client chooses the size of the body, so the transfer must not count as upstream latency. */
        if (ex->upload.done || fc_conn_full(exchange_upstream(ex)))
            fc_lease_resume(&ex->upstream.lease);
        else
            fc_lease_suspend(&ex->upstream.lease);
        if (ex->upstream.admitted_ns)
            ex->upstream.admitted_ns = exchange_loop(ex)->now_ns;
    }
    if (rc < 0)
        exchange_lease_ops.broken(&ex->upstream.lease, rc);
}
