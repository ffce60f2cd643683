/* HTTP reverse proxy.
 *
 * The proxy receives requests from an fc_http_server, passes each through the phases in proxy/pipeline.c, leases a
 * connection to an upstream endpoint, and relays both bodies in bounded memory, with buffering or backpressure. It
 * never calls the Python interpreter. proxy/exchange/exchange.h describes an exchange: one request and its response.
 *
 * Message framing is always regenerated from parsed values, never copied (RFC 9112 6, 11.2). Route tables are immutable
 * and reference-counted, so an exchange finishes on the table that it started with.
 *
 * Thread safety: use only from the owning event loop. */
#pragma once

#include "fc/base/date.h"
#include "fc/base/hist.h"
#include "fc/base/logfile.h"
#include "fc/net/http_server.h"
#include "fc/proto/encoder.h"
#include "fc/proto/trace.h"
#include "fc/proxy/auth.h"
#include "fc/proxy/cache_peers.h"
#include "fc/proxy/edit.h"
#include "fc/proxy/freshness.h"
#include "fc/proxy/hook.h"
#include "fc/proxy/limit.h"
#include "fc/proxy/quota_queue.h"
#include "fc/proxy/router.h"
#include "fc/proxy/spool_storage.h"
#include "fc/proxy/status_set.h"
#include "fc/proxy/upstream.h"
#include "fc/shm/meter.h"
#include "fc/shm/records.h"

typedef struct fc_proxy fc_proxy;
typedef struct fc_route fc_route;
typedef struct fc_route_table fc_route_table;
typedef struct fc_exchange fc_exchange;

/* --- routes ------------------------------------------------------------------------------------------------------- */

typedef enum fc_host_mode { FC_HOST_PRESERVE, FC_HOST_UPSTREAM, FC_HOST_LITERAL } fc_host_mode;

typedef enum fc_hash_on {
    FC_HASH_CLIENT_IP,
    FC_HASH_PATH,
    FC_HASH_HEADER, /* Pick the endpoint by hashing the first request header whose name is fc_route.hash_name. */
    FC_HASH_COOKIE,
    FC_HASH_QUERY,
} fc_hash_on;

/* One piece of a rewritten path. */
typedef enum fc_part_kind { FC_PART_LITERAL, FC_PART_PARAM, FC_PART_TAIL } fc_part_kind;

typedef struct fc_path_part {
    fc_part_kind kind;
    /* For FC_PART_LITERAL, the text to insert. For FC_PART_PARAM, the path parameter's name, or empty to select it by
     * `number`. For FC_PART_TAIL, the prefix to strip from the request path. */
    fc_slice text;
    uint32_t number; /* For FC_PART_PARAM without a name, the index of the path parameter. */
} fc_path_part;

#define FC_STATUS_END 600

/* The indexes of a route's metrics in the worker's array of values. */
typedef struct fc_route_metrics {
    uint32_t duration_us;
    uint32_t cache_hits, cache_misses, limited; /* These exist only if the route has a cache or rate limits. */
    /* The counter of each status, or of requests without a response at index 0. It is 0 until its first use. */
    uint32_t requests[FC_STATUS_END];
} fc_route_metrics;

/* A route's authentication requirements. */
typedef struct fc_route_auth {
    const fc_auth_provider *const *providers; /* Providers are tried in this order. */
    uint32_t providers_len;
    bool required;       /* If false, requests without a credential proceed anonymously. */
    fc_slice grants;     /* The bits that the grants of an fc_auth_result must have. */
    fc_slice scope_text; /* Names of the required scopes, for WWW-Authenticate. */
} fc_route_auth;

/* Hard limit on the size of a request or response head, regardless of the settings. */
#define FC_PROXY_HEAD_BYTES_MAX (60u * 1024u)

/* Conditions for retrying a request on another endpoint. Failover after a failed connect is not a retry, because
 * nothing was sent. */
typedef enum fc_retry_on {
    FC_RETRY_RESET = 1,       /* The connection closed before any response byte arrived. */
    FC_RETRY_TIMEOUT = 2,     /* The upstream did not begin its response within first_byte_ms. */
    FC_RETRY_UNAVAILABLE = 4, /* A gRPC call got UNAVAILABLE in a Trailers-Only response. */
} fc_retry_on;

typedef struct fc_retry_policy {
    uint32_t on;            /* Bitmask of fc_retry_on. */
    fc_status_set statuses; /* Response statuses that trigger a retry. */
    bool any_method;        /* Also retry non-idempotent methods. */
} fc_retry_policy;

