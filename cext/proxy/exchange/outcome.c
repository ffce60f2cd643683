/* Decides whether an error is the upstream's fault. Circuit breakers, outlier ejection, the retry budget, adaptive
 * concurrency and latency estimates count only such errors, so that one client cannot trigger them for all others. */
#include "forward.h"

/* An error within this many milliseconds of the client's grpc-timeout does not count against the upstream. The upstream
 * enforces the same deadline, and may cancel the call just before the gateway does. */
#define DEADLINE_SLACK_MS 10
/* When a request exceeds its total timeout, the upstream is blamed only if the gateway spent at least this percentage
 * of that time continuously waiting for the upstream. */
#define TOTAL_SHARE_PERCENT 90

static uint64_t elapsed_ms(fc_exchange *ex, uint64_t since_ns)
{
    return (exchange_loop(ex)->now_ns - since_ns) / FC_NS_PER_MS;
}

static bool client_deadline_expired(fc_exchange *ex)
{
    uint64_t deadline_ms = exchange_grpc_timeout(ex->req);
    return deadline_ms && elapsed_ms(ex, ex->req->started_ns) + DEADLINE_SLACK_MS >= deadline_ms;
}

bool exchange_upstream_at_fault(fc_exchange *ex, enum problem problem)
{
    const fc_lease *lease = &ex->upstream.lease;
    /* The request has no upstream connection. The upstream is at fault if an attempt to connect failed, but not if the
     * request only timed out in the connection pool's queue. */
    if (!lease->conn)
        return (problem == PROBLEM_CONNECT_FAILED || problem == PROBLEM_CONNECT_TIMEOUT) &&
               lease->attempts > ex->upstream.sends;
    if (ex->state != EX_LEASE && ex->state != EX_AWAIT)
        /* The outcome was recorded when the response head arrived. Later errors may be caused by a slow client. */
        return false;
    if (lease->conn->conn.paused)
        return false; /* The client caused the delay by not reading 1xx responses, so the upstream is not at fault. */
    if (client_deadline_expired(ex))
        return false;
    switch (problem) {
    case PROBLEM_BAD_RESPONSE:
    /* These errors count only after the whole request was sent. During an upload, the upstream may just be enforcing
     * its timeout or size limit. */
    case PROBLEM_UPSTREAM_CLOSED:
        return ex->upload.done && !fc_h2_rejected(&lease->conn->conn);
    case PROBLEM_SEND_TIMEOUT:
    case PROBLEM_FIRST_BYTE_TIMEOUT:
        return true;
    case PROBLEM_TOTAL_TIMEOUT:
        return lease->started_ns &&
               elapsed_ms(ex, lease->started_ns) * 100 >= (uint64_t)ex->route->total_ms * TOTAL_SHARE_PERCENT;
    default:
        return false;
    }
}

/* Return what the process log says about a problem, or NULL if the upstream has no part in it. */
static const char *cause_of(const fc_exchange *ex, enum problem problem)
{
    switch (problem) {
    case PROBLEM_BAD_RESPONSE:
        return "its response is invalid or too large";
    case PROBLEM_UPSTREAM_CLOSED:
        return "it closed the connection before its response was complete";
    case PROBLEM_SEND_TIMEOUT:
        return "timed out sending the request";
    case PROBLEM_FIRST_BYTE_TIMEOUT:
        return ex->state == EX_AWAIT ? "timed out waiting for the response" : "timed out reading the response";
    case PROBLEM_TOTAL_TIMEOUT:
        return "the route's total timeout expired";
    case PROBLEM_NO_TARGET:
        return "no target has an address";
    case PROBLEM_CONNECT_TIMEOUT:
        return "timed out waiting for a free connection";
    case PROBLEM_OVERLOADED:
        return "the gateway has no connection or buffer to spare";
    default:
        return NULL;
    }
}

bool exchange_report_error(fc_exchange *ex, enum problem problem)
{
    fc_lease *lease = &ex->upstream.lease;
    const char *cause = cause_of(ex, problem);
    if (cause)
        fc_lease_log_failure(lease, cause, 0);
    bool failed = exchange_upstream_at_fault(ex, problem);
    if (!failed || !lease->conn)
        return failed;
    if (problem == PROBLEM_UPSTREAM_CLOSED)
        fc_lease_report_close(lease);
    else if (problem == PROBLEM_BAD_RESPONSE)
        fc_lease_record(lease, FC_OUTCOME_FAILURE, true);
    else
        fc_lease_report_timeout(lease);
    return true;
}

void exchange_count_response(fc_exchange *ex, uint32_t status)
{
    ex->upstream.counted = true;
    fc_upstream_count_response(ex->route->upstream, status, false);
}

void exchange_count_no_response(fc_exchange *ex, uint32_t status)
{
    bool is_waiting = (ex->state == EX_LEASE || ex->state == EX_AWAIT) && !ex->upstream.counted;
    if (!is_waiting)
        return;
    ex->upstream.counted = true;
    fc_upstream_count_response(ex->route->upstream, status, true);
}

static uint64_t measure_latency(fc_exchange *ex)
{
    uint64_t since =
        ex->upstream.lease.started_ns > ex->upstream.leased_ns ? ex->upstream.lease.started_ns : ex->upstream.leased_ns;
    return ex->upload.done ? exchange_loop(ex)->now_ns - since : 0;
}

bool exchange_report_status(fc_exchange *ex, uint32_t status)
{
    fc_lease *lease = &ex->upstream.lease;
    bool counts = status < 300 || exchange_upstream_at_fault(ex, PROBLEM_BAD_RESPONSE);
    ex->upstream.latency_ns = counts ? measure_latency(ex) : 0;
    if (counts) {
        if (FC_UNLIKELY(!lease->started_ns))
            /* Health tracking is suspended while the client uploads the body, but the upstream has already responded
             * with success. Resume tracking, so that the circuit breaker counts this success. */
            fc_lease_resume(lease);
        fc_lease_record_status(lease, status);
    }
    /* Stop timing the upstream, because the client's read speed determines how long the body takes. */
    fc_lease_suspend(lease);
    return counts;
}

void exchange_report_grpc_head(fc_exchange *ex)
{
    ex->upstream.latency_ns = measure_latency(ex);
    fc_lease_suspend(
        &ex->upstream.lease); /* A stream may last for days, so it must not hold a half-open breaker's trial. */
}

bool exchange_report_grpc_outcome(fc_exchange *ex, fc_outcome outcome)
{
    if (outcome == FC_OUTCOME_FAILURE && client_deadline_expired(ex))
        return false;
    fc_lease_resume(&ex->upstream.lease); /* Become a trial again if a breaker is half-open. */
    fc_lease_record(&ex->upstream.lease, outcome, true);
    fc_lease_suspend(&ex->upstream.lease);
    return true;
}
