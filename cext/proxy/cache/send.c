/* Sends a stored response to the client, and writes the headers that the cache adds. */
#include "internal.h"

#define PIECES_PER_ITERATION 16
#define HEAD_EXTRA 512 /* Space for the headers that filters add, which is enough for most routes. */

/* Sends pieces of the body while the client accepts them, yielding to other connections in between. */
void cached_drain(fc_exchange *ex)
{
    cached_context *use = cached_of(ex);
    fc_loop *loop = exchange_loop(ex);
    for (int pieces = 0;; pieces++) {
        if (!use->body_left)
            break;
        if (fc_http_blocked(ex->req))
            return; /* The drain callback resumes sending. */
        if (pieces == PIECES_PER_ITERATION) {
            fc_loop_timer(loop, &use->timer, fc_loop_now_ms(loop));
            fc_http_flush(ex->req);
            return;
        }
        fc_slice bytes;
        fc_buf *buf = cached_body_piece(use->body, use->body_at, &bytes);
        bytes.n = bytes.n < use->body_left ? bytes.n : use->body_left;
        int rc = exchange_write_body(ex, ex->output.filters, buf, bytes.p, bytes.n);
        if (rc < 0) {
            exchange_fail_output(ex, rc);
            return;
        }
        use->body_at += bytes.n;
        use->body_left -= bytes.n;
    }
    exchange_end_body(ex, NULL, NULL);
}

static bool stays_in_304(fc_slice name)
{
    static const char *const names[] = {"Cache-Control", "Content-Location", "Date", "ETag",
                                        "Expires",       "Set-Cookie",       "Vary"};
    for (size_t i = 0; i < FC_ARRAY_LEN(names); i++)
        if (fc_slice_is_nocase(name, names[i]))
            return true;
    return false;
}

/* Return whether a 416 keeps this header. With the entry's lifetime, a downstream cache could serve the 416 to others.
 */
static bool stays_in_416(fc_slice name)
{
    return fc_slice_is_nocase(name, "Date") || fc_slice_is_nocase(name, "ETag") || fc_slice_is_nocase(name, "Vary") ||
           fc_slice_is_nocase(name, "Set-Cookie") || fc_slice_starts_with_nocase(name, "Access-Control-");
}

static void keep_headers(fc_http1_head *head, const char *base, bool (*stays)(fc_slice name))
{
    uint32_t kept = 0;
    for (uint32_t i = 0; i < head->fields_len; i++)
        if (stays(fc_slice_at(base, head->fields[i].name)))
            head->fields[kept++] = head->fields[i];
    head->fields_len = kept;
}

/* Select the whole stored response, a range of it or a 304 for this request, and adjust `r` to match. */
static void apply_conditions(cached_context *use, response *r)
{
    message *m = &r->message;
    const fc_http1_head *q = use->forwarded;
    fc_slice etag = {m->text.start + use->head.etag_at, use->head.etag_len};
    fc_slice modified = {m->text.start + use->head.modified_at, use->head.modified_len};
    uint64_t size = use->item.value_len, from, length;
    use->body_at = 0;
    use->body_left = size;
    if (m->head.status != 200)
        return;
    /* Without Last-Modified, If-Modified-Since is compared with Date (RFC 9111 4.3.2). */
    if (fc_not_modified(q, use->forwarded_base, etag, modified.n ? use->head.last_modified : use->head.date)) {
        keep_headers(&m->head, m->text.start, stays_in_304);
        m->head.has_length = false;
        use->body_left = 0;
        response_set_status(r, 304);
        return;
    }
    fc_range_result range = fc_range_of(q, use->forwarded_base, etag, modified, size, &from, &length);
    if (range == FC_RANGE_NONE)
        return;
    response_set_status(r, range == FC_RANGE_PART ? 206 : 416);
    fc_http1_field value = message_begin_header(m, SLICE("Content-Range"));
    if (range == FC_RANGE_PART) {
        use->body_at = from;
        put_content_range(&m->text, from, length, size);
    } else {
        keep_headers(&m->head, m->text.start, stays_in_416);
        length = 0;
        FC_TEXT_LIT(&m->text, "bytes */");
        fc_text_u64(&m->text, size);
    }
    message_end_header(m, value);
    message_set_length(m, use->body_left = length);
}

