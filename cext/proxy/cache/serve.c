/* Serves responses from the cache: lookup, freshness checks and request collapsing. store.c writes the entries, and
 * send.c sends them. */
#include "fc/proxy/cookie.h"
#include "internal.h"

/* While another request is fetching the same response, a request polls the cache. The interval starts at WAIT_STEP_MS
 * and doubles up to WAIT_STEP_MAX_MS. */
#define WAIT_STEP_MS 2
#define WAIT_STEP_MAX_MS 32

static uint64_t now_ns(const fc_exchange *ex) { return ex->req->server->loop->now_ns; }

static const char *log_status(const fc_exchange *ex)
{
    const cached_context *use = cached_of(ex);
    if (ex->subrequest)
        return "refresh";
    if (use->hit)
        return use->renewed ? "revalidated" : use->age >= use->head.lifetime ? "stale" : "hit";
    return use->unsafe ? NULL : "miss";
}

static void end_context(fc_exchange *ex, exchange_context *context)
{
    cached_context *use = (cached_context *)context;
    ex->report.cache = log_status(ex);
    fc_cache *cache = proxy_of(ex->req)->cache;
    fc_loop_timer_cancel(exchange_loop(ex), &use->timer);
    if (use->withdrawn)
        cached_delete_entry(ex, use->key);
    if (use->sharing)
        cached_sharing_end(ex);
    if (use->storing)
        fc_cache_put_abort(cache, &use->put);
    if (use->claimed_until)
        cached_release_claim(ex);
    if (ex->subrequest)
        cached_refresh_end(ex);
    fc_buf_clear(&use->text);
    if (use->body)
        cached_body_close(use->body);
    upstream_request_clear(&use->sent);
}

const context_type cached_type = {.end = end_context, .drain = cached_drain};

cached_context *cached_begin(fc_exchange *ex, void (*on_timer)(fc_timer *timer, void *ctx))
{
    cached_context *use = exchange_attach(ex, &cached_type, sizeof *use);
    if (use) {
        use->exchange = ex;
        use->timer.fn = on_timer;
    }
    return use;
}

void cached_count_lookup(fc_exchange *ex, bool hit)
{
    fc_proxy *proxy = proxy_of(ex->req);
    fc_cache_count(proxy->cache, hit);
    count(proxy, hit ? FC_CELL_CACHE_HITS : FC_CELL_CACHE_MISSES, 1);
    if (proxy->metrics.row) {
        const fc_route_metrics *route = route_metrics(ex);
        proxy->metrics.row[hit ? route->cache_hits : route->cache_misses]++;
    }
}

bool cached_entry_exists(const fc_exchange *ex)
{
    const fc_cache *cache = proxy_of(ex->req)->cache;
    fc_cache_item item;
    return fc_cache_find(cache, key_slice(cached_of(ex)->key), now_ns(ex), &item) != FC_CACHE_MISS &&
           fc_cache_unchanged(cache, &cached_of(ex)->item);
}

void cached_delete_entry(fc_exchange *ex, const uint64_t key[2])
{
    fc_proxy *proxy = proxy_of(ex->req);
    cached_of(ex)->withdrawn = false;
    if (cached_of(ex)->sharing)
        cached_withdraw_shared(ex, key);
    if (!fc_cache_unchanged(proxy->cache, &cached_of(ex)->item))
        return;
    /* The shared copy is deleted asynchronously. A marker keeps other requests from loading it in the meantime. */
    uint64_t until = now_ns(ex) + CACHED_PASS_NS;
    fc_cache_new marker = {.key = key_slice(key), .flags = CACHED_PASS, .fresh_until = until, .keep_until = until};
    if (!cached_of(ex)->sharing || fc_cache_set(proxy->cache, &marker, false, now_ns(ex)) != 1)
        fc_cache_delete(proxy->cache, key_slice(key), now_ns(ex));
}

