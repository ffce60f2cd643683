#include "fc/kv/horizon.h"

void fc_horizon_init(fc_horizon *h, uint64_t saved) { *h = (fc_horizon){.horizon = saved}; }

static fc_horizon_peer *find(fc_horizon *h, uint64_t id)
{
    for (uint32_t i = 0; i < h->len; i++)
        if (h->peers[i].id == id)
            return &h->peers[i];
    return NULL;
}

/* Replace the list of peers. Those that stay keep their progress, and new ones start at 0. Returns false if there are
 * too many. */
bool fc_horizon_set_peers(fc_horizon *h, const uint64_t *ids, uint32_t n)
{
    if (n > FC_HORIZON_PEERS)
        return false;
    fc_horizon next = {.horizon = h->horizon, .len = n};
    for (uint32_t i = 0; i < n; i++) {
        const fc_horizon_peer *old = find(h, ids[i]);
        next.peers[i] = old ? *old : (fc_horizon_peer){.id = ids[i]};
    }
    *h = next;
    return true;
}

/* Record an anti-entropy session: this replica now has what the peer held at `peer_clock`, and the peer had all updates
 * up to `peer_watermark`. Neither value ever moves back. */
void fc_horizon_synced(fc_horizon *h, uint64_t id, uint64_t peer_clock, uint64_t peer_watermark)
{
    fc_horizon_peer *peer = find(h, id);
    if (peer == NULL)
        return;
    if (peer_clock > peer->known)
        peer->known = peer_clock;
    if (peer_watermark > peer->low)
        peer->low = peer_watermark;
}

/* Return the low watermark, up to which this replica has all updates: the earliest of the local clock `time` and the
 * last sessions with the peers. */
uint64_t fc_horizon_low(const fc_horizon *h, uint64_t time)
{
    for (uint32_t i = 0; i < h->len; i++)
        if (h->peers[i].known < time)
            time = h->peers[i].known;
    return time;
}

/* Advance and return the horizon, up to which all replicas have all updates: the lowest of their low watermarks. It
 * never decreases. */
uint64_t fc_horizon_of(fc_horizon *h, uint64_t local_clock)
{
    uint64_t horizon = fc_horizon_low(h, local_clock);
    for (uint32_t i = 0; i < h->len; i++)
        if (h->peers[i].low < horizon)
            horizon = h->peers[i].low;
    if (horizon > h->horizon)
        h->horizon = horizon;
    return h->horizon;
}
