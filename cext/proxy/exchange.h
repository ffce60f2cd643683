/* Internal state and functions of an exchange: one proxied request and its response. Private to cext/proxy. */
#ifndef FC_PROXY_EXCHANGE_H
#define FC_PROXY_EXCHANGE_H

#include "buffering/spool.h"
#include "fc/base/slice.h"
#include "fc/base/text.h"
#include "fc/proxy/auth.h"
#include "fc/proxy/header_name.h"
#include "fc/proxy/path_variant.h"
#include "fc/proxy/proxy.h"
#include "fc/proxy/query.h"
#include "header_text.h"

enum fc_exchange_state {
    EX_ROUTE,
    EX_AUTH_WAIT,
    EX_QUOTA,
    EX_CACHE_WAIT,
    EX_CACHED,
    EX_STATIC,
    EX_HOOK,
    EX_BUFFER,
    EX_LEASE,
    EX_AWAIT,
    EX_RELAY,
    EX_BACKLOG,
    EX_TUNNEL
};

struct fc_exchange {
    fc_lease lease;
    fc_http_req *req;
    fc_route_table *table; /* Owned reference. */
    const fc_route *route; /* NULL until the request is routed. */
    fc_buf *head_out;      /* The request head for the upstream, kept for retries. */
    fc_buf *in;            /* Input from the upstream. data[pos .. used) is unprocessed. */
    uint32_t head_out_len;
    uint32_t pos, last_len;
    uint32_t sends; /* Number of times that the request head was sent upstream, including retries. */
    uint8_t state;
    bool request_chunked; /* The request body is forwarded with chunked encoding. */
    bool request_done;    /* The whole request has been queued for the upstream. */
    /* The request cannot be retried, because part of its body was forwarded without being saved in `body`. */
    bool body_lost;
    bool write_failed;     /* A write to the upstream failed. Data that it already sent is still read. */
    bool client_fin;       /* The client has half-closed the tunnel. */
    bool response_started; /* a final response head has been queued for the client */
    bool upgrade;          /* The client's Upgrade header is forwarded. */
    bool grpc;             /* The request is a gRPC call. */
    bool grpc_timeouts;    /* The timeouts and the body limit in route->grpc apply. */
    int8_t grpc_status;    /* The response's grpc-status, or -1 if unknown. */
    bool keep_client;
    bool reply_chunked; /* The response body is sent with chunked encoding. */
    bool upstream_reusable;
    bool reply_trailers; /* The response's last chunk has been read, and trailers follow. */
    bool finished;
    bool upstream_failed;  /* The exchange ended with an error that counts against the upstream. */
    uint8_t interims;      /* Number of 1xx responses so far. */
    uint8_t reply_framing; /* The framing of the upstream's response body. */
    uint16_t status;
    uint64_t reply_left;
    fc_chunked reply_chunks;
    uint64_t hash;       /* Key hash for consistent hashing. */
    uint32_t timeout_ms; /* Duration of the timeout that is currently set on the upstream connection. */
    uint64_t leased_ns, first_byte_ns;
    /* Upstream latency: the time from sending the end of the request to receiving the response headers. It is 0 if a
     * slow client may have distorted it. */
    uint64_t latency_ns;
    /* When the adaptive concurrency limiter admitted the request, for measuring its latency; 0 if it holds no
     * permit. */
    uint64_t admitted_ns;
    fc_timer total;
    fc_task flush; /* Writes the queued request bytes to the upstream after the current batch of I/O events. */
    /* Reference to the buffer that contains this struct, held while the `flush` task is queued. */
    fc_buf *req_mem;
    fc_buf *framing;                    /* Buffer for chunk-size lines, trailers and other short pieces. */
    fc_slice subject;                   /* The authenticated subject; points into `identity`. */
    fc_buf *limit_state;                /* Holds an fc_limit_state, or NULL if the route has no limits. */
    const char *error;                  /* Error code for the access log (see PROTOCOL.md), or NULL. */
    char request_id[FC_REQUEST_ID_MAX]; /* From a trusted proxy, or 16 random hex digits. */
    uint8_t request_id_len;
    uint8_t auth_reason;       /* The fc_auth_reason to report if no provider accepts the request. */
    uint32_t auth_next;        /* Index of the next auth provider to try. */
    fc_auth_wait wait;         /* Waits for the credential to be verified while the state is EX_AUTH_WAIT. */
    fc_buf *identity;          /* Holds the fc_auth_result, subject and identity headers. */
    fc_slice identity_fields;  /* Identity header lines for the upstream. */
    fc_trace trace;            /* trace.span is 0 if tracing is off. */
    fc_hook_call *hook;        /* The hook call that is buffering a body or running. */
    bool hook_buffering;       /* Body bytes are being buffered for the hook. */
    bool hook_changed_headers; /* The request hook changed the headers. Tracked only on routes with a cache. */
    bool body_buffered;        /* The whole request body was received before the upstream was contacted. */
    bool buffers_response;
    spool_reader *body;    /* The buffered request body, or the start of a streamed one for retries, or NULL. */
    spool_reader *backlog; /* The part of the response that does not fit in the client's queue, or NULL. */
    fc_encoder *encoder;   /* Response compressor, or NULL. */
    uint8_t coding;        /* The encoder's fc_coding. */
    struct decompressor *request_decoder; /* Request body decompressor, or NULL. */
    bool coding_varies;                   /* The response depends on Accept-Encoding. */
    const fc_mirror *mirror_to;           /* The route's mirror settings; cleared once mirroring starts. */
    struct exchange_mirror *mirror; /* The copy of this request that is being sent to a mirror upstream, or NULL. */
    struct cached_context *cache;   /* NULL if the request does not use the cache. */
    fc_buf *cache_mem;
    struct static_transfer *transfer; /* NULL unless a static file is being opened or sent. */
    bool background;                  /* The exchange has no client, and only refreshes a cache entry. */
    bool invalidates; /* Whether a successful response must invalidate the cache entries for this URL. */
    fc_router_tested tested_headers;
};

