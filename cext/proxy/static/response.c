/* The response head for a static file: validators, conditional requests and ranges (RFC 9110 13 and 14).
 *
 * The head is built in parsed form, so that compression and the route's transforms treat it like an upstream's. */
#include <errno.h>

#include "internal.h"
#include "proxy/transform/content_coding.h"

#define HEAD_EXTRA 512 /* Maximum bytes that exchange_build_reply adds, excluding route and limit headers. */

typedef struct response {
    fc_http1_head head;
    fc_http1_field fields[8];
    fc_text text;
    char buffer[512 + 2 * FC_STATIC_VALUE_MAX];
} response;

static inline fc_slice slice_of(const char *text) { return (fc_slice){text, strlen(text)}; }

static inline fc_span add_text(response *r, fc_slice text)
{
    fc_span span = {(uint32_t)fc_text_len(&r->text), (uint32_t)text.n};
    fc_text_slice(&r->text, text);
    return span;
}

static inline fc_http1_field *add_header(response *r, const char *name, fc_slice value)
{
    fc_http1_field *field = &r->fields[r->head.fields_len++];
    *field = (fc_http1_field){.name = add_text(r, slice_of(name))};
    field->value = add_text(r, value);
    return field;
}

static inline void set_status(response *r, uint16_t status, const char *reason)
{
    r->head.status = status;
    r->head.reason = add_text(r, slice_of(reason));
}

/* The ETag omits the inode, so that it is equal on all servers whose copies have the same modification time. */
static fc_slice add_etag(response *r, const static_transfer *t)
{
    char buffer[64];
    fc_text out = fc_text_at(buffer, sizeof buffer);
    FC_TEXT_LIT(&out, "\"");
    fc_text_u64(&out, static_time_ns(t->file->handle.stat.st_mtim));
    FC_TEXT_LIT(&out, "-");
    fc_text_u64(&out, (uint64_t)t->file->handle.stat.st_size);
    fc_text_slice(&out, slice_of(fc_coding_name(t->coding)));
    FC_TEXT_LIT(&out, "\"");
    return fc_slice_at(r->buffer, add_header(r, "ETag", (fc_slice){buffer, fc_text_len(&out)})->value);
}

/* Select the whole file or the requested range. Returns false after responding with 416. */
static bool select_range(fc_exchange *ex, response *r, fc_slice etag, fc_slice modified)
{
    static_transfer *t = ex->transfer;
    uint64_t size = r->head.content_length;
    char buffer[128];
    fc_text out = fc_text_at(buffer, sizeof buffer);
    switch (size ? fc_range_of(&ex->req->head, ex->req->base, etag, modified, size, &t->at, &r->head.content_length)
                 : FC_RANGE_NONE) {
    case FC_RANGE_NONE:
        add_header(r, "Accept-Ranges", slice_of("bytes"));
        break;
    case FC_RANGE_PART:
        set_status(r, 206, "Partial Content");
        put_content_range(&out, t->at, r->head.content_length, size);
        add_header(r, "Content-Range", (fc_slice){buffer, fc_text_len(&out)});
        break;
    case FC_RANGE_UNSATISFIABLE:
        put_number_header(&out, "Content-Range: bytes */", size);
        *out.p = 0;
        proxy_send_error(ex, PROBLEM_RANGE, "the range starts after the end of the file", buffer);
        return false;
    }
    t->end = t->at + (ex->req->head.method_id == FC_METHOD_HEAD ? 0 : r->head.content_length);
    return true;
}

static void send_head(fc_exchange *ex, const response *r)
{
    static_transfer *t = ex->transfer;
    const char *content = t->file->handle.content;
    fc_slice body = content && !ex->encoder ? (fc_slice){content + t->at, t->end - t->at} : (fc_slice){NULL, 0};
    fc_buf *buf =
        proxy_alloc_response(ex, fc_text_len(&r->text) + HEAD_EXTRA + body.n + exchange_route_headers_size(ex) +
                                     (ex->limit_state ? exchange_limit_headers_size(ex) : 0));
    if (!buf)
        return;
    ex->status = r->head.status;
    ex->reply_chunked = ex->encoder != NULL;
    ex->keep_client = fc_http_can_keep_alive(ex->req) && ex->req->body_done;
    fc_text out = fc_text_at(buf->data, buf->cap);
    exchange_build_reply(ex, r->buffer, &r->head, &out);
    fc_text_slice(&out, body);
    ex->response_started = !out.overflow && fc_http_send(ex->req, buf, buf->data, fc_text_len(&out)) == 0;
    fc_buf_unref(buf);
    if (!ex->response_started) {
        static_fail(ex, -ENOMEM);
        return;
    }
    t->at += body.n;
    ex->state = EX_STATIC;
    fc_loop_timer_cancel(exchange_loop(ex), &ex->total); /* The route's timeouts are for its upstream. */
    exchange_static_drain(ex);
}

void static_respond(fc_exchange *ex)
{
    const fc_static_files *files = ex->route->files;
    const static_transfer *t = ex->transfer;
    const struct stat *stat = &t->file->handle.stat;
    response r;
    r.text = fc_text_at(r.buffer, sizeof r.buffer);
    r.head = (fc_http1_head){.fields = r.fields,
                             .minor = 1,
                             .framing = FC_BODY_LENGTH,
                             .has_length = true,
                             .content_length = (uint64_t)stat->st_size};
    set_status(&r, 200, "OK");
    fc_slice etag = add_etag(&r, t), modified = {t->file->modified, FC_DATE_LEN};
    if (fc_precondition_fails(&ex->req->head, ex->req->base, etag, stat->st_mtime)) {
        proxy_send_error(ex, PROBLEM_PRECONDITION, "the file does not satisfy If-Match or If-Unmodified-Since", NULL);
        return;
    }
    add_header(&r, "Last-Modified", modified);
    /* The fallback stands in for any missing asset, so it must not get the lifetime of one. */
    if (t->is_fallback || files->cache_control.n)
        add_header(&r, "Cache-Control", t->is_fallback ? slice_of("no-cache") : files->cache_control);
    uint32_t fields_in_304 = r.head.fields_len;
    add_header(&r, "Content-Type", t->type)->id = FC_FIELD_CONTENT_TYPE;
    if (t->coding != FC_CODING_IDENTITY)
        add_header(&r, "Content-Encoding", slice_of(fc_coding_name(t->coding)));
    bool varies = files->precompressed || (ex->route->coding && exchange_may_compress(ex, r.buffer, &r.head));
    if (fc_not_modified(&ex->req->head, ex->req->base, etag, stat->st_mtime)) {
        set_status(&r, 304, "Not Modified");
        r.head.fields_len = fields_in_304;
        r.head.has_length = false;
    } else if (!select_range(ex, &r, etag, modified)) {
        return;
    } else if (ex->route->coding && t->coding == FC_CODING_IDENTITY) {
        exchange_select_encoding(ex, r.buffer, &r.head);
    }
    ex->coding_varies = varies;
    send_head(ex, &r);
}
