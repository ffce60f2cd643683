/* Storing an upstream's response while it is relayed, and renewing a stored response after a 304. */
#include "fc/base/slice.h"
#include "internal.h"

/* How long a stale response with a validator is kept, so that a conditional request can revalidate it. */
#define KEEP_S 600u

static int64_t wall_s(void) { return (int64_t)(fc_wall_ns() / FC_NS_PER_S); }

/* --- the stored head ---------------------------------------------------------------------------------------------- */

/* Return whether the header applies to one response only. RFC 9111 3.1 forbids storing proxy authentication headers. */
static bool is_never_stored(fc_slice name)
{
    return fc_slice_is_nocase(name, "Age") || fc_slice_is_nocase(name, "Cache-Status") ||
           fc_slice_starts_with_nocase(name, "Proxy-Auth");
}

/* Serialize a response head for storage, without hop-by-hop headers and Content-Length. Returns its length. */
static size_t put_head(fc_text *out, const char *base, const fc_http1_head *head, const fc_response_info *info,
                       cached_head *h)
{
    put_status_line(out, head->status, fc_slice_at(base, head->reason));
    bool has_date = false;
    for (uint32_t i = 0; i < head->fields_len; i++) {
        const fc_http1_field *f = &head->fields[i];
        fc_slice name = fc_slice_at(base, f->name), value = fc_slice_at(base, f->value);
        if (!exchange_forwards_reply_header(base, head, f) || is_never_stored(name))
            continue;
        has_date |= f->id == FC_FIELD_DATE;
        fc_text_slice(out, name);
        FC_TEXT_LIT(out, ": ");
        uint32_t where = (uint32_t)fc_text_len(out);
        if (value.p == info->etag.p)
            h->etag_at = where, h->etag_len = (uint32_t)value.n;
        if (value.p == info->last_modified_text.p)
            h->modified_at = where, h->modified_len = (uint32_t)value.n;
        fc_text_slice(out, value);
        FC_TEXT_LIT(out, "\r\n");
    }
    if (!has_date) {
        fc_date date = {0};
        put_header(out, "Date: ", (fc_slice){fc_date_now(&date), FC_DATE_LEN});
    }
    FC_TEXT_LIT(out, "\r\n");
    return fc_text_len(out);
}

static void fill_head(fc_exchange *ex, const fc_response_info *info, cached_head *h)
{
    const fc_cache_policy *policy = ex->route->cache;
    const fc_cache_control *cc = &info->cc;
    uint64_t now = exchange_loop(ex)->now_ns;
    uint32_t delay_s = (uint32_t)((now - ex->upstream.leased_ns) / FC_NS_PER_S);
    memset(h, 0, sizeof *h);
    h->stored_ns = now;
    h->url_id = cached_of(ex)->url_id;
    h->generation = cached_of(ex)->generation;
    h->last_modified = info->last_modified;
    h->date = info->date;
    h->initial_age = fc_initial_age(info, wall_s(), delay_s);
    h->lifetime = fc_lifetime(info, policy);
    /* Apply the route's default stale-while-revalidate and stale-if-error only if the response has a freshness
     * lifetime. A response without one may be user-specific, so by default it is never served without revalidation. */
    h->while_revalidate = cc->has_while_revalidate ? cc->while_revalidate
                          : h->lifetime            ? policy->while_revalidate_s
                                                   : 0;
    h->if_error = cc->has_if_error ? cc->if_error : h->lifetime ? policy->if_error_s : 0;
    /* s-maxage implies proxy-revalidate (RFC 9111 5.2.2.10), but yields to an explicit permission to serve stale. */
    h->must_revalidate =
        cc->must_revalidate || cc->proxy_revalidate || (cc->has_s_maxage && !h->while_revalidate && !h->if_error);
    h->no_cache = cc->no_cache;
    h->declared = fc_reuse_declared(info, policy);
    h->status = info->status;
}

/* --- storing ------------------------------------------------------------------------------------------------------ */

/* Stores the response's Vary header names under the URL's cache key, one per line, and computes the key for this
 * request's values of those headers. Returns false if the names cannot be stored. */