static inline fc_exchange *exchange_of(fc_http_req *req) { return (fc_exchange *)fc_http_app(req); }
static inline fc_exchange *exchange_of_lease(fc_lease *lease) { return FC_CONTAINER_OF(lease, fc_exchange, lease); }
static inline fc_proxy *proxy_of(const fc_http_req *req) { return (fc_proxy *)req->server->app; }

static inline fc_buf *exchange_alloc(const fc_exchange *ex, size_t n) { return fc_http_alloc(ex->req->conn, n); }
static inline fc_budget *exchange_memory(const fc_exchange *ex)
{
    return fc_bufpool_budget(ex->req->server->loop->bufs);
}
static inline uint64_t exchange_optional_memory(const fc_exchange *ex)
{
    return fc_bufpool_optional(ex->req->server->loop->bufs, fc_http_account(ex->req));
}

static inline void count(fc_proxy *proxy, fc_proxy_cell cell, uint64_t n)
{
    if (proxy->metrics.row)
        proxy->metrics.row[proxy->metrics.cell[cell]] += n;
}

/* Return the exchange's route with its metrics registered. REQUIRES ex->route and the proxy's metrics. */
static inline const fc_route *metered_route(fc_exchange *ex)
{
    if (!ex->route->duration_us) {
        fc_proxy_metrics *metrics = &proxy_of(ex->req)->metrics;
        metrics->register_route(metrics->owner, (fc_route *)(uintptr_t)ex->route);
    }
    return ex->route;
}

static inline void count_cache_lookup(fc_exchange *ex, bool hit)
{
    fc_proxy *proxy = proxy_of(ex->req);
    fc_cache_count(proxy->cache, hit);
    count(proxy, hit ? FC_CELL_CACHE_HITS : FC_CELL_CACHE_MISSES, 1);
    if (proxy->metrics.row) {
        const fc_route *route = metered_route(ex);
        proxy->metrics.row[hit ? route->cache_hits : route->cache_misses]++;
    }
}

/* --- headers.c, request_values.c ---------------------------------------------------------------------------------- */

/* Merge the slashes at the start of the path written since `start`. URL parsers read "//a/b" as "/b" on the host "a".
 */
void exchange_merge_leading_slashes(fc_text *out, char *start);
/* Build the upstream request head in ex->head_out, to be completed by exchange_finalize_request. Returns 0 or an HTTP
 * error status. */
int exchange_build_request(fc_exchange *ex, const fc_router_match *match);
/* Complete the request head, adding the leased endpoint's Host if needed. Returns false if it does not fit. */
bool exchange_finalize_request(fc_exchange *ex);
void exchange_build_reply(fc_exchange *ex, const char *base, const fc_http1_head *head, fc_text *out);
void exchange_build_interim(fc_exchange *ex, const char *base, const fc_http1_head *head, fc_text *out);
/* Find the client's address, using X-Forwarded-For from trusted proxies. Returns false if one of them reported a
 * malformed address. *client is then the address of that proxy. */
bool exchange_find_client(const fc_http_req *req, fc_addr *client);

/* Return the address that exchange_find_client finds. */
static inline fc_addr exchange_client(const fc_http_req *req)
{
    fc_addr client;
    exchange_find_client(req, &client);
    return client;
}