/* The request attribute that keeps a client on the same branch of a traffic split. Each branch is a copy of the parent
 * route with a different upstream, and is not registered in the router. */
typedef enum fc_split_on {
    FC_SPLIT_RANDOM, /* Choose one of the traffic split's upstreams at random for each request. */
    FC_SPLIT_CLIENT_IP,
    FC_SPLIT_USER, /* The authenticated subject. */
    FC_SPLIT_HEADER,
    FC_SPLIT_COOKIE,
    FC_SPLIT_QUERY,
} fc_split_on;

typedef struct fc_split_branch {
    uint32_t weight;
    const fc_route *route; /* The route that serves this share of the traffic. It must not split traffic again. */
} fc_split_branch;

typedef struct fc_split {
    /* The request attribute, such as a cookie, that decides which upstream of the traffic split gets a request.
     * Requests that lack the attribute are assigned at random. */
    fc_split_on on;
    fc_slice name;
    const fc_split_branch *shares;
    uint32_t total; /* Sum of the weights; must be positive. */
} fc_split;

/* A route's compression settings. */
typedef struct fc_coding_policy {
    const fc_slice *types; /* Media types to compress, such as "text/html", or prefixes such as "text/". */
    uint32_t types_len;
    uint64_t min_bytes; /* Responses with a smaller Content-Length are not compressed. */
    uint8_t gzip_level; /* 0 disables gzip. */
    int8_t br_quality;  /* -1 disables Brotli. */
} fc_coding_policy;

#define FC_EXTENSION_MAX 32

typedef struct fc_media_type {
    fc_slice extension, type; /* The extension is in lower case and has no dot. */
} fc_media_type;

/* A route's static files. Unused settings are empty. */
typedef struct fc_static_files {
    fc_slice directory, file; /* Exactly one is set. */
    /* If its pointer is not NULL, the directory's path continues with the request's host and this text. */
    fc_slice after_host;
    fc_slice prefix;          /* Removed from the request's path. It is decoded and has no trailing slash. */
    fc_slice index, fallback; /* A file name, and the path to which a request for a missing file is redirected. */
    const fc_slice *suffixes; /* Appended to the request's path in turn, until a file exists. */
    uint32_t suffixes_len;
    fc_slice cache_control;
    const fc_media_type *types; /* Sorted by extension. */
    uint32_t types_len;
    bool precompressed, dotfiles, follows_links;
} fc_static_files;

/* Maximum lengths of "scheme://host:port" and of X-Forwarded-Prefix in a rewritten Location. */
#define FC_ORIGIN_MAX 272
#define FC_FORWARDED_PREFIX_MAX 128

/* A URL or path prefix as the upstream writes it and as the client needs it. Neither ends with a slash. */
typedef struct fc_location_rule {
    fc_slice upstream, client;
} fc_location_rule;

/* A route's rewriting of the Location and Refresh headers. */
typedef struct fc_location_policy {
    bool enabled, upstream_tls;
    uint32_t rules_len;
    const fc_location_rule *rules;
    fc_location_rule prefixes; /* Applies to the path of a URL that names the upstream, if no rule matches. */
} fc_location_policy;

/* A route's request mirroring settings. */
typedef struct fc_mirror {
    const fc_route *route;   /* Copy of the parent route that uses the mirror's upstream. */
    uint64_t share;          /* Fraction of requests to mirror, scaled by 2^32. */
    uint32_t max_concurrent; /* Maximum in-flight mirrored requests per worker. */
} fc_mirror;

/* How a route treats gRPC calls. */
typedef struct fc_grpc_policy {
    bool enabled;        /* The upstream serves gRPC. If false, a call has the timeouts of any other request. */
    bool unlimited_body; /* The route's body_bytes_max does not apply. */
    uint32_t first_byte_ms, between_bytes_ms; /* These replace the route's timeouts; 0 disables one. */
    uint32_t failures; /* Bitmask of the statuses that count for breakers and outlier ejection. */
} fc_grpc_policy;

/* The path and query that supply the body of an error. */
typedef struct fc_error_page {
    fc_status_range statuses;
    fc_slice uri;
} fc_error_page;

