/* Lookup of request headers, cookies and query parameters by name, for hashing, limits and transforms. */
#include "exchange.h"
#include "fc/proxy/cookie.h"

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
