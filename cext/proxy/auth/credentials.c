/* Extracts credentials from a request head. Repeated or malformed credentials are rejected, because the proxy and the
 * upstream might otherwise identify different users. */
#include <string.h>

#include "fc/base/slice.h"
#include "fc/proxy/auth.h"
#include "fc/proxy/cookie.h"
#include "fc/proxy/header_name.h"
#include "fc/proxy/query.h"
#include "proxy/percent.h"

/* Return whether `s` is a token68 (RFC 9110 11.2), the syntax of bearer tokens. */
static bool is_token68(fc_slice s)
{
    while (s.n && s.p[s.n - 1] == '=')
        s.n--;
    /* Tokens are long and random, so a branch on the kind of each character would often be mispredicted. */
    static const uint8_t allowed[256] = {['0' ... '9'] = 1, ['A' ... 'Z'] = 1, ['a' ... 'z'] = 1, ['-'] = 1, ['.'] = 1,
                                         ['_'] = 1,         ['~'] = 1,         ['+'] = 1,         ['/'] = 1};
    uint8_t valid = s.n > 0;
    for (size_t i = 0; i < s.n; i++)
        valid &= allowed[(uint8_t)s.p[i]];
    return valid;
}

static bool is_visible(fc_slice s)
{
    for (size_t i = 0; i < s.n; i++)
        if (s.p[i] <= ' ' || s.p[i] >= 0x7F)
            return false;
    return s.n > 0;
}

/* Parse "<scheme> <token>". Other schemes yield FC_AUTH_ABSENT. */
static fc_auth_found parse_authorization(fc_slice value, const char *scheme, fc_slice *token)
{
    size_t from = strlen(scheme);
    if (!fc_slice_starts_with_nocase(value, scheme) ||
        (value.n > from && value.p[from] != ' ' && value.p[from] != '\t'))
        return FC_AUTH_ABSENT;
    while (from < value.n && value.p[from] == ' ')
        from++;
    *token = (fc_slice){value.p + from, value.n - from};
    return is_token68(*token) && token->n <= FC_AUTH_CREDENTIAL_MAX ? FC_AUTH_FOUND : FC_AUTH_AMBIGUOUS;
}

/* Return whether `s` is a token that is the same before and after URL decoding, as every generated API key is. */
static bool is_plain(fc_slice s) { return is_token68(s) && !memchr(s.p, '+', s.n) && !memchr(s.p, '/', s.n); }

/* Count the parameters that an upstream could take for `name`. Some also split at semicolons, or skip leading spaces
 * and brackets. */
static unsigned count_similar_parameters(fc_slice query, fc_slice name)
{
    unsigned count = 0;
    bool starts_name = true;
    for (size_t at = 0; at < query.n;) {
        count += starts_name && fc_query_may_assign(query, at, name, true);
        char raw = query.p[at], decoded = percent_decode_next(query, &at);
        starts_name = raw == '&' || raw == ';' || (starts_name && memchr(" +[]", decoded, 4));
    }
    return count;
}

static fc_auth_found find_in_query(fc_slice wanted, bool forwarded, fc_slice query, fc_slice *credential)
{
    unsigned seen = 0, similar = forwarded ? count_similar_parameters(query, wanted) : 0;
    fc_slice name, value;
    while (fc_query_next(&query, &name, &value))
        if (fc_query_equals(name, wanted)) {
            seen++;
            *credential = value;
        }
    return seen > 1 || similar > seen ? FC_AUTH_AMBIGUOUS : seen ? FC_AUTH_FOUND : FC_AUTH_ABSENT;
}

