/* HTTP caching rules (RFC 9111), as pure functions of parsed headers. Bare section numbers refer to that RFC.
 *
 * Timestamps are Unix times; ages and lifetimes are in seconds. A response with conflicting or invalid directives is
 * treated as stale (4.2.1). The gateway is a shared cache in front of an origin, so it honors CDN-Cache-Control (RFC
 * 9213). */
#pragma once

#include "fc/proto/http1.h"
#include "fc/proxy/status_set.h"

#define FC_DELTA_MAX 2147483648u /* Larger delta-seconds values are clamped to this (RFC 9111 1.2.2). */
#define FC_VARY_MAX 16u          /* Maximum number of names in the Vary header of a storable response. */

/* The parsed Cache-Control directives of a request or response. */
typedef struct fc_cache_control {
    bool present;
    bool no_store, no_cache, only_if_cached;
    bool must_revalidate, proxy_revalidate, must_understand, is_public, is_private;
    bool has_max_age, has_s_maxage, has_min_fresh, has_max_stale, max_stale_any;
    bool has_while_revalidate, has_if_error;
    uint32_t max_age, s_maxage, min_fresh, max_stale, while_revalidate, if_error;
    bool malformed; /* A directive could not be parsed, and may be a mistyped `private` or `no-store`. */
    bool invalid;   /* A directive has conflicting values or an invalid number. */
} fc_cache_control;

/* Parse one Cache-Control header value and merge its directives into `cc`. */
void fc_cache_control_add(fc_cache_control *cc, fc_slice value);

/* Returns the Unix time of an HTTP-date in any of its three forms (RFC 9110 5.6.7) and in any letter case (4.2), or -1
 * if `text` is invalid. */
int64_t fc_http_date(fc_slice text);

typedef struct fc_response_info {
    uint16_t status;
    fc_cache_control cc; /* From CDN-Cache-Control if present and valid, otherwise from Cache-Control. */
    int64_t date;        /* The Date header, or the time of receipt if it is missing or invalid. */
    /* The Expires header as Unix time; -1 if absent, 0 if invalid or already expired (RFC 9111 5.3). */
    int64_t expires;
    int64_t last_modified; /* -1 if absent or invalid. */
    uint32_t age;
    bool vary_any, set_cookie, has_etag, event_stream;
    fc_slice etag, last_modified_text;
    uint32_t vary_len;
    fc_slice vary[FC_VARY_MAX];
} fc_response_info;

/* Extract the caching-related headers of a response received at `now`. Slices in the result point into `base`. */
void fc_response_info_parse(const fc_http1_head *head, const char *base, int64_t now, fc_response_info *info);

typedef struct fc_request_info {
    fc_cache_control cc;
    bool authorized; /* The request has an Authorization header, or its route uses authentication. */
    bool has_cookie;
    bool keyed_by_user; /* The cache key covers the user and all forwarded credentials. Set by the caller. */
    bool has_identity;  /* A header other than Authorization and Cookie may identify the user. Set by the caller. */
    /* The request has If-Match or If-Unmodified-Since, which only the upstream can evaluate (RFC 9111 4.3.2). */
    bool has_precondition;
} fc_request_info;

/* Extract the caching-related headers of a request. */
void fc_request_info_parse(const fc_http1_head *head, const char *base, fc_request_info *info);

typedef struct fc_status_ttl {
    fc_status_range statuses;
    uint32_t seconds;
} fc_status_ttl;

/* A route's cache configuration. */
typedef struct fc_cache_policy {
    /* Identifies the route. It is part of every cache key, so routes with different IDs never share responses. */
    uint64_t route_id[2];
    /* Lifetimes of responses without an explicit one. The first match applies, or else the Last-Modified heuristic. */
    const fc_status_ttl *ttls;
    uint32_t ttls_len;
    bool overrides; /* A matching lifetime also replaces the response's own caching rules. */
    /* Requests with one of these cookies bypass the cache. A name that ends with '*' is a prefix. */
    const fc_slice *session_cookies;
    uint32_t session_cookies_len;
    fc_slice key_headers; /* The request headers that are part of every key, one name per line. */
    /* Maximum heuristic lifetime (RFC 9111 4.2.2); 0 disables the heuristic. */
    uint32_t heuristic_max_s;
    uint32_t while_revalidate_s, if_error_s; /* Default stale-while-revalidate and stale-if-error (RFC 5861). */
    bool ignore_client;                      /* Ignore Cache-Control in requests. */
    bool store_cookies;                      /* Allow storing responses with Set-Cookie. */
    bool ignore_cookies;                     /* Do not treat requests with a Cookie header as user-specific. */
    bool per_user;                           /* Keep separate entries for each authenticated user. */
    /* How long a request may wait for a concurrent request to fetch the same response. */
    uint32_t wait_ms;
    uint64_t item_max; /* Size in bytes of the largest response body that is cached. */
} fc_cache_policy;