static uint32_t current_age(const fc_exchange *ex)
{
    const cached_head *h = &cached_of(ex)->head;
    /* Another worker may have stored the entry after this worker last read the clock, so guard against a negative
     * age. */
    uint64_t resident_ns = now_ns(ex) > h->stored_ns ? now_ns(ex) - h->stored_ns : 0,
             age = h->initial_age + resident_ns / FC_NS_PER_S;
    return age < FC_DELTA_MAX ? (uint32_t)age : FC_DELTA_MAX;
}

bool cached_serve_stale(fc_exchange *ex)
{
    cached_context *use = cached_of(ex);
    const cached_head *h = &use->head;
    if (!use->found || !use->text || ex->output.started || ex->subrequest)
        return false;
    use->age = current_age(ex); /* The upstream may have taken long to fail. */
    fc_stored_info info = {.lifetime = h->lifetime,
                           .age = use->age,
                           .if_error = h->if_error,
                           .must_revalidate = h->must_revalidate,
                           .no_cache = h->no_cache};
    if (!fc_may_reuse_on_error(&info) || !cached_entry_exists(ex))
        return false;
    use->detail = "stale-if-error";
    count(proxy_of(ex->req), FC_CELL_CACHE_STALE, 1);
    exchange_discard_response(ex, false);
    exchange_drop_input(ex);
    return cached_serve(ex);
}

bool cached_replace_error(fc_exchange *ex) { return !cached_of(ex) || !cached_serve_stale(ex); }

/* --- looking up --------------------------------------------------------------------------------------------------- */

enum lookup_result {
    CACHE_FORWARD,  /* Send the request to the upstream. */
    CACHE_HANDLED,  /* A response was sent; the exchange may have ended. */
    CACHE_WAITING,  /* Another request is fetching the response. */
    CACHE_UNUSABLE, /* A cache entry was found, but it could not be read or this request may not revalidate it. */
};

/* Copy the entry's metadata to use->text and use->head. Returns false if it cannot be read. */
static bool read_head(fc_exchange *ex)
{
    cached_context *use = cached_of(ex);
    fc_buf_clear(&use->text);
    if (use->item.meta_len < sizeof(cached_head) || use->item.meta_len > FC_BUF_LARGE ||
        !(use->text = exchange_alloc(ex, use->item.meta_len)))
        return false;
    if (!fc_cache_read_meta(proxy_of(ex->req)->cache, &use->item, use->text->data))
        return false;
    memcpy(&use->head, use->text->data, sizeof use->head);
    return use->head.text_len == use->item.meta_len - sizeof(cached_head);
}

/* Build the request for the upstream. The cache reads this final request, so it does not need to know how transforms
 * and hooks changed the client's original. Returns false after responding with an error. */
static bool build_forwarded(fc_exchange *ex)
{
    cached_context *use = cached_of(ex);
    if (use->sent)
        return true;
    if (!exchange_prepare(ex))
        return false;
    use->sent = upstream_request_ref(ex->request);
    use->forwarded = &use->sent->message.head;
    use->forwarded_base = use->sent->message.text.start;
    return true;
}

/* Look up the cached response that matches this request's Vary headers. On entry, cached_of(ex)->item is the cache
 * entry that lists those headers' names; on return, it is the response that was found. */
static fc_cache_state find_variant(fc_exchange *ex)
{
    cached_context *use = cached_of(ex);
    const fc_cache *cache = proxy_of(ex->req)->cache;
    char names[1024];
    if (use->item.meta_len > sizeof names || !fc_cache_read_meta(cache, &use->item, names))
        return FC_CACHE_MISS;
    cached_variant_key(ex, (fc_slice){names, use->item.meta_len});
    return fc_cache_find(cache, key_slice(use->key), now_ns(ex), &use->item);
}

static bool has_any(const fc_http1_head *head, const char *base, bool (*is_wanted)(fc_slice name))
{
    for (uint32_t i = 0; i < head->fields_len; i++)
        if (is_wanted(fc_slice_at(base, head->fields[i].name)))
            return true;
    return false;
}

