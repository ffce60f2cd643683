#include "fc/kv/horizon.h"

void fc_horizon_init(fc_horizon *h, uint64_t saved) { *h = (fc_horizon){.horizon = saved}; }

static fc_horizon_peer *find(fc_horizon *h, uint64_t id)
{
    for (uint32_t i = 0; i < h->len; i++)
        if (h->peers[i].id == id)
            return &h->peers[i];
    return NULL;
}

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

void fc_horizon_synced(fc_horizon *h, uint64_t id, uint64_t time, uint64_t low)
{
    fc_horizon_peer *peer = find(h, id);
    if (peer == NULL)
        return;
    if (time > peer->known)
        peer->known = time;
    if (low > peer->low)
        peer->low = low;
}

uint64_t fc_horizon_low(const fc_horizon *h, uint64_t time)
{
    for (uint32_t i = 0; i < h->len; i++)
        if (h->peers[i].known < time)
            time = h->peers[i].known;
    return time;
}

uint64_t fc_horizon_of(fc_horizon *h, uint64_t time)
{
    uint64_t horizon = fc_horizon_low(h, time);
    for (uint32_t i = 0; i < h->len; i++)
        if (h->peers[i].low < horizon)
            horizon = h->peers[i].low;
    if (horizon > h->horizon)
        h->horizon = horizon;
    return h->horizon;
}
