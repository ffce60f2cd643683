/* The response head for a static file: validators, conditional requests and ranges (RFC 9110 13 and 14). */
#include "internal.h"

/* The ETag omits the inode, so that it is equal on all servers whose copies have the same modification time. */
static void put_etag(fc_text *out, const static_transfer *t)
{
    FC_TEXT_LIT(out, "\"");
    fc_text_u64(out, static_time_ns(t->file->handle.stat.st_mtim));
    FC_TEXT_LIT(out, "-");
    fc_text_u64(out, (uint64_t)t->file->handle.stat.st_size);
    fc_text_slice(out, slice_of(fc_coding_name(t->coding)));
    FC_TEXT_LIT(out, "\"");
}

/* Select the whole file or the requested range. Returns false after responding with 416. */
static bool select_range(fc_exchange *ex, response *r, fc_slice etag, fc_slice modified)
{
    static_transfer *t = transfer_of(ex);
    uint64_t size = r->message.head.content_length;
    char buffer[128];
    fc_text out = fc_text_at(buffer, sizeof buffer);
    switch (
        size ? fc_range_of(&ex->req->head, ex->req->base, etag, modified, size, &t->at, &r->message.head.content_length)
             : FC_RANGE_NONE) {
    case FC_RANGE_NONE:
        message_add(&r->message, SLICE("Accept-Ranges"), SLICE("bytes"));
        break;
    case FC_RANGE_PART:
        response_set_status(r, 206);
        put_content_range(&out, t->at, r->message.head.content_length, size);
        message_add(&r->message, SLICE("Content-Range"), (fc_slice){buffer, fc_text_len(&out)});
        break;
    case FC_RANGE_UNSATISFIABLE:
        put_number_header(&out, "Content-Range: bytes */", size);
        *out.p = 0;
        exchange_send_error(ex, PROBLEM_RANGE, "the range starts after the end of the file", buffer);
        return false;
    }
    t->end = t->at + (ex->req->head.method_id == FC_METHOD_HEAD ? 0 : r->message.head.content_length);
    return true;
}

static void send_file(fc_exchange *ex, response *r)
{
    static_transfer *t = transfer_of(ex);
    const char *content = t->file->handle.content;
    if (content) {
        exchange_respond(ex, r, (fc_slice){content + t->at, t->end - t->at});
    } else if (exchange_filter_response(ex, r) && exchange_send_head(ex, r, SLICE(""))) {
        ex->state = EX_LOCAL;
        ex->owner = &t->context;
        fc_loop_timer_cancel(exchange_loop(ex), &ex->total); /* The route's timeouts are for its upstream. */
        static_drain(ex);
    }
}

void static_respond(fc_exchange *ex)
{
    const fc_static_files *files = ex->route->files;
    const static_transfer *t = transfer_of(ex);
    const struct stat *stat = &t->file->handle.stat;
    char buffer[64];
    fc_text out = fc_text_at(buffer, sizeof buffer);
    put_etag(&out, t);
    fc_slice etag = {buffer, fc_text_len(&out)}, modified = {t->file->modified, FC_DATE_LEN};
    if (fc_precondition_fails(&ex->req->head, ex->req->base, etag, stat->st_mtime)) {
        exchange_send_error(ex, PROBLEM_PRECONDITION, "the file does not satisfy If-Match or If-Unmodified-Since",
                            NULL);
        return;
    }
    response *r = exchange_new_response(ex, FROM_FILE, 200);
    message *m = &r->message;
    message_set_length(m, (uint64_t)stat->st_size);
    message_add(m, SLICE("ETag"), etag);
    message_add(m, SLICE("Last-Modified"), modified);
    /* The fallback stands in for any missing asset, so it must not get the lifetime of one. */
    bool is_fallback = ex->redirects.kind == REDIRECT_FALLBACK;
    if (is_fallback || files->cache_control.n)
        message_add(m, SLICE("Cache-Control"), is_fallback ? SLICE("no-cache") : files->cache_control);
    uint32_t fields_in_304 = m->head.fields_len;
    message_add(m, SLICE("Content-Type"), t->type);
    if (t->coding != FC_CODING_IDENTITY)
        message_add(m, SLICE("Content-Encoding"), slice_of(fc_coding_name(t->coding)));
    r->varies_by_coding = files->precompressed || route_compresses(ex->route, m->text.start, &m->head);
    if (fc_not_modified(&ex->req->head, ex->req->base, etag, stat->st_mtime)) {
        response_set_status(r, 304);
        m->head.fields_len = fields_in_304;
        m->head.has_length = false;
    } else if (!select_range(ex, r, etag, modified)) {
        return;
    }
    send_file(ex, r);
}