static bool forwards_any(const cached_context *use, bool (*is_wanted)(fc_slice name))
{
    return has_any(use->forwarded, use->forwarded_base, is_wanted);
}

/* Set request.has_identity if the response may be user-specific: a hook changed the request headers, or the client sent
 * a header that looks like a credential. Credentials added by the route's transforms do not count, because they usually
 * identify the gateway rather than a user. */
static void detect_identity(fc_exchange *ex)
{
    cached_of(ex)->request.has_identity =
        ex->personalized || has_any(&ex->req->head, ex->req->base, fc_header_name_suggests_credential);
}

/* Return whether the cached entry must be skipped, because the request identifies a user and the upstream did not
 * explicitly allow reuse. */
static bool may_differ_for_user(fc_exchange *ex)
{
    if (cached_of(ex)->head.declared)
        return false;
    detect_identity(ex);
    return fc_request_is_personal(&cached_of(ex)->request, ex->route->cache);
}

/* Return whether the response to this request could be stored at all. */
static bool may_fill(const fc_exchange *ex)
{
    return ex->req->head.method_id == FC_METHOD_GET &&
           (!cached_of(ex)->request.cc.no_store || ex->route->cache->ignore_client);
}

/* Return whether this request may share one upstream fetch with concurrent requests for the same response (request
 * collapsing). */
static bool may_claim(const fc_exchange *ex)
{
    const cached_context *use = cached_of(ex);
    return may_fill(ex) && !use->request.authorized && (use->validating || !forwards_any(use, exchange_is_condition));
}

static enum lookup_result forward_to_origin(fc_exchange *ex, const char *why)
{
    cached_of(ex)->forward = why;
    cached_count_lookup(ex, false);
    return CACHE_FORWARD;
}

/* Fetches the response, or waits for the request that is already fetching it. */
static enum lookup_result fetch(fc_exchange *ex, const char *why)
{
    cached_context *use = cached_of(ex);
    fc_loop *loop = exchange_loop(ex);
    if (cached_await_peers(ex))
        return CACHE_WAITING;
    if (!may_claim(ex) || (use->wait_until_ns && now_ns(ex) >= use->wait_until_ns))
        return forward_to_origin(ex, why);
    uint64_t wait_ns = ex->route->cache->wait_ms * FC_NS_PER_MS;
    if (cached_claim(ex, now_ns(ex) + wait_ns) != 0)
        return forward_to_origin(ex, why);
    /* An entry without a freshness lifetime must be revalidated for every request, so waiting for another request's
     * revalidation would gain nothing. Bypass the cache instead. */
    if (use->found && !use->head.lifetime) {
        use->validating = false;
        use->bypass = true;
        return forward_to_origin(ex, why);
    }
    if (!use->wait_until_ns) {
        use->wait_until_ns = now_ns(ex) + wait_ns;
        use->wait_step_ms = WAIT_STEP_MS;
        count(proxy_of(ex->req), FC_CELL_CACHE_COLLAPSED, 1);
    }
    use->waited = true;
    exchange_suspend(ex, &cached_of(ex)->context);
    fc_loop_timer(loop, &use->timer, fc_loop_now_ms(loop) + use->wait_step_ms);
    use->wait_step_ms = use->wait_step_ms < WAIT_STEP_MAX_MS ? use->wait_step_ms * 2 : WAIT_STEP_MAX_MS;
    return CACHE_WAITING;
}

/* Return whether the client forbids contacting the upstream (RFC 9111 5.2.1.7). */
static bool only_if_cached(const fc_exchange *ex)
{
    return cached_of(ex)->request.cc.only_if_cached && !ex->route->cache->ignore_client;
}

