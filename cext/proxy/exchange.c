/* Exchange lifecycle: routing, the order of request stages, and cleanup. fc/proxy/proxy.h has the state diagram.
 * forward.c sends the request to the upstream, and relay.c relays the response. */
#include "exchange.h"
#include "proxy/auth/access_control.h"
#include "proxy/cache/response_cache.h"
#include "proxy/transform/content_coding.h"
#include "proxy/url.h"

/* --- completion and errors ---------------------------------------------------------------------------------------- */

void exchange_finish(fc_exchange *ex)
{
    if (ex->finished)
        return;
    ex->finished = true;
    fc_http_req *req = ex->req;
    fc_proxy *proxy = proxy_of(req);
    fc_loop_timer_cancel(proxy->server.loop, &ex->total);
    fc_lease_cancel(&ex->lease);
    if (ex->invalidates && ex->sends)
        exchange_cache_invalidate(ex, NULL, NULL);
    if (ex->wait.pending)
        fc_auth_cancel(&ex->wait);
    if (ex->mirror)
        exchange_mirror_detach(ex);
    if (ex->hook)
        exchange_hook_cancel(ex);
    if (ex->transfer)
        exchange_static_end(ex);
    if (ex->body)
        spool_close(&ex->body);
    if (ex->backlog)
        spool_close(&ex->backlog);
    if (ex->encoder)
        exchange_encode_free(ex);
    if (ex->request_decoder)
        exchange_decode_free(ex);
    if (ex->grpc)
        exchange_grpc_end(ex);
    if (ex->admitted_ns)
        exchange_admit_end(ex);
    uint64_t *row = proxy->metrics.row;
    if (row && !ex->background) {
        unsigned class =
            ex->response_started ? (ex->status < 600 ? ex->status : 500u) / 100u - 1 : FC_STATUS_CLASSES - 1;
        row[(ex->route ? metered_route(ex)->cells : proxy->metrics.unrouted)[class]]++;
        row[proxy->metrics.cell[FC_CELL_BYTES_IN]] += req->body_in;
        row[proxy->metrics.cell[FC_CELL_BYTES_OUT]] += req->bytes_out;
        uint64_t now = proxy->server.loop->now_ns;
        fc_hist_record(FC_HIST_LATENCY_US, row + (ex->route ? ex->route->duration_us : proxy->metrics.duration_us),
                       (now - req->started_ns) / FC_NS_PER_US);
        if (ex->first_byte_ns)
            fc_hist_record(FC_HIST_LATENCY_US, row + ex->route->upstream_us,
                           (ex->first_byte_ns - ex->leased_ns) / FC_NS_PER_US);
    }
    if (proxy->log && !ex->background)
        proxy_write_access_log(ex);
    if (ex->trace.sampled && proxy->tracing.spans)
        exchange_trace_end(ex);
    if (ex->limit_state)
        exchange_limit_end(ex);
    if (ex->cache)
        exchange_cache_end(ex);
    fc_buf_clear(&ex->identity);
    fc_buf_clear(&ex->head_out);
    fc_buf_clear(&ex->in);
    fc_buf_clear(&ex->framing);
    if (ex->table)
        fc_route_table_unref(ex->table);
    /* The task ex->flush may still be queued. That is safe: its memory stays allocated, and it does nothing once
     * `finished` is set. */
    proxy->active--;
}

void exchange_end(fc_exchange *ex)
{
    fc_http_req *req = ex->req;
    bool keep = ex->keep_client;
    fc_http_flush(req);
    if (exchange_has_backlog(ex)) {
        ex->state = EX_BACKLOG;
        exchange_drop_input(ex);
        return;
    }
    exchange_finish(ex);
    fc_http_end(req, keep);
}

