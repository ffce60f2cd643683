/* Computes cache keys, and the tags by which a purge finds cached responses.
 *
 * Requests with the same key share a response, so keys must differ whenever the upstream might respond differently. A
 * purge must remove every cached copy of a URL, so all spellings of that URL get the same tag, on all routes. Storing,
 * purging and invalidation after unsafe methods all compute URL tags with canonical_url.
 *
 * The key has the URL that the upstream receives, but a purge names one that clients use, and a route may turn many of
 * those into one. A purge can repeat a route's query transforms, so the tags follow them. It cannot repeat a hook or a
 * path template, so a request checks the purges of its own URL before it uses the entry of another. */

#include "fc/base/slice.h"
#include "fc/proto/utf8.h"
#include "fc/proxy/path.h"
#include "internal.h"
#include "proxy/exchange/credentials.h"
#include "proxy/exchange/url.h"

/* --- keys --------------------------------------------------------------------------------------------------------- */

static bool identify_url(fc_exchange *ex);

/* Return whether a hook or a path template chooses the upstream's URL. Changing a prefix keeps URLs distinct. */
static bool chooses_url(const fc_route *route)
{
    bool has_template = route->parts && route->parts[route->parts_len - 1].kind != FC_PART_TAIL;
    return has_template || route_has_request_hook(route);
}

/* Return whether different URLs can reach the upstream as the same one. */
static bool merges_urls(const fc_route *route) { return route->query_edits || chooses_url(route); }

bool cached_route_transforms(const fc_route *route)
{
    return route->request_edits || route->hooks || merges_urls(route);
}

static void put_key_header(fc_text *out, fc_slice name, fc_slice value)
{
    FC_TEXT_LIT(out, "\n");
    fc_text_lower(out, name);
    FC_TEXT_LIT(out, ":");
    fc_text_slice(out, value);
}

/* Append the Host, Forwarded and X-Forwarded-* headers to the cache key, because upstreams build links and redirects
 * from them without listing them in Vary. Client addresses are left out, so that clients can share a response. */
static void put_origin_headers(fc_text *out, const char *base, const fc_http1_head *head)
{
    for (uint32_t i = 0; i < head->fields_len; i++) {
        const fc_http1_field *f = &head->fields[i];
        fc_slice name = fc_slice_at(base, f->name), value = fc_slice_at(base, f->value);
        if (f->id == FC_FIELD_FORWARDED) {
            while (value.n) {
                fc_slice pair = take_member(&value, ",;");
                if (!fc_slice_starts_with_nocase(pair, "for=") && !fc_slice_starts_with_nocase(pair, "by=")) {
                    FC_TEXT_LIT(out, "\n;");
                    fc_text_slice(out, pair);
                }
            }
        } else if (f->id == FC_FIELD_HOST ||
                   (f->id != FC_FIELD_X_FORWARDED_FOR && fc_slice_starts_with_nocase(name, "X-Forwarded-"))) {
            put_key_header(out, name, value);
        }
    }
}

/* Return whether the gateway writes this header to describe the connection or the individual request. */
static bool describes_hop(const fc_http1_field *field, fc_slice name)
{
    return field->id == FC_FIELD_X_FORWARDED_FOR || field->id == FC_FIELD_FORWARDED ||
           field->id == FC_FIELD_X_REAL_IP || fc_slice_is_nocase(name, "Via") ||
           fc_slice_is_nocase(name, "X-Request-Id") || fc_slice_is_nocase(name, "traceparent") ||
           fc_slice_is_nocase(name, "tracestate");
}

/* Return whether a forwarded header may tell the upstream who the user is: it looks like a credential, or comes from
 * a transform or hook. */