struct fc_route {
    fc_slice name;
    fc_slice pattern;   /* The paths that the route matches, as a span's http.route. */
    fc_slice limit_key; /* Identifies the route in the keys of limits. */
    /* The units of usage that a request is charged, unless its response has the header `cost_header`. */
    uint32_t cost;
    fc_slice cost_header;
    /* The upstream to forward to. NULL if the route responds by itself (`fixed`, `files`), uses several upstreams
     * (`split`), or only checks access before it rejects the request as unmatched. */
    fc_upstream *upstream;
    const fc_direct_response *fixed;
    const fc_static_files *files; /* Static files, which take precedence over any upstream, or NULL. */
    const fc_split *split;
    const fc_mirror *mirror; /* NULL disables request mirroring. */
    /* The route's request and response hooks, or NULL. They need fc_proxy.hooks to be set. A route with a response hook
     * cannot use `cache`, because cache hits would bypass the hook. */
    const fc_route_hooks *hooks;
    const fc_coding_policy *coding; /* NULL disables compression. */
    const fc_path_part *parts;      /* Path rewrite template, or NULL to keep the path. */
    uint32_t parts_len;
    fc_host_mode host_mode;
    fc_slice host; /* The Host value for FC_HOST_LITERAL. */
    fc_location_policy location;
    fc_hash_on hash_on;
    fc_slice hash_name;
    uint32_t first_byte_ms, between_bytes_ms, total_ms, tunnel_idle_ms; /* Timeouts; 0 disables one. */
    uint32_t stream_idle_ms; /* Replaces between_bytes_ms for a response that the upstream marks as a stream. */
    /* Maximum request body size; 0 uses the listener's limit. */
    uint64_t body_bytes_max;
    /* The route's requests are rejected once the upstream's in-flight requests reach this percentage of its adaptive
     * concurrency limit. */
    uint32_t share_percent;
    uint32_t attempts; /* Maximum sends of a request, including the first. Failed connects do not count. */
    fc_retry_policy retry;
    fc_grpc_policy grpc;
    bool ignore_client_abort; /* Keep waiting for the upstream after the client has left. */
    bool log;
    bool internal;    /* Only an internal redirect can reach the route. */
    bool allows_http; /* The route is exempt from the table's HTTPS redirect. */
    bool buffer_requests, buffer_responses;
    const fc_route_limits *limits; /* Rate and concurrency limits, or NULL. */
    const fc_route_auth *auth;     /* NULL for a public route. */
    /* The denied client addresses, as sorted 17-byte keys that alternately begin and end a half-open range. A key is
     * the IP version followed by fc_addr.ip, or all zeros for a Unix socket. An empty filter denies nothing. */
    fc_slice ip_filter;
    /* Transforms of request headers, the query and response headers; each may be NULL. */
    const fc_edits *request_edits, *query_edits, *reply_edits;
    /* The request headers that the route's settings name. Their other spellings are not forwarded. */
    const fc_slice *header_names;
    uint32_t header_names_len;
    const fc_cookie_edit *cookie_edits; /* A later one overrides an earlier one. */
    uint32_t cookie_edits_len;
    /* The route's cache settings, or NULL to disable caching. Caching also needs fc_proxy.cache to be set. */
    const fc_cache_policy *cache;
    const fc_error_page *error_pages; /* The first match applies. */
    uint32_t error_pages_len;
    bool intercepts_errors;          /* The pages also replace the upstream's errors. */
    const fc_cors *cors;             /* If NULL, the upstream's CORS headers pass through. */
    const fc_route_metrics *metrics; /* NULL until fc_proxy_metrics.register_route has been called. */
};

/* The units that a consumer with this plan may use in each period. 0 means no limit. */
typedef struct fc_plan {
    int64_t quotas[FC_METER_PERIODS];
} fc_plan;

struct fc_route_table {
    uint32_t refs;
    fc_router *router;
    fc_route *routes;
    uint32_t routes_len;
    /* Names of the headers in which authentication passes the user's identity to upstreams. To prevent spoofing, they
     * are removed from client requests on all routes. */
    const fc_slice *identity_headers;
    uint32_t identity_headers_len;
    fc_slice ip_filter;                /* Applies before routing. The format is that of fc_route.ip_filter. */
    const fc_slice *secret_parameters; /* query parameters that carry credentials: their values are not logged */
    uint32_t secret_parameters_len;
    const fc_plan *plans; /* By fc_auth_result.plan - 1. */
    uint32_t plans_len;
    /* The distinct query transforms of the routes that cache. A purge of a URL applies each of them to its query. */
    const fc_edits *const *cached_query_edits;
    uint32_t cached_query_edits_len;
    bool has_cors; /* At least one route has a CORS policy. */
    /* The status and the target port of the redirect from HTTP to HTTPS. Status 0 disables it. */
    uint16_t https_redirect_status, https_port;
    /* Frees the routes and their data. Called when the last reference to the table is released. */
    void (*release)(fc_route_table *table);
};

