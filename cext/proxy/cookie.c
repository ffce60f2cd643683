#include "fc/proxy/cookie.h"
#include "fc/proxy/query.h"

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

bool fc_cookie_next(fc_slice *header, fc_cookie *cookie)
{
    if (!header->n)
        return false;
    const char *p = header->p, *semicolon = memchr(p, ';', header->n);
    size_t n = semicolon ? (size_t)(semicolon - p) : header->n;
    const char *equals = memchr(p, '=', n), *value = equals ? equals + 1 : p + n;
    *cookie = (fc_cookie){{p, n}, trimmed(p, equals ? equals : p), {value, (size_t)(p + n - value)}};
    n += semicolon != NULL;
    *header = (fc_slice){p + n, header->n - n};
    return true;
}

fc_slice fc_cookie_unquote(fc_slice value)
{
    value = trimmed(value.p, value.p + value.n);
    if (value.n < 2 || value.p[0] != '"' || value.p[value.n - 1] != '"')
        return value;
    /* Treat a quoted value with backslashes as absent. It is ambiguous, because Python decodes the escapes and other
     * upstreams do not. */
    return memchr(value.p, '\\', value.n) ? (fc_slice){NULL, 0} : (fc_slice){value.p + 1, value.n - 2};
}

bool fc_cookie_name_matches(fc_slice name, fc_slice pattern)
{
    bool is_prefix = pattern.n && pattern.p[pattern.n - 1] == '*';
    return is_prefix ? fc_slice_common_prefix(name, pattern) >= pattern.n - 1 : fc_slice_equal(name, pattern);
}

bool fc_cookie_may_be(const fc_cookie *cookie, fc_slice pattern)
{
    fc_slice pair = fc_slice_trim(cookie->pair);
    for (size_t at = 0; at < pair.n; at++)
        if ((!at || is_padding(pair.p[at - 1]) || pair.p[at - 1] == ',') &&
            fc_query_may_assign(pair, at, pattern, false))
            return true;
    return fc_cookie_name_matches(cookie->name, pattern);
}
