/* Limits a worker's retries to a fraction of its requests, so that they cannot multiply the load of an upstream that is
 * overloaded. The budget is a token bucket, stored as its debt so that a new one is full. */
#include "internal.h"

#define RETRY_COST 1000u
#define BURST (100 * RETRY_COST)
#define EARNED_PER_REQUEST (RETRY_COST / 5)
#define EARNED_PER_MS (10 * RETRY_COST / 1000)
/* An endpoint's lost connections are put down to a crash at most this often. */
#define CRASH_INTERVAL_MS 10000u

static void earn(fc_upstream *u, uint64_t tokens) { u->retry_debt -= tokens < u->retry_debt ? tokens : u->retry_debt; }

void fc_upstream_count_request(fc_upstream *u) { earn(u, EARNED_PER_REQUEST); }

bool fc_lease_may_retry(fc_lease *lease, bool lost)
{
    fc_upstream *u = lease->upstream;
    fc_endpoint *e = lease->conn->endpoint;
    uint64_t now = fc_loop_now_ms(u->loop);
    if (lost && (!e->crashed_ms || now >= e->crashed_ms + CRASH_INTERVAL_MS))
        e->crashed_ms = now;
    /* The requests that a crashed, ejected or removed endpoint leaves behind are free, however many they are. The other
     * endpoints would have received them anyway, had the failure been known. */
    if ((lost && lease->attempt_ms <= e->crashed_ms) || e->index < 0 || fc_outlier_backoff(fc_endpoint_ejection(e)))
        return true;
    earn(u, (now - u->retry_earned_ms) * EARNED_PER_MS);
    u->retry_earned_ms = now;
    if (u->retry_debt + RETRY_COST > BURST) {
        u->health.retries_denied++;
        return false;
    }
    u->retry_debt += RETRY_COST;
    return true;
}