/* --- counters ----------------------------------------------------------------------------------------------------- */

/* Proxy-wide counters in this process's shared-memory metrics (fc/shm/metrics.h). */
typedef enum fc_proxy_cell {
    FC_CELL_BYTES_IN,
    FC_CELL_BYTES_OUT,
    FC_CELL_CONNECTS, /* upstream connections opened */
    FC_CELL_REUSES,   /* Requests that reused a pooled upstream connection. */
    FC_CELL_STALE_RETRIES,
    FC_CELL_ENDPOINT_RETRIES,
    FC_CELL_REFUSED,  /* Counts requests that the HTTP server rejected because of their request line or headers. */
    FC_CELL_UNROUTED, /* Requests that matched no route or had an invalid path. */
    FC_CELL_IP_DENIED,
    FC_CELL_CLIENT_ABORTS,
    FC_CELL_WRITE_TIMEOUTS, /* clients cut off for not reading */
    /* Counts requests that got an error response or a truncated response because the upstream failed. */
    FC_CELL_UPSTREAM_FAILURES,
    FC_CELL_LOG_DROPPED,
    FC_CELL_STATIC_ERRORS,
    FC_CELL_STATIC_DISK_WAITS,
    FC_CELL_CACHE_HITS,
    FC_CELL_CACHE_MISSES,      /* Requests on cached routes that went to the origin. */
    FC_CELL_CACHE_STALE,       /* Stale responses served. */
    FC_CELL_CACHE_REVALIDATED, /* Cached responses served after successful revalidation with the origin. */
    FC_CELL_CACHE_STORED,
    FC_CELL_CACHE_REFRESHES,
    FC_CELL_CACHE_REFRESHES_FAILED,
    FC_CELL_CACHE_REFRESHES_SKIPPED,
    FC_CELL_CACHE_COLLAPSED,   /* Requests that waited for another request's fetch. */
    FC_CELL_SPANS,             /* Sampled trace spans queued for export. */
    FC_CELL_SPANS_DROPPED,     /* Spans dropped because the export queue was full. */
    FC_CELL_MIRRORS,           /* Mirrored requests started. */
    FC_CELL_MIRRORS_COMPLETED, /* Mirrored requests that got a response, with any status. */
    FC_CELL_MIRRORS_FAILED,    /* Mirrored requests that failed at the upstream. */
    FC_CELL_MIRRORS_DROPPED,   /* Mirrored requests dropped on overload, backpressure or client disconnect. */
    FC_CELL_COMPRESSED,        /* Responses compressed. */
    FC_CELL_HOOKS,             /* Counts calls of user-defined request and response hooks. */
    FC_CELL_INEXACT_COSTS,     /* Responses whose cost was missing or not a whole number. */
    FC_CELL_COUNT
} fc_proxy_cell;

typedef struct fc_proxy_metrics {
    uint64_t *row; /* This worker's metric values in shared memory, or NULL to disable metrics. */
    uint32_t cell[FC_CELL_COUNT];
    const fc_route_metrics *unrouted; /* For requests that matched no route. */
    /* Set the metrics indexes of a route whose first request is about to be counted. The number of series is limited,
     * so a large table spends them only on routes that have traffic. */
    void (*register_route)(void *owner, fc_route_table *table, fc_route *route);
    /* Return the index of the counter for a status that the route has not had before. */
    uint32_t (*register_status)(void *owner, const fc_route_metrics *route, uint32_t status);
    void *owner;
} fc_proxy_metrics;

/* --- the proxy ---------------------------------------------------------------------------------------------------- */

typedef struct fc_proxy_settings {
    fc_http_settings http;
    const char *name;      /* The name of this proxy in the Via header. It must be a valid HTTP token. */
    const fc_net *trusted; /* Networks whose forwarding headers are trusted. */
    uint32_t trusted_len;
    bool forwarded; /* Whether to write Forwarded (RFC 7239) in addition to X-Forwarded-*. */
    /* Respond with 508 (Loop Detected) if this proxy's name occurs this many times in the Via header. */
    uint32_t hops_max;
    bool log_subject;  /* Include the authenticated subject in the access log. */
    double log_sample; /* Fraction of requests to log, from 0 to 1. Failures are always logged. */
} fc_proxy_settings;

/* Distributed tracing settings (fc/proto/trace.h). */
typedef struct fc_proxy_tracing {
    bool on;         /* If false, traceparent is forwarded like any other header. */
    bool trust;      /* Accept trace context from all clients, not only from trusted proxies. */
    uint64_t sample; /* Sampling probability for new traces, scaled by 2^64. */
    /* Queue of finished spans (fc_trace_span) to export. If NULL, trace context is forwarded but no spans are
     * recorded. */
    fc_records *spans;
} fc_proxy_tracing;