static void abort_response(fc_exchange *ex, enum problem problem)
{
    fc_http_req *req = ex->req;
    if (!ex->error)
        ex->error = "response_truncated";
    count(proxy_of(req), FC_CELL_UPSTREAM_FAILURES, problem != PROBLEM_BODY_TOO_LARGE);
    bool sent_trailers = ex->grpc && !exchange_has_backlog(ex) && exchange_grpc_abort(ex, problem);
    if (sent_trailers)
        fc_http_flush(req);
    exchange_finish(ex);
    if (sent_trailers)
        fc_http_end(req, false);
    else
        fc_http_abort(req);
}

void exchange_abort(fc_exchange *ex) { abort_response(ex, PROBLEM_UPSTREAM_CLOSED); }

void exchange_fail_body_limit(fc_exchange *ex)
{
    ex->error = "body_limit";
    if (ex->response_started)
        abort_response(ex, PROBLEM_BODY_TOO_LARGE);
    else
        proxy_send_error(ex, PROBLEM_BODY_TOO_LARGE, "the request body is larger than this route accepts", NULL);
}

void exchange_fail(fc_exchange *ex, enum problem problem, const char *detail, const char *extra)
{
    bool failed = exchange_report_error(ex, problem);
    /* Setting upstream_failed lowers the adaptive concurrency limit. Do not set it when the upstream closed the
     * connection: some upstreams reject bad requests that way, so any client could lower the limit. */
    ex->upstream_failed = failed && problem != PROBLEM_UPSTREAM_CLOSED;
    if (ex->lease.conn)
        fc_lease_release(&ex->lease, false, 0, failed);
    if (ex->response_started) {
        abort_response(ex, problem);
        return;
    }
    if (ex->cache && exchange_cache_serve_stale(ex, "stale-if-error"))
        return;
    count(proxy_of(ex->req), FC_CELL_UPSTREAM_FAILURES, 1);
    proxy_send_error(ex, problem, detail, extra);
}

void exchange_fail_no_buffers(fc_exchange *ex)
{
    exchange_fail(ex, PROBLEM_OVERLOADED, "the gateway is out of buffers for network I/O", NULL);
}

static void on_total(fc_timer *timer, void *ctx)
{
    (void)ctx;
    fc_exchange *ex = FC_CONTAINER_OF(timer, fc_exchange, total);
    /* A timeout during authentication or while waiting for Redis is not an upstream failure. */
    if (ex->state == EX_AUTH_WAIT)
        proxy_send_error(ex, (enum problem)(PROBLEM_AUTH + FC_AUTH_UNAVAILABLE), "credential verification timed out",
                         "Retry-After: 1\r\n");
    else if (ex->state == EX_BUFFER)
        proxy_send_error(ex, PROBLEM_TOTAL_TIMEOUT, "the route's total timeout expired during the upload", NULL);
    else if (ex->state == EX_QUOTA)
        proxy_send_error(ex, PROBLEM_TOTAL_TIMEOUT, "the route's total timeout expired during the rate limit check",
                         NULL);
    else
        exchange_fail(ex, PROBLEM_TOTAL_TIMEOUT, "the request exceeded the route's total timeout", NULL);
}

/* --- from the client ---------------------------------------------------------------------------------------------- */

void exchange_drained(fc_exchange *ex)
{
    if (ex->backlog && !exchange_send_backlog(ex))
        return;
    if (ex->state == EX_STATIC) {
        exchange_static_drain(ex);
        return;
    }
    if (ex->state == EX_CACHED) {
        exchange_cache_drain(ex);
        return;
    }
    if (!ex->lease.conn || !exchange_upstream(ex)->paused || ex->state == EX_HOOK)
        return;
    exchange_restart_timeout(ex);
    if (ex->state == EX_AWAIT && ex->request_done)
        fc_lease_resume(&ex->lease);
    fc_conn_resume(exchange_upstream(ex));
}

static void on_drain(fc_http_req *req) { exchange_drained(exchange_of(req)); }