static bool set_vary(fc_exchange *ex, const fc_response_info *info, const fc_cache_stamp *stamp)
{
    cached_context *use = cached_of(ex);
    fc_cache *cache = proxy_of(ex->req)->cache;
    char names[1024];
    fc_text out = fc_text_at(names, sizeof names);
    for (uint32_t i = 0; i < info->vary_len; i++) {
        if (i)
            FC_TEXT_LIT(&out, "\n");
        fc_text_slice(&out, info->vary[i]);
    }
    if (out.overflow)
        return false;
    fc_slice list = {names, fc_text_len(&out)};
    fc_cache_new n = {.key = key_slice(use->primary),
                      .meta = list,
                      .flags = CACHED_VARIES,
                      .stamp = stamp,
                      .fresh_until = FC_CACHE_NEVER,
                      .keep_until = FC_CACHE_NEVER};
    uint64_t old_key[2] = {use->key[0], use->key[1]}, claimed_until = use->claimed_until;
    cached_variant_key(ex, list);
    /* Move the claim to the variant before waiting requests can find it, or one of them would fetch it again. */
    bool moves = claimed_until && memcmp(old_key, use->key, sizeof old_key) != 0;
    if (moves)
        cached_claim(ex, claimed_until);
    bool stored = fc_cache_set(cache, &n, false, exchange_loop(ex)->now_ns) == 1;
    if (moves)
        fc_cache_update_claim(cache, key_slice(old_key), claimed_until, 0);
    return stored;
}

/* If this request was fetching on behalf of others, store a short-lived "uncacheable" marker (hit-for-pass) under its
 * key. Other requests then go directly to the upstream instead of waiting. */
static void mark_uncacheable(fc_exchange *ex)
{
    cached_context *use = cached_of(ex);
    uint64_t now = exchange_loop(ex)->now_ns;
    fc_cache_stamp stamp;
    fc_cache_new n = {.key = key_slice(use->key),
                      .flags = CACHED_PASS,
                      .fresh_until = now + CACHED_PASS_NS,
                      .keep_until = now + CACHED_PASS_NS,
                      .stamp = &stamp};
    if (use->claimed_until) {
        /* cached_stamp adds the tags by which a purge finds this entry. Its failure is harmless here, because the entry
         * holds no response and only marks the URL as uncacheable. */
        cached_stamp(ex, &stamp);
        fc_cache_set(proxy_of(ex->req)->cache, &n, false, now);
    }
    use->claimed_until = 0;
}

static bool begin_put(fc_exchange *ex, fc_slice meta, const cached_head *h, const fc_cache_stamp *stamp,
                      uint64_t length)
{
    cached_context *use = cached_of(ex);
    fc_cache *cache = proxy_of(ex->req)->cache;
    uint64_t now = exchange_loop(ex)->now_ns;
    uint64_t left = h->lifetime > h->initial_age ? h->lifetime - h->initial_age : 0;
    uint32_t grace_s = h->while_revalidate > h->if_error ? h->while_revalidate : h->if_error;
    if ((h->etag_len || h->modified_len) && KEEP_S > grace_s)
        grace_s = KEEP_S;
    fc_cache_new n = {.key = key_slice(use->key),
                      .meta = meta,
                      .value = {NULL, length},
                      .flags = CACHED_RESPONSE,
                      .stamp = stamp,
                      .fresh_until = now + left * FC_NS_PER_S,
                      .keep_until = now + (left + grace_s) * FC_NS_PER_S};
    if (left + grace_s == 0 || fc_cache_put_begin(cache, &use->put, &n, now) != 0)
        return false;
    use->storing = true;
    return true;
}

/* Build the metadata of a cache entry: a cached_head struct followed by the serialized response head. Returns NULL if
 * no large enough buffer is available. */
static fc_buf *make_metadata(fc_exchange *ex, const char *base, const fc_http1_head *head, size_t head_len,
                             const fc_response_info *info)
{
    fc_buf *text = exchange_alloc(ex, sizeof(cached_head) + head_len + 128);
    if (!text)
        return NULL;
    cached_head h;
    fc_text out = fc_text_at(text->data + sizeof h, text->cap - sizeof h);
    fill_head(ex, info, &h);
    h.text_len = (uint32_t)put_head(&out, base, head, info, &h);
    memcpy(text->data, &h, sizeof h);
    if (!out.overflow)
        return text;
    fc_buf_unref(text);
    return NULL;
}

