/* CORS response headers and preflight requests. Handling CORS in the gateway also covers its own error responses: a
 * script cannot read a 401 without these headers. */
#include "proxy/exchange.h"

static const fc_slice ORIGIN = {"Origin", 6};
static const fc_slice REQUEST_METHOD = {"Access-Control-Request-Method", 29};
static const fc_slice REQUEST_HEADERS = {"Access-Control-Request-Headers", 30};

/* Return whether `s` is one or more DNS labels. This keeps a wildcard from matching across a scheme or port. */
static bool is_labels(fc_slice s)
{
    for (size_t i = 0; i < s.n; i++) {
        char c = s.p[i];
        if (!((c >= 'a' && c <= 'z') || (c >= '0' && c <= '9') || c == '-' || c == '.'))
            return false;
    }
    return s.n > 0 && s.p[0] != '.' && s.p[s.n - 1] != '.';
}

bool fc_cors_allows(const fc_cors *cors, fc_slice origin)
{
    if (!origin.n)
        return false;
    for (uint32_t i = 0; i < cors->origins_len; i++) {
        const fc_origin *o = &cors->origins[i];
        if (!o->pattern) {
            if (fc_slice_equal(o->text, origin))
                return true;
            continue;
        }
        size_t fixed = o->text.n + o->after.n;
        if (origin.n > fixed && memcmp(origin.p, o->text.p, o->text.n) == 0 &&
            memcmp(origin.p + origin.n - o->after.n, o->after.p, o->after.n) == 0 &&
            is_labels((fc_slice){origin.p + o->text.n, origin.n - fixed}))
            return true;
    }
    return cors->any;
}

static fc_slice origin_of(const fc_exchange *ex) { return exchange_unique_header(ex->req, ORIGIN); }

/* Return the maximum size of the CORS headers, including the values echoed from the request. */
size_t exchange_cors_size(const fc_exchange *ex)
{
    const fc_cors *cors = ex->route->cors;
    return 400 + origin_of(ex).n + cors->methods.n + cors->headers.n + cors->expose.n +
           exchange_header(ex->req, REQUEST_HEADERS).n;
}

void exchange_put_cors_headers(const fc_exchange *ex, fc_text *out)
{
    const fc_cors *cors = ex->route->cors;
    fc_slice origin = origin_of(ex);
    bool star = cors->any && !cors->credentials;
    if (!star)
        /* Send Vary even if the request has no Origin, so that caches do not reuse the response for cross-origin
         * requests. */
        FC_TEXT_LIT(out, "Vary: Origin\r\n");
    if (!fc_cors_allows(cors, origin))
        return;
    put_header(out, "Access-Control-Allow-Origin: ", star ? (fc_slice){"*", 1} : origin);
    if (cors->credentials)
        FC_TEXT_LIT(out, "Access-Control-Allow-Credentials: true\r\n");
    if (cors->expose.n)
        put_header(out, "Access-Control-Expose-Headers: ", cors->expose);
}

bool exchange_wants_preflight(const fc_http_req *req, fc_slice *method)
{
    if (req->head.method_id != FC_METHOD_OPTIONS)
        return false;
    *method = exchange_unique_header(req, REQUEST_METHOD);
    return method->n && exchange_unique_header(req, ORIGIN).n;
}

void exchange_preflight(fc_exchange *ex, fc_slice method)
{
    const fc_cors *cors = ex->route->cors;
    fc_slice headers = exchange_header(ex->req, REQUEST_HEADERS);
    fc_buf *buf = proxy_alloc_response(ex, 256 + exchange_route_headers_size(ex));
    if (!buf)
        return;
    fc_text out = fc_text_at(buf->data, buf->cap);
    FC_TEXT_LIT(&out, "HTTP/1.1 204 No Content\r\n");
    if (fc_cors_allows(cors, origin_of(ex))) {
        put_header(&out, "Access-Control-Allow-Methods: ", cors->methods.n ? cors->methods : method);
        if (cors->headers.n || headers.n)
            put_header(&out, "Access-Control-Allow-Headers: ", cors->headers.n ? cors->headers : headers);
        put_number_header(&out, "Access-Control-Max-Age: ", cors->max_age_s);
    }
    proxy_send_response(ex, buf, &out, 204, (fc_slice){NULL, 0});
}
