/* Selects the candidate endpoints for a request, based on their health, their priority, their free connections and the
 * request's earlier attempts. */
#include <string.h>

#include "fc/base/hash.h"
#include "internal.h"

/* A request that cannot be retried is a trial only if no other request has made one within this time. */
#define TRIAL_RESERVED_MS 2000u

/* A request uses the best class that has an endpoint which it has not tried yet. The class is a sum of these flags. */
enum { CLASS_EJECTED = 1, CLASS_UNCHECKED = 2, CLASS_UNHEALTHY = 4, CLASS_NONE = 8 };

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
    if (!u->health.settings.slow_start_ms)
        return false;
    uint32_t share = fc_health_slow_start_factor(&u->health.settings, e->cell, now);
    if (share >= 65536)
        return false;
    uint64_t draw = u->settings.balance == FC_BALANCE_HASH ? (lease->hash ^ e->key) * 0x9E3779B97F4A7C15ull >> 32
                                                           : fc_hash_next(&u->health.random);
    return (draw & 0xffff) >= share;
}

static unsigned class_of(const fc_endpoint *e, const fc_lease *lease, uint64_t now)
{
    uint64_t ejection = fc_endpoint_ejection(e);
    bool reserved = !lease->is_repeatable && fc_outlier_backoff(ejection) >= FC_BACKOFF_FIRST;
    fc_probe_state check = fc_endpoint_check(e);
    return (fc_outlier_wait_ms(ejection, reserved ? now - TRIAL_RESERVED_MS : now) ? CLASS_EJECTED : 0u) |
           (check == FC_PROBE_UNKNOWN ? CLASS_UNCHECKED : 0u) | (check == FC_PROBE_UNHEALTHY ? CLASS_UNHEALTHY : 0u);
}

/* Store the class of each endpoint in `classes`, and return the best one that the request may use. Store the lowest
 * priority within that class in `priority`. */
static unsigned classify(const fc_upstream *u, const fc_lease *lease, uint64_t now, uint8_t *classes,
                         uint16_t *priority)
{
    unsigned best = CLASS_NONE;
    *priority = 0;
    bool any_healthy = false;
    for (uint32_t i = 0; i < u->endpoints_len; i++) {
        const fc_endpoint *e = u->endpoints[i];
        unsigned class = e->spec.weight ? class_of(e, lease, now) : CLASS_NONE;
        any_healthy |= class < CLASS_UNCHECKED;
        classes[i] = (uint8_t)(lease->tried[i / 64] >> (i % 64) & 1 ? CLASS_NONE : class);
        if (classes[i] < best || (classes[i] == best && e->spec.priority < *priority)) {
            best = classes[i];
            *priority = e->spec.priority;
        }
    }
    return any_healthy && best >= CLASS_UNHEALTHY ? CLASS_NONE : best;
}

fc_choice fc_upstream_candidates(fc_upstream *u, const fc_lease *lease, uint64_t from[FC_BALANCE_WORDS_MAX])
{
    uint64_t now = fc_loop_now_ms(u->loop);
    uint8_t classes[FC_BALANCE_TARGETS_MAX];
    uint16_t priority;
    unsigned best = classify(u, lease, now, classes, &priority);
    if (best == CLASS_NONE)
        return FC_CHOICE_NONE;
    /* A sticky session ignores priorities, so that it stays on a backup when another endpoint recovers. */
    for (uint32_t i = 0; lease->preferred_key && i < u->endpoints_len; i++)
        if (u->endpoints[i]->key == lease->preferred_key && classes[i] == best) {
            memset(from, 0, FC_BALANCE_WORDS(u->endpoints_len) * sizeof *from);
            from[i / 64] = 1ull << (i % 64);
            return has_capacity(u->endpoints[i]) ? FC_CHOICE_SOME : FC_CHOICE_WAIT;
        }
    /* Rather than queue the request, the second pass accepts an endpoint whose traffic is still ramping up. */
    for (int pass = 0; pass < 2; pass++) {
        bool found = false;
        for (uint32_t i = 0; i < u->endpoints_len; i++) {
            const fc_endpoint *e = u->endpoints[i];
            bool is_best = classes[i] == best && e->spec.priority == priority;
            bool usable = is_best && has_capacity(e) && (pass || !skip_for_slow_start(u, e, lease, now));
            from[i / 64] = (i % 64 ? from[i / 64] : 0) | (uint64_t)usable << (i % 64);
            found |= usable;
        }
        if (found)
            return FC_CHOICE_SOME;
    }
    return FC_CHOICE_WAIT;
}