static void on_failed(fc_http_req *req, fc_http_failure why)
{
    static const struct {
        enum problem problem;
        const char *text;     /* The `detail` text of the error response, or NULL if no response can be sent. */
        const char *log_code; /* Error code for the access log, used if no error response is sent. */
    } failures[] = {
        [FC_HTTP_CLIENT_CLOSED] = {0, NULL, "client_closed"},
        [FC_HTTP_BODY_MALFORMED] = {PROBLEM_BAD_REQUEST, "the request body's chunked coding is malformed",
                                    "bad_request"},
        [FC_HTTP_BODY_TOO_LARGE] = {PROBLEM_BODY_TOO_LARGE, "the request body is larger than this server accepts",
                                    "body_limit"},
        [FC_HTTP_BODY_TIMEOUT] = {PROBLEM_BODY_TIMEOUT, "timed out reading the request body", "body_timeout"},
        [FC_HTTP_WRITE_TIMEOUT] = {0, NULL, "write_timeout"},
        [FC_HTTP_SHUTDOWN] = {0, NULL, "shutdown"},
        [FC_HTTP_NO_MEMORY] = {PROBLEM_OVERLOADED, "the gateway is out of buffers for network I/O", "overload"},
    };
    fc_exchange *ex = exchange_of(req);
    if (ex->finished)
        return;
    count(proxy_of(req), FC_CELL_CLIENT_ABORTS, !ex->background);
    fc_lease_cancel(&ex->lease);
    if (failures[why].text && !ex->response_started && !req->ended) {
        proxy_send_error(ex, failures[why].problem, failures[why].text, NULL);
        return;
    }
    if (!ex->response_started)
        ex->status = 499; /* nginx's "client closed request" status, used only for logging. */
    ex->error = failures[why].log_code;
    exchange_finish(ex);
}

/* Cancel the exchange if the client has closed its side of the connection, and return whether it was cancelled. A
 * half-close cannot be distinguished from a client that has left. */
static bool cancel_if_client_left(fc_exchange *ex)
{
    fc_http_req *req = ex->req;
    if (FC_LIKELY(!req->conn->conn.peer_closed && !req->conn->conn.reset) || ex->route->ignore_client_abort)
        return false;
    bool truncated = ex->response_started;
    on_failed(req, FC_HTTP_CLIENT_CLOSED);
    if (truncated)
        fc_http_abort(req);
    else
        fc_http_end(req, false); /* The responses to earlier pipelined requests are still sent. */
    return true;
}

static void on_hangup(fc_http_req *req)
{
    fc_exchange *ex = exchange_of(req);
    switch (ex->state) {
    case EX_AUTH_WAIT:
    case EX_QUOTA:
    case EX_CACHE_WAIT:
    case EX_HOOK:
    case EX_LEASE:
    case EX_AWAIT:
    case EX_RELAY:
        cancel_if_client_left(ex);
        break;
    default: /* A tunnel forwards the FIN, and a response that needs no upstream is sent until a write fails. */
        break;
    }
}

/* Generate a request ID of 64 random bits, enough to identify a request among billions of log lines. */
static void make_request_id(fc_exchange *ex)
{
    static const char hex[] = "0123456789abcdef";
    uint64_t v = fc_hash_next(&proxy_of(ex->req)->random);
    for (int i = 0; i < 16; i++, v >>= 4)
        ex->request_id[i] = hex[v & 15];
    ex->request_id_len = 16;
}

static fc_exchange *begin(fc_http_req *req)
{
    fc_exchange *ex = exchange_of(req);
    ex->req = req;
    ex->grpc_status = -1;
    ex->total.fn = on_total;
    ex->flush.fn = exchange_on_flush;
    make_request_id(ex);
    proxy_of(req)->active++;
    if (proxy_of(req)->tracing.on)
        exchange_trace_begin(ex);
    return ex;
}

