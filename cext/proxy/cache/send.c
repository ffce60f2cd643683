/* Sends a stored response to the client, and writes the headers that the cache adds. */
#include "internal.h"
#include "proxy/cache/response_cache.h"
#include "proxy/exchange.h"
#include "proxy/transform/content_coding.h"

#define PIECES_PER_ITERATION 16
#define HEAD_EXTRA 512 /* Maximum bytes that exchange_build_reply adds, excluding route and cache headers. */

static bool send_piece(fc_exchange *ex, fc_buf *buf, fc_slice bytes)
{
    if (ex->encoder)
        return exchange_encode(ex, bytes.p, bytes.n, FC_ENCODE_MORE) == 0;
    return fc_http_send(ex->req, buf, bytes.p, bytes.n) == 0;
}

/* Sends pieces of the body while the client accepts them, yielding to other connections in between. */
void exchange_cache_drain(fc_exchange *ex)
{
    cached_context *use = ex->cache;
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
        if (!send_piece(ex, buf, bytes)) {
            exchange_abort(ex);
            return;
        }
        use->body_at += bytes.n;
        use->body_left -= bytes.n;
    }
    if (ex->encoder && exchange_end_encoded(ex) < 0)
        exchange_abort(ex);
    else
        exchange_end(ex);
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

/* Selects the whole stored response, a range of it or a 304 for this request, and adjusts `head` to match. */
static void apply_conditions(fc_exchange *ex, fc_http1_head *head, const char *base)
{
    cached_context *use = ex->cache;
    const fc_http1_head *q = use->forwarded;
    fc_slice etag = {base + use->head.etag_at, use->head.etag_len};
    fc_slice modified = {base + use->head.modified_at, use->head.modified_len};
    uint64_t n = use->item.value_len;
    use->body_at = 0;
    use->body_left = n;
    if (head->status != 200)
        return;
    /* Without Last-Modified, If-Modified-Since is compared with Date (RFC 9111 4.3.2). */
    if (fc_not_modified(q, use->forwarded_base, etag, modified.n ? use->head.last_modified : use->head.date)) {
        keep_headers(head, base, stays_in_304);
        head->has_length = false;
        head->status = 304;
        head->reason = (fc_span){0, 0};
        use->body_left = 0;
        return;
    }
    fc_range_result range = fc_range_of(q, use->forwarded_base, etag, modified, n, &use->range_from, &use->range_len);
    switch (range) {
    case FC_RANGE_NONE:
        return;
    case FC_RANGE_PART:
        head->status = 206;
        use->partial = true;
        use->body_at = use->range_from;
        use->body_left = head->content_length = use->range_len;
        break;
    case FC_RANGE_UNSATISFIABLE:
        keep_headers(head, base, stays_in_416);
        head->status = 416;
        use->unsatisfiable = true;
        use->body_left = head->content_length = 0;
        break;
    }
    head->reason = (fc_span){0, 0};
}

bool exchange_cache_serve(fc_exchange *ex)
{
    cached_context *use = ex->cache;
    fc_http_req *req = ex->req;
    fc_proxy *proxy = proxy_of(req);
    fc_http1_field fields[CACHED_FIELDS_MAX];
    fc_http1_head head = {.fields = fields, .fields_max = CACHED_FIELDS_MAX};
    const char *base = use->text->data + sizeof(cached_head);
    if (fc_http1_parse_response(base, use->head.text_len, 0, &proxy->settings.http.parse, FC_METHOD_GET, &head) <= 0)
        return false;
    /* The key does not cover Accept-Encoding if the upstream has omitted Vary, or if the route sets that header. */
    if (!exchange_accepts_content_encoding(ex, base, &head))
        return false;
    head.framing = FC_BODY_LENGTH;
    head.has_length = head.status != 204;
    head.content_length = use->item.value_len;
    /* A 206 or 304 has the Vary header of the whole response (RFC 9110 15.3.7 and 15.4.5). */
    bool varies = ex->route->coding && exchange_may_compress(ex, base, &head);
    apply_conditions(ex, &head, base);
    if (req->head.method_id == FC_METHOD_HEAD)
        use->body_left = 0;
    size_t capacity = use->head.text_len + HEAD_EXTRA + exchange_cache_headers_size(ex) +
                      exchange_route_headers_size(ex) + (ex->limit_state ? exchange_limit_headers_size(ex) : 0);
    if (varies)
        exchange_select_encoding(ex, base, &head);
    ex->coding_varies = varies;
    size_t inline_len = !ex->encoder && use->body_left + capacity <= fc_conn_read_size(&req->conn->conn, FC_BUF_LARGE)
                            ? (size_t)use->body_left
                            : 0;
    fc_buf *buf = exchange_alloc(ex, capacity + inline_len < FC_BUF_LARGE ? capacity + inline_len : FC_BUF_LARGE);
    if (!buf) {
        proxy_send_error(ex, PROBLEM_OVERLOADED, "the gateway is out of buffers for network I/O", NULL);
        return true;
    }
    use->hit = true;
    ex->status = head.status;
    ex->reply_chunked = ex->encoder;
    ex->keep_client = fc_http_can_keep_alive(req) && req->body_done;
    fc_text out = fc_text_at(buf->data, buf->cap);
    exchange_build_reply(ex, base, &head, &out);
    /* The body is copied before the head is sent, because the entry may be replaced or evicted at any moment. */
    bool ready = !out.overflow && (size_t)(out.end - out.p) >= inline_len;
    if (ready && inline_len)
        ready = fc_cache_read(proxy->cache, &use->item, (uint32_t)use->body_at, out.p, (uint32_t)inline_len);
    else if (ready && use->body_left)
        ready = (use->body = cached_body_open(ex, &use->item, use->body_at, use->body_left)) != NULL;
    if (use->withdrawn)
        cached_delete_entry(ex, use->key);
    if (!ready) {
        use->hit = use->partial = use->unsatisfiable = false;
        if (ex->encoder)
            exchange_encode_free(ex);
        fc_buf_unref(buf);
        return false;
    }
    out.p += inline_len;
    int rc = fc_http_send(req, buf, buf->data, fc_text_len(&out));
    fc_buf_unref(buf);
    ex->response_started = true;
    if (rc < 0) {
        exchange_abort(ex);
        return true;
    }
    count_cache_lookup(ex, true);
    use->body_left -= inline_len;
    ex->state = EX_CACHED;
    if (ex->admitted_ns)
        exchange_admit_end(ex);
    exchange_cache_drain(ex);
    return true;
}

#define CACHE_FIELDS_BYTES 320 /* Upper bound for Age, Content-Range and Cache-Status, without the proxy's name. */

size_t exchange_cache_headers_size(const fc_exchange *ex) { return CACHE_FIELDS_BYTES + proxy_of(ex->req)->name_len; }

void exchange_put_cache_headers(const fc_exchange *ex, fc_text *out)
{
    const cached_context *use = ex->cache;
    const fc_proxy *proxy = proxy_of(ex->req);
    if (use->hit)
        put_number_header(out, "Age: ", use->age);
    if (use->partial) {
        FC_TEXT_LIT(out, "Content-Range: ");
        put_content_range(out, use->range_from, use->range_len, use->item.value_len);
        FC_TEXT_LIT(out, "\r\n");
    } else if (use->unsatisfiable) {
        put_number_header(out, "Content-Range: bytes */", use->item.value_len);
    }
    FC_TEXT_LIT(out, "Cache-Status: "); /* The format is defined in RFC 9211. */
    fc_text_put(out, proxy->settings.name, proxy->name_len);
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
    FC_TEXT_LIT(out, "\r\n");
}