static bool may_identify_user(const fc_exchange *ex, const fc_http1_field *field, fc_slice name, fc_slice value)
{
    if (field->id == FC_FIELD_COOKIE)
        return !ex->route->cache->ignore_cookies;
    if (field->id == FC_FIELD_AUTHORIZATION || fc_header_name_suggests_credential(name))
        return true;
    if (describes_hop(field, name))
        return false;
    /* The gateway does not know which headers a hook sets, because the client may have sent the same value. */
    if (route_has_request_hook(ex->route))
        return !exchange_is_condition(name) && !fc_slice_is_nocase(name, "Cache-Control") &&
               !fc_slice_is_nocase(name, "Pragma");
    return ex->route->request_edits && (route_request_header_action(ex->route, name) != FC_ACTION_KEEP ||
                                        !fc_slice_equal(exchange_header(ex->req, name), value));
}

/* Append the authenticated user to the cache key. Other credentials count too, because one identity, such as the API
 * key of a front end, may act for many people. Returns false if authentication did not name a user. */
static bool put_user(fc_text *out, const fc_exchange *ex)
{
    const cached_context *use = cached_of(ex);
    const fc_auth_result *result = exchange_auth_result(ex);
    if (!ex->identity.subject.n || !(result->user_id[0] | result->user_id[1]))
        return false;
    fc_text_put(out, "", 1); /* No request can contain a NUL byte, and so imitate what follows. */
    fc_text_put(out, (const char *)result->user_id, sizeof result->user_id);
    for (uint32_t i = 0; i < use->forwarded->fields_len; i++) {
        const fc_http1_field *f = &use->forwarded->fields[i];
        fc_slice name = fc_slice_at(use->forwarded_base, f->name), value = fc_slice_at(use->forwarded_base, f->value);
        if (may_identify_user(ex, f, name, value))
            put_key_header(out, name, value);
    }
    return true;
}

/* Append the parts of the client's URL that the route's transforms copy into headers. */
static void put_url_placeholders(fc_text *out, const fc_exchange *ex)
{
    const fc_edits *edits = ex->route->request_edits;
    for (uint32_t i = 0; edits && i < edits->len; i++) {
        const fc_edit *edit = &edits->edits[i];
        for (uint32_t k = 0; k < edit->value.parts_len; k++) {
            if (!exchange_value_is_from_url(edit->value.parts[k].kind))
                continue;
            put_key_header(out, edit->name, SLICE(""));
            exchange_put_value(out, ex, &(fc_value){&edit->value.parts[k], 1}, false);
        }
    }
}

static bool asks_auth_service(const fc_route *route)
{
    for (uint32_t i = 0; route->auth && i < route->auth->providers_len; i++)
        if (route->auth->providers[i]->source == FC_AUTH_REQUEST)
            return true;
    return false;
}

static bool drops_parameter(const fc_edits *edits, fc_slice name)
{
    uint64_t seen = 0;
    fc_slice renamed;
    return edits && route_edit(edits, name, &seen, &renamed) == FC_ACTION_DROP;
}

/* Append the parts of the client's URL that may reach the upstream in headers. It would not list those in Vary if it
 * relies on the URL to tell its responses apart. */
static void put_url_inputs(fc_text *out, const fc_exchange *ex)
{
    const fc_http_req *req = ex->req;
    put_url_placeholders(out, ex);
    /* An auth service sees the whole URL, and a hook what the query transforms have left of it. */
    bool service_sets_headers = asks_auth_service(ex->route) && (ex->identity.fields.n || ex->identity.subject.n);
    if (service_sets_headers || ex->personalized)
        put_key_header(out, SLICE(":path"), fc_http_slice(req, req->head.path));
    for (fc_slice query = fc_http_slice(req, req->head.query); query.n;) {
        fc_slice parameter = take_member(&query, "&");
        fc_slice value = parameter;
        fc_slice name = take_until(&value, "=");
        bool hook_may_use = ex->personalized && !drops_parameter(ex->route->query_edits, name);
        if (service_sets_headers || hook_may_use || exchange_is_credential_parameter(ex, name))
            put_key_header(out, SLICE(":query"), parameter);
    }
}