/* Return whether `address` belongs to a trusted proxy. */
bool proxy_trusts(const fc_proxy *proxy, const fc_addr *address);
/* Return whether the client used HTTPS, according to the listener or to X-Forwarded-Proto from a trusted proxy. */
bool exchange_is_https(const fc_http_req *req);
static inline fc_slice scheme_name(bool https) { return https ? (fc_slice){"https", 5} : (fc_slice){"http", 4}; }
/* Return the scheme that the client used: "http" or "https". */
static inline fc_slice exchange_scheme(const fc_http_req *req) { return scheme_name(exchange_is_https(req)); }
/* Respond to the request if it is an ACME challenge for one of the proxy's domains, and return whether it was. */
bool exchange_serve_acme_challenge(fc_exchange *ex);
/* Redirect the request to HTTPS unless it is exempt, and return whether it got a response. */
bool exchange_redirect_to_https(fc_exchange *ex, fc_router_result result, const fc_router_match *match);
/* Return the value of the first header, cookie or query parameter with this name, or an empty slice. */
fc_slice exchange_header(const fc_http_req *req, fc_slice name);
fc_slice exchange_cookie(const fc_http_req *req, fc_slice name);
fc_slice exchange_query(const fc_http_req *req, fc_slice name);
/* These functions return the value of the header, cookie or query parameter `name`, or an empty slice unless it occurs
 * exactly once. Another spelling of the name, such as the header X_Name for X-Name, counts as a repetition. A cookie
 * value is trimmed and unquoted. */
fc_slice exchange_unique_header(const fc_http_req *req, fc_slice name);
fc_slice exchange_unique_cookie(const fc_http_req *req, fc_slice name);
fc_slice exchange_unique_query(const fc_http_req *req, fc_slice name);
#define FC_HOST_MAX 256
/* Write the requested host to `lower` and return it: in lower case, without the port, and truncated to 255 bytes. */
fc_slice exchange_host(const fc_http_req *req, char lower[FC_HOST_MAX]);

/* Replaces our request id with a valid X-Request-Id of the request. REQUIRES: the peer is trusted. */
void exchange_adopt_request_id(fc_exchange *ex);
/* Parse Max-Forwards into *hops. Returns false if it is absent or invalid. */
bool exchange_max_forwards(const fc_http_req *req, uint64_t *hops);
/* Return whether a header or trailer from the client is forwarded, before the route's transforms are applied.
 * Identity headers were removed on arrival; the caller must exclude them from trailers. */
bool exchange_forwards_header(const fc_exchange *ex, fc_http_field id, fc_slice name);
/* Return whether only trusted proxies may send this header: Forwarded, X-Forwarded-* or X-Real-IP. */
bool exchange_is_forwarding_header(fc_http_field id, fc_slice name);
/* Return whether ordinary clients may not send this header: Forwarded, X-Forwarded-*, X-Real-IP, Proxy and the like. */
bool exchange_is_restricted_header(fc_http_field id, fc_slice name);
/* Return whether the gateway removes this request header on every route. Used as the router's is_stripped callback. */
bool exchange_strips_header(const void *exchange, const fc_http1_field *field);

/* Return whether the peer is a trusted proxy. */
bool exchange_peer_is_trusted(const fc_http_req *req);

/* Return whether a response header is end-to-end and so is forwarded. */
bool exchange_forwards_reply_header(const char *base, const fc_http1_head *head, const fc_http1_field *field);

/* --- request_check.c ---------------------------------------------------------------------------------------------- */

/* Return why the method, host or a header name must be rejected with 400, or NULL. */
const char *exchange_check_request(const fc_http_req *req);

/* --- trace.c ------------------------------------------------------------------------------------------------------ */

/* Write the request's trace ID as 32 hex digits. Return false and write nothing if tracing is off and the client did
 * not send exactly one valid traceparent header. */
bool exchange_trace_id(const fc_exchange *ex, char out[32]);
/* Continue or start a trace. This and the following functions require that tracing is on. */
void exchange_trace_begin(fc_exchange *ex);
/* Return whether an incoming trace header must be dropped in favor of the gateway's trace context. */
bool exchange_trace_replaces(const fc_exchange *ex, fc_http_field id, fc_slice name);
void exchange_put_trace_headers(const fc_exchange *ex, fc_text *out);
/* Queue the span of a finished, sampled exchange for export. */
void exchange_trace_end(fc_exchange *ex);

/* --- error_response.c --------------------------------------------------------------------------------------------- */