/* Begins to store a response that fc_may_store allows. Returns NULL, or the reason for not storing it. */
static const char *begin(fc_exchange *ex, const char *base, const fc_http1_head *head, const fc_response_info *info,
                         const fc_buf *text, uint64_t length)
{
    fc_cache_stamp stamp;
    cached_head h;
    if (length > ex->route->cache->item_max)
        return "too-large";
    if (!cached_stamp(ex, &stamp))
        return "url";
    if (info->vary_len && !set_vary(ex, info, &stamp))
        return "vary";
    const char *refused = cached_stamp_response(ex, &stamp, base, head);
    if (refused)
        return refused;
    memcpy(&h, text->data, sizeof h);
    return begin_put(ex, (fc_slice){text->data, sizeof h + h.text_len}, &h, &stamp, length) ? NULL : "no-space";
}

static void commit(fc_exchange *ex)
{
    cached_context *use = cached_of(ex);
    use->storing = false;
    if (cached_refresh_superseded(ex)) {
        fc_cache_put_abort(proxy_of(ex->req)->cache, &use->put);
    } else if (fc_cache_put_commit(proxy_of(ex->req)->cache, &use->put, exchange_loop(ex)->now_ns) == 1) {
        use->claimed_until = 0;
        count(proxy_of(ex->req), FC_CELL_CACHE_STORED, 1);
        if (use->sharing)
            cached_share_entry(ex);
    }
}

static int store_body(fc_exchange *ex, body_filter *self, fc_buf *buf, const char *p, size_t n)
{
    cached_context *use = cached_of(ex);
    fc_cache *cache = proxy_of(ex->req)->cache;
    if (use->storing && (use->put.length + n > ex->route->cache->item_max ||
                         fc_cache_put_write(cache, &use->put, p, n, exchange_loop(ex)->now_ns) != 0)) {
        use->storing = false;
        fc_cache_put_abort(cache, &use->put);
        mark_uncacheable(ex);
        if (ex->subrequest) /* The timer ends the refresh. */
            fc_loop_timer(exchange_loop(ex), &use->timer, fc_loop_now_ms(exchange_loop(ex)));
    }
    return exchange_write_body(ex, self->next, buf, p, n);
}

static int end_body(fc_exchange *ex, body_filter *self)
{
    if (FC_CONTAINER_OF(self, cached_context, filter)->storing)
        commit(ex);
    return 0;
}

static const body_filter_ops store_ops = {.write = store_body, .end = end_body};

static void store(fc_exchange *ex, const char *base, const fc_http1_head *head, size_t head_len)
{
    cached_context *use = cached_of(ex);
    fc_response_info info;
    fc_response_info_parse(head, base, wall_s(), &info);
    fc_apply_override(&info, ex->route->cache);
    /* The body length, or 0 if the response has no Content-Length. */
    uint64_t length = head->framing == FC_BODY_LENGTH ? head->content_length : 0;
    if (fc_may_store(&use->request, &info, ex->route->cache, &use->detail)) {
        fc_buf *text = make_metadata(ex, base, head, head_len, &info);
        use->detail = text ? begin(ex, base, head, &info, text, length) : "no-space";
        fc_buf_clear(&text);
    }
    if (!use->storing) {
        mark_uncacheable(ex);
        return;
    }
    exchange_add_body_filter(ex, &use->filter, &store_ops);
    if (!ex->subrequest)
        cached_watch_client(ex);
}

/* --- revalidation ------------------------------------------------------------------------------------------------- */

/* Returns whether `head` has a header with this name, and with this value unless that is NULL. */
static bool has_header(const fc_http1_head *head, const char *base, fc_slice name, const fc_slice *value)
{
    for (uint32_t i = 0; i < head->fields_len; i++) {
        fc_slice other = fc_slice_at(base, head->fields[i].name), text = fc_slice_at(base, head->fields[i].value);
        if (fc_slice_equal_nocase(other, name) && (!value || fc_slice_equal(text, *value)))
            return true;
    }
    return false;
}