fc_exchange *exchange_begin_background(const fc_exchange *from)
{
    fc_http_req *req = fc_http_background(from->req);
    if (!req)
        return NULL;
    fc_exchange *ex = begin(req);
    ex->background = ex->request_done = true;
    ex->table = from->table;
    ex->table->refs++;
    ex->route = from->route;
    ex->hash = from->hash;
    ex->head_out = fc_buf_ref(from->head_out);
    ex->head_out_len = from->head_out_len;
    ex->hook_changed_headers = from->hook_changed_headers;
    memcpy(ex->request_id, from->request_id, sizeof ex->request_id);
    ex->request_id_len = from->request_id_len;
    ex->trace = from->trace;
    ex->trace.sampled = false; /* The client's exchange exports the span. */
    return ex;
}

static void on_refuse(fc_http_req *req, int status, const char *reason)
{
    fc_exchange *ex = begin(req);
    count(proxy_of(req), FC_CELL_REFUSED, 1);
    if (status == 503)
        proxy_send_error(ex, PROBLEM_OVERLOADED, reason, "Retry-After: 1\r\n");
    else
        proxy_send_error(ex, proxy_problem_for_status(status), reason, NULL);
}

/* Respond with 405 and an Allow header that lists the methods of the matching routes. */
static void reject_method(fc_exchange *ex, const fc_router_match *match)
{
    char allow[512];
    fc_text out = fc_text_at(allow, sizeof allow - 1);
    FC_TEXT_LIT(&out, "Allow: ");
    bool first = true;
    for (unsigned m = 1; m < FC_METHOD_COUNT + match->other_methods_len; m++) {
        fc_slice name;
        if (m < FC_METHOD_COUNT) {
            const char *text = fc_http_method_name((fc_http_method)m);
            name = (fc_slice){text, match->allowed & (1u << m) ? strlen(text) : 0};
        } else {
            name = match->other_methods[m - FC_METHOD_COUNT];
        }
        if (!name.n)
            continue;
        if (!first)
            FC_TEXT_LIT(&out, ", ");
        fc_text_slice(&out, name);
        first = false;
    }
    FC_TEXT_LIT(&out, "\r\n");
    *out.p = 0;
    proxy_send_error(ex, PROBLEM_METHOD, "the request method is not allowed for this path",
                     out.overflow ? NULL : allow);
}

/* Return whether the request is addressed to the gateway itself: `OPTIONS *`, or OPTIONS with Max-Forwards: 0. */
static bool is_last_hop(const fc_http_req *req)
{
    uint64_t hops;
    return req->head.method_id == FC_METHOD_OPTIONS &&
           (req->head.target_form == FC_TARGET_ASTERISK || (exchange_max_forwards(req, &hops) && hops == 0));
}

/* Return whether an Upgrade header names a protocol that carries further HTTP requests: a version of HTTP, a draft of
 * HTTP/2 such as h2c-14, or TLS (RFC 2817), which Apache HttpClient offers with ordinary requests. */
static bool offers_http_tunnel(fc_slice protocols)
{
    while (protocols.n) {
        fc_slice protocol = take_member(&protocols, ","), name = take_until(&protocol, "/-");
        if (fc_slice_is_nocase(name, "h2c") || fc_slice_is_nocase(name, "h2") || fc_slice_is_nocase(name, "HTTP") ||
            fc_slice_is_nocase(name, "TLS"))
            return true;
    }
    return false;
}

/* Return whether to forward the Upgrade header. HTTP requests inside a tunnel would bypass routing. */
static bool may_upgrade(const fc_http_req *req)
{
    const fc_http1_head *head = &req->head;
    if (!head->has_upgrade || head->framing != FC_BODY_NONE || head->minor == 0)
        return false;
    for (uint32_t i = 0; i < head->fields_len; i++)
        if (head->fields[i].id == FC_FIELD_UPGRADE && offers_http_tunnel(fc_http_slice(req, head->fields[i].value)))
            return false;
    return true;
}