bool cached_primary_key(fc_exchange *ex)
{
    cached_context *use = cached_of(ex);
    const fc_http_req *req = ex->req;
    bool transforms = cached_route_transforms(ex->route);
    char buffer[3 * CACHED_URL_MAX];
    fc_text out = fc_text_at(buffer, sizeof buffer);
    fc_text_put(&out, (const char *)ex->route->cache->route_id, sizeof ex->route->cache->route_id);
    fc_text_slice(&out, scheme_name(req->conn->listener->https));
    FC_TEXT_LIT(&out, " ");
    /* Ignore the case of the host name, unless the route has transforms or hooks. Those can pass the original case to
     * the upstream, where it may affect the response. */
    (transforms ? fc_text_slice : fc_text_lower)(&out, fc_http_slice(req, req->head.authority));
    FC_TEXT_LIT(&out, " ");
    if (merges_urls(ex->route)) {
        if (!identify_url(ex))
            return false;
        fc_text_slice(&out, fc_slice_at(use->forwarded_base, use->forwarded->target));
        put_url_inputs(&out, ex);
    } else {
        /* The client's target stands for the upstream's, so a hit does not have to build the upstream request. */
        fc_text_slice(&out, fc_http_slice(req, req->head.target));
    }
    if (transforms)
        put_origin_headers(&out, use->forwarded_base, use->forwarded);
    if (use->request.keyed_by_user && !put_user(&out, ex))
        return false;
    if (exchange_peer_is_trusted(req)) {
        /* Add the trusted proxy's Forwarded and X-Forwarded-* headers to the cache key, because they identify the URL
         * that the user requested. The gateway may strip headers that Connection lists. If it lists any, also add the
         * headers as the upstream will receive them. */
        FC_TEXT_LIT(&out, "\r");
        put_origin_headers(&out, req->base, &req->head);
        if (req->head.connection_names && !transforms) {
            FC_TEXT_LIT(&out, "\r");
            put_origin_headers(&out, use->forwarded_base, use->forwarded);
        }
    }
    fc_grow *record = &proxy_of(req)->last_cache_key;
    if (FC_UNLIKELY(record->max) && !out.overflow) {
        record->len = 0;
        (void)fc_grow_add(record, buffer, fc_text_len(&out));
    }
    fc_hash128(&proxy_of(req)->cache_secret, buffer, fc_text_len(&out), use->primary);
    if (ex->route->cache->key_headers.n) {
        cached_variant_key(ex, ex->route->cache->key_headers);
        memcpy(use->primary, use->key, sizeof use->primary);
    }
    return !out.overflow;
}

/* Hash `text` into the running 128-bit hash `sum`. `kind` is a domain separator, so that the same text in another role
 * hashes differently. */
static void mix(const fc_proxy *proxy, uint64_t sum[2], uint64_t kind, fc_slice text)
{
    uint64_t words[5] = {sum[0], sum[1], kind};
    fc_hash128(&proxy->cache_secret, text.p, text.n, &words[3]);
    fc_hash128(&proxy->cache_secret, words, sizeof words, sum);
}

/* Hash the value of each header named `wanted` into the cache key, and return whether there was one. `kind` is hashed
 * with each value to keep different headers apart; `kind + 1` is used for other spellings of the name, such as X_Name
 * for X-Name. */
static bool mix_header(fc_exchange *ex, uint64_t kind, const char *base, const fc_http1_head *head, fc_slice wanted)
{
    bool found = false;
    for (uint32_t i = 0; i < head->fields_len; i++) {
        fc_slice name = fc_slice_at(base, head->fields[i].name);
        if (!fc_header_name_same(name, wanted))
            continue;
        /* Some upstreams treat the header X_Name as X-Name and others ignore it, so the two spellings must give
         * different cache keys. */
        mix(proxy_of(ex->req), cached_of(ex)->key, kind + !fc_slice_equal_nocase(name, wanted),
            fc_slice_at(base, head->fields[i].value));
        found = true;
    }
    return found;
}

