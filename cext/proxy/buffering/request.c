/* Request buffering: receives the whole body before the upstream is contacted, and sends it with Content-Length. */
#include <errno.h>

#include "proxy/exchange.h"
#include "proxy/transform/content_coding.h"

/* Bytes per second. A slower upload would hold its storage almost for free. */
#define UPLOAD_RATE_MIN 256

void exchange_fail_body(fc_exchange *ex, int rc)
{
    if (rc == -ENOMEM)
        exchange_fail_no_buffers(ex);
    else
        proxy_send_error(ex, PROBLEM_SPOOL, "the gateway's temporary storage for request bodies is full or unavailable",
                         "Retry-After: 1\r\n");
}

static void on_wake(void *owner)
{
    fc_exchange *ex = owner;
    if (ex->state != EX_BUFFER)
        exchange_send_buffered_body(ex);
    else if (spool_exhausted(ex->body))
        exchange_fail_body(ex, -ENOSPC);
    else if (!spool_full(ex->body))
        exchange_resume_body(ex);
}

bool exchange_open_body(fc_exchange *ex, spool_kind kind)
{
    return (ex->body = spool_open(proxy_of(ex->req), fc_http_account(ex->req), kind, on_wake, ex)) != NULL;
}

bool exchange_buffer_request(fc_exchange *ex)
{
    uint64_t length = ex->request_chunked ? 0 : ex->req->head.content_length;
    /* A chunked body is not streamed even without a directory, because some upstreams would treat it as empty. */
    if (length > FC_BUF_MEDIUM && !*proxy_of(ex->req)->spool.directory)
        return false;
    if (!exchange_open_body(ex, SPOOL_REQUEST)) {
        exchange_fail_no_buffers(ex);
        return true;
    }
    if (length > SPOOL_MEMORY_BYTES && !spool_reserve(ex->body, length)) {
        exchange_fail_body(ex, -ENOSPC);
        return true;
    }
    ex->req->body_rate_min = UPLOAD_RATE_MIN;
    ex->state = EX_BUFFER;
    fc_http_resume(ex->req);
    fc_http_send_continue(ex->req);
    return true;
}

int exchange_buffer_body(fc_exchange *ex, fc_buf *buf, const char *p, size_t n)
{
    int rc = spool_append(ex->body, buf, p, n);
    if (spool_full(ex->body))
        fc_http_pause(ex->req);
    return spool_exhausted(ex->body) ? -ENOSPC : rc;
}

static bool is_framing_line(fc_slice line)
{
    return fc_slice_starts_with_nocase(line, "transfer-encoding:") ||
           fc_slice_starts_with_nocase(line, "content-length:") || fc_slice_starts_with_nocase(line, "trailer:") ||
           fc_slice_starts_with_nocase(line, "expect:");
}

/* Replace the framing headers of ex->head_out with Content-Length, in place. Returns false if that does not fit. */
static bool set_content_length(fc_exchange *ex)
{
    char *start = ex->head_out->data, *kept = start, *end = start + ex->head_out_len;
    for (char *line = start, *next; line < end && *line != '\r'; line = next) {
        next = (char *)memchr(line, '\n', (size_t)(end - line)) + 1;
        size_t n = (size_t)(next - line);
        if (!is_framing_line((fc_slice){line, n}))
            kept = (char *)memmove(kept, line, n) + n;
    }
    fc_text out = fc_text_at(start, ex->head_out->cap);
    out.p = kept;
    put_number_header(&out, "Content-Length: ", spool_length(ex->body));
    if (ex->route->host_mode != FC_HOST_UPSTREAM)
        FC_TEXT_LIT(&out, "\r\n");
    ex->head_out_len = (uint32_t)fc_text_len(&out);
    return !out.overflow;
}

bool exchange_seal_body(fc_exchange *ex)
{
    if ((ex->request_chunked || ex->req->head.expect_continue) && !set_content_length(ex)) {
        proxy_send_error(ex, PROBLEM_HEADER_TOO_LARGE, "the request headers do not fit in the forwarding buffer", NULL);
        return false;
    }
    if (ex->request_decoder)
        exchange_decode_free(ex);
    ex->request_chunked = false;
    ex->body_buffered = true;
    ex->state = EX_ROUTE;
    fc_http_resume(ex->req);
    return true;
}

void exchange_send_buffered_body(fc_exchange *ex)
{
    if (ex->request_done || !ex->lease.conn || ex->state == EX_LEASE || ex->write_failed)
        return;
    int rc = spool_send(ex->body, exchange_upstream(ex));
    if (rc < 0 && rc != -EPIPE) {
        exchange_fail(ex, PROBLEM_SPOOL, "the gateway cannot read the buffered request body", NULL);
        return;
    }
    ex->request_done = !spool_unread(ex->body);
    if (ex->state == EX_AWAIT) {
        exchange_set_timeout(ex, ex->request_done ? exchange_first_byte_ms(ex) : exchange_between_bytes_ms(ex));
        /* The client chooses the size of the body, so the transfer must not count as upstream latency. */
        if (ex->request_done || fc_conn_full(exchange_upstream(ex)))
            fc_lease_resume(&ex->lease);
        else
            fc_lease_suspend(&ex->lease);
        if (ex->admitted_ns)
            ex->admitted_ns = exchange_loop(ex)->now_ns;
    }
    if (rc < 0)
        exchange_lease_ops.broken(&ex->lease, rc);
}