#define FC_RECENT_LINES 100
#define FC_RECENT_LINE_BYTES 2048

/* A ring of the latest failed or slow requests, as NUL-terminated JSON objects with some fields of the access log. */
typedef struct fc_recent {
    uint64_t
        count; /* Requests since the owner last emptied the ring. The next one goes to `count % FC_RECENT_LINES`. */
    char lines[FC_RECENT_LINES][FC_RECENT_LINE_BYTES];
} fc_recent;

struct fc_proxy {
    fc_http_server server;
    fc_proxy_settings settings;
    fc_route_table *table;
    const struct fc_pipeline *pipeline;
    fc_router_scratch *scratch;
    struct fc_proxy_scratch *messages;
    fc_logfile *log;
    fc_recent *recent;        /* Two rings: that of the failed requests, and that of the slow ones. */
    fc_cache *cache;          /* The response cache. Required if any route uses caching. */
    fc_hash_key cache_secret; /* The secret with which cache keys are hashed. Required with `cache`. */
    fc_grow last_cache_key;   /* The text of the latest cache key. It is recorded only if `max` is set. */
    fc_hooks *hooks;          /* Queue of calls to user-defined hooks. Required if any route has hooks. */
    /* The credential cache and verification queue. Required if any route uses authentication. */
    fc_auth *auth;
    /* Queue of requests that wait for quota from Redis. Required if any route has a distributed rate limit. */
    fc_quota_queue *quotas;
    const fc_meter *meter;         /* Counts the usage of consumers. Without it, no quota applies. */
    struct proxy_file_io *file_io; /* Threads for blocking file operations; NULL until the first one. */
    /* The comma-separated domains whose ACME challenges the proxy responds to, and the account key's thumbprint. */
    fc_slice acme_domains, acme_thumbprint;
    fc_proxy_metrics metrics;
    fc_proxy_tracing tracing;
    uint64_t random; /* Non-cryptographic RNG state, for sampling and balancing. */
    /* Key of the hash function for consistent hashing. All workers use the same key, so that they pick the same
     * endpoints. */
    fc_hash_key hash_key;
    size_t name_len;
    fc_date date;
    uint32_t active;                   /* Number of proxied requests in progress. */
    uint32_t mirrors;                  /* Number of mirrored requests in progress. */
    struct static_cache *static_cache; /* Open static files, or NULL before the first. */
    uint32_t static_abandoned;         /* Running operations on static files whose clients have left. */
    /* This worker's copies of the large cached bodies that it is currently sending to clients. */
    struct cached_body *downloads;
    fc_cache_peers peers; /* Zero unless the cache is shared with other machines. */
    uint32_t refreshes;   /* Number of running background revalidations. */
    uint64_t log_second;  /* The Unix time that is formatted in `log_time`. */
    char log_time[sizeof "2000-01-01T00:00:00"];
    double log_share;
    fc_spool_storage spool;
};

/* Initialize the proxy. Copies the settings, including the name and trusted networks. Returns 0 or -ENOMEM. */
int fc_proxy_init(fc_proxy *proxy, fc_loop *loop, const fc_proxy_settings *settings, uint64_t seed);
/* Stop the server and cancel all mirrored requests. Call this before freeing the upstreams. */
void fc_proxy_stop(fc_proxy *proxy);
/* Free the proxy's resources. REQUIRES: the server is stopped and all its connections are closed. */
void fc_proxy_close(fc_proxy *proxy);
/* Install a route table, taking over the caller's reference, and release the previous one. Returns 0 or -ENOMEM. */
int fc_proxy_set_table(fc_proxy *proxy, fc_route_table *table);
void fc_route_table_unref(fc_route_table *table);

typedef enum fc_purge { FC_PURGE_URL, FC_PURGE_PREFIX, FC_PURGE_TAG, FC_PURGE_ALL } fc_purge;

/* Invalidate cached responses on all routes, including responses that are still being fetched. Depending on `kind`,
 * `text` is an absolute URL, a URL prefix that ends with "/", or a comma-separated list of tags. FC_PURGE_ALL ignores
 * `text` and `soft`. With `soft`, the responses are only marked stale. Returns false, having done nothing, if `text` is
 * malformed or too long. REQUIRES: the proxy has a cache. */
bool fc_proxy_purge(fc_proxy *proxy, fc_purge kind, fc_slice text, bool soft);
