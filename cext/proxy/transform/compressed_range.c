/* Range requests of clients that receive responses decompressed. Their offsets count decompressed bytes, so a range of
 * the upstream's compressed bytes would corrupt a resumed download. A server may ignore Range (RFC 9110 14.2).
 *
 * A 416 rarely names its coding, and curl takes it for a finished download. The whole response is then requested as a
 * probe. If it does not need decompression, the range is requested again, so that the client gets the upstream's 416.
 * A request is repeated at most three times: as the probe, with the range, and without it if that range is compressed.
 */
#include <string.h>

#include "proxy/exchange.h"
#include "proxy/header_text.h"
#include "proxy/transform/content_coding.h"

static fc_slice line_at(const char *p, const char *end)
{
    const char *newline = memchr(p, '\n', (size_t)(end - p));
    return (fc_slice){p, (size_t)((newline ? newline + 1 : end) - p)};
}

/* Return the value of the Range header in ex->head_out, or an empty slice. */
static fc_slice forwarded_range(const fc_exchange *ex)
{
    for (const char *p = ex->head_out->data, *end = p + ex->head_out_len; p < end;) {
        fc_slice line = line_at(p, end);
        if (line.n >= 8 && fc_slice_starts_with_nocase(line, "range:"))
            return fc_slice_trim((fc_slice){line.p + 6, line.n - 8});
        p += line.n;
    }
    return (fc_slice){NULL, 0};
}

/* Replace ex->head_out, which a mirror or the cache may share, with a copy whose Range header is `range`, or is absent
 * if `range` is empty. Returns false if no buffer is available or the header does not fit. */
static bool set_range_header(fc_exchange *ex, fc_slice range)
{
    fc_buf *copy = exchange_alloc(ex, ex->head_out->cap);
    if (!copy)
        return false;
    fc_text out = fc_text_at(copy->data, copy->cap);
    for (const char *p = ex->head_out->data, *end = p + ex->head_out_len; p < end;) {
        fc_slice line = line_at(p, end);
        if (!fc_slice_starts_with_nocase(line, "range:"))
            fc_text_slice(&out, line);
        if (range.n && p == ex->head_out->data)
            put_header(&out, "Range: ", range);
        p += line.n;
    }
    fc_buf_unref(ex->head_out);
    ex->head_out = copy;
    ex->head_out_len = (uint32_t)fc_text_len(&out);
    return !out.overflow;
}

static bool can_repeat(const fc_exchange *ex)
{
    return ex->req->head.method_id == FC_METHOD_GET && ex->request_done && !ex->body_lost;
}

/* Return whether the route decompresses some content coding for this client. */
static bool may_decompress(const fc_exchange *ex)
{
    fc_accept_coding accepted = exchange_accepted_codings(ex);
    return ex->route->coding->decompress_responses &&
           (fc_accept_coding_best(&accepted, 1u << FC_CODING_GZIP) != FC_CODING_GZIP ||
            fc_accept_coding_best(&accepted, 1u << FC_CODING_BR) != FC_CODING_BR);
}

/* Discard the response, and send the request again with `range`, which may be empty. */
static void repeat_with_range(fc_exchange *ex, fc_slice range, bool reusable)
{
    fc_lease_release(&ex->lease, reusable, ex->latency_ns, false);
    exchange_drop_input(ex);
    ex->range_repeats++;
    if (set_range_header(ex, range))
        exchange_acquire(ex, false);
    else
        exchange_fail(ex, PROBLEM_OVERLOADED, "the request headers do not fit in the forwarding buffer", NULL);
}

bool exchange_discard_compressed_range(fc_exchange *ex, const char *base, const fc_http1_head *head, bool reusable)
{
    static const fc_slice whole;
    const fc_route_hooks *hooks = ex->route->hooks;
    bool hook_reads_body = hooks && hooks->response >= 0 && hooks->response_body_max; /* It is never decompressed. */
    bool probed = ex->coding_probed;
    if ((head->status != 206 && head->status != 416 && !(probed && head->status == 200)) || ex->background ||
        hook_reads_body || ex->req->head.method_id == FC_METHOD_HEAD)
        return false;
    fc_slice range = exchange_header(ex->req, (fc_slice){"Range", 5});
    if (!range.n)
        return false;
    fc_slice forwarded = forwarded_range(ex);
    bool compressed = exchange_needs_decompression(ex, base, head);
    if (head->status == 200) { /* This answers the probe, unless the range has already been restored. */
        if (compressed || forwarded.n || !can_repeat(ex))
            return false;
        repeat_with_range(ex, range, reusable);
    } else if (!compressed) {
        /* Probe only once, and only after a 416. Skip the probe if a hook or a transform has changed the range, because
         * only the client's own value can be restored afterwards. */
        if (head->status == 206 || probed || !can_repeat(ex) || !fc_slice_equal(forwarded, range) ||
            !may_decompress(ex))
            return false;
        ex->coding_probed = true;
        repeat_with_range(ex, whole, reusable);
    } else if (forwarded.n && can_repeat(ex)) {
        ex->coding_probed = false; /* This request is not a probe, so its response is final. */
        repeat_with_range(ex, whole, reusable);
    } else {
        fc_lease_release(&ex->lease, reusable, ex->latency_ns, false);
        exchange_drop_input(ex);
        exchange_fail(ex, PROBLEM_BAD_RESPONSE,
                      "the upstream sent a range of a response in a content coding that the client does not accept",
                      NULL);
    }
    return true;
}