static enum lookup_result decide(fc_exchange *ex, fc_cache_state state)
{
    cached_context *use = cached_of(ex);
    const cached_head *h = &use->head;
    const fc_cache_policy *policy = ex->route->cache;
    use->age = current_age(ex);
    use->found = true;
    fc_stored_info info = {.lifetime = h->lifetime,
                           .age = use->age,
                           .while_revalidate = h->while_revalidate,
                           .if_error = h->if_error,
                           .must_revalidate = h->must_revalidate,
                           .no_cache = h->no_cache,
                           .invalidated = state == FC_CACHE_STALE && h->lifetime > use->age};
    switch (fc_may_reuse(&info, &use->request.cc, policy->ignore_client)) {
    case FC_REUSE_FRESH:
    case FC_REUSE_STALE:
        return cached_serve(ex) ? CACHE_HANDLED : CACHE_UNUSABLE;
    case FC_REUSE_WHILE_REVALIDATE:
        if (may_fill(ex) && !only_if_cached(ex)) {
            if (!build_forwarded(ex))
                return CACHE_HANDLED;
            cached_refresh(ex);
        }
        count(proxy_of(ex->req), FC_CELL_CACHE_STALE, 1);
        return cached_serve(ex) ? CACHE_HANDLED : CACHE_UNUSABLE;
    case FC_REUSE_VALIDATE:
        if (only_if_cached(ex))
            return CACHE_UNUSABLE;
        break;
    }
    use->validating = ex->req->head.method_id == FC_METHOD_GET && (h->etag_len || h->modified_len);
    bool fresh = info.lifetime > info.age && !info.invalidated && !info.no_cache;
    const char *why = fresh ? "request" : "stale"; /* The `fwd` reason for Cache-Status (RFC 9211 2.2). */
    /* If only this client's directives rule out the entry, do not claim it: other requests can still use it. */
    bool usable = state == FC_CACHE_FRESH || fc_may_reuse(&info, &use->request.cc, true) == FC_REUSE_WHILE_REVALIDATE;
    return usable ? forward_to_origin(ex, why) : fetch(ex, why);
}

static bool is_present(fc_cache_state state) { return state == FC_CACHE_FRESH || state == FC_CACHE_STALE; }

/* Handle a cache miss. If `coalesce` is true, the request may wait for another request that is fetching the same
 * response. */
static enum lookup_result miss(fc_exchange *ex, bool coalesce)
{
    cached_context *use = cached_of(ex);
    const char *why = memcmp(use->key, use->primary, sizeof use->key) ? "vary-miss" : "uri-miss";
    use->found = use->validating = false;
    if (only_if_cached(ex)) {
        if (cached_await_peers(ex))
            return CACHE_WAITING;
        exchange_send_error(ex, PROBLEM_NOT_CACHED,
                            "the request specifies only-if-cached, but no usable response is cached", NULL);
        return CACHE_HANDLED;
    }
    return coalesce ? fetch(ex, why) : forward_to_origin(ex, why);
}

void cached_prepare_fetch(fc_exchange *ex)
{
    fc_cache_stamp stamp;
    detect_identity(ex);
    fc_cache_stamp_now(proxy_of(ex->req)->cache, &stamp);
    cached_of(ex)->epoch = stamp.epoch;
    cached_of(ex)->generation = stamp.generation;
    cached_note_position(ex);
    cached_set_validators(ex);
}

/* Look up the request in the cache. Returns true if a response was sent or the request is waiting, or false if
 * ex->request must be sent upstream. */
static bool lookup(fc_exchange *ex)
{
    cached_context *use = cached_of(ex);
    const fc_cache *cache = proxy_of(ex->req)->cache;
    memcpy(use->key, use->primary, sizeof use->key);
    fc_cache_state state = fc_cache_find(cache, key_slice(use->key), now_ns(ex), &use->item);
    if (is_present(state) && use->item.flags == CACHED_VARIES) {
        if (!build_forwarded(ex))
            return true;
        state = find_variant(ex);
    }
    enum lookup_result result;
    use->found = use->validating = false;
    if (!is_present(state))
        result = miss(ex, true);
    else if (use->item.flags != CACHED_RESPONSE || !read_head(ex) || use->request.has_precondition ||
             may_differ_for_user(ex) || cached_url_was_purged(ex) || (result = decide(ex, state)) == CACHE_UNUSABLE)
        result = miss(ex, false);
    if (result == CACHE_HANDLED)
        return true;
    if (result == CACHE_WAITING || !build_forwarded(ex))
        return true;
    cached_prepare_fetch(ex);
    return false;
}