/* Return whether the header is Vary or Cache-Tag. A 304 may extend these lists but not shorten them, because it often
 * comes from middleware that skipped the handler. Django's 304, for example, lacks the `Vary: Cookie` of its 200. */
static bool lists_dependencies(fc_slice name)
{
    return fc_slice_is_nocase(name, "Vary") || fc_slice_is_nocase(name, "Cache-Tag");
}

/* Return whether the header describes the cached body, and so must not be updated from a 304 response. A 304 may carry
 * wrong values, such as a framework's default Content-Type or the ETag of the uncompressed body. */
static bool describes_body(fc_slice name)
{
    return fc_slice_is_nocase(name, "Content-Type") || fc_slice_is_nocase(name, "Content-Encoding") ||
           fc_slice_is_nocase(name, "Content-Range") || fc_slice_is_nocase(name, "Content-MD5") ||
           fc_slice_is_nocase(name, "Content-Digest") || fc_slice_is_nocase(name, "ETag");
}

/* Merge the cached headers `old` with the headers `fresh` of a 304 response into `out` (RFC 9111 3.2). The offsets in
 * `out` refer to one buffer that holds the text of `old` at offset 0 and the text of `fresh` at offset `shift`.
 * Returns false if there are too many headers. */
static bool merge(const fc_http1_head *old, const char *old_base, const fc_http1_head *fresh, const char *base,
                  uint32_t shift, fc_http1_head *out)
{
    uint32_t n = 0;
    for (uint32_t i = 0; i < old->fields_len; i++) {
        fc_slice name = fc_slice_at(old_base, old->fields[i].name);
        if (old->fields[i].id == FC_FIELD_DATE)
            continue; /* A 304 without Date has the time of its receipt (RFC 9110 6.6.1). */
        if (lists_dependencies(name) || describes_body(name) || !has_header(fresh, base, name, NULL))
            out->fields[n++] = old->fields[i];
    }
    for (uint32_t i = 0; i < fresh->fields_len; i++) {
        fc_slice name = fc_slice_at(base, fresh->fields[i].name), value = fc_slice_at(base, fresh->fields[i].value);
        if (!exchange_forwards_reply_header(base, fresh, &fresh->fields[i]) || describes_body(name) ||
            (lists_dependencies(name) && has_header(old, old_base, name, &value)))
            continue;
        if (n == out->fields_max)
            return false;
        out->fields[n] = fresh->fields[i];
        out->fields[n].name.off += shift;
        out->fields[n++].value.off += shift;
    }
    out->fields_len = n;
    return true;
}

/* Copy the old entry's body into the entry being written. Aborts the write and returns false on failure. */
static bool copy_body(fc_exchange *ex)
{
    cached_context *use = cached_of(ex);
    fc_cache *cache = proxy_of(ex->req)->cache;
    char piece[4096];
    for (uint32_t done = 0, n; done < use->item.value_len; done += n) {
        n = use->item.value_len - done < sizeof piece ? use->item.value_len - done : (uint32_t)sizeof piece;
        if (!fc_cache_read(cache, &use->item, done, piece, n) ||
            fc_cache_put_write(cache, &use->put, piece, n, exchange_loop(ex)->now_ns) != 0) {
            use->storing = false;
            fc_cache_put_abort(cache, &use->put);
            return false;
        }
    }
    return true;
}

/* Return whether an update may have been refused only because of this request: it is personal or has no-store. */
static bool request_prevents_storing(const fc_exchange *ex, const fc_response_info *info)
{
    const fc_cache_policy *policy = ex->route->cache;
    fc_request_info request = cached_of(ex)->request;
    const char *why;
    if (fc_may_store(&request, info, policy, &why))
        return false;
    request.cc.no_store = false;
    return fc_request_is_personal(&request, policy) || fc_may_store(&request, info, policy, &why);
}

/* Make `head`, the cached headers as updated by a 304 response, the headers to serve. If the result is cacheable, also
 * store it together with the existing body. Returns false if the headers do not fit in a buffer. */