/* Errors that the gateway generates. The gateway's PROTOCOL.md lists the status, problem type and log code of each. */
enum problem {
    PROBLEM_BAD_REQUEST,
    PROBLEM_NO_ROUTE,
    PROBLEM_METHOD,
    PROBLEM_IP_DENIED,
    PROBLEM_HEADER_TIMEOUT,
    PROBLEM_BODY_TIMEOUT,
    PROBLEM_BODY_TOO_LARGE,
    PROBLEM_URL_TOO_LONG,
    PROBLEM_QUOTA,
    PROBLEM_HEADER_TOO_LARGE,
    PROBLEM_UNKNOWN_CODING,
    PROBLEM_BAD_RESPONSE,
    PROBLEM_UPSTREAM_CLOSED,
    PROBLEM_CONNECT_FAILED,
    PROBLEM_NO_TARGET,
    PROBLEM_NO_HEALTHY_TARGET,
    PROBLEM_BREAKER_OPEN,
    PROBLEM_OVERLOADED,
    PROBLEM_SHED,
    PROBLEM_SPOOL,
    PROBLEM_CONNECT_TIMEOUT,
    PROBLEM_SEND_TIMEOUT,
    PROBLEM_FIRST_BYTE_TIMEOUT,
    PROBLEM_TOTAL_TIMEOUT,
    PROBLEM_NOT_CACHED,
    PROBLEM_VERSION,
    PROBLEM_LOOP,
    PROBLEM_NO_FILE,
    PROBLEM_FILE_DENIED,
    PROBLEM_FILE_ERROR,
    PROBLEM_PRECONDITION,
    PROBLEM_RANGE,
    PROBLEM_HOOK,
    PROBLEM_AUTH, /* First of the authentication errors, one per fc_auth_reason. */
};

/* Return the PROBLEM_* error code for an HTTP error status, or PROBLEM_BAD_REQUEST if the status has none. */
enum problem proxy_problem_for_status(int status);
/* Send an RFC 9457 error response and end the exchange. `extra` holds additional CRLF-terminated header lines, or is
 * NULL. */
void proxy_send_error(fc_exchange *ex, enum problem problem, const char *detail, const char *extra);
/* Send an error response with additional JSON `members`, each preceded by a comma. `members` may be NULL. */
void proxy_send_error_with(fc_exchange *ex, enum problem problem, const char *detail, const char *extra,
                           const char *members);

/* Respond with 204 and an Allow header to an OPTIONS request that is addressed to the gateway. */
void proxy_send_options(fc_exchange *ex);

/* Allocate a buffer for a gateway-generated response. On failure, aborts the exchange and returns NULL. */
fc_buf *proxy_alloc_response(fc_exchange *ex, size_t n);
/* Append the common headers to the head in `out`, send it with `body`, and end the exchange. Takes ownership of `buf`.
 * If the head overflows, responds with 431 instead, because client-supplied values caused that. */
void proxy_send_response(fc_exchange *ex, fc_buf *buf, fc_text *out, uint16_t status, fc_slice body);

/* --- transform/edit.c --------------------------------------------------------------------------------------------- */

typedef enum fc_edit_action { FC_ACTION_KEEP, FC_ACTION_DROP, FC_ACTION_RENAME } fc_edit_action;

/* Return whether `edits` keep, drop or rename the header or parameter `name`. Sets bit i of *seen if edit i matches,
 * and *renamed to the new name, if any. */
fc_edit_action exchange_edit(const fc_edits *edits, fc_slice name, uint64_t *seen, fc_slice *renamed);
/* Return what the route's transforms do with a request header of this name. */
fc_edit_action exchange_request_header_action(const fc_route *route, fc_slice name);
/* Write the headers that `edits` set or add, and defaults for absent headers. `seen` is the bitmask of matched edits
 * from exchange_edit. `match` is NULL if there are no path parameters. */
void exchange_put_edits(fc_text *out, const fc_exchange *ex, const fc_edits *edits, uint64_t seen,
                        const fc_router_match *match);
size_t exchange_edits_size(const fc_exchange *ex, const fc_edits *edits);
size_t exchange_value_size(const fc_exchange *ex, const fc_value *value);
void exchange_put_value(fc_text *out, const fc_exchange *ex, const fc_value *value, const fc_router_match *match,
                        bool in_query);
/* Write "?" and the query after applying edits and stripping credentials. Writes nothing if no parameter remains. */
void exchange_put_edited_query(fc_text *out, const fc_exchange *ex, const fc_edits *edits,
                               const fc_router_match *match);

/* --- transform/location.c ----------------------------------------------------------------------------------------- */

/* Return a trusted proxy's X-Forwarded-Prefix without its final slash, or an empty slice unless it is a plain path. */
fc_slice exchange_forwarded_prefix(const fc_http_req *req);
/* Write the public form of a URL from the upstream, with `prefix` before the gateway's own paths. Returns false, having
 * written nothing, if no rule applies. */
bool exchange_put_public_url(fc_text *out, const fc_exchange *ex, fc_slice prefix, fc_slice url);
/* Rewrite the header line at the end of `out`, which has this `value`, if it is the upstream's Location or Refresh. */
void exchange_rewrite_location(fc_text *out, const fc_exchange *ex, fc_slice name, fc_slice value);