static bool edits_read_header(const fc_edits *edits, fc_slice name)
{
    for (uint32_t i = 0; edits && i < edits->len; i++) {
        const fc_value *value = &edits->edits[i].value;
        for (uint32_t k = 0; k < value->parts_len; k++)
            if (value->parts[k].kind == FC_VALUE_FIELD && fc_slice_equal_nocase(value->parts[k].text, name))
                return true;
    }
    return false;
}

/* Return whether the client's header `name` may affect the response even if it is not forwarded unchanged. For example,
 * a route may replace Authorization with identity headers. `Vary: Authorization` must then be matched against the
 * client's original header. */
static bool route_consumes_header(const fc_exchange *ex, fc_slice name, bool forwarded)
{
    const fc_route *route = ex->route;
    fc_http_field id = fc_http_field_id(name.p, name.n);
    if (exchange_withholds_header(ex, id, name))
        return true;
    if (!cached_route_transforms(route))
        return false;
    if (id == FC_FIELD_COOKIE)
        return !route->cache->ignore_cookies;
    return id == FC_FIELD_AUTHORIZATION || (route->hooks && !forwarded) ||
           edits_read_header(route->request_edits, name) ||
           route_request_header_action(route, name) == FC_ACTION_RENAME;
}

/* Separate the users of a response that varies on Authorization or Cookie. The upstream cannot know which of these
 * headers carried the credential. */
static void mix_credentials(fc_exchange *ex, uint64_t kind, fc_slice name)
{
    static const fc_slice authorization = {"Authorization", 13}, cookie = {"Cookie", 6};
    if (!fc_slice_equal_nocase(name, authorization) && !fc_slice_equal_nocase(name, cookie))
        return;
    mix_header(ex, kind, ex->req->base, &ex->req->head, authorization);
    mix(proxy_of(ex->req), cached_of(ex)->key, 0, ex->identity.authority);
    mix(proxy_of(ex->req), cached_of(ex)->key, 1, ex->identity.subject);
    mix(proxy_of(ex->req), cached_of(ex)->key, 2, ex->identity.fields);
    mix(proxy_of(ex->req), cached_of(ex)->key, 3, ex->identity.claims);
    if (exchange_auth_reads_cookies(ex))
        mix_header(ex, kind, ex->req->base, &ex->req->head, cookie);
}

void cached_variant_key(fc_exchange *ex, fc_slice names)
{
    cached_context *use = cached_of(ex);
    memcpy(use->key, use->primary, sizeof use->key);
    mix(proxy_of(ex->req), use->key, 0, names);
    for (uint64_t kind = 4; names.n; kind += 4) {
        fc_slice name = take_member(&names, "\n");
        bool forwarded = mix_header(ex, kind, use->forwarded_base, use->forwarded, name);
        if (route_consumes_header(ex, name, forwarded))
            mix_header(ex, kind + 2, ex->req->base, &ex->req->head, name);
        if (ex->identity.fields.p)
            mix_credentials(ex, kind + 2, name);
    }
}

/* --- canonical URLs ----------------------------------------------------------------------------------------------- */

typedef struct canonical {
    size_t path_at, query_at, len;
    char text[CACHED_URL_MAX];
} canonical;

/* Append the URL component `s`, percent-decoded, to the URL form that is used for purging.
 *
 * A purge must match every spelling of a URL. '+' can also be spelled "%2B" in a path and "%20" in a query, so all
 * three are written as a space. At worst, this purges a few extra URLs. It never makes URLs share a response, because
 * cache keys use the undecoded URL. */
static void put_decoded(fc_text *out, fc_slice s)
{
    const char *end = out->p + fc_query_decode(s, out->p, (size_t)(out->end - out->p));
    for (; out->p < end; out->p++)
        if (*out->p == '+')
            *out->p = ' ';
    out->overflow |= out->p == out->end;
}