static bool replace(fc_exchange *ex, const char *base, const fc_http1_head *head, size_t head_len,
                    const fc_response_info *info)
{
    cached_context *use = cached_of(ex);
    uint64_t now = exchange_loop(ex)->now_ns;
    fc_buf *text = make_metadata(ex, base, head, head_len, info);
    if (!text)
        return false;
    fc_buf_unref(use->text);
    use->text = text;
    memcpy(&use->head, text->data, sizeof use->head);
    use->age = use->head.initial_age;
    uint64_t old_key[2] = {use->key[0], use->key[1]};
    bool copied = fc_may_store(&use->request, info, ex->route->cache, &use->detail) &&
                  !(use->detail = begin(ex, base, head, info, text, use->item.value_len)) && copy_body(ex);
    /* A longer Vary changes the key. The old entry would be found again once a response has the shorter Vary. */
    if (memcmp(old_key, use->key, sizeof old_key) != 0)
        cached_delete_entry(ex, old_key);
    if (!copied) {
        /* An entry that cannot be updated must not stay in use with its old headers (RFC 9111 4.3.4). If the cause is
         * this request, the entry stays for other clients, unless it would be refreshed in the background again. */
        use->withdrawn = ex->subrequest || !request_prevents_storing(ex, info);
        return true;
    }
    commit(ex);
    fc_cache_item item;
    fc_cache_state state = fc_cache_find(proxy_of(ex->req)->cache, key_slice(use->key), now, &item);
    /* Use the entry only if it is the one just stored. Another worker may have replaced it with a body that does not
     * match our head. */
    use->renewed = state != FC_CACHE_MISS && item.flags == CACHED_RESPONSE && item.stored == now;
    if (use->renewed)
        use->item = item;
    return true;
}

/* Update the stored response with the headers of a 304 (RFC 9111 4.3.4). Returns false if the stored response must not
 * be served. */
static bool renew(fc_exchange *ex, const char *base, const fc_http1_head *fresh, size_t fresh_len)
{
    cached_context *use = cached_of(ex);
    fc_proxy *proxy = proxy_of(ex->req);
    fc_http1_field old_fields[CACHED_FIELDS_MAX], merged[CACHED_FIELDS_MAX];
    fc_http1_head old = {.fields = old_fields, .fields_max = CACHED_FIELDS_MAX};
    size_t old_len = use->head.text_len;
    fc_buf *both = exchange_alloc(ex, old_len + fresh_len);
    bool usable = false;
    if (!both)
        return false;
    memcpy(both->data, use->text->data + sizeof(cached_head), old_len);
    memcpy(both->data + old_len, base, fresh_len);
    if (fc_http1_parse_response(both->data, old_len, 0, &proxy->settings.http.parse, FC_METHOD_GET, &old) > 0) {
        fc_http1_head head = old;
        fc_response_info info;
        head.fields = merged;
        if (merge(&old, both->data, fresh, base, (uint32_t)old_len, &head)) {
            fc_response_info_parse(&head, both->data, wall_s(), &info);
            fc_apply_override(&info, ex->route->cache);
            usable = replace(ex, both->data, &head, old_len + fresh_len, &info);
        }
    }
    fc_buf_unref(both);
    if (!usable)
        cached_delete_entry(ex, use->key);
    return usable;
}

static bool is_failure(unsigned status) { return status == 500 || (status >= 502 && status <= 504); }

static bool confirms_entry(const cached_context *use, const char *base, const fc_http1_head *head)
{
    fc_response_info info;
    fc_slice etag = {use->text->data + sizeof(cached_head) + use->head.etag_at, use->head.etag_len};
    fc_response_info_parse(head, base, wall_s(), &info);
    return fc_confirms(&info, etag, use->head.last_modified);
}

/* Handle the upstream's 304 response to a revalidation: refresh the cached response and serve it. If the cached
 * response is no longer usable, repeat the upstream request without the cache's conditional headers. */