/* --- transform/cors.c; REQUIRES ex->route->cors ------------------------------------------------------------------- */

size_t exchange_cors_size(const fc_exchange *ex);
void exchange_put_cors_headers(const fc_exchange *ex, fc_text *out);
/* Return whether the request is a CORS preflight, and set *method to its Access-Control-Request-Method. This may be
 * called before the request is routed. */
bool exchange_wants_preflight(const fc_http_req *req, fc_slice *method);
void exchange_preflight(fc_exchange *ex, fc_slice method);

/* --- grpc.c ------------------------------------------------------------------------------------------------------- */

/* Return whether the request is a gRPC call over HTTP/2. */
bool exchange_is_grpc(const fc_http_req *req);
/* Return the request's grpc-timeout header in milliseconds, or 0 if it is absent or invalid. */
uint32_t exchange_grpc_timeout(const fc_http_req *req);
/* Write the grpc-status and grpc-message headers for `problem`. REQUIRES ex->grpc. */
void exchange_put_grpc_headers(fc_exchange *ex, enum problem problem, const char *detail, fc_text *out);
/* Handle the upstream's final response head in place of exchange_retry_status, with the same result. This and the
 * following functions REQUIRE ex->grpc. */
bool exchange_grpc_on_reply(fc_exchange *ex, const char *base, const fc_http1_head *head);
void exchange_grpc_on_trailers(fc_exchange *ex, const char *base, const fc_http1_head *trailers);
/* Settle ex->grpc_status for a finished call, and count it. */
void exchange_grpc_end(fc_exchange *ex);
/* Return whether the call ended with a status that OpenTelemetry classifies as a server error. */
bool exchange_grpc_failed(const fc_exchange *ex);
/* End a partially sent gRPC response with error trailers. Returns false if trailers cannot be sent. */
bool exchange_grpc_abort(fc_exchange *ex, enum problem problem);

/* --- direct_response.c -------------------------------------------------------------------------------------------- */

/* Return the reason phrase of a common status, or an empty slice. */
fc_slice proxy_reason_phrase(unsigned status);
/* REQUIRES ex->route->fixed. */
void exchange_send_direct_response(fc_exchange *ex, const fc_router_match *match);

/* --- static files (static/internal.h) ----------------------------------------------------------------------------- */

/* Respond with a file, or continue with exchange_resume_upstream. REQUIRES ex->route->files. */
void exchange_serve_static(fc_exchange *ex, const fc_router_match *match);
/* Send more of the file. This and the next function REQUIRE ex->transfer. */
void exchange_static_drain(fc_exchange *ex);
void exchange_static_end(fc_exchange *ex);
/* Close all static files. REQUIRES: all connections are closed. */
void proxy_static_stop(fc_proxy *proxy);

/* --- router/slash_redirect.c -------------------------------------------------------------------------------------- */

/* Handle a request that would match a different route with a trailing slash: redirect it to that path if the other
 * route has higher precedence. `rank` is the precedence of the current match (lower wins). Returns whether the request
 * was handled. */
bool exchange_redirect_to_slash(fc_exchange *ex, uint32_t rank);

/* --- limits/adaptive_concurrency.c; REQUIRES: the upstream is adaptive -------------------------------------------- */

/* Acquire an adaptive concurrency permit. Returns false after responding with 503. */
bool exchange_admit(fc_exchange *ex);
/* Release the request's adaptive concurrency permit. REQUIRES: it holds one (ex->admitted_ns is nonzero). */
void exchange_admit_end(fc_exchange *ex);
/* Start measuring latency at the end of a streamed upload, during which the request held no permit. */
void exchange_readmit(fc_exchange *ex);

/* --- transform/hook.c --------------------------------------------------------------------------------------------- */

/* Start the request hook, which continues with exchange_after_request_hook. REQUIRES: the route has one, and
 * ex->head_out is built. */
void exchange_hook_request(fc_exchange *ex);
/* Start the route's response hook, which continues with exchange_after_response_hook. Returns true if the caller must
 * pass the body to exchange_hook_body, or false if the exchange is suspended or has ended. */
bool exchange_hook_reply(fc_exchange *ex, const char *head, size_t n);
/* Buffer body bytes for the hook. Returns 0, -E2BIG at its limit, or -ENOMEM at the client's share of memory. REQUIRES
 * ex->hook_buffering. */
int exchange_hook_body(fc_exchange *ex, const char *p, size_t n);
void exchange_hook_body_end(fc_exchange *ex);
/* Cancel the hook call. REQUIRES ex->hook. */
void exchange_hook_cancel(fc_exchange *ex);

/* --- upstream/mirror.c -------------------------------------------------------------------------------------------- */