static void put_host(fc_text *out, fc_slice authority)
{
    const char *colon =
        authority.n && authority.p[authority.n - 1] != ']' ? memrchr(authority.p, ':', authority.n) : NULL;
    fc_slice host = {authority.p, colon ? (size_t)(colon - authority.p) : authority.n};
    host.n -= host.n && host.p[host.n - 1] == '.';
    fc_text_lower(out, host);
}

static bool is_credential(const fc_route_table *table, fc_slice name)
{
    for (uint32_t i = 0; table && i < table->secret_parameters_len; i++)
        if (fc_query_equals(name, table->secret_parameters[i]))
            return true;
    return false;
}

/* Return whether leaving out this query parameter could give the upstream the same value, through a `default`. */
static bool may_equal_default(const fc_edits *edits, fc_slice name, fc_slice value)
{
    for (uint32_t i = 0; edits && i < edits->len; i++) {
        const fc_edit *edit = &edits->edits[i];
        if (edit->kind != FC_EDIT_DEFAULT || !fc_query_equals(name, edit->name))
            continue;
        bool is_constant = edit->value.parts_len == 1 && edit->value.parts[0].kind == FC_VALUE_LITERAL;
        return !is_constant || fc_slice_equal(value, edit->value.parts[0].text);
    }
    return false;
}

/* Append the query without API keys. With `edits`, queries that these transforms make equal get the same form. */
static void put_canonical_query(fc_text *out, const fc_route_table *table, const fc_edits *edits, fc_slice query)
{
    for (const char *separator = "?"; query.n;) {
        fc_slice assignment = take_member(&query, "&");
        fc_slice name = take_until(&assignment, "=");
        uint64_t seen = 0;
        fc_slice renamed;
        fc_edit_action action = edits ? route_edit(edits, name, &seen, &renamed) : FC_ACTION_KEEP;
        if (action == FC_ACTION_DROP || is_credential(table, name))
            continue;
        if (action == FC_ACTION_RENAME)
            name = renamed;
        if (may_equal_default(edits, name, skip(assignment, assignment.n > 0)))
            continue;
        fc_text_put(out, separator, 1);
        put_decoded(out, name);
        put_decoded(out, assignment);
        separator = "&";
    }
}

/* Write the canonical form by which a purge identifies a URL. The host is lowercased, the path is normalized, escapes
 * are decoded, and API keys are removed from the query. Scheme and port are omitted, because a front proxy may change
 * them. If two URLs have the same form, purging one harmlessly purges both. Returns false if the path is malformed or
 * the URL is too long. `edits` are a route's query transforms, or NULL. */
static bool canonical_url(const fc_route_table *table, const fc_edits *edits, url_parts parts, canonical *url)
{
    char normal[CACHED_URL_MAX];
    fc_slice path = parts.path.n ? parts.path : (fc_slice){"/", 1};
    size_t n;
    fc_path_result result = fc_path_normalise(path.p, path.n, FC_PATH_MERGE_SLASHES, normal, sizeof normal, &n);
    if (result < 0)
        return false;
    fc_text out = fc_text_at(url->text, sizeof url->text);
    put_host(&out, parts.authority);
    url->path_at = fc_text_len(&out);
    for (fc_slice rest = parts.prefix; rest.n;) {
        fc_slice segment = take_member(&rest, "/");
        fc_text_put(&out, "/", segment.n > 0);
        put_decoded(&out, segment);
    }
    put_decoded(&out, result == FC_PATH_SAME ? path : (fc_slice){normal, n});
    url->query_at = fc_text_len(&out);
    put_canonical_query(&out, table, edits, parts.query);
    url->len = fc_text_len(&out);
    return !out.overflow;
}

static fc_slice text_of(const canonical *url) { return (fc_slice){url->text, url->len}; }