static uint64_t affinity_hash(const fc_exchange *ex, const fc_router_match *match)
{
    const fc_http_req *req = ex->req;
    const fc_route *route = ex->route;
    fc_slice key = match->path;
    fc_addr client;
    switch (route->hash_on) {
    case FC_HASH_CLIENT_IP:
        client = exchange_client(req);
        key = (fc_slice){(const char *)client.ip, sizeof client.ip};
        break;
    case FC_HASH_PATH:
        break;
    case FC_HASH_HEADER:
        key = exchange_policy_header(ex, route->hash_name);
        break;
    case FC_HASH_COOKIE:
        key = exchange_cookie(req, route->hash_name);
        break;
    case FC_HASH_QUERY:
        key = exchange_query(req, route->hash_name);
        break;
    }
    return fc_hash(&proxy_of(req)->hash_key, key.p, key.n);
}

fc_router_request exchange_router_request(fc_exchange *ex)
{
    const fc_http_req *req = ex->req;
    const fc_http1_head *head = &req->head;
    return (fc_router_request){
        .method_id = (fc_http_method)head->method_id,
        .method = fc_http_slice(req, head->method),
        .host = fc_http_slice(req, head->authority),
        .path = fc_http_slice(req, head->path),
        .query = fc_http_slice(req, head->query),
        .scheme = exchange_scheme(req),
        .listener = req->conn->listener->name,
        .fields = head->fields,
        .fields_len = head->fields_len,
        .buf = req->base,
        .is_stripped = exchange_strips_header,
        .context = ex,
        .tested = &ex->tested_headers,
    };
}

/* Find the route for the request, with `method` in place of its own unless that is NULL. */
static fc_router_result find_route(fc_exchange *ex, const fc_slice *method, fc_router_match *match)
{
    fc_router_request q = exchange_router_request(ex);
    if (method) {
        q.method_id = fc_http_method_id(method->p, method->n);
        q.method = *method;
    }
    return fc_router_find(ex->table->router, &q, match, proxy_of(ex->req)->scratch);
}

static void reject_unrouted(fc_exchange *ex, fc_router_result result, const fc_router_match *match)
{
    count(proxy_of(ex->req), FC_CELL_UNROUTED, 1);
    if (result == FC_ROUTER_METHOD)
        reject_method(ex, match);
    else if (result == FC_ROUTER_BAD_PATH)
        proxy_send_error(ex, match->path_error == FC_PATH_TOO_LONG ? PROBLEM_URL_TOO_LONG : PROBLEM_BAD_REQUEST,
                         fc_path_error_text(match->path_error), NULL);
    else if (result != FC_ROUTER_AMBIGUOUS)
        proxy_send_error(ex, PROBLEM_NO_ROUTE, "no route matches this host and path", NULL);
    else if (!exchange_redirect_to_slash(ex, match->rank))
        proxy_send_error(ex, PROBLEM_BAD_REQUEST,
                         "the request is ambiguous: an upstream could match it to a route with stricter access rules; "
                         "to allow this path, configure a separate route for it",
                         NULL);
}

bool exchange_prepare(fc_exchange *ex, const fc_router_match *match)
{
    if (ex->head_out)
        return true;
    bool decompresses = ex->route->coding && ex->route->coding->decompress_requests;
    int status = decompresses && !exchange_select_request_decoding(ex) ? 503 : exchange_build_request(ex, match);
    if (status == 503) {
        proxy_send_error(ex, PROBLEM_OVERLOADED, "the gateway is out of buffers for network I/O", NULL);
        return false;
    }
    if (status) {
        proxy_send_error(ex, proxy_problem_for_status(status),
                         status == 508
                             ? "proxy loop detected: the request has passed through this gateway too many times"
                         : status == 400 ? "the rewritten path must not contain a dot segment or be ambiguous"
                                         : "the request headers do not fit in the forwarding buffer",
                         NULL);
        return false;
    }
    if (ex->route->upstream->settings.balance == FC_BALANCE_HASH)
        ex->hash = affinity_hash(ex, match);
    return true;
}

/* Return whether responses for this URL may be in the cache: this request, or a GET for the same URL, matches a route
 * that caches. A POST, PUT or DELETE to any other URL skips cache invalidation, which could drop unrelated responses
 * through hash collisions. */
