/* Selects the candidate endpoints for a request, based on their health, their free connections and the request's
 * earlier attempts. */
#include <string.h>

#include "fc/base/hash.h"
#include "internal.h"

/* Classes of endpoints, from the most to the least preferred. A request normally uses the first class that has an
 * endpoint which it has not tried yet. */
enum tier {
    TIER_HEALTHY,
    /* The endpoint recently recovered and gets only a fraction of requests (slow start). This request is not one of
     * them. */
    TIER_STARTING,
    TIER_DOWN, /* A connection attempt failed recently. */
    TIER_COUNT
};

static bool has_capacity(const fc_endpoint *e)
{
    uint32_t max = e->upstream->settings.connections_max;
    return !max || e->in_use < max;
}

/* Return whether to skip a recently recovered endpoint for this request, so that its traffic ramps up gradually (slow
 * start). The choice is random, except that with consistent hashing it depends on the key, so that each key moves to
 * the endpoint only once. */
static bool skip_for_slow_start(fc_upstream *u, const fc_endpoint *e, const fc_lease *lease, uint64_t now)
{
    if (!u->health->settings.slow_start_ms)
        return false;
    uint32_t share = fc_health_slow_start_factor(&u->health->settings, e->cell, now);
    if (share >= 65536)
        return false;
    uint64_t draw = u->settings.balance == FC_BALANCE_HASH ? (lease->hash ^ e->key) * 0x9E3779B97F4A7C15ull >> 32
                                                           : fc_hash_next(&u->health->random);
    return (draw & 0xffff) >= share;
}

/* Return whether too few endpoints are healthy. In panic mode the unhealthy ones get traffic too, so that the rest are
 * not overloaded. */
static bool in_panic_mode(const fc_upstream *u, uint64_t now)
{
    uint32_t all = 0, healthy = 0;
    for (uint32_t i = 0; i < u->endpoints_len; i++) {
        const fc_endpoint *e = u->endpoints[i];
        all += e->spec.weight > 0;
        healthy += e->spec.weight > 0 && fc_health_is_available(&u->health->settings, e->cell, now);
    }
    return (uint64_t)healthy * 100 < (uint64_t)all * u->health->settings.panic_percent;
}

typedef struct tier_sets {
    uint64_t set[TIER_COUNT][FC_BALANCE_WORDS_MAX];
    bool untried[TIER_COUNT], available[TIER_COUNT];
    bool unhealthy; /* Whether any endpoint that the request has not tried is unhealthy. */
} tier_sets;

static void classify(fc_upstream *u, const fc_lease *lease, bool use_unhealthy, tier_sets *s)
{
    uint64_t now = fc_loop_now_ms(u->loop);
    uint32_t words = FC_BALANCE_WORDS(u->endpoints_len);
    memset(s->untried, 0, sizeof s->untried);
    memset(s->available, 0, sizeof s->available);
    s->unhealthy = false;
    for (int t = 0; t < TIER_COUNT; t++)
        memset(s->set[t], 0, words * sizeof s->set[t][0]);
    for (uint32_t i = 0; i < u->endpoints_len; i++) {
        const fc_endpoint *e = u->endpoints[i];
        uint64_t bit = 1ull << (i % 64);
        if ((lease->tried[i / 64] & bit) || e->spec.weight == 0)
            continue;
        enum tier tier = TIER_HEALTHY;
        if (u->health) {
            bool available = fc_health_is_available(&u->health->settings, e->cell, now);
            s->unhealthy |= !available;
            if (!available && !use_unhealthy)
                continue;
            if (skip_for_slow_start(u, e, lease, now))
                tier = TIER_STARTING;
        }
        if (e->down_until_ms > now)
            tier = TIER_DOWN;
        s->untried[tier] = true;
        if (has_capacity(e)) {
            s->available[tier] = true;
            s->set[tier][i / 64] |= bit;
        }
    }
}

fc_choice fc_upstream_candidates(fc_upstream *u, const fc_lease *lease, uint64_t from[FC_BALANCE_WORDS_MAX])
{
    tier_sets s;
    classify(u, lease, false, &s);
    if (s.unhealthy && in_panic_mode(u, fc_loop_now_ms(u->loop)))
        classify(u, lease, true, &s);
    for (int t = 0; t < TIER_COUNT; t++) {
        if (!s.untried[t])
            continue;
        if (t == TIER_HEALTHY && !s.available[t] && s.available[TIER_STARTING])
            /* All healthy endpoints are at their connection limit. Rather than queue the request, use a recently
             * recovered endpoint whose traffic is still ramping up. */
            continue;
        if (!s.available[t])
            return FC_CHOICE_WAIT;
        memcpy(from, s.set[t], FC_BALANCE_WORDS(u->endpoints_len) * sizeof from[0]);
        return FC_CHOICE_SOME;
    }
    return s.unhealthy ? FC_CHOICE_UNHEALTHY : FC_CHOICE_NONE;
}