/* Set the context's url_id. Returns false if the URL is malformed or too long. */
static bool identify_url(fc_exchange *ex)
{
    canonical url;
    if (!canonical_url(ex->table, ex->route->query_edits, public_url(ex->req), &url))
        return false;
    cached_of(ex)->url_id = fc_hash(&proxy_of(ex->req)->cache_secret, url.text, url.len);
    return true;
}

/* Return the URL of the upstream request `sent`, on the host that the client requested. */
static url_parts forwarded_url(const fc_exchange *ex, const upstream_request *sent)
{
    fc_slice target = message_slice(&sent->message, sent->message.head.target);
    url_parts url = {.authority = public_url(ex->req).authority};
    url.path = take_until(&target, "?");
    url.query = skip(target, target.n > 0);
    return url;
}

/* --- tags --------------------------------------------------------------------------------------------------------- */

/* The hash key is public, so that all machines compute the same tags. A collision would only purge too much. */
static fc_purge_tag make_tag(fc_purge kind, fc_slice text)
{
    fc_purge_tag tag = {{kind}};
    fc_hash128(&(fc_hash_key){0, 0}, text.p, text.n, &tag.words[1]);
    return tag;
}

static bool add_tag(const fc_exchange *ex, fc_cache_stamp *stamp, fc_purge kind, fc_slice text)
{
    fc_purge_tag tag = make_tag(kind, text);
    if (fc_cache_stamp_tag(proxy_of(ex->req)->cache, stamp, tag_slice(&tag)) != 0)
        return false;
    if (cached_of(ex)->sharing)
        cached_note_tag(ex, stamp->len - 1, &tag);
    return true;
}

static void invalidate_tag(fc_proxy *proxy, fc_purge kind, fc_slice text, bool soft)
{
    fc_purge_record record = {soft ? FC_PURGE_RECORD_SOFT : FC_PURGE_RECORD_HARD, make_tag(kind, text)};
    cached_share_purge(proxy, &record);
    fc_cache_invalidate(proxy->cache, tag_slice(&record.tag), soft);
}

/* Invalidate a URL as it is, and as each route that caches would transform its query. `url` is its canonical form. */
static void invalidate_url(fc_proxy *proxy, const fc_route_table *table, url_parts parts, const canonical *url,
                           bool soft)
{
    invalidate_tag(proxy, FC_PURGE_URL, text_of(url), soft);
    for (uint32_t i = 0; table && parts.query.n && i < table->cached_query_edits_len; i++) {
        canonical edited;
        if (canonical_url(table, table->cached_query_edits[i], parts, &edited) &&
            !fc_slice_equal(text_of(&edited), text_of(url)))
            invalidate_tag(proxy, FC_PURGE_URL, text_of(&edited), soft);
    }
}

/* Add the tag of a URL after the route's query transforms. Returns false if the URL is malformed or exceeds a limit. */
static bool add_edited_url_tag(const fc_exchange *ex, fc_cache_stamp *stamp, url_parts parts)
{
    canonical url;
    return canonical_url(ex->table, ex->route->query_edits, parts, &url) &&
           add_tag(ex, stamp, FC_PURGE_URL, text_of(&url));
}

/* Add tags to `stamp` so that the response can be purged by its URL or by any path prefix that ends with '/'. Returns
 * false if the URL is malformed or exceeds a limit. */
static bool add_url_tags(const fc_exchange *ex, fc_cache_stamp *stamp, url_parts parts)
{
    canonical url;
    if (!canonical_url(ex->table, NULL, parts, &url))
        return false;
    if (ex->route->query_edits && parts.query.n && !add_edited_url_tag(ex, stamp, parts))
        return false;
    uint32_t depth = 0;
    for (size_t i = url.path_at; i < url.query_at; i++)
        if (url.text[i] == '/' &&
            (++depth > CACHED_DEPTH_MAX || !add_tag(ex, stamp, FC_PURGE_PREFIX, (fc_slice){url.text, i + 1})))
            return false;
    return add_tag(ex, stamp, FC_PURGE_URL, text_of(&url));
}

