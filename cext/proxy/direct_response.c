/* Direct responses for routes without an upstream: redirects and configured static bodies. */
#include "exchange.h"

fc_slice proxy_reason_phrase(unsigned status)
{
    static const struct {
        uint16_t status;
        const char *text;
    } reasons[] = {
        {200, "OK"},
        {201, "Created"},
        {202, "Accepted"},
        {204, "No Content"},
        {301, "Moved Permanently"},
        {302, "Found"},
        {303, "See Other"},
        {307, "Temporary Redirect"},
        {308, "Permanent Redirect"},
        {400, "Bad Request"},
        {401, "Unauthorized"},
        {403, "Forbidden"},
        {404, "Not Found"},
        {405, "Method Not Allowed"},
        {410, "Gone"},
        {429, "Too Many Requests"},
        {451, "Unavailable For Legal Reasons"},
        {500, "Internal Server Error"},
        {501, "Not Implemented"},
        {503, "Service Unavailable"},
    };
    for (size_t i = 0; i < FC_ARRAY_LEN(reasons); i++)
        if (reasons[i].status == status)
            return (fc_slice){reasons[i].text, strlen(reasons[i].text)};
    return (fc_slice){"", 0}; /* RFC 9112 4: a reason phrase may be empty */
}

void exchange_send_direct_response(fc_exchange *ex, const fc_router_match *match)
{
    const fc_direct_response *fixed = ex->route->fixed;
    bool has_body = fixed->status != 204 && fixed->status != 304;
    bool send_body = has_body && ex->req->head.method_id != FC_METHOD_HEAD;
    size_t inline_body = send_body && fixed->body.n <= 4096 ? fixed->body.n : 0;
    fc_buf *buf = proxy_alloc_response(ex, 256 + fixed->type.n + exchange_value_size(ex, &fixed->location) +
                                               inline_body + exchange_route_headers_size(ex) +
                                               (ex->limit_state ? exchange_limit_headers_size(ex) : 0));
    if (!buf)
        return;
    fc_text out = fc_text_at(buf->data, buf->cap);
    put_status_line(&out, fixed->status, proxy_reason_phrase(fixed->status));
    if (fixed->location.parts_len) {
        FC_TEXT_LIT(&out, "Location: ");
        char *location = out.p;
        exchange_put_value(&out, ex, &fixed->location, match, false);
        const fc_value_part *first = &fixed->location.parts[0];
        /* Browsers read a leading "//" as another host, so keep it only if it comes from the configuration rather than
         * the request. */
        if (first->kind != FC_VALUE_LITERAL || first->text.n < 2)
            exchange_merge_leading_slashes(&out, location);
        FC_TEXT_LIT(&out, "\r\n");
    }
    if (fixed->type.n && has_body)
        put_header(&out, "Content-Type: ", fixed->type);
    if (has_body)
        put_number_header(&out, "Content-Length: ", fixed->body.n);
    if (ex->limit_state)
        exchange_put_limit_headers(ex, &out);
    proxy_send_response(ex, buf, &out, fixed->status, send_body ? fixed->body : (fc_slice){NULL, 0});
}
