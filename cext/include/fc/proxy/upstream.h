/* Upstreams: endpoints, connection pools and wait queues.
 *
 * An upstream is a named set of endpoints (resolved addresses with weights) with one load balancer. fc_upstream_acquire
 * leases an idle or new connection and reports the result through callbacks. Endpoints can be replaced under load:
 * connections to remaining endpoints are kept, and the others are closed once idle.
 *
 * Invariants
 *  1. An endpoint has at most connections_max connections. Up to pending_max further callers wait, for at most
 *     connect_timeout_ms, and the rest fail immediately.
 *  2. An idle connection that becomes readable (EOF or unsolicited data) is closed.
 *  3. A connection is pooled only if it stopped exactly at a message boundary, which prevents response smuggling.
 *  4. An ejected endpoint gets only trials, and requests that have no other endpoint left. Ejection therefore never
 *     makes an upstream unavailable.
 *  5. An endpoint that fails its health checks gets no request while another passes them.
 *
 * Thread safety: use only from the owning event loop. Each worker has its own pools. */
#pragma once

#include <sys/socket.h>

#include "fc/base/adaptive.h"
#include "fc/net/conn.h"
#include "fc/net/h2.h"
#include "fc/proxy/balance.h"
#include "fc/proxy/health.h"

#define FC_GRPC_STATUSES 17 /* The codes range from 0 (OK) to 16 (UNAUTHENTICATED). */

typedef struct fc_upstream fc_upstream;
typedef struct fc_endpoint fc_endpoint;
typedef struct fc_upconn fc_upconn;
typedef struct fc_lease fc_lease;

typedef struct fc_upstream_settings {
    fc_balance_policy balance;
    /* For FC_BALANCE_HASH: an endpoint's maximum load as a multiple of its fair share; 0 means no limit. */
    double load_factor;
    uint32_t keepalive;       /* idle connections kept per endpoint */
    uint32_t connections_max; /* Maximum connections per endpoint; 0 means unlimited. */
    uint32_t pending_max;     /* Maximum number of requests that may wait for a connection to this upstream. */
    uint32_t connect_timeout_ms;
    uint32_t idle_timeout_ms;   /* How long an unused connection stays in the pool. */
    uint32_t out_high, out_low; /* Watermarks for the request bytes queued on each connection. */
    fc_securer *securer;        /* TLS provider (fc/net/tls.h), or NULL for plaintext. Must outlive the upstream. */
    /* Use HTTP/2 to the upstream (fc/net/h2.h). Each request then gets a new stream on a shared connection, and
     * connections_max limits the number of streams. */
    bool h2;
    fc_h2_settings streams;
    uint32_t ping_interval_ms; /* Send a PING after this long without input while streams are open; 0 disables. */
    const char *sticky_cookie; /* The name of the cookie for sticky sessions, or NULL. Must outlive the upstream. */
} fc_upstream_settings;

fc_upstream_settings fc_upstream_settings_default(void);

typedef struct fc_endpoint_spec {
    struct sockaddr_storage addr;
    socklen_t addr_len;
    char label[108]; /* "10.0.0.7:8080", for logs and metrics */
    char host[256];  /* The configured host name, for the Host header. */
    uint32_t weight;
    uint16_t priority; /* Among equally healthy endpoints, only those with the lowest value get requests. */
} fc_endpoint_spec;

struct fc_endpoint {
    fc_endpoint_spec spec;
    fc_upstream *upstream;
    fc_upconn *idle;                      /* Idle connections in LIFO order, so that surplus ones time out. */
    struct fc_upstream_session *sessions; /* HTTP/2 sessions. */
    /* The running `OPTIONS *` liveness check, or NULL; see fc_lease_report_close. */
    struct fc_ping *ping;
    uint32_t idle_count, open, in_use;
    uint32_t refs;       /* Reference count: one per connection, plus one while the endpoint belongs to its upstream. */
    int32_t index;       /* Index in the balancer, or -1 once removed. */
    uint64_t crashed_ms; /* When it last began to lose connections; see fc_lease_may_retry. */
    uint64_t connects, connect_failures, reuses, requests;
    uint64_t ping_timeouts; /* HTTP/2 connections closed because a PING got no reply. */
    fc_health_cell *cell;
    uint64_t key;       /* Key of `cell` in the health table. */
    uint64_t ejections; /* Ejections triggered by this worker. */
    fc_health_cell own; /* Process-local health record, used if the shared health table is full. */
};