/* Add tags for the URL that a hook or a path template has chosen, which is the same for all that share the entry. */
static bool add_forwarded_url_tags(const fc_exchange *ex, fc_cache_stamp *stamp)
{
    url_parts forwarded = forwarded_url(ex, cached_of(ex)->sent);
    if (!add_edited_url_tag(ex, stamp, forwarded))
        return false;
    /* If a hook removes tracking parameters, the operator purges the public path with the remaining query. */
    url_parts cleaned = public_url(ex->req);
    if (fc_slice_equal(cleaned.query, forwarded.query))
        return true;
    cleaned.query = forwarded.query;
    return add_edited_url_tag(ex, stamp, cleaned);
}

bool cached_stamp(const fc_exchange *ex, fc_cache_stamp *stamp)
{
    stamp->epoch = cached_of(ex)->epoch;
    stamp->generation = cached_of(ex)->generation;
    stamp->len = 0;
    /* Behind another proxy, the URL that the user requested can differ from the one that the gateway received. Tag the
     * response with both, so that purging either URL removes it. */
    url_parts requested = public_url(ex->req), received = received_url(ex->req);
    if (!add_url_tags(ex, stamp, requested))
        return false;
    if (chooses_url(ex->route) && !add_forwarded_url_tags(ex, stamp))
        return false;
    /* A POST, PUT or DELETE invalidates its URL without the path prefix from X-Forwarded-Prefix. Tag the response with
     * that form of the URL too, so that the invalidation finds it. */
    if (requested.prefix.n) {
        requested.prefix.n = 0;
        if (!add_url_tags(ex, stamp, requested))
            return false;
    }
    return fc_slice_equal_nocase(requested.authority, received.authority) || add_url_tags(ex, stamp, received);
}

bool cached_url_was_purged(const fc_exchange *ex)
{
    const cached_context *use = cached_of(ex);
    if (use->head.url_id == use->url_id)
        return false;
    fc_cache_stamp stamp;
    if (use->head.generation == CACHED_GENERATION_UNKNOWN || !cached_stamp(ex, &stamp))
        return true;
    stamp.generation = use->head.generation;
    return fc_cache_stamp_is_outdated(proxy_of(ex->req)->cache, &stamp);
}

/* Return whether a purge request could name this Cache-Tag value, which requires plain UTF-8. Django sends non-ASCII
 * header values as Latin-1 or as MIME encoded words ("=?..."), and no purge would match those. */
static bool is_purgeable(fc_slice name)
{
    fc_utf8 state = 0;
    return fc_utf8_check(&state, name.p, name.n) == name.n && fc_utf8_complete(state) &&
           !fc_slice_starts_with_nocase(name, "=?");
}

const char *cached_stamp_response(const fc_exchange *ex, fc_cache_stamp *stamp, const char *base,
                                  const fc_http1_head *head)
{
    for (uint32_t i = 0; i < head->fields_len; i++) {
        if (!fc_slice_is_nocase(fc_slice_at(base, head->fields[i].name), "Cache-Tag"))
            continue;
        for (fc_slice list = fc_slice_at(base, head->fields[i].value); list.n;) {
            fc_slice name = take_member(&list, ",");
            if (!is_purgeable(name))
                return "tag-encoding";
            if (name.n && !add_tag(ex, stamp, FC_PURGE_TAG, name))
                return "too-many-tags";
        }
    }
    return NULL;
}

/* --- purging ------------------------------------------------------------------------------------------------------ */