static bool url_is_cached(fc_exchange *ex)
{
    static const fc_slice get = {"GET", 3};
    fc_router_match match;
    return ex->route->cache ||
           (find_route(ex, &get, &match) == FC_ROUTER_FOUND && ex->table->routes[match.index].cache);
}

/* Return whether a header such as X-HTTP-Method-Override names a method other than GET or HEAD. The upstream may then
 * treat even a GET request as a write. */
static bool overrides_with_write(const fc_http_req *req)
{
    for (uint32_t i = 0; i < req->head.fields_len; i++) {
        fc_slice method = fc_http_slice(req, req->head.fields[i].value);
        if (method.n && fc_header_name_overrides_method(fc_http_slice(req, req->head.fields[i].name)) &&
            !fc_http_list_has(method.p, method.n, "get", 3) && !fc_http_list_has(method.p, method.n, "head", 4))
            return true;
    }
    return false;
}

void exchange_send_upstream(fc_exchange *ex)
{
    if (cancel_if_client_left(ex))
        return;
    if (exchange_is_unsafe(ex->req) && exchange_refuse_unread(ex))
        return;
    if (!ex->request_done && ex->route->buffer_requests && !exchange_is_duplex(ex) && exchange_buffer_request(ex))
        return;
    if (ex->route->upstream->adaptive && !ex->admitted_ns && !exchange_admit(ex))
        return;
    ex->invalidates =
        proxy_of(ex->req)->cache && (exchange_is_unsafe(ex->req) || overrides_with_write(ex->req)) && url_is_cached(ex);
    if (ex->mirror_to) {
        exchange_mirror(ex, ex->mirror_to);
        ex->mirror_to = NULL; /* Mirror only once, even if the request is resent. */
    }
    exchange_acquire(ex, false);
}

static void fetch(fc_exchange *ex, const fc_router_match *match)
{
    if (!(ex->route->cache && exchange_cache_lookup(ex, match)) && exchange_prepare(ex, match))
        exchange_send_upstream(ex);
}

void exchange_after_request_hook(fc_exchange *ex) { fetch(ex, NULL); }

/* The request hook runs before the cache lookup, because the hook may deny access. */
static void pass_to_upstream(fc_exchange *ex, const fc_router_match *match)
{
    ex->mirror_to = ex->route->mirror;
    if (ex->route->split)
        ex->route = exchange_split(ex);
    if (!ex->route->hooks || ex->route->hooks->request < 0)
        fetch(ex, match);
    else if (exchange_prepare(ex, match))
        exchange_hook_request(ex);
}

/* Continue after authentication and rate limits. */
static void forward(fc_exchange *ex, const fc_router_match *match)
{
    if (ex->route->fixed)
        exchange_send_direct_response(ex, match);
    else if (ex->route->files)
        exchange_serve_static(ex, match);
    else
        pass_to_upstream(ex, match);
}

/* Continue after authentication: check the per-user limits, then forward. */
static void check_user_limits(fc_exchange *ex, const fc_router_match *match)
{
    if (!ex->route->limits || exchange_limit(ex, true))
        forward(ex, match);
}

/* Authenticate the request. This stage runs after the rate limits that do not depend on the user. */
static void authenticate(fc_exchange *ex, const fc_router_match *match)
{
    if (!ex->route->auth || exchange_authenticate(ex))
        check_user_limits(ex, match);
}

/* Resume a suspended request by calling `stage`. The route lookup is repeated first, because its result was in scratch
 * memory that other requests may have overwritten. The request keeps its route table, so it gets the same route. */
static void resume_at(fc_exchange *ex, void (*stage)(fc_exchange *ex, const fc_router_match *match))
{
    fc_router_match match;
    fc_router_result result = find_route(ex, NULL, &match);
    if (result == FC_ROUTER_FOUND)
        stage(ex, &match);
    else
        reject_unrouted(ex, result, &match);
}