/* Mirror the request, subject to the sampling and concurrency limit in `spec`. REQUIRES ex->head_out. */
void exchange_mirror(fc_exchange *ex, const fc_mirror *spec);
/* Send body bytes to the mirror. REQUIRES ex->mirror. */
void exchange_mirror_body(fc_exchange *ex, fc_buf *buf, const char *p, size_t n);
void exchange_mirror_body_end(fc_exchange *ex);
/* Detach the mirrored request from the exchange. It continues only if it has received the whole request. */
void exchange_mirror_detach(fc_exchange *ex);
void exchange_mirrors_end(fc_proxy *proxy);

/* --- upstream/traffic_split.c; REQUIRES ex->route->split ---------------------------------------------------------- */

/* Select a branch of the traffic split and return its route. */
const fc_route *exchange_split(fc_exchange *ex);

/* --- response headers that a route adds --------------------------------------------------------------------------- */

/* Return the last provider's result. REQUIRES ex->identity. */
static inline const fc_auth_result *exchange_auth_result(const fc_exchange *ex)
{
    return (const void *)ex->identity->data;
}
/* Return the Set-Cookie lines of a forward auth service that admitted the request. They bypass the cache. */
static inline fc_slice exchange_auth_cookies(const fc_exchange *ex)
{
    fc_slice fields = ex->identity_fields;
    return fields.p ? (fc_slice){fields.p + fields.n, exchange_auth_result(ex)->reply_len} : (fc_slice){"", 0};
}

/* Return an upper bound on the header bytes that CORS, header transforms and forward auth add to a response. */
static inline size_t exchange_route_headers_size(const fc_exchange *ex)
{
    const fc_route *route = ex->route;
    if (FC_LIKELY(!route || (!route->cors && !route->reply_edits && !ex->identity)))
        return route ? route->location.growth : 0;
    return route->location.growth + exchange_auth_cookies(ex).n + (route->cors ? exchange_cors_size(ex) : 0) +
           (route->reply_edits ? exchange_edits_size(ex, route->reply_edits) : 0);
}
static inline void exchange_put_route_headers(const fc_exchange *ex, uint64_t seen, fc_text *out)
{
    const fc_route *route = ex->route;
    if (FC_LIKELY(!route || (!route->cors && !route->reply_edits && !ex->identity)))
        return;
    fc_text_slice(out, exchange_auth_cookies(ex));
    if (route->cors)
        exchange_put_cors_headers(ex, out);
    if (route->reply_edits)
        exchange_put_edits(out, ex, route->reply_edits, seen, NULL);
}

/* --- limits/rate_limit.c ------------------------------------------------------------------------------------------ */

/* Check the limits that are keyed by identity if `after_auth` is true, or else the others. Returns false if the request
 * was rejected or is waiting for Redis. A waiting request resumes in exchange_resume_auth or exchange_resume_forward.
 * REQUIRES ex->route->limits. */
bool exchange_limit(fc_exchange *ex, bool after_auth);
/* Return the maximum size of the RateLimit response headers. REQUIRES ex->limit_state. */
size_t exchange_limit_headers_size(const fc_exchange *ex);
void exchange_put_limit_headers(const fc_exchange *ex, fc_text *out);
/* Return the first limit that rejected the request, or NULL. */
const fc_limit *exchange_rejecting_limit(const fc_exchange *ex);
/* Return the first dry-run limit that would have rejected the request, or NULL. */
const fc_limit *exchange_dry_run_limit(const fc_exchange *ex);
/* Release concurrency permits and update the limits' metrics. REQUIRES ex->limit_state. */
void exchange_limit_end(fc_exchange *ex);

/* --- access_log.c ------------------------------------------------------------------------------------------------- */

void proxy_write_access_log(fc_exchange *ex);

/* --- exchange.c: lifecycle ---------------------------------------------------------------------------------------- */

extern const fc_http_ops exchange_http_ops;
/* Begin an exchange without a client that has the route and upstream request of `from`. Returns NULL on failure.
 * REQUIRES from->head_out. */
fc_exchange *exchange_begin_background(const fc_exchange *from);
/* Return the request's method, host, path, query and headers in the form that the router takes. */
fc_router_request exchange_router_request(fc_exchange *ex);
/* Resume a suspended exchange at the authentication stage. */
void exchange_resume_auth(fc_exchange *ex);
/* Resume a request that was waiting for authentication. The next step checks the per-user rate limits. */
void exchange_resume_user_limits(fc_exchange *ex);
/* Resume a suspended exchange that has passed all limits, and forward it. */
void exchange_resume_forward(fc_exchange *ex);
/* Forward a request for which the route has no static file. */
void exchange_resume_upstream(fc_exchange *ex);
/* Builds the upstream request head in ex->head_out, unless it is already built. On failure, sends the client an error
 * and returns false. */
