/* Extracts credentials from a request head. Repeated or malformed credentials are rejected, because the proxy and the
 * upstream might otherwise identify different users. */
#include <string.h>

#include "fc/base/slice.h"
#include "fc/proxy/auth.h"
#include "fc/proxy/header_name.h"
#include "fc/proxy/query.h"

/* Return whether `s` is a token68 (RFC 9110 11.2), the syntax of bearer tokens. */
static bool is_token68(fc_slice s)
{
    while (s.n && s.p[s.n - 1] == '=')
        s.n--;
    if (!s.n)
        return false;
    for (size_t i = 0; i < s.n; i++) {
        char c = s.p[i], lower = (char)(c | 0x20);
        if (!((c >= '0' && c <= '9') || (lower >= 'a' && lower <= 'z') || (c && memchr("-._~+/", c, 6))))
            return false;
    }
    return true;
}

static bool is_visible(fc_slice s)
{
    for (size_t i = 0; i < s.n; i++)
        if (s.p[i] <= ' ' || s.p[i] >= 0x7F)
            return false;
    return s.n > 0;
}

/* Parse "Bearer <token>". Other schemes yield FC_AUTH_ABSENT. */
static fc_auth_found parse_bearer(fc_slice value, fc_slice *token)
{
    if (!fc_slice_starts_with_nocase(value, "bearer") || (value.n > 6 && value.p[6] != ' '))
        return FC_AUTH_ABSENT;
    size_t from = 6;
    while (from < value.n && value.p[from] == ' ')
        from++;
    *token = (fc_slice){value.p + from, value.n - from};
    return is_token68(*token) && token->n <= FC_AUTH_CREDENTIAL_MAX ? FC_AUTH_FOUND : FC_AUTH_AMBIGUOUS;
}

/* Return whether `s` is a token that is the same before and after URL decoding, as every generated API key is. */
static bool is_plain(fc_slice s) { return is_token68(s) && !memchr(s.p, '+', s.n) && !memchr(s.p, '/', s.n); }

static fc_auth_found find_in_query(fc_slice wanted, fc_slice query, fc_slice *credential)
{
    unsigned seen = 0;
    fc_slice name, value;
    while (fc_query_next(&query, &name, &value))
        if (fc_query_equals(name, wanted)) {
            seen++;
            *credential = value;
        }
    if (!seen)
        return FC_AUTH_ABSENT;
    return seen == 1 && is_plain(*credential) && credential->n <= FC_AUTH_CREDENTIAL_MAX ? FC_AUTH_FOUND
                                                                                         : FC_AUTH_AMBIGUOUS;
}

fc_auth_found fc_auth_find(const fc_auth_provider *provider, const fc_http1_head *head, const char *base,
                           fc_slice *credential)
{
    unsigned seen = 0;
    fc_auth_found found = FC_AUTH_ABSENT;
    if (provider->source == FC_AUTH_QUERY)
        return head->has_query ? find_in_query(provider->name, fc_slice_at(base, head->query), credential)
                               : FC_AUTH_ABSENT;
    for (uint32_t i = 0; i < head->fields_len; i++) {
        const fc_http1_field *f = &head->fields[i];
        fc_slice value = fc_slice_at(base, f->value);
        if (provider->source == FC_AUTH_BEARER) {
            if (f->id != FC_FIELD_AUTHORIZATION)
                continue;
            fc_auth_found this = parse_bearer(value, credential);
            found = this == FC_AUTH_ABSENT ? found : this;
        } else {
            if (!fc_header_name_same(fc_slice_at(base, f->name), provider->name))
                continue;
            *credential = value;
            found = is_visible(value) && value.n <= FC_AUTH_CREDENTIAL_MAX ? FC_AUTH_FOUND : FC_AUTH_AMBIGUOUS;
        }
        seen++;
    }
    /* Authorization must not be repeated, even with different schemes (RFC 9110 5.3). */
    return found != FC_AUTH_ABSENT && seen > 1 ? FC_AUTH_AMBIGUOUS : found;
}