static void on_timer(fc_timer *timer, void *ctx)
{
    fc_exchange *ex = FC_CONTAINER_OF(timer, cached_context, timer)->exchange;
    if (ex->state == EX_LOCAL) {
        cached_drain(ex);
        return;
    }
    if (ex->state != EX_SUSPENDED) {
        cached_watch_client(ex);
        return;
    }
    ex->state = EX_PHASES;
    if (!lookup(ex))
        exchange_resume(ex);
}

static bool has_session_cookie(const fc_http_req *req, const fc_cache_policy *policy)
{
    for (uint32_t i = 0; policy->session_cookies_len && i < req->head.fields_len; i++) {
        if (req->head.fields[i].id != FC_FIELD_COOKIE)
            continue;
        fc_slice text = fc_http_slice(req, req->head.fields[i].value);
        for (fc_cookie cookie; fc_cookie_next(&text, &cookie);)
            for (uint32_t k = 0; k < policy->session_cookies_len; k++)
                if (fc_cookie_may_be(&cookie, policy->session_cookies[k]))
                    return true;
    }
    return false;
}

/* Return whether authentication makes the request personal. A forward auth service that names nobody, such as a bot
 * check, does not. */
static bool is_authenticated(const fc_exchange *ex)
{
    const fc_route_auth *auth = ex->route->auth;
    return ex->identity.subject.n || ex->identity.fields.n || (auth && auth->providers[0]->source != FC_AUTH_REQUEST);
}

bool cached_lookup(fc_exchange *ex)
{
    if (!ex->route->cache || has_session_cookie(ex->req, ex->route->cache))
        return true;
    fc_http_req *req = ex->req;
    const fc_http1_head *head = &req->head;
    bool reads = (head->method_id == FC_METHOD_GET || head->method_id == FC_METHOD_HEAD) && !ex->upgrade &&
                 !ex->upload.spool && (ex->upload.ignored || (req->body_done && head->framing == FC_BODY_NONE));
    if (!reads && !exchange_is_unsafe(req))
        return true;
    cached_context *use = cached_begin(ex, on_timer);
    if (!use)
        return true; /* The request can still be served without the cache. */
    use->unsafe = !reads;
    if (use->unsafe) {
        use->forward = "method";
        return true;
    }
    use->forwarded = head;
    use->forwarded_base = req->base;
    fc_request_info_parse(head, req->base, &use->request);
    /* If transforms or the Connection header can change the request headers, or if the key covers some of them, build
     * the upstream request first and use its headers for the cache lookup. Otherwise use the client's headers. */
    bool key_has_headers = ex->route->cache->per_user || ex->route->cache->key_headers.n;
    if (cached_route_transforms(ex->route) || head->connection_names || key_has_headers) {
        fc_request_info client = use->request;
        if (!build_forwarded(ex))
            return false;
        fc_request_info_parse(use->forwarded, use->forwarded_base, &use->request);
        /* Also count the client's original Authorization and Cookie headers. A transform may have renamed them, but the
         * response can still be user-specific. */
        use->request.authorized |= client.authorized;
        use->request.has_cookie |= client.has_cookie;
    }
    if (!ex->route->cache->per_user) {
        use->request.authorized |= is_authenticated(ex);
    } else if (ex->identity.result) {
        /* For one user's entries, the gateway is a private cache, to which RFC 9111 3.5 does not apply. */
        use->request.keyed_by_user = true;
        use->request.authorized = false;
    }
    /* Skip the cache if there is a method override header, because the upstream may not treat the request as a GET. */
    if (!forwards_any(use, fc_header_name_overrides_method) && cached_primary_key(ex))
        return !lookup(ex);
    exchange_detach(ex, &use->context);
    ex->report.cache = NULL;
    return true;
}