static void serve_revalidated(fc_exchange *ex, const char *base, const fc_http1_head *head, size_t head_len,
                              bool reusable)
{
    cached_context *use = cached_of(ex);
    fc_proxy *proxy = proxy_of(ex->req);
    bool usable = confirms_entry(use, base, head) && cached_entry_exists(ex) && renew(ex, base, head, head_len);
    count(proxy, FC_CELL_CACHE_REVALIDATED, 1);
    fc_lease_release(&ex->upstream.lease, reusable, exchange_loop(ex)->now_ns - ex->upstream.leased_ns, false);
    exchange_drop_input(ex);
    if (ex->subrequest && (usable || !cached_entry_exists(ex))) {
        exchange_end(ex);
        return;
    }
    if (usable && cached_serve(ex))
        return;
    use->validating = use->found = use->renewed = false;
    cached_set_validators(ex);
    exchange_send_upstream(ex);
}

/* Apply a 200 response to HEAD to the stored response (RFC 9111 4.3.5): make it stale if the two differ, and renew it
 * if its validator shows that they do not. */
static void update_from_head(fc_exchange *ex, const char *base, const fc_http1_head *head, size_t head_len)
{
    cached_context *use = cached_of(ex);
    const cached_head *h = &use->head;
    uint64_t now = exchange_loop(ex)->now_ns;
    fc_response_info info;
    fc_response_info_parse(head, base, wall_s(), &info);
    bool same = h->status == 200 && confirms_entry(use, base, head) &&
                (info.last_modified < 0 || info.last_modified == h->last_modified) &&
                (!head->has_length || head->content_length == use->item.value_len);
    if (same && (h->etag_len ? info.has_etag : info.last_modified >= 0))
        renew(ex, base, head, head_len);
    else if (!same && use->item.state == FC_CACHE_FRESH)
        fc_cache_touch(proxy_of(ex->req)->cache, key_slice(use->key), 0, use->item.keep_until, NULL, now);
}

/* Return whether the status reports a failure of the upstream or of one request, and not a change of the resource. */
static bool is_transient(unsigned status)
{
    return status >= 500 || status == 400 || status == 408 || status == 429 || status == 431;
}

/* Handle a full response to a refresh. Returns true if the exchange has ended, because the body is not needed. */
static bool on_refresh_reply(fc_exchange *ex, const char *base, const fc_http1_head *head, size_t head_len,
                             bool reusable)
{
    ex->output.status = head->status;
    ex->upstream.first_byte_ns = exchange_loop(ex)->now_ns;
    if (is_transient(head->status))
        ex->report.error = "refresh_status";
    else if (!cached_refresh_superseded(ex))
        store(ex, base, head, head_len);
    if (cached_of(ex)->storing)
        return false;
    fc_lease_release(&ex->upstream.lease, reusable, ex->upstream.latency_ns, false);
    exchange_end(ex);
    return true;
}

/* Returns true if the cache has responded or has sent the request again. */
static bool on_reply(fc_exchange *ex, const char *base, const fc_http1_head *head, size_t head_len, bool reusable)
{
    cached_context *use = cached_of(ex);
    if (use->unsafe)
        return false;
    use->forward_status = use->found ? head->status : 0;
    if (use->validating && head->status == 304) {
        serve_revalidated(ex, base, head, head_len, reusable);
        return true;
    }
    if (ex->subrequest)
        return on_refresh_reply(ex, base, head, head_len, reusable);
    if (use->found && is_failure(head->status) && cached_serve_stale(ex))
        return true;
    if (!ex->upstream.lease.conn) {
        /* The upstream's error response was discarded in favor of the stale entry, which then could not be read. */
        exchange_send_error(ex, PROBLEM_BAD_RESPONSE,
                            "the upstream returned an error, and the cached fallback response could not be read", NULL);
        return true;
    }
    if (ex->req->head.method_id == FC_METHOD_GET && !use->bypass)
        store(ex, base, head, head_len);
    else if (!use->bypass && use->found && head->status == 200 && cached_entry_exists(ex))
        update_from_head(ex, base, head, head_len);
    return false;
}

bool cached_handle_response(fc_exchange *ex, const upstream_response *received)
{
    return !cached_of(ex) || !on_reply(ex, received->base, received->head, received->head_len, received->reusable);
}