void exchange_resume_auth(fc_exchange *ex) { resume_at(ex, authenticate); }
void exchange_resume_user_limits(fc_exchange *ex) { resume_at(ex, check_user_limits); }
void exchange_resume_forward(fc_exchange *ex) { resume_at(ex, forward); }
void exchange_resume_upstream(fc_exchange *ex) { resume_at(ex, pass_to_upstream); }

/* Handle a CORS preflight with the route that the actual request would match. Returns whether it responded. */
static bool preflight(fc_exchange *ex)
{
    fc_slice method;
    fc_router_match match;
    if (!exchange_wants_preflight(ex->req, &method) || find_route(ex, &method, &match) != FC_ROUTER_FOUND ||
        !ex->table->routes[match.index].cors)
        return false;
    ex->route = &ex->table->routes[match.index];
    if (exchange_check_address(ex, ex->route->ip_filter))
        exchange_preflight(ex, method);
    return true;
}

static void on_request(fc_http_req *req)
{
    fc_exchange *ex = begin(req);
    fc_proxy *proxy = proxy_of(req);
    const fc_http1_head *head = &req->head;
    if (exchange_peer_is_trusted(req))
        exchange_adopt_request_id(ex);
    ex->request_done = req->body_done;
    ex->grpc = exchange_is_grpc(req);
    if (head->method_id == FC_METHOD_CONNECT || head->method_id == FC_METHOD_TRACE) {
        /* CONNECT would make the gateway an open relay, and TRACE enables cross-site tracing. */
        proxy_send_error(ex, PROBLEM_METHOD, "the CONNECT and TRACE methods are not allowed", "Allow: GET, HEAD\r\n");
        return;
    }
    const char *invalid = exchange_check_request(req);
    if (invalid) {
        proxy_send_error(ex, PROBLEM_BAD_REQUEST, invalid, NULL);
        return;
    }
    if (proxy->acme_domains.n && exchange_serve_acme_challenge(ex))
        return;
    if (is_last_hop(req)) {
        proxy_send_options(ex);
        return;
    }
    if (!proxy->table) {
        proxy_send_error(ex, PROBLEM_NO_ROUTE, "no routes are configured", NULL);
        return;
    }
    fc_router_match match;
    ex->table = proxy->table;
    ex->table->refs++;
    exchange_remove_forged_headers(ex);
    if (ex->table->ip_filter.n && !exchange_check_address(ex, ex->table->ip_filter))
        return;
    if (ex->table->has_cors && preflight(ex))
        return;
    fc_router_result result = find_route(ex, NULL, &match);
    if (ex->table->https_redirect_status && exchange_redirect_to_https(ex, result, &match))
        return;
    if (result != FC_ROUTER_FOUND) {
        reject_unrouted(ex, result, &match);
        return;
    }
    ex->route = &ex->table->routes[match.index];
    if (ex->route->ip_filter.n && !exchange_check_address(ex, ex->route->ip_filter))
        return;
    uint64_t max = ex->route->body_bytes_max;
    if (max && head->framing == FC_BODY_LENGTH && head->content_length > max) {
        exchange_fail_body_limit(ex);
        return;
    }
    req->ignore_reset = ex->route->ignore_client_abort;
    ex->upgrade = may_upgrade(req);
    ex->request_chunked = head->framing == FC_BODY_CHUNKED;
    uint32_t total_ms = ex->route->total_ms, grpc_ms = ex->grpc ? exchange_grpc_timeout(req) : 0;
    if (grpc_ms && (!total_ms || grpc_ms < total_ms))
        total_ms = grpc_ms;
    if (total_ms)
        fc_loop_timer(proxy->server.loop, &ex->total, fc_loop_now_ms(proxy->server.loop) + total_ms);
    if (!ex->route->limits || exchange_limit(ex, false))
        authenticate(ex, &match);
}

const fc_http_ops exchange_http_ops = {
    .request = on_request,
    .refuse = on_refuse,
    .body = exchange_on_body,
    .body_end = exchange_on_body_end,
    .drain = on_drain,
    .failed = on_failed,
    .hangup = on_hangup,
};