/* An upstream's health tracking state. */
typedef struct fc_upstream_health {
    fc_health_settings settings;
    fc_health_table table;
    fc_health_cell *cell, own;
    uint64_t key;
    uint64_t random; /* RNG state for slow start. */
    uint32_t pid;
    uint64_t opened;             /* times this worker opened the breaker */
    uint64_t breaker_rejections; /* Requests rejected by the breaker. */
    uint64_t retries_denied;     /* retries the budget did not allow */
} fc_upstream_health;

typedef enum fc_upstream_event_kind { FC_EVENT_FAILED, FC_EVENT_EJECTED, FC_EVENT_RESTORED } fc_upstream_event_kind;

/* Something that the process log must mention. Equal events share an entry. */
typedef struct fc_upstream_event {
    fc_upstream_event_kind kind;
    const char *cause; /* Static text. */
    int code;          /* An HTTP status, -errno or 0. */
    uint32_t count;
    char label[108]; /* The endpoint, or empty if the event concerns none, or several. */
} fc_upstream_event;

#define FC_UPSTREAM_EVENTS_MAX 64

/* The number of attempts that ended with one status. */
typedef struct fc_response_count {
    uint64_t count;
    uint16_t status;
    bool from_gateway; /* The upstream sent no response, and `status` is the gateway's for that failure. */
} fc_response_count;

typedef struct fc_lease_queue {
    fc_lease *first, **end;
    uint32_t len;
} fc_lease_queue;

struct fc_upstream {
    fc_loop *loop;
    fc_upstream_settings settings;
    const char *name;
    fc_endpoint **endpoints;
    uint32_t endpoints_len;
    fc_balancer *balancer; /* NULL while there are no endpoints. */
    uint64_t seed;
    fc_lease_queue waiting;
    /* Requests that wait because their client already uses an upstream connection, and the limit on additional ones
     * (fc_fd_extra_max) has been reached. They have their own queue so that they do not block those in `waiting`. */
    fc_lease_queue deferred;
    fc_timer waiting_timer, deferred_timer;
    /* Number of this upstream's connections that serve mirrored requests or a client's additional concurrent HTTP/2
     * streams. fc_loop.extra_leases is the total over all upstreams. */
    uint32_t extra_leases;
    bool out_of_descriptors; /* The request at the head of the wait queue is waiting for a free file descriptor. */
    fc_fd_pool fd_pool;
    uint64_t rejected, timed_out;
    uint32_t duration_us; /* Index of the latency histogram in the worker's array of metric values, or 0. */
    fc_upstream_health health;
    uint64_t retry_debt, retry_earned_ms;
    /* FC_UPSTREAM_EVENTS_MAX entries, or NULL before the first event. The owner reads them and resets events_len. */
    fc_upstream_event *events;
    uint32_t events_len;
    fc_adaptive *adaptive;                 /* NULL if adaptive concurrency is disabled. */
    uint64_t shed;                         /* Requests rejected by the adaptive concurrency limit. */
    uint64_t grpc_calls[FC_GRPC_STATUSES]; /* Finished gRPC calls by status. */
    fc_response_count *responses; /* In the order of their first occurrence, so the usual ones are found at once. */
    uint32_t responses_len;
};

typedef enum fc_lease_failure {
    FC_LEASE_NO_ENDPOINT = 1, /* No endpoint is resolved, or all have weight 0. */
    FC_LEASE_UNREACHABLE,     /* Connecting failed, and no other endpoint is left to try. */
    /* The wait queue is full (pending_max), memory ran out, or no file descriptor became free in time. */
    FC_LEASE_BUSY,
    /* connect_timeout_ms elapsed while waiting for a free connection, or while connecting to the last untried
     * endpoint. */
    FC_LEASE_TIMEOUT,
    /* The upstream's circuit breaker is open. */
    FC_LEASE_BREAKER_OPEN,
} fc_lease_failure;

/* Callbacks of a lease, which represents a caller's exclusive use of a connection. */
typedef struct fc_lease_ops {
    void (*ready)(fc_lease *lease);                        /* Called when lease->conn is connected and ready for use. */
    void (*failed)(fc_lease *lease, fc_lease_failure why); /* No connection could be acquired. */
    /* The following callbacks receive the events of the leased connection. See the callbacks of the same names in
     * fc_conn_ops. */
    void (*read)(fc_lease *lease);
    void (*drain)(fc_lease *lease);
    void (*sent)(fc_lease *lease);
    void (*timeout)(fc_lease *lease);
    void (*broken)(fc_lease *lease, int err);
} fc_lease_ops;

