/* Reads values from the client's request: headers, cookies, query parameters and the route. */
#include "fc/proxy/cookie.h"
#include "request.h"

fc_slice exchange_header(const fc_http_req *req, fc_slice name)
{
    for (uint32_t i = 0; i < req->head.fields_len; i++) {
        const fc_http1_field *f = &req->head.fields[i];
        if (fc_slice_equal_nocase(fc_http_slice(req, f->name), name))
            return fc_http_slice(req, f->value);
    }
    return (fc_slice){NULL, 0};
}

fc_slice exchange_unique_header(const fc_http_req *req, fc_slice name)
{
    uint32_t count = 0;
    for (uint32_t i = 0; i < req->head.fields_len; i++)
        count += fc_header_name_same(fc_http_slice(req, req->head.fields[i].name), name);
    return count == 1 ? exchange_header(req, name) : (fc_slice){NULL, 0};
}

/* Return the number of cookies with this name, and store the first one's value. */
static uint32_t find_cookies(const fc_http_req *req, fc_slice name, fc_slice *first)
{
    uint32_t count = 0;
    for (uint32_t i = 0; i < req->head.fields_len; i++) {
        if (req->head.fields[i].id != FC_FIELD_COOKIE)
            continue;
        fc_slice text = fc_http_slice(req, req->head.fields[i].value);
        for (fc_cookie cookie; fc_cookie_next(&text, &cookie);)
            if (fc_slice_equal(cookie.name, name) && count++ == 0)
                *first = cookie.value;
    }
    return count;
}

/* Return the number of query parameters with this name, and store the first one's value, still encoded. */
static uint32_t find_parameters(const fc_http_req *req, fc_slice name, fc_slice *first)
{
    uint32_t count = 0;
    fc_slice query = fc_http_slice(req, req->head.query), found, value;
    while (fc_query_next(&query, &found, &value))
        if (fc_query_equals(found, name) && count++ == 0)
            *first = value;
    return count;
}

fc_slice exchange_cookie(const fc_http_req *req, fc_slice name)
{
    fc_slice value = {NULL, 0};
    find_cookies(req, name, &value);
    return value;
}

fc_slice exchange_query(const fc_http_req *req, fc_slice name)
{
    fc_slice value = {NULL, 0};
    find_parameters(req, name, &value);
    return value;
}

fc_slice exchange_unique_cookie(const fc_http_req *req, fc_slice name)
{
    fc_slice value;
    return find_cookies(req, name, &value) == 1 ? fc_cookie_unquote(value) : (fc_slice){NULL, 0};
}

fc_slice exchange_unique_query(const fc_http_req *req, fc_slice name)
{
    fc_slice value;
    return find_parameters(req, name, &value) == 1 ? value : (fc_slice){NULL, 0};
}

fc_slice exchange_host(const fc_http_req *req, char lower[FC_HOST_MAX])
{
    fc_slice host = fc_http_slice(req, req->head.authority);
    if (host.n && host.p[host.n - 1] != ']') {
        const char *colon = memrchr(host.p, ':', host.n);
        if (colon)
            host.n = (size_t)(colon - host.p);
    }
    if (host.n > 255)
        host.n = 255;
    for (size_t i = 0; i < host.n; i++)
        lower[i] = fc_ascii_lower(host.p[i]);
    return (fc_slice){lower, host.n};
}

bool exchange_max_forwards(const fc_http_req *req, uint64_t *hops)
{
    for (uint32_t i = 0; i < req->head.fields_len; i++) {
        if (req->head.fields[i].id != FC_FIELD_MAX_FORWARDS)
            continue;
        fc_slice v = fc_slice_at(req->base, req->head.fields[i].value);
        *hops = 0;
        for (size_t k = 0; k < v.n; k++) {
            if (v.p[k] < '0' || v.p[k] > '9' || *hops > 1000000)
                return false;
            *hops = *hops * 10 + (uint64_t)(v.p[k] - '0');
        }
        return v.n > 0;
    }
    return false;
}

bool exchange_is_unsafe(const fc_http_req *req)
{
    switch (req->head.method_id) {
    case FC_METHOD_GET:
    case FC_METHOD_HEAD:
    case FC_METHOD_OPTIONS:
    case FC_METHOD_TRACE:
    case FC_METHOD_QUERY:
        return false;
    default:
        return true;
    }
}

fc_accept_coding exchange_accepted_codings(const fc_exchange *ex)
{
    const fc_http1_head *q = &ex->req->head;
    fc_accept_coding accepted = {0};
    for (uint32_t i = 0; i < q->fields_len; i++)
        if (fc_slice_is_nocase(fc_slice_at(ex->req->base, q->fields[i].name), "Accept-Encoding"))
            fc_accept_coding_read(&accepted, fc_slice_at(ex->req->base, q->fields[i].value));
    return accepted;
}

fc_router_request exchange_router_request(fc_exchange *ex)
{
    const fc_http_req *req = ex->req;
    const fc_http1_head *head = &req->head;
    return (fc_router_request){
        .method_id = (fc_http_method)head->method_id,
        .method = fc_http_slice(req, head->method),
        .host = fc_http_slice(req, head->authority),
        .path = fc_http_slice(req, head->path),
        .query = fc_http_slice(req, head->query),
        .scheme = exchange_scheme(req),
        .listener = req->conn->listener->name,
        .fields = head->fields,
        .fields_len = head->fields_len,
        .buf = req->base,
        .is_stripped = exchange_strips_header,
        .context = ex,
        .tested = &ex->tested_headers,
    };
}

const fc_route *exchange_find_route(const fc_exchange *ex, const fc_router_request *q)
{
    fc_router_match match;
    bool found = fc_router_find(ex->table->router, q, &match, proxy_of(ex->req)->scratch) == FC_ROUTER_FOUND;
    return found ? &ex->table->routes[match.index] : NULL;
}
