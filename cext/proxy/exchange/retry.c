/* Retries. A request is resent only if that is safe and both the route's policy and the upstream's retry budget allow
 * it. */
#include "forward.h"

/* Streamed request bodies up to this size are kept for a retry. gRPC's retry buffer has the same size. */
#define REPLAY_BYTES (256u * 1024u)

static bool has_attempts_left(const fc_exchange *ex) { return ex->upstream.sends < ex->route->attempts; }

void exchange_retry_save_body(fc_exchange *ex, const char *p, size_t n)
{
    const fc_route *route = ex->route;
    const fc_http_req *req = ex->req;
    uint64_t max = route->body_bytes_max && route->body_bytes_max < REPLAY_BYTES ? route->body_bytes_max : REPLAY_BYTES;
    bool wanted = !ex->upload.lost && ex->state == EX_AWAIT && has_attempts_left(ex) && !ex->upload.filter &&
                  req->body_in + req->body_left <= max;
    if (wanted && (ex->upload.spool || exchange_open_body(ex, SPOOL_MEMORY)) &&
        spool_append(ex->upload.spool, NULL, p, n) == 0 && !spool_full(ex->upload.spool))
        return;
    ex->upload.lost = true;
    if (ex->upload.spool)
        spool_close(&ex->upload.spool);
}

static bool idempotent(const fc_exchange *ex)
{
    switch (ex->req->head.method_id) {
    case FC_METHOD_GET:
    case FC_METHOD_HEAD:
    case FC_METHOD_PUT:
    case FC_METHOD_DELETE:
    case FC_METHOD_OPTIONS:
    case FC_METHOD_QUERY:
        return true;
    default:
        return false;
    }
}

/* Return whether the request can be sent again in full, and the client has seen nothing of a response. */
static bool can_resend(const fc_exchange *ex)
{
    return ex->state == EX_AWAIT && ex->input.interims == 0 && !ex->upload.lost && has_attempts_left(ex);
}

bool exchange_is_repeatable(const fc_exchange *ex) { return ex->route->retry.any_method || idempotent(ex); }

static bool repeatable(const fc_exchange *ex)
{
    return can_resend(ex) && (exchange_is_repeatable(ex) || fc_h2_refused(&ex->upstream.lease.conn->conn));
}

static void send_again(fc_exchange *ex, bool reusable, bool fresh, bool failed)
{
    count(proxy_of(ex->req), fresh ? FC_CELL_STALE_RETRIES : FC_CELL_ENDPOINT_RETRIES, 1);
    fc_lease_release(&ex->upstream.lease, reusable, 0, failed);
    exchange_drop_input(ex);
    ex->input.last_len = 0;
    exchange_acquire(ex, fresh);
}

/* Retry on another endpoint after a failure. Returns false if there is none or the budget is exhausted. If the upstream
 * is not `at_fault`, it gave up during the upload. That is retried only if a slow client cannot have been the cause. */
static bool retry_on_other_endpoint(fc_exchange *ex, bool reusable, bool at_fault, bool lost)
{
    if (!at_fault && (!ex->upload.buffered || ex->upload.done))
        return false;
    if (!fc_lease_has_other(&ex->upstream.lease) || !fc_lease_may_retry(&ex->upstream.lease, lost))
        return false;
    /* An attempt that got a response is counted already. Any other has lost its connection or timed out. */
    exchange_count_no_response(ex, problem_status(lost ? PROBLEM_UPSTREAM_CLOSED : PROBLEM_FIRST_BYTE_TIMEOUT));
    fc_lease_avoid(&ex->upstream.lease);
    send_again(ex, reusable, false, at_fault);
    return true;
}

/* Retry a request whose connection ended before any response. The peer may have closed a pooled or shared connection
 * for reasons unrelated to this request, so the same endpoint may be tried again (RFC 9112 9.3.1). */
bool exchange_retry_lost(fc_exchange *ex)
{
    bool no_response = !ex->input.buf || ex->input.buf->used == ex->input.pos;
    const fc_upconn *c = ex->upstream.lease.conn;
    bool stale = no_response && ex->state == EX_AWAIT &&
                 (fc_upconn_reused(c) || fc_h2_refused(&c->conn) || fc_h2_collateral(&c->conn));
    if (no_response && repeatable(ex)) {
        /* If a reused connection was closed, retry on a new one. The retry is charged to the shared retry budget only
         * if the upstream was at fault, so that one slow client cannot exhaust the budget. */
        if (stale && (!exchange_upstream_at_fault(ex, PROBLEM_UPSTREAM_CLOSED) ||
                      fc_lease_may_retry(&ex->upstream.lease, true))) {
            fc_lease_log_failure(&ex->upstream.lease, "it closed a reused connection without a response", 0);
            send_again(ex, false, true, false);
            return true;
        }
        if (!stale && ex->route->retry.on & FC_RETRY_RESET)
            return retry_on_other_endpoint(ex, false, exchange_report_error(ex, PROBLEM_UPSTREAM_CLOSED), true);
    }
    return false;
}

/* Every gRPC call is a POST, so listing this condition is what declares the calls safe to repeat. */
bool exchange_retry_unavailable(fc_exchange *ex)
{
    if (!(ex->route->retry.on & FC_RETRY_UNAVAILABLE))
        return false;
    fc_lease_log_failure(&ex->upstream.lease, "it responded with UNAVAILABLE", 0);
    return can_resend(ex) && retry_on_other_endpoint(ex, false, true, false);
}

bool exchange_retry_timeout(fc_exchange *ex)
{
    return exchange_report_error(ex, PROBLEM_FIRST_BYTE_TIMEOUT) && repeatable(ex) &&
           ex->route->retry.on & FC_RETRY_TIMEOUT && (!ex->input.buf || ex->input.buf->used == ex->input.pos) &&
           retry_on_other_endpoint(ex, false, true, false);
}

bool exchange_retry_status(fc_exchange *ex, uint32_t status, bool reusable)
{
    bool at_fault = exchange_report_status(ex, status);
    if (!fc_status_has(&ex->route->retry.statuses, status))
        return false;
    fc_lease_log_failure(&ex->upstream.lease, "it responded with status", (int)status);
    return repeatable(ex) && retry_on_other_endpoint(ex, reusable, at_fault, false);
}