struct fc_lease {
    const fc_lease_ops *ops;
    fc_upstream *upstream;
    fc_upconn *conn;        /* The leased connection, or NULL while the request waits for one. */
    fc_lease *next, **link; /* Wait queue links. `link` is NULL if not queued. */
    fc_lease_queue *queue;  /* The wait queue that the lease is in; valid only while `link` is set. */
    uint64_t requested_ms;  /* Time of the fc_upstream_acquire call. */
    uint64_t since_ms;      /* Time at which the request began its current wait for a connection. */
    uint64_t key;           /* The `key` of the last endpoint tried. */
    uint64_t
        preferred_key;   /* Set by the caller: the endpoint to use, or wait for, while it is in service; 0 for none. */
    uint64_t attempt_ms; /* Time at which the current attempt got its endpoint. */
    uint64_t hash;       /* Key hash for consistent hashing. */
    uint64_t tried[FC_BALANCE_WORDS_MAX]; /* endpoints already tried for this request, by index */
    /* Time at which the request began waiting for the endpoint, for measuring latency. It is 0 while the proxy is
     * instead waiting for the client to send or read data. */
    uint64_t started_ns;
    uint32_t attempts;         /* Number of connections that this request has obtained or tried to open. */
    uint32_t header_list_size; /* Set by the caller: the request's header size, estimated as in RFC 9113 6.5.2. */
    /* Mirrored requests, and HTTP/2 streams beyond a client's first, may only use upstream connections that other
     * clients do not need. For such a request, the caller sets this to the number of connected clients, from which
     * fc_fd_extra_max computes the limit. It is 0 for all other requests. */
    uint32_t extra_among;
    /* Set by the caller for a mirrored request. If no file descriptors can be spared for mirroring (see
     * fc_fd_extra_max), such a request fails with FC_LEASE_BUSY instead of waiting. */
    bool is_mirror;
    bool fresh; /* The lease must not reuse an idle connection. */
    /* Each client is entitled to one upstream connection. This is true if the request needs a further one, for
     * mirroring or a concurrent HTTP/2 stream. fc_fd_extra_max limits the number of those. */
    bool is_extra;
    /* Set by the caller if the request may have trailers. It then gets its own HTTP/2 connection, because nginx treats
     * request trailers as a connection error. */
    bool may_have_trailers;
    bool is_repeatable;          /* Set by the caller if the request may be retried after it was sent. */
    bool to_ejected;             /* The attempt's endpoint was ejected when it began, so a success restores it. */
    bool timed_out;              /* An earlier attempt got no response in time. */
    bool logged;                 /* This attempt's failure is among the upstream's events. */
    bool is_trial;               /* The half-open circuit breaker admitted this request as a trial. */
    bool outcome_recorded;       /* This attempt's outcome has been recorded. */
    const char *handshake_error; /* Static message for the last TLS or HTTP/2 handshake failure, or NULL. */
    /* Address of the last endpoint tried, such as "10.0.0.7:8080", truncated to fit. Initially empty. */
    char label[64];
};

struct fc_upconn {
    fc_conn conn;
    fc_endpoint *endpoint;
    fc_lease *lease;         /* The lease that is using this connection, or NULL while it is idle. */
    fc_upconn *next, **link; /* Links in the endpoint's idle list. */
    uint32_t requests;       /* Number of requests that have used this connection; above 1 if it was reused. */
    bool established;
};

/* Create an upstream without endpoints, copying `name` and `settings`. Returns NULL if allocation fails. */
fc_upstream *fc_upstream_new(fc_loop *loop, const char *name, const fc_upstream_settings *settings, uint64_t seed);
/* Close idle connections and free the upstream. REQUIRES: no lease is active or waiting. */
void fc_upstream_free(fc_upstream *u);
/* Enable latency-based adaptive concurrency limiting. Returns 0, -EINVAL or -ENOMEM. */
int fc_upstream_adapt(fc_upstream *u, const fc_adaptive_options *options);
/* Replace the endpoints (at most FC_BALANCE_TARGETS_MAX). Returns 0, or -errno with the upstream unchanged. */
int fc_upstream_set_endpoints(fc_upstream *u, const fc_endpoint_spec *specs, uint32_t n);

