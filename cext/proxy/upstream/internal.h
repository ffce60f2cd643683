/* Internal interfaces of upstream connection pooling, endpoint selection and health tracking. */
#pragma once

#include "fc/proxy/upstream.h"

/* --- pool.c ------------------------------------------------------------------------------------------------------- */

void fc_endpoint_unref(fc_endpoint *e);
/* Close a removed endpoint's idle connections, and release the upstream's reference to the endpoint. */
void fc_endpoint_retire(fc_endpoint *e);
/* Give connections to the waiting requests in order, until one has to keep waiting. */
void fc_upstream_serve_waiting(fc_upstream *u);
/* Start TLS on a connection to the endpoint. REQUIRES: the upstream is configured for TLS. */
int fc_endpoint_secure(fc_endpoint *e, fc_conn *c);

/* --- http2_pool.c ------------------------------------------------------------------------------------------------- */

/* Open `c` as an HTTP/2 stream to the endpoint, creating a session if all are full. Sets c->established if the stream
 * is usable immediately. Returns 0 or -errno. */
int fc_endpoint_open_stream(fc_endpoint *e, const fc_lease *lease, fc_upconn *c, const fc_conn_ops *ops);
/* Return whether the request may be unable to share an HTTP/2 connection, because it could make the target close the
 * connection, or because a connection is congested. */
bool fc_lease_may_need_connection(const fc_endpoint *e, const fc_lease *lease);
/* Close each session of a removed endpoint once its last stream ends. */
void fc_endpoint_retire_sessions(fc_endpoint *e);

/* --- ping.c ------------------------------------------------------------------------------------------------------- */

/* Start an `OPTIONS *` liveness check, unless one is running or the endpoint uses HTTP/2. */
void fc_ping_start(fc_endpoint *e);
/* Cancel the endpoint's `OPTIONS *` liveness check, if one is running, without counting a failure. */
void fc_ping_stop(fc_endpoint *e);

/* --- endpoint_selection.c ----------------------------------------------------------------------------------------- */

typedef enum fc_choice {
    FC_CHOICE_NONE, /* every endpoint has been tried, or there is none */
    FC_CHOICE_WAIT, /* All candidates are at their connection limit. */
    FC_CHOICE_SOME,
} fc_choice;

/* Compute the candidate endpoints for a lease. On FC_CHOICE_SOME, `from` receives them as a bitset. */
fc_choice fc_upstream_candidates(fc_upstream *u, const fc_lease *lease, uint64_t from[FC_BALANCE_WORDS_MAX]);

/* --- passive_health.c --------------------------------------------------------------------------------------------- */

/* Return whether the upstream's circuit breaker admits the request. If a half-open breaker admits it as a trial
 * request, that is recorded in lease->is_trial. */
bool fc_lease_admit_upstream(fc_lease *lease);
/* Return whether the upstream's breaker would reject a request now. */
bool fc_upstream_breaker_rejects(const fc_upstream *u);
/* Give back the trial request that the upstream's half-open circuit breaker granted, because the attempt neither
 * succeeded nor failed. */
void fc_lease_drop_upstream_trial(fc_lease *lease);
/* Begin an attempt on endpoint `e`. If that is ejected and due, the attempt is its trial. */
void fc_lease_begin_attempt(fc_lease *lease, fc_endpoint *e);
/* Record that the attempt could not connect to `e` because of `error` (-errno), and eject the endpoint. */
void fc_lease_report_unreachable(fc_lease *lease, fc_endpoint *e, int error);
/* Restore an endpoint that was ejected for refusing connections. */
void fc_endpoint_report_connected(fc_endpoint *e);
/* Record the result of a liveness check. `closes` is the number of requests that the endpoint dropped before it. */
void fc_endpoint_report_ping(fc_endpoint *e, bool answered, uint32_t closes);
/* Assign a record in the shared health table to a new or renamed endpoint. */
void fc_endpoint_claim(fc_endpoint *e);

/* Return the endpoint's state as defined in fc/proxy/outlier.h. */
static inline uint64_t fc_endpoint_ejection(const fc_endpoint *e)
{
    return __atomic_load_n(&e->cell->eject, __ATOMIC_RELAXED);
}

/* Return the result of the endpoint's health checks. Without checks, it counts as healthy. */
static inline fc_probe_state fc_endpoint_check(const fc_endpoint *e)
{
    bool checked = e->upstream->health.settings.probe.unhealthy;
    return checked ? fc_probe_state_of(__atomic_load_n(&e->cell->probe, __ATOMIC_RELAXED)) : FC_PROBE_HEALTHY;
}

/* --- events.c ----------------------------------------------------------------------------------------------------- */

void fc_upstream_log(fc_upstream *u, fc_upstream_event_kind kind, const char *label, const char *cause, int code);
