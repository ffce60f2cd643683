/* Splitting of URLs and header lists, and the URL that a client requested. Private to cext/proxy. */
#pragma once

#include "request.h"

static inline fc_slice skip(fc_slice s, size_t n) { return (fc_slice){s.p + n, s.n - n}; }

/* Consume and return the text of `rest` up to, but not including, the first character that is in `stops`. */
static inline fc_slice take_until(fc_slice *rest, const char *stops)
{
    fc_slice taken = {rest->p, 0};
    while (taken.n < rest->n && !strchr(stops, rest->p[taken.n]))
        taken.n++;
    *rest = skip(*rest, taken.n);
    return taken;
}

/* Removes the first member from a list and returns it without surrounding whitespace. */
static inline fc_slice take_member(fc_slice *list, const char *separators)
{
    fc_slice member = take_until(list, separators);
    *list = skip(*list, list->n > 0);
    return fc_slice_trim(member);
}

typedef struct url_parts {
    fc_slice scheme, authority, path, query;
    fc_slice prefix; /* Path prefix that a front proxy stripped (X-Forwarded-Prefix). */
} url_parts;

/* Splits a URI reference (RFC 3986 appendix B). Absent parts are empty, and the fragment is dropped. */
static inline url_parts split_reference(fc_slice text)
{
    url_parts parts = {0};
    fc_slice rest = text, scheme = take_until(&rest, ":/?#");
    if (fc_slice_starts_with_nocase(rest, ":")) {
        parts.scheme = scheme;
        text = skip(rest, 1);
    }
    if (fc_slice_starts_with_nocase(text, "//")) {
        text = skip(text, 2);
        parts.authority = take_until(&text, "/?#");
    }
    parts.path = take_until(&text, "?#");
    if (fc_slice_starts_with_nocase(text, "?")) {
        text = skip(text, 1);
        parts.query = take_until(&text, "#");
    }
    return parts;
}

static inline url_parts received_url(const fc_http_req *req)
{
    return (url_parts){.authority = fc_http_slice(req, req->head.authority),
                       .path = fc_http_slice(req, req->head.path),
                       .query = fc_http_slice(req, req->head.query)};
}

static inline fc_slice unquoted(fc_slice s) { return s.n >= 2 && s.p[0] == '"' ? (fc_slice){s.p + 1, s.n - 2} : s; }

/* Returns the URL that the client requested, with the host and prefix that a trusted proxy reports. The first value of
 * a header is the one closest to the client, and X-Forwarded-* wins over Forwarded. */
static inline url_parts public_url(const fc_http_req *req)
{
    url_parts url = received_url(req);
    if (!exchange_peer_is_trusted(req))
        return url;
    fc_slice list = exchange_header(req, (fc_slice){"Forwarded", 9});
    for (fc_slice element = list.n ? take_member(&list, ",") : list; element.n;) {
        fc_slice pair = take_member(&element, ";");
        if (fc_slice_starts_with_nocase(pair, "host="))
            url.authority = unquoted(skip(pair, 5));
    }
    if ((list = exchange_header(req, (fc_slice){"X-Forwarded-Prefix", 18})).n)
        url.prefix = take_member(&list, ",");
    if ((list = exchange_header(req, (fc_slice){"X-Forwarded-Host", 16})).n)
        url.authority = take_member(&list, ",");
    return url;
}

/* --- public_url.c ------------------------------------------------------------------------------------------------- */

/* Merge the slashes at the start of the path written since `start`. URL parsers read "//a/b" as "/b" on the host "a".
 */
void exchange_merge_leading_slashes(fc_text *out, char *start);
/* Return a trusted proxy's X-Forwarded-Prefix without its final slash, or an empty slice unless it is a plain path. */
fc_slice exchange_forwarded_prefix(const fc_http_req *req);
/* Write the public form of a URL from the upstream, with `prefix` before the gateway's own paths. Returns false, having
 * written nothing, if no rule applies. */
bool exchange_put_public_url(fc_text *out, const fc_exchange *ex, fc_slice prefix, fc_slice url);
