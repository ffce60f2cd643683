/* Per-route rate limits (fc/shm/limiter.h, fc/shm/window.h) and concurrency limits (fc/shm/inflight.h).
 *
 * A limit is keyed by any combination of client address, user, claim, route, host, header, query parameter and cookie;
 * with no key parts it is global. A request must pass every limit of its route, and a rejected request is charged to
 * none of them. Limits keyed by identity run after authentication. The others run before it, so that they also limit
 * credential guessing.
 *
 * Each key part is hashed with the table's secret key, and the hashes are then hashed together with the limit's scope.
 * Values can thus have any length, and clients cannot construct collisions. A repeated header, parameter or cookie
 * counts as absent, because the upstream might read any of its values and a client could otherwise get a fresh quota by
 * adding a random one. Requests without a value share one key, so omitting it does not bypass the limit. The
 * exception is the identity: a missing claim is replaced by the user, and a missing user by the client address.
 *
 * Dry-run limits are evaluated after the enforced limits have admitted a request. They are charged and counted, but
 * never reject a request or appear in response headers.
 *
 * A distributed rate limit is enforced by Redis, which leases batches of units to each machine (fc/shm/allowance.h). A
 * request that finds no units left waits for more (fc/proxy/quota_queue.h). `table` then holds the last state that
 * Redis reported, for response headers, for the local fallback, and for restoring state that Redis has lost. Leased
 * units may be spent late, together with units that have accrued since. To keep that total within the configured burst,
 * the burst is reduced by the units that accrue during one lease.
 *
 * A distributed sliding window leases nothing, because an unused unit would count for a whole period. Redis charges
 * each request, and refunds it if another limit rejects the request. `windows` holds a summary of the log in Redis.
 *
 * Thread and process safety: limits are immutable and process-local; their tables are shared. */
#pragma once

#include "fc/base/addr.h"
#include "fc/base/text.h"
#include "fc/shm/allowance.h"
#include "fc/shm/inflight.h"
#include "fc/shm/limiter.h"

/* Maximum number of rate and concurrency limits per route. A request's results for all of them fit in a small
 * buffer. */
#define FC_LIMITS_MAX 16u
/* Maximum number of request attributes, such as the client address or a header, in one limit's key. */
#define FC_LIMIT_PARTS_MAX 8u
#define FC_LIMIT_NAME_MAX 64u
#define FC_LIMIT_POLICY_MAX 192u
#define FC_LIMIT_INT_MAX 999999999999999ull /* The largest Structured Field integer (RFC 9651 3.3.1). */

typedef enum fc_limit_by {
    FC_LIMIT_IP, /* The client's IP address, truncated to the limit's prefix length. */
    FC_LIMIT_USER,
    FC_LIMIT_CLAIM,
    FC_LIMIT_ROUTE,
    FC_LIMIT_HOST, /* The request's host, in lower case and without the port. */
    FC_LIMIT_HEADER,
    FC_LIMIT_QUERY, /* A query parameter, percent-decoded. */
    FC_LIMIT_COOKIE,
} fc_limit_by;

typedef struct fc_limit_part {
    fc_limit_by by;
    fc_slice name; /* Header, query parameter, cookie or claim name. */
} fc_limit_part;

typedef enum fc_limit_cell { FC_LIMIT_ADMITTED, FC_LIMIT_REFUSED, FC_LIMIT_DRY, FC_LIMIT_CELLS } fc_limit_cell;

/* How a distributed limit treats requests while Redis is unreachable. */
typedef enum fc_limit_fallback {
    FC_LIMIT_FALLBACK_LOCAL,
    FC_LIMIT_FALLBACK_ADMIT,
    FC_LIMIT_FALLBACK_REJECT
} fc_limit_fallback;

typedef struct fc_limit {
    /* The limit's name. It contains only [A-Za-z0-9_.-], so it needs no escaping in headers or JSON. */
    fc_slice name;
    fc_slice policy; /* This limit's item in the RateLimit-Policy header. */
    /* Hash of the limit's name, key definition and quota. It is mixed into every key, so that counting starts again
     * when any of them is reconfigured. */
    uint64_t scope;
    fc_limit_part parts[FC_LIMIT_PARTS_MAX];
    uint32_t parts_len;
    uint8_t ipv4_bits, ipv6_bits;
    bool dry_run;
    bool send_headers;      /* Also send RateLimit headers for admitted requests. */
    bool reject_when_full;  /* Reject a request if the limiter's shared table has no space to track its key. */
    const fc_hash_key *key; /* Secret key for hashing the request values that the limit is keyed by. */
    fc_limiter *table;      /* Rate limiter state; NULL for a concurrency limit. */
    fc_gcra quota;
    fc_windows *windows; /* If not NULL, the rate limit is `window`, and its state is here instead of in `table`. */
    fc_window window;
    fc_windows *overflow;   /* If not NULL, the table for the keys that do not fit in `table`. */
    fc_limiter *allowances; /* Quota that this machine has leased from Redis; NULL unless the limit is distributed. */
    /* The name under which Redis stores this limit. It changes with the configured name, key definition and quota. */
    fc_slice shared_name;
    /* How long quota fetched from Redis in advance stays valid. If 0, quota is fetched only for requests that are
     * already waiting, and stays valid for the configured Redis timeout, counted from the start of the fetch. */
    uint64_t lease_ns;
    fc_limit_fallback on_redis_error;
    fc_inflight *inflight;
    uint32_t max_concurrent;
    uint32_t cells[FC_LIMIT_CELLS]; /* Indexes of this limit's counters in the worker's array of metric values. */
} fc_limit;

typedef struct fc_route_limits {
    const fc_limit *const *limits;
    uint32_t len;
    /* The limits of each plan, by fc_auth_result.plan - 1. They apply in addition. An element can be NULL. */
    const struct fc_route_limits *const *plans;
    uint32_t plans_len;
} fc_route_limits;

/* The result of checking one limit for one request. */
typedef struct fc_limit_use {
    const fc_limit *limit;
    uint64_t fingerprint;
    fc_gcra_result result;
    /* The permit that the request holds in a concurrency limit (from fc_inflight_acquire); negative if it holds
     * none. */
    int64_t permit;
    uint64_t charged_ns; /* When the rate limit was charged, by the clock of Redis if `allowance` is set. */
    bool charged;
    bool overflowed; /* The request was counted in the limit's `overflow` table. */
    bool allowance;  /* The request was deducted from the quota that this machine has leased from Redis. */
    /* This distributed limit has already admitted or rejected the request (see `result`), so it must not be checked a
     * second time. */
    bool decided;
} fc_limit_use;

/* Clear the address bits beyond the limit's prefix length, in place. */
void fc_limit_mask(const fc_limit *limit, fc_addr *client);
/* Return the nonzero hash under which the limit tracks a request. `hashes` has one hash for each request attribute that
 * the limit is keyed by. */
uint64_t fc_limit_fingerprint(const fc_limit *limit, const uint64_t *hashes);

/* Write CRLF-terminated RateLimit-Policy and RateLimit headers (draft-ietf-httpapi-ratelimit-headers-11). Dry-run
 * limits are skipped, as are limits without `send_headers` unless `all` is true. Writes nothing if no limit remains.
 * See fastcore.limiter.headers for the meaning of the values. */
void fc_limit_put_headers(fc_text *out, const fc_limit_use *uses, uint32_t n, bool all);
/* Return the Retry-After value for a rejected request, in seconds and at least 1. */
uint64_t fc_limit_retry_after(const fc_limit_use *uses, uint32_t n);