/* Remove the response's own caching rules if the policy overrides them. */
void fc_apply_override(fc_response_info *reply, const fc_cache_policy *policy);

/* Return whether the upstream explicitly allowed caching: the response has an explicit lifetime or `public`, and stays
 * fresh for some time.
 *
 * Requests with credentials or cookies use the cache only for such responses, because any other response may be
 * specific to one user. Revalidation would not detect that, since two users' responses can have the same ETag or
 * Last-Modified. */
bool fc_reuse_declared(const fc_response_info *reply, const fc_cache_policy *policy);
/* Returns whether the request carries credentials or cookies that may identify a user, and that its cache key does not
 * cover. */
bool fc_request_is_personal(const fc_request_info *request, const fc_cache_policy *policy);

/* Return whether the response may be stored (RFC 9111 3). If not, *why is set to a static token for the `detail`
 * parameter of Cache-Status. */
bool fc_may_store(const fc_request_info *request, const fc_response_info *reply, const fc_cache_policy *policy,
                  const char **why);
/* Return the freshness lifetime in seconds (RFC 9111 4.2.1, 4.2.2). */
uint32_t fc_lifetime(const fc_response_info *reply, const fc_cache_policy *policy);
/* Return the corrected initial age in seconds (RFC 9111 4.2.3). `delay_s` is the time between request and response. */
uint32_t fc_initial_age(const fc_response_info *reply, int64_t now, uint32_t delay_s);

/* The properties of a stored response that determine whether it can be reused. */
typedef struct fc_stored_info {
    uint32_t lifetime, age; /* Freshness lifetime and current age, in seconds. */
    uint32_t while_revalidate, if_error;
    /* The response must not be served stale, as with must-revalidate or proxy-revalidate (RFC 9111 5.2.2). */
    bool must_revalidate;
    bool no_cache;    /* Every reuse requires validation. */
    bool invalidated; /* Soft-purged, and so stale regardless of age. */
} fc_stored_info;

typedef enum fc_reuse {
    FC_REUSE_FRESH,
    FC_REUSE_STALE,            /* Stale, but allowed by the request's max-stale. */
    FC_REUSE_WHILE_REVALIDATE, /* Stale, but usable while it is revalidated in the background. */
    FC_REUSE_VALIDATE,         /* The cached response must be revalidated with the origin before it is served. */
} fc_reuse;

/* Decide how a stored response may be used for a request with these directives (RFC 9111 4). */
fc_reuse fc_may_reuse(const fc_stored_info *stored, const fc_cache_control *request, bool ignore_client);
/* Return whether the stored response may be served after an origin error (RFC 5861 4). */
bool fc_may_reuse_on_error(const fc_stored_info *stored);

/* --- validators and ranges (RFC 9110 13, 14) ---------------------------------------------------------------------- */

/* Return whether If-None-Match or If-Modified-Since calls for a 304. If-None-Match takes precedence (RFC 9110
 * 13.2.2). */
bool fc_not_modified(const fc_http1_head *request, const char *base, fc_slice etag, int64_t last_modified);

/* Return whether If-Match or If-Unmodified-Since calls for a 412. `etag` must be strong. */
bool fc_precondition_fails(const fc_http1_head *request, const char *base, fc_slice etag, int64_t last_modified);

/* Return whether a 304 response matches the stored response's `etag` and `last_modified` (RFC 9111 4.3.4). A 304
 * without validators always matches. */
bool fc_confirms(const fc_response_info *not_modified, fc_slice etag, int64_t last_modified);

typedef enum fc_range_result { FC_RANGE_NONE, FC_RANGE_PART, FC_RANGE_UNSATISFIABLE } fc_range_result;

/* Resolve the Range header against a body of `n` bytes, setting *from and *len for FC_RANGE_PART. Returns FC_RANGE_NONE
 * for multiple ranges, other units, invalid syntax or a failed If-Range (RFC 9110 14.2, 13.1.5). */
fc_range_result fc_range_of(const fc_http1_head *request, const char *base, fc_slice etag, fc_slice last_modified,
                            uint64_t n, uint64_t *from, uint64_t *len);
