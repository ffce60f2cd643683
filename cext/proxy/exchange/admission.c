/* Load shedding by adaptive concurrency. Each worker derives its own limit from the upstream's latency
 * (fc/base/adaptive.h), and sheds low-priority routes first. */
#include "forward.h"
#include "response.h"

bool exchange_admit(fc_exchange *ex)
{
    fc_upstream *u = ex->route->upstream;
    if (!u->adaptive || ex->upstream.admitted_ns)
        return true;
    uint64_t now = exchange_loop(ex)->now_ns;
    /* A route may use only share_percent of the concurrency limit, but at least 1. The rest is reserved for routes with
     * a higher priority. */
    uint32_t share = fc_adaptive_limit(u->adaptive) * ex->route->share_percent / 100;
    if (u->adaptive->inflight < (share ? share : 1) && fc_adaptive_acquire(u->adaptive, now)) {
        ex->upstream.admitted_ns = now;
        return true;
    }
    u->shed++;
    fc_upstream_count_response(u, problem_status(PROBLEM_SHED), true);
    exchange_send_error(ex, PROBLEM_SHED, "the upstream has too many requests in progress (adaptive concurrency limit)",
                        "Retry-After: 1\r\n");
    return false;
}

void exchange_readmit(fc_exchange *ex)
{
    uint64_t now = exchange_loop(ex)->now_ns;
    if (fc_adaptive_acquire(ex->route->upstream->adaptive, now))
        ex->upstream.admitted_ns = now;
}

void exchange_admit_end(fc_exchange *ex)
{
    if (!ex->upstream.admitted_ns)
        return;
    fc_adaptive *a = ex->route->upstream->adaptive;
    uint64_t now = exchange_loop(ex)->now_ns, since = ex->upstream.admitted_ns;
    ex->upstream.admitted_ns = 0;
    if (ex->upstream.latency_ns && ex->upstream.first_byte_ns > since)
        fc_adaptive_release(a, now, ex->upstream.first_byte_ns - since, ex->output.status == 503);
    else if (ex->upstream.failed)
        fc_adaptive_release(a, now, now - since, true);
    else
        fc_adaptive_cancel(a);
}
