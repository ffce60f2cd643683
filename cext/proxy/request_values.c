/* Lookup of request headers, cookies and query parameters by name, for hashing, limits and transforms. */
#include "exchange.h"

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

/* Return whether to trim `c` from a cookie name or value. Non-ASCII bytes are trimmed too, because upstreams strip
 * Unicode white space. */
static bool is_padding(char c) { return (uint8_t)c <= ' ' || (uint8_t)c >= 0x80; }

static fc_slice trimmed(const char *p, const char *end)
{
    while (p < end && is_padding(*p))
        p++;
    while (p < end && is_padding(end[-1]))
        end--;
    return (fc_slice){p, (size_t)(end - p)};
}

/* Return the number of cookies with this name, and store the first one's value. */
static uint32_t find_cookies(const fc_http_req *req, fc_slice name, fc_slice *first)
{
    uint32_t count = 0;
    for (uint32_t i = 0; i < req->head.fields_len; i++) {
        if (req->head.fields[i].id != FC_FIELD_COOKIE)
            continue;
        fc_slice text = fc_http_slice(req, req->head.fields[i].value);
        for (const char *p = text.p, *end = p + text.n, *stop; p < end; p = stop + (stop < end)) {
            if (!(stop = memchr(p, ';', (size_t)(end - p))))
                stop = end;
            const char *equals = memchr(p, '=', (size_t)(stop - p));
            fc_slice found = trimmed(p, equals ? equals : p);
            if (equals && fc_slice_equal(found, name) && count++ == 0)
                *first = (fc_slice){equals + 1, (size_t)(stop - equals - 1)};
        }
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
    if (find_cookies(req, name, &value) != 1)
        return (fc_slice){NULL, 0};
    value = trimmed(value.p, value.p + value.n);
    if (value.n < 2 || value.p[0] != '"' || value.p[value.n - 1] != '"')
        return value;
    /* Treat a quoted value with backslashes as absent. It is ambiguous, because Python decodes the escapes and other
     * upstreams do not. */
    return memchr(value.p, '\\', value.n) ? (fc_slice){NULL, 0} : (fc_slice){value.p + 1, value.n - 2};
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