/* Acquire a connection to one of the upstream's endpoints. `lease` must be zeroed before its first use, and `hash` is
 * the key for consistent hashing. `fresh` forces a new connection, for a retry after a pooled one turned out to be
 * closed. The `ready` or `failed` callback may run before this returns. */
void fc_upstream_acquire(fc_upstream *u, fc_lease *lease, const fc_lease_ops *ops, uint64_t hash, bool fresh);
/* Release the leased connection. `reusable` means that it stopped exactly at a message boundary and may be pooled.
 * `latency_ns` is a sample for the balancer, or 0 if there is none. */
void fc_lease_release(fc_lease *lease, bool reusable, uint64_t latency_ns, bool failed);
/* Cancel a lease: stop waiting for an upstream connection, or close the connection if one was already obtained. */
void fc_lease_cancel(fc_lease *lease);
/* Exclude the leased endpoint from this request's retries. */
void fc_lease_avoid(fc_lease *lease);
/* Return whether an untried endpoint other than the leased one is eligible for a retry. */
bool fc_lease_has_other(const fc_lease *lease);

/* --- shared health tracking (fc/proxy/health.h) ------------------------------------------------------------------- */

/* Replace the default health settings, and share the state. Call this before setting endpoints. `table` is copied, but
 * its shared memory must outlive the upstream. */
void fc_upstream_track_health(fc_upstream *u, const fc_health_settings *settings, const fc_health_table *table,
                              uint32_t pid);
/* Keep the upstream's records in the shared health table from being reclaimed. Call this at least every
 * FC_HEALTH_STALE_MS / 2. */
void fc_upstream_touch(fc_upstream *u);
/* Record the outcome of the current upstream attempt for circuit breakers and outlier detection. Only the first call
 * per attempt has an effect. `responded` is whether the outcome is the endpoint's own response. */
void fc_lease_record(fc_lease *lease, fc_outcome outcome, bool responded);
/* Record the upstream's response for circuit breakers and outlier detection. It counts as a failure if `status` is one
 * of the configured failure statuses, and otherwise as a success. */
void fc_lease_record_status(fc_lease *lease, uint32_t status);
/* Report that the endpoint closed the connection or reset the stream without a response. The request may have provoked
 * that, so it counts as a failure only if the endpoint then also fails an `OPTIONS *` liveness check. */
void fc_lease_report_close(fc_lease *lease);
/* Record a failure because the endpoint did not read or respond in time. The request may just be slow, so this ejects
 * the endpoint only if it has stopped responding to other requests too. */
void fc_lease_report_timeout(fc_lease *lease);
/* Add the failure of the current attempt to the upstream's events. Only the first call per attempt has an effect. */
void fc_lease_log_failure(fc_lease *lease, const char *cause, int code);
/* Call this when the proxy must wait for the client to send or read data. It stops measuring the endpoint's latency. If
 * the request is one of a half-open circuit breaker's limited trials, it gives up that role, so that a stalled client
 * cannot delay recovery. REQUIRES a leased connection. */
void fc_lease_suspend(fc_lease *lease);
/* Undo fc_lease_suspend once the request waits for the upstream again, and restart the latency measurement. If a
 * half-open circuit breaker admits another trial request, this request becomes one. REQUIRES a leased connection. */
void fc_lease_resume(fc_lease *lease);
/* Return the milliseconds until the upstream's circuit breaker admits a request again, or 0 if it does now. REQUIRES:
 * the upstream has a breaker. */
uint64_t fc_upstream_wait_ms(const fc_upstream *u);
/* Add one request's share of tokens to the upstream's retry budget, the token bucket that limits retries. */
void fc_upstream_count_request(fc_upstream *u);
/* Count the end of an attempt in u->responses. A status above 599 counts as 500, as it does for routes. */
void fc_upstream_count_response(fc_upstream *u, uint32_t status, bool from_gateway);
/* Withdraw one retry of the current attempt from the budget. `lost` is whether its connection ended without a response.
 * Returns false if the budget is exhausted. */
bool fc_lease_may_retry(fc_lease *lease, bool lost);

static inline bool fc_upconn_reused(const fc_upconn *c) { return c->requests > 1; }
