/* Converts the upstream's URLs to those that the client must use. */
#include "url.h"

void exchange_merge_leading_slashes(fc_text *out, char *start)
{
    char *last = start;
    while (last + 1 < out->p && last[0] == '/' && last[1] == '/')
        last++;
    memmove(start, last, (size_t)(out->p - last));
    out->p -= last - start;
}

/* Remove `prefix` from `url` if it ends at a segment boundary, and return whether it did. */
static bool take_prefix(fc_slice *url, fc_slice prefix)
{
    if (fc_slice_common_prefix(*url, prefix) < prefix.n || (url->n > prefix.n && !strchr("/?#", url->p[prefix.n])))
        return false;
    *url = skip(*url, prefix.n);
    return true;
}

static fc_slice without_suffix(fc_slice s, const char *suffix)
{
    size_t n = strlen(suffix);
    return s.n > n && memcmp(s.p + s.n - n, suffix, n) == 0 ? (fc_slice){s.p, s.n - n} : s;
}

static bool is_same_authority(fc_slice a, fc_slice b, bool https)
{
    const char *default_port = https ? ":443" : ":80";
    return fc_slice_equal_nocase(without_suffix(a, default_port), without_suffix(b, default_port));
}

/* Return whether `url` has the address of any of the upstream's targets, or the Host that the route sends. */
static bool names_upstream(const fc_exchange *ex, url_parts url)
{
    const fc_route *route = ex->route;
    bool https = url.scheme.n ? fc_slice_is_nocase(url.scheme, "https") : route->location.upstream_tls;
    if (!url.authority.n || (url.scheme.n && !https && !fc_slice_is_nocase(url.scheme, "http")))
        return false;
    /* A redirect from HTTP to HTTPS would become a loop. */
    if (https && !route->location.upstream_tls && !exchange_is_https(ex->req))
        return false;
    if (route->host_mode == FC_HOST_LITERAL && is_same_authority(url.authority, route->host, https))
        return !is_same_authority(url.authority, public_url(ex->req).authority, https); /* It may be public already. */
    for (uint32_t i = 0; i < route->upstream->endpoints_len; i++) {
        const fc_endpoint_spec *target = &route->upstream->endpoints[i]->spec;
        if (target->addr.ss_family == AF_UNIX && route->host_mode != FC_HOST_UPSTREAM)
            continue;
        if (is_same_authority(url.authority, (fc_slice){target->host, strlen(target->host)}, https) ||
            is_same_authority(url.authority, (fc_slice){target->label, strlen(target->label)}, https))
            return true;
    }
    return false;
}

/* Return the rule that applies to `url` and remove the text that it replaces, or return NULL. */
static const fc_location_rule *take_rule(const fc_exchange *ex, fc_slice *url)
{
    const fc_location_policy *policy = &ex->route->location;
    url_parts parts = split_reference(*url);
    bool is_path = fc_slice_starts_with_nocase(*url, "/") && !parts.authority.n;
    for (const fc_location_rule *rule = policy->rules; rule < policy->rules + policy->rules_len; rule++)
        if ((rule->upstream.n || is_path) && take_prefix(url, rule->upstream))
            return rule;
    *url = skip(*url, (size_t)(parts.path.p - url->p));
    return names_upstream(ex, parts) && take_prefix(url, policy->prefixes.upstream) ? &policy->prefixes : NULL;
}

static bool is_alnum_or(fc_slice text, const char *punctuation)
{
    for (size_t i = 0; i < text.n; i++)
        if (!fc_ascii_is_alnum(text.p[i]) && !strchr(punctuation, text.p[i]))
            return false;
    return true;
}

static bool is_valid_authority(fc_slice authority)
{
    return authority.n && authority.n <= FC_ORIGIN_MAX - strlen("https://") && is_alnum_or(authority, "-._:[]");
}

fc_slice exchange_forwarded_prefix(const fc_http_req *req)
{
    fc_slice prefix = without_suffix(public_url(req).prefix, "/");
    bool is_path = prefix.n > 1 && prefix.p[0] == '/' && prefix.p[1] != '/' && is_alnum_or(prefix, "/-._~%:@+=");
    return is_path && prefix.n <= FC_FORWARDED_PREFIX_MAX ? prefix : (fc_slice){"", 0};
}

/* Write the scheme and host that the client used, or nothing for an HTTP/1.0 request without Host. */
static void put_origin(fc_text *out, const fc_http_req *req)
{
    fc_slice authority = public_url(req).authority;
    if (!is_valid_authority(authority) && !is_valid_authority(authority = received_url(req).authority))
        return;
    fc_text_put(out, "https", exchange_is_https(req) ? 5 : 4);
    FC_TEXT_LIT(out, "://");
    fc_text_slice(out, authority);
}

bool exchange_put_public_url(fc_text *out, const fc_exchange *ex, fc_slice prefix, fc_slice url)
{
    const fc_location_rule *rule = take_rule(ex, &url);
    if (!rule)
        return false;
    char *start = out->p;
    if (!rule->client.n || rule->client.p[0] == '/') {
        put_origin(out, ex->req);
        fc_text_slice(out, prefix);
        take_prefix(&url, prefix); /* An upstream that honours X-Forwarded-Prefix has added it already. */
    }
    fc_text_slice(out, rule->client);
    if (!rule->client.n && !fc_slice_starts_with_nocase(url, "/"))
        FC_TEXT_LIT(out, "/");
    fc_text_slice(out, url);
    exchange_merge_leading_slashes(out, start);
    return true;
}
