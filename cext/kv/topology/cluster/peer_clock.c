/* Estimates the other nodes' wall clocks, from which kv/core/clock.c corrects this node's. */
#include <stdlib.h>

#include "cluster.h"
#include "kv/core/clock.h"
#include "peer_clock.h"

#define CONFIRM_AFTER_MS 500u
#define CONFIRM_WITHIN_MS 250

static int ascending(const void *a, const void *b)
{
    int64_t left = *(const int64_t *)a;
    int64_t right = *(const int64_t *)b;
    return (left > right) - (left < right);
}

/* Returns the median offset from the local monotonic clock to the wall clocks of this node and its peers, or 0 if no
 * peer has reported its clock. */
int64_t kvs_median_clock_base(const server *s, int64_t own_base_ms)
{
    int64_t bases[PEERS_MAX + 1] = {own_base_ms};
    size_t count = 1;
    for (uint32_t i = 0; i < PEERS_MAX; i++)
        if (cluster_of(s)->peers[i].clock.sampled_ms)
            bases[count++] = cluster_of(s)->peers[i].clock.base_ms;
    qsort(bases, count, sizeof *bases, ascending);
    return count > 1 ? bases[(count - 1) / 2] : 0; /* With an even count, this is the lower of the two medians. */
}

/* Updates the estimated offset between a peer's wall clock and the local monotonic clock. A delayed message makes the
 * peer's clock look slow, so a lower offset is accepted only once a second message confirms it. */
void kvs_peer_clock_observe(server *s, peer_clock *peer, uint64_t wall_ms)
{
    int64_t now_ms = (int64_t)(fc_monotonic_ns() / FC_NS_PER_MS);
    int64_t base_ms = (int64_t)wall_ms - now_ms;
    bool first = !peer->sampled_ms;
    bool confirmed = (uint64_t)now_ms >= peer->sampled_ms + CONFIRM_AFTER_MS &&
                     llabs(base_ms - peer->sample_ms) <= CONFIRM_WITHIN_MS;
    if (first || confirmed || base_ms > peer->base_ms)
        peer->base_ms = base_ms;
    peer->sample_ms = base_ms;
    peer->sampled_ms = (uint64_t)now_ms;
    if (first) /* A new clock may move the median, which must not be reported as a jump. */
        kvs_clock_restart(s);
}
