/* Parses the request that will be sent upstream, and adds conditional headers to it for revalidation. The cache reads
 * this final request, so it does not need to know how transforms and hooks changed the client's original. */
#include "internal.h"
#include "proxy/cache/response_cache.h"
#include "proxy/exchange.h"

typedef struct parsed_head {
    fc_http1_head head;
    fc_http1_field fields[];
} parsed_head;

static fc_span span_of(const char *base, const char *from, const char *to)
{
    return (fc_span){(uint32_t)(from - base), (uint32_t)(to - from)};
}

/* Split a request head that is known to be valid into its target and headers. fc_http1_parse_request cannot be used,
 * because the final blank line is missing while Host still depends on the choice of endpoint. Returns false if there
 * are more than head->fields_max headers. */
static bool split_head(const char *base, size_t n, fc_http1_head *head)
{
    const char *end = base + n, *eol = memchr(base, '\r', n);
    const char *target = (const char *)memchr(base, ' ', n) + 1;
    head->target = span_of(base, target, eol - strlen(" HTTP/1.1"));
    for (const char *line = eol + 2; line < end && *line != '\r'; line = eol + 2) {
        eol = memchr(line, '\r', (size_t)(end - line));
        const char *colon = memchr(line, ':', (size_t)(eol - line)), *value = colon + 1;
        while (*value == ' ' || *value == '\t')
            value++;
        if (head->fields_len == head->fields_max)
            return false;
        head->fields[head->fields_len++] = (fc_http1_field){span_of(base, line, colon), span_of(base, value, eol),
                                                            fc_http_field_id(line, (size_t)(colon - line))};
    }
    return true;
}

bool cached_parse_forwarded(fc_exchange *ex)
{
    static const size_t sizes[] = {FC_BUF_SMALL, FC_BUF_LARGE};
    cached_context *use = ex->cache;
    for (size_t i = 0; i < FC_ARRAY_LEN(sizes); i++) {
        fc_buf *buf = exchange_alloc(ex, sizes[i]);
        if (!buf)
            return false;
        parsed_head *parsed = (parsed_head *)(void *)buf->data;
        parsed->head = (fc_http1_head){.fields = parsed->fields,
                                       .fields_max = (uint32_t)((buf->cap - sizeof *parsed) / sizeof(fc_http1_field)),
                                       .method_id = ex->req->head.method_id};
        if (split_head(ex->head_out->data, ex->head_out_len, &parsed->head)) {
            use->forwarded = &parsed->head;
            use->forwarded_base = ex->head_out->data;
            use->forwarded_parsed = buf;
            use->forwarded_text = fc_buf_ref(ex->head_out);
            use->forwarded_len = ex->head_out_len;
            return true;
        }
        fc_buf_unref(buf);
    }
    return false;
}

static void put_conditional(const fc_exchange *ex, fc_text *out)
{
    const cached_context *use = ex->cache;
    const fc_http1_head *head = use->forwarded;
    const char *base = use->forwarded_base, *stored = use->text->data + sizeof(cached_head);
    fc_text_put(out, base, head->target.off + head->target.len + strlen(" HTTP/1.1\r\n"));
    for (uint32_t i = 0; i < head->fields_len; i++) {
        const fc_http1_field *f = &head->fields[i];
        fc_slice name = {base + f->name.off, f->name.len};
        if (!exchange_is_condition(name))
            put_named_header(out, name, fc_slice_at(base, f->value));
    }
    if (use->validating && use->head.etag_len)
        put_header(out, "If-None-Match: ", (fc_slice){stored + use->head.etag_at, use->head.etag_len});
    /* Send If-Modified-Since only if the cached response has a freshness lifetime. A response without one may be
     * user-specific, and a date cannot distinguish two users' documents, so a 304 could make us serve the wrong user's
     * copy. */
    if (use->validating && use->head.modified_len && use->head.lifetime)
        put_header(out, "If-Modified-Since: ", (fc_slice){stored + use->head.modified_at, use->head.modified_len});
    if (ex->route->host_mode != FC_HOST_UPSTREAM)
        FC_TEXT_LIT(out, "\r\n");
}

void cached_set_validators(fc_exchange *ex)
{
    cached_context *use = ex->cache;
    fc_buf_unref(ex->head_out);
    /* The extra 1 KB is for the header names If-None-Match and If-Modified-Since, and for a Host header that may be
     * appended later. */
    size_t capacity =
        use->forwarded_len + use->forwarded->fields_len + use->head.etag_len + use->head.modified_len + 1024;
    if ((use->validating || ex->background) && (ex->head_out = exchange_alloc(ex, capacity))) {
        fc_text out = fc_text_at(ex->head_out->data, ex->head_out->cap);
        put_conditional(ex, &out);
        ex->head_out_len = (uint32_t)fc_text_len(&out);
        return;
    }
    use->validating = false;
    ex->head_out = fc_buf_ref(use->forwarded_text);
    ex->head_out_len = use->forwarded_len;
}