bool fc_proxy_purge(fc_proxy *proxy, fc_purge kind, fc_slice text, bool soft)
{
    if (kind == FC_PURGE_ALL) {
        cached_share_purge(proxy, &(fc_purge_record){.kind = FC_PURGE_RECORD_ALL});
        fc_cache_clear(proxy->cache);
        return true;
    }
    if (kind == FC_PURGE_TAG) {
        bool any = false;
        while (text.n) {
            fc_slice name = take_member(&text, ",");
            if (name.n)
                invalidate_tag(proxy, kind, name, soft);
            any |= name.n > 0;
        }
        return any;
    }
    url_parts parts = split_reference(text);
    canonical url;
    if ((!fc_slice_is_nocase(parts.scheme, "http") && !fc_slice_is_nocase(parts.scheme, "https")) ||
        !parts.authority.n || memchr(parts.authority.p, '@', parts.authority.n) || memchr(text.p, '#', text.n) ||
        !canonical_url(proxy->table, NULL, parts, &url))
        return false;
    if (kind == FC_PURGE_PREFIX && (url.len != url.query_at || url.text[url.len - 1] != '/'))
        return false;
    if (kind == FC_PURGE_URL)
        invalidate_url(proxy, proxy->table, parts, &url, soft);
    else
        invalidate_tag(proxy, kind, text_of(&url), soft);
    return true;
}

/* Invalidates the URL in a Location or Content-Location header if it has the host of the request. */
static void invalidate_reference(fc_exchange *ex, url_parts request, const canonical *origin, fc_slice reference)
{
    char merged[CACHED_URL_MAX], buffer[CACHED_URL_MAX];
    fc_text rewritten = fc_text_at(buffer, sizeof buffer);
    if (ex->route->location.enabled && exchange_put_public_url(&rewritten, ex, (fc_slice){"", 0}, reference) &&
        !rewritten.overflow)
        reference = (fc_slice){buffer, fc_text_len(&rewritten)};
    url_parts parts = split_reference(reference);
    /* Resolve a relative path against the request's path (RFC 3986 5.2.2). */
    if (!parts.authority.n && !fc_slice_starts_with_nocase(parts.path, "/")) {
        const char *slash = memrchr(request.path.p, '/', request.path.n);
        fc_text out = fc_text_at(merged, sizeof merged);
        fc_text_put(&out, request.path.p,
                    parts.path.n && slash ? (size_t)(slash + 1 - request.path.p) : request.path.n);
        fc_text_slice(&out, parts.path);
        if (out.overflow)
            return;
        parts.path = (fc_slice){merged, fc_text_len(&out)};
    }
    parts.authority = parts.authority.n ? parts.authority : request.authority;
    canonical url;
    if (canonical_url(ex->table, NULL, parts, &url) && url.path_at == origin->path_at &&
        memcmp(url.text, origin->text, url.path_at) == 0)
        invalidate_url(proxy_of(ex->req), ex->table, parts, &url, false);
}

/* Invalidate the entries of the other URLs that the route's hook or path template turns into the same one. */
static void invalidate_forwarded_url(fc_exchange *ex, const canonical *requested)
{
    canonical url;
    if (canonical_url(ex->table, ex->route->query_edits, forwarded_url(ex, ex->request), &url) &&
        !fc_slice_equal(text_of(&url), text_of(requested)))
        invalidate_tag(proxy_of(ex->req), FC_PURGE_URL, text_of(&url), false);
}

void cached_invalidate(fc_exchange *ex, const upstream_response *received)
{
    url_parts request = public_url(ex->req);
    request.prefix.n = 0;
    canonical url;
    if (!canonical_url(ex->table, NULL, request, &url))
        return;
    invalidate_url(proxy_of(ex->req), ex->table, request, &url, false);
    if (ex->request && chooses_url(ex->route))
        invalidate_forwarded_url(ex, &url);
    for (uint32_t i = 0; received && i < received->head->fields_len; i++) {
        const fc_http1_field *f = &received->head->fields[i];
        fc_slice name = fc_slice_at(received->base, f->name), value = fc_slice_at(received->base, f->value);
        if (value.n && (fc_slice_is_nocase(name, "Location") || fc_slice_is_nocase(name, "Content-Location")))
            invalidate_reference(ex, request, &url, value);
    }
}
