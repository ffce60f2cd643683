/* Decides whether an error counts against the upstream. Breakers, outlier ejection, the retry budget, adaptive
 * concurrency and the balancer's latency estimate all depend on this, so no client can make them act against other
 * clients. */
#include "proxy/exchange.h"

/* The upstream enforces a forwarded grpc-timeout too. Our timer is coarser than its timer, and may fire this much
 * later. */
#define DEADLINE_SLACK_MS 10
/* timeouts.total counts against the upstream only if the upstream used this share of it without interruption. */
#define TOTAL_SHARE_PERCENT 90

static uint64_t elapsed_ms(fc_exchange *ex, uint64_t since_ns)
{
    return (exchange_loop(ex)->now_ns - since_ns) / FC_NS_PER_MS;
}

bool exchange_upstream_at_fault(fc_exchange *ex, enum problem problem)
{
    const fc_lease *lease = &ex->lease;
    if (!lease->conn) /* Without an attempt, the request only waited for a connection that other requests held. */
        return (problem == PROBLEM_CONNECT_FAILED || problem == PROBLEM_CONNECT_TIMEOUT) && lease->attempts > ex->sends;
    if (ex->state != EX_LEASE && ex->state != EX_AWAIT)
        return false; /* The response head has decided the outcome, and the client sets the pace of the body. */
    if (lease->conn->conn.paused)
        return false; /* The client is not reading interim responses. */
    uint64_t deadline_ms = exchange_grpc_timeout(ex->req);
    if (deadline_ms && elapsed_ms(ex, ex->req->started_ns) + DEADLINE_SLACK_MS >= deadline_ms)
        return false;
    switch (problem) {
    case PROBLEM_BAD_RESPONSE:
    case PROBLEM_UPSTREAM_CLOSED: /* During an upload, these may be the upstream's own timeout or size limit. */
        return ex->request_done && !fc_h2_rejected(&lease->conn->conn);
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

bool exchange_report_error(fc_exchange *ex, enum problem problem)
{
    bool failed = exchange_upstream_at_fault(ex, problem);
    if (failed && problem == PROBLEM_UPSTREAM_CLOSED)
        fc_lease_report_close(&ex->lease);
    else if (failed && ex->lease.conn)
        fc_lease_record(&ex->lease, FC_OUTCOME_FAILURE);
    return failed;
}

bool exchange_report_status(fc_exchange *ex, uint32_t status)
{
    fc_lease *lease = &ex->lease;
    bool counts = status < 300 || exchange_upstream_at_fault(ex, PROBLEM_BAD_RESPONSE);
    uint64_t since = lease->started_ns > ex->leased_ns ? lease->started_ns : ex->leased_ns;
    ex->latency_ns = counts && ex->request_done ? exchange_loop(ex)->now_ns - since : 0;
    if (counts) {
        if (FC_UNLIKELY(!lease->started_ns))
            fc_lease_resume(lease); /* An early success may close a half-open breaker. */
        fc_lease_record_status(lease, status);
    }
    fc_lease_suspend(lease); /* From here on, the client sets the pace. */
    return counts;
}
