#include "fc/proxy/query.h"

#include <string.h>

#include "fc/base/slice.h"
#include "percent.h"

size_t fc_query_parameter(fc_slice query, fc_slice *name, fc_slice *value)
{
    const char *end = memchr(query.p, '&', query.n);
    size_t n = end ? (size_t)(end - query.p) : query.n;
    const char *equals = memchr(query.p, '=', n);
    size_t name_len = equals ? (size_t)(equals - query.p) : n;
    *name = (fc_slice){query.p, name_len};
    *value = equals ? (fc_slice){equals + 1, n - name_len - 1} : (fc_slice){query.p + n, 0};
    return n;
}

bool fc_query_next(fc_slice *query, fc_slice *name, fc_slice *value)
{
    if (!query->n)
        return false;
    size_t n = fc_query_parameter(*query, name, value);
    n += n < query->n;
    query->p += n;
    query->n -= n;
    return true;
}

static char next_decoded(fc_slice text, size_t *at)
{
    bool is_plus = text.p[*at] == '+';
    char c = percent_decode_next(text, at);
    return is_plus ? ' ' : c;
}

bool fc_query_equals(fc_slice encoded, fc_slice plain)
{
    size_t n = 0;
    for (size_t at = 0; at < encoded.n; n++)
        if (n == plain.n || next_decoded(encoded, &at) != plain.p[n])
            return false;
    return n == plain.n;
}

size_t fc_query_decode(fc_slice encoded, char *out, size_t cap)
{
    size_t n = 0;
    for (size_t at = 0; at < encoded.n && n < cap; n++)
        out[n] = next_decoded(encoded, &at);
    return n;
}

/* Some upstreams ignore the letter case of parameter and cookie names, and PHP replaces these characters with '_'. */
static char fold_name_byte(char c) { return memchr(" +.[", c, 4) ? '_' : fc_ascii_lower(c); }

bool fc_query_may_assign(fc_slice text, size_t at, fc_slice name, bool in_query)
{
    bool is_prefix = name.n && name.p[name.n - 1] == '*';
    for (size_t i = 0; i < name.n - is_prefix; i++)
        if (at == text.n || fold_name_byte(percent_decode_next(text, &at)) != fold_name_byte(name.p[i]))
            return false;
    while (!is_prefix && at < text.n) {
        char c = percent_decode_next(text, &at);
        if (in_query && c == ']')
            return true;
        if (!memchr(" \t]", c, 3))
            return c == '=' || c == '[' || c == 0;
    }
    return is_prefix;
}