bool exchange_prepare(fc_exchange *ex, const fc_router_match *match);
/* Resume after the request hook: look up the cache, and forward to the upstream on a miss. */
void exchange_after_request_hook(fc_exchange *ex);
/* Sends ex->head_out to the upstream. */
void exchange_send_upstream(fc_exchange *ex);
/* End the exchange after the whole response has been queued. */
void exchange_end(fc_exchange *ex);
/* Resume sending after the client's output queue has drained. */
void exchange_drained(fc_exchange *ex);
/* Record metrics, write the access log and release the exchange's resources. Idempotent. */
void exchange_finish(fc_exchange *ex);
/* Handle an upstream error: send an error response, or abort the response if it has already started. */
void exchange_fail(fc_exchange *ex, enum problem problem, const char *detail, const char *extra);
void exchange_fail_no_buffers(fc_exchange *ex);
/* Abort a partially sent response, so that the client can detect the truncation. */
void exchange_abort(fc_exchange *ex);
/* End an exchange whose request body has exceeded the route's limit, even if the response has started. */
void exchange_fail_body_limit(fc_exchange *ex);

static inline fc_conn *exchange_upstream(fc_exchange *ex) { return &ex->lease.conn->conn; }
static inline fc_loop *exchange_loop(fc_exchange *ex) { return ex->req->server->loop; }

/* --- forward.c: towards the upstream ------------------------------------------------------------------------------ */

/* Estimate the upstream request's HTTP/2 header list size, which is the header text plus 32 bytes per header. The
 * estimate assumes that the gateway adds 16 headers to the client's. */
static inline uint32_t exchange_header_list_size(const fc_exchange *ex)
{
    return ex->head_out_len + 32 * (ex->req->head.fields_len + 16u);
}
void exchange_acquire(fc_exchange *ex, bool fresh);
void exchange_on_ready(fc_lease *lease);
void exchange_on_lease_failed(fc_lease *lease, fc_lease_failure why);
/* Buffer request body bytes, or queue them for the upstream and the mirror. Returns 0, -ENOMEM or -ENOSPC. */
int exchange_put_body(fc_exchange *ex, fc_buf *buf, const char *p, size_t n);
/* Finish the request body. `trailers` may be NULL. */
void exchange_put_body_end(fc_exchange *ex, const char *base, const fc_http1_head *trailers);
void exchange_on_body(fc_http_req *req, fc_buf *buf, const char *p, size_t n);
void exchange_on_body_end(fc_http_req *req, const char *base, const fc_http1_head *trailers);
void exchange_on_flush(fc_loop *loop, fc_task *task);
void exchange_pass_fin(fc_exchange *ex);
#define GRPC_PERMIT_MS 1000u
/* Return whether this gRPC call has no first-byte timeout but holds an adaptive concurrency permit. It gives up the
 * permit after GRPC_PERMIT_MS, because servers send the headers of a quiet stream only with its first message. */
static inline bool exchange_permit_expires(const fc_exchange *ex)
{
    return ex->grpc_timeouts && !ex->route->grpc.first_byte_ms && ex->admitted_ns;
}
static inline uint32_t exchange_first_byte_ms(const fc_exchange *ex)
{
    if (!ex->grpc_timeouts)
        return ex->route->first_byte_ms;
    return exchange_permit_expires(ex) ? GRPC_PERMIT_MS : ex->route->grpc.first_byte_ms;
}
static inline uint32_t exchange_between_bytes_ms(const fc_exchange *ex)
{
    return ex->grpc_timeouts ? ex->route->grpc.between_bytes_ms : ex->route->between_bytes_ms;
}
/* Restart the upstream timeout that applies in the current state. */
void exchange_restart_timeout(fc_exchange *ex);
/* Set the upstream connection to time out after `in_ms`. 0 disables the timeout. */
void exchange_set_timeout(fc_exchange *ex, uint32_t in_ms);
/* Return whether the rest of the request body has no destination, because the upstream connection is gone. */
static inline bool exchange_discards_body(const fc_exchange *ex)
{
    return ex->state != EX_BUFFER && (!ex->lease.conn || ex->write_failed);
}
/* Continue reading or decompressing the request body, once its destination has space again. */
void exchange_resume_body(fc_exchange *ex);
int exchange_put_last_chunk(fc_exchange *ex, fc_outq *to, const char *base, const fc_http1_head *trailers);

/* --- buffering/request.c, buffering/response.c -------------------------------------------------------------------- */

/* Return whether this is a gRPC call to an upstream that is declared to serve gRPC, so that it must be streamed. */
static inline bool exchange_is_duplex(const fc_exchange *ex) { return ex->grpc && ex->route->grpc.enabled; }
/* Create ex->body. Returns false if allocation fails. */
bool exchange_open_body(fc_exchange *ex, spool_kind kind);
/* Start receiving the request body. The exchange continues with exchange_send_upstream. Returns false if the
 * body must be streamed instead, because there is no directory for temporary files. */
