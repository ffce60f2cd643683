/* Range requests of clients that receive responses decompressed. Their offsets count decompressed bytes, so a range of
 * the upstream's compressed bytes would corrupt a resumed download. A server may ignore Range (RFC 9110 14.2). */
#include <string.h>

#include "proxy/exchange.h"
#include "proxy/transform/content_coding.h"

/* Replace ex->head_out, which a mirror or the cache may share, with a copy that has no Range header. Returns false if
 * it has no such header or no buffer is available. */
static bool remove_range_header(fc_exchange *ex)
{
    fc_buf *copy = fc_buf_get(exchange_loop(ex)->bufs, ex->head_out->cap);
    if (!copy)
        return false;
    fc_text out = fc_text_at(copy->data, copy->cap);
    for (const char *p = ex->head_out->data, *end = p + ex->head_out_len, *next; p < end; p = next) {
        const char *newline = memchr(p, '\n', (size_t)(end - p));
        next = newline ? newline + 1 : end;
        fc_slice line = {p, (size_t)(next - p)};
        if (!fc_slice_starts_with_nocase(line, "range:"))
            fc_text_slice(&out, line);
    }
    bool removed = fc_text_len(&out) < ex->head_out_len;
    fc_buf_unref(ex->head_out);
    ex->head_out = copy;
    ex->head_out_len = (uint32_t)fc_text_len(&out);
    return removed;
}

bool exchange_discard_compressed_range(fc_exchange *ex, const char *base, const fc_http1_head *head, bool reusable)
{
    const fc_route_hooks *hooks = ex->route->hooks;
    bool hook_reads_body = hooks && hooks->response >= 0 && hooks->response_body_max; /* It is never decompressed. */
    if ((head->status != 206 && head->status != 416) || ex->background || hook_reads_body ||
        ex->req->head.method_id == FC_METHOD_HEAD || !exchange_header(ex->req, (fc_slice){"Range", 5}).n ||
        !exchange_needs_decompression(ex, base, head))
        return false;
    fc_lease_release(&ex->lease, reusable, ex->latency_ns, false);
    exchange_drop_input(ex);
    if (ex->req->head.method_id == FC_METHOD_GET && ex->request_done && !ex->body_lost && remove_range_header(ex))
        exchange_acquire(ex, false);
    else
        exchange_fail(ex, PROBLEM_BAD_RESPONSE,
                      "the upstream sent a range of a response in a content coding that the client does not accept",
                      NULL);
    return true;
}