/* Begin the response with the stored head. Returns NULL if the client cannot use it. */
static response *load_head(fc_exchange *ex, cached_context *use)
{
    fc_http1_field fields[CACHED_FIELDS_MAX];
    fc_http1_head head = {.fields = fields, .fields_max = CACHED_FIELDS_MAX};
    fc_slice text = {use->text->data + sizeof(cached_head), use->head.text_len};
    /* The key does not cover Accept-Encoding if the upstream has omitted Vary, or if the route sets that header. */
    if (fc_http1_parse_response(text.p, text.n, 0, &proxy_of(ex->req)->settings.http.parse, FC_METHOD_GET, &head) <=
            0 ||
        !cached_accepts_coding(ex, text.p, &head))
        return NULL;
    response *r = exchange_load_response(ex, FROM_CACHE, text, &head);
    message_set_length(&r->message, use->item.value_len);
    /* A 206 or 304 has the Vary header of the whole response (RFC 9110 15.3.7 and 15.4.5). */
    r->varies_by_coding = ex->route->coding && route_compresses(ex->route, r->message.text.start, &r->message.head);
    apply_conditions(use, r);
    if (ex->req->head.method_id == FC_METHOD_HEAD)
        use->body_left = 0;
    return r;
}

bool cached_serve(fc_exchange *ex)
{
    cached_context *use = cached_of(ex);
    response *r = load_head(ex, use);
    if (!r)
        return false;
    /* The body is copied before the head is sent, because the entry may be replaced or evicted at any moment. */
    size_t offset = use->head.text_len + HEAD_EXTRA;
    fc_buf *buf = NULL;
    bool ready = true;
    if (offset + use->body_left > fc_conn_read_size(&ex->req->conn->conn, FC_BUF_LARGE) && use->body_left)
        ready = (use->body = cached_body_open(ex, &use->item, use->body_at, use->body_left)) != NULL;
    else if (use->body_left)
        ready = (r->body_buf = buf = exchange_alloc(ex, offset + use->body_left)) &&
                fc_cache_read(proxy_of(ex->req)->cache, &use->item, (uint32_t)use->body_at, buf->data + offset,
                              (uint32_t)use->body_left);
    if (use->withdrawn)
        cached_delete_entry(ex, use->key);
    if (!ready) {
        fc_buf_clear(&buf);
        return false;
    }
    use->hit = true;
    use->found = false; /* An error from here on must not serve the entry again. */
    cached_count_lookup(ex, true);
    exchange_admit_end(ex);
    if (!use->body) {
        exchange_respond(ex, r, (fc_slice){buf ? buf->data + offset : NULL, use->body_left});
        fc_buf_clear(&buf);
    } else if (exchange_filter_response(ex, r) && exchange_send_head(ex, r, SLICE(""))) {
        ex->state = EX_LOCAL;
        ex->owner = &use->context;
        cached_drain(ex);
    }
    return true;
}

/* Write the parameters of Cache-Status (RFC 9211). */
static void put_status(fc_text *out, const cached_context *use)
{
    if (use->forward) {
        FC_TEXT_LIT(out, "; fwd=");
        fc_text_put(out, use->forward, strlen(use->forward));
        if (use->forward_status) {
            FC_TEXT_LIT(out, "; fwd-status=");
            fc_text_u64(out, use->forward_status);
        }
        if (use->storing || use->renewed)
            FC_TEXT_LIT(out, "; stored");
    } else if (use->hit) {
        FC_TEXT_LIT(out, "; hit; ttl=");
        if (use->age > use->head.lifetime) {
            FC_TEXT_LIT(out, "-");
            fc_text_u64(out, use->age - use->head.lifetime);
        } else {
            fc_text_u64(out, use->head.lifetime - use->age);
        }
    }
    if (use->waited && use->hit)
        FC_TEXT_LIT(out, "; collapsed");
    if (use->detail) {
        FC_TEXT_LIT(out, "; detail=");
        fc_text_put(out, use->detail, strlen(use->detail));
    }
}

bool cached_add_headers(fc_exchange *ex, response *r)
{
    const cached_context *use = cached_of(ex);
    if (!use)
        return true;
    message *m = &r->message;
    if (use->hit)
        message_add_number(m, SLICE("Age"), use->age);
    fc_http1_field value = message_begin_known(m, FC_FIELD_OTHER, SLICE("Cache-Status"));
    fc_text_put(&m->text, proxy_of(ex->req)->settings.name, proxy_of(ex->req)->name_len);
    put_status(&m->text, use);
    message_end_header(m, value);
    return true;
}