bool exchange_buffer_request(fc_exchange *ex);
/* Append to the request body, and pause the client if the spool is full. Returns 0, -ENOMEM or -ENOSPC. */
int exchange_buffer_body(fc_exchange *ex, fc_buf *buf, const char *p, size_t n);
/* End the exchange after exchange_put_body has returned the error `rc`. */
void exchange_fail_body(fc_exchange *ex, int rc);
/* Mark ex->body as complete, and give ex->head_out its length. Returns false after responding with an error. */
bool exchange_seal_body(fc_exchange *ex);
/* Send as much of the complete body as the upstream connection accepts, if there is one. */
void exchange_send_buffered_body(fc_exchange *ex);
/* Respond with 503 and return true if the client's unread responses have nearly used up its share of the spool. */
bool exchange_refuse_unread(fc_exchange *ex);
/* Decide from the upstream's response head whether the body may be spooled. Returns false after ending the exchange
 * with an error. */
bool exchange_select_buffering(fc_exchange *ex, const char *base, const fc_http1_head *head);
/* Send framed response body bytes, or spool them if the client is behind. Returns 0 or -errno. */
int exchange_send(fc_exchange *ex, fc_buf *buf, const char *p, size_t n);
/* Return whether the producer of the response must wait for exchange_drained. */
bool exchange_response_blocked(fc_exchange *ex);
static inline bool exchange_has_backlog(const fc_exchange *ex) { return ex->backlog && spool_unread(ex->backlog); }
/* Move spooled bytes to the client. Returns whether the producer may continue; if not, `ex` may have ended. */
bool exchange_send_backlog(fc_exchange *ex);

/* --- upstream/outcome.c ------------------------------------------------------------------------------------------- */

/* Return whether the upstream caused `problem`, rather than the client or the gateway. */
bool exchange_upstream_at_fault(fc_exchange *ex, enum problem problem);
/* Record a failed attempt if the upstream caused `problem`, and return whether it did. */
bool exchange_report_error(fc_exchange *ex, enum problem problem);
/* Report the response status to the upstream's health tracking, and set ex->latency_ns. Returns false, and reports
 * nothing, if the client may have caused the status, for example by an unfinished upload. */
bool exchange_report_status(fc_exchange *ex, uint32_t status);
/* Set ex->latency_ns for the head of a gRPC response, whose outcome depends on its grpc-status. */
void exchange_report_grpc_head(fc_exchange *ex);
/* Report the outcome of a gRPC call. Returns false, and reports nothing, for a failure after the client's deadline. */
bool exchange_report_grpc_outcome(fc_exchange *ex, fc_outcome outcome);

/* --- upstream/retry.c --------------------------------------------------------------------------------------------- */

/* Copy the bytes of a streamed request body to ex->body if they may be sent again. */
void exchange_retry_save_body(fc_exchange *ex, const char *p, size_t n);
/* These functions retry the request, if allowed, after the upstream connection was lost or timed out. A result of true
 * means that the retry has taken over, and the caller must not use `ex` again. */
bool exchange_retry_lost(fc_exchange *ex);
bool exchange_retry_timeout(fc_exchange *ex);
/* Likewise after a Trailers-Only response with the gRPC status UNAVAILABLE. */
bool exchange_retry_unavailable(fc_exchange *ex);
/* Record the response status, and retry if the policy allows it. `reusable` is whether the connection can be pooled. If
 * this returns true, the caller must not use `ex` again. */
bool exchange_retry_status(fc_exchange *ex, uint32_t status, bool reusable);

/* Handle the closing of the upstream connection. `clean_end` means an orderly FIN, which completes a close-delimited
 * response. */
void exchange_on_upstream_closed(fc_exchange *ex, bool clean_end);

/* --- relay.c: from the upstream ----------------------------------------------------------------------------------- */

extern const fc_lease_ops exchange_lease_ops;
/* Release the upstream connection after a complete response. It is pooled only if both messages ended cleanly. */
void exchange_release_upstream(fc_exchange *ex);
/* Release the upstream connection and finish the exchange, after the whole response has been read. */
void exchange_complete(fc_exchange *ex);
void exchange_drop_input(fc_exchange *ex);
/* Continue after the response hook, once the head has been sent. `complete` is whether the body has been sent too. */
void exchange_after_response_hook(fc_exchange *ex, bool complete);
/* Finish the compressed stream and send the last chunk. Returns 0 or -errno. REQUIRES ex->encoder. */
int exchange_end_encoded(fc_exchange *ex);

#endif