fc_auth_found fc_auth_find(const fc_auth_provider *provider, const fc_http1_head *head, const char *base,
                           fc_slice *credential)
{
    unsigned seen = 0;
    fc_auth_found found = FC_AUTH_ABSENT;
    if (provider->source == FC_AUTH_QUERY) {
        found = find_in_query(provider->name, provider->forward, fc_slice_at(base, head->query), credential);
        bool malformed = found == FC_AUTH_FOUND && (!is_plain(*credential) || credential->n > FC_AUTH_CREDENTIAL_MAX);
        return malformed ? FC_AUTH_AMBIGUOUS : found;
    }
    for (uint32_t i = 0; i < head->fields_len; i++) {
        const fc_http1_field *f = &head->fields[i];
        fc_slice value = fc_slice_at(base, f->value);
        if (provider->source != FC_AUTH_HEADER) {
            if (f->id != FC_FIELD_AUTHORIZATION)
                continue;
            fc_auth_found this =
                parse_authorization(value, provider->source == FC_AUTH_BASIC ? "basic" : "bearer", credential);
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

static fc_auth_found find_in_cookies(const fc_auth_provider *provider, const fc_http1_head *head, const char *base,
                                     fc_slice *value)
{
    fc_slice wanted = provider->cookie;
    *value = (fc_slice){NULL, 0};
    for (uint32_t i = 0; i < head->fields_len; i++) {
        fc_slice header = fc_slice_at(base, head->fields[i].value);
        for (fc_cookie cookie; head->fields[i].id == FC_FIELD_COOKIE && fc_cookie_next(&header, &cookie);) {
            if (!fc_query_equals(cookie.name, wanted)) {
                if (provider->forward && fc_cookie_may_be(&cookie, wanted))
                    return FC_AUTH_AMBIGUOUS;
                continue;
            }
            /* Some upstreams decode cookie names. Accepting an encoded name would defeat the prefix __Host-. */
            if (value->p || !fc_slice_equal(cookie.name, wanted) || !(*value = fc_cookie_unquote(cookie.value)).p)
                return FC_AUTH_AMBIGUOUS;
        }
    }
    return value->n ? FC_AUTH_FOUND : FC_AUTH_ABSENT; /* Applications often empty the cookie at logout. */
}

/* Decode `value` into `buffer` and make it the *token. Returns false if it is malformed or if *token differs. */
static bool merge_token(fc_slice value, char buffer[FC_AUTH_CREDENTIAL_MAX], fc_slice *token)
{
    fc_slice earlier = *token;
    size_t at = 0, n = 0;
    while (at < value.n && n < FC_AUTH_CREDENTIAL_MAX)
        buffer[n++] = percent_decode_next(value, &at);
    *token = (fc_slice){buffer, n};
    return at == value.n && is_token68(*token) && (!earlier.n || fc_slice_equal(earlier, *token));
}

bool fc_auth_may_hold_token(const fc_http1_head *head, const char *base)
{
    for (uint32_t i = 0; i < head->fields_len; i++) {
        fc_slice value = fc_slice_at(base, head->fields[i].value), basic;
        if (head->fields[i].id == FC_FIELD_AUTHORIZATION && value.n &&
            (parse_authorization(value, "basic", &basic) != FC_AUTH_FOUND || memchr(basic.p, '.', basic.n)))
            return true;
    }
    return false;
}

fc_auth_found fc_auth_find_token(const fc_auth_provider *provider, const fc_http1_head *head, const char *base,
                                 char buffer[2 * FC_AUTH_CREDENTIAL_MAX], fc_slice *token)
{
    fc_slice value = *token = (fc_slice){NULL, 0};
    fc_auth_found primary = fc_auth_find(provider, head, base, token);
    if (primary == FC_AUTH_AMBIGUOUS)
        return FC_AUTH_AMBIGUOUS;
    if (provider->query.n) {
        fc_auth_found found = find_in_query(provider->query, provider->forward, fc_slice_at(base, head->query), &value);
        if (found == FC_AUTH_AMBIGUOUS || (found == FC_AUTH_FOUND && !merge_token(value, buffer, token)))
            return FC_AUTH_AMBIGUOUS;
    }
    /* An outdated cookie beside an explicit token is harmless, unless the upstream receives it and may trust it. */
    if (provider->cookie.n && (!token->n || provider->forward)) {
        fc_auth_found found = find_in_cookies(provider, head, base, &value);
        if (found == FC_AUTH_AMBIGUOUS ||
            (found == FC_AUTH_FOUND && !merge_token(value, buffer + FC_AUTH_CREDENTIAL_MAX, token)))
            return FC_AUTH_AMBIGUOUS;
    }
    /* The upstream could take an unverified header, such as "Authorization: JWT x", for the verified token. */
    if (primary == FC_AUTH_ABSENT && token->n && provider->forward && fc_auth_may_hold_token(head, base))
        return FC_AUTH_AMBIGUOUS;
    return token->n ? FC_AUTH_FOUND : FC_AUTH_ABSENT;
}
