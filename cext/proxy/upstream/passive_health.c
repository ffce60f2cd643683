/* Passive health tracking: records the outcome of each attempt in the shared breaker, outlier detection and retry
 * budget (fc/proxy/health.h). */
#include <errno.h>
#include <stdlib.h>
#include <string.h>

#include "fc/base/hash.h"
#include "internal.h"

/* The key is fixed, so that all workers compute the same hashes. */
static const fc_hash_key cell_key = {0x6865616c74680000ull, 0x63656c6c73000000ull};

static uint64_t now_of(const fc_upstream *u) { return fc_loop_now_ms(u->loop); }

static uint64_t key_of(const char *upstream, const char *endpoint)
{
    uint64_t parts[2] = {fc_hash(&cell_key, upstream, strlen(upstream)),
                         fc_hash(&cell_key, endpoint, strlen(endpoint))};
    uint64_t key = fc_hash(&cell_key, parts, sizeof parts);
    return key ? key : 1;
}

int fc_upstream_track_health(fc_upstream *u, const fc_health_settings *settings, const fc_health_table *table,
                             uint32_t pid)
{
    fc_upstream_health *h = calloc(1, sizeof *h);
    if (!h)
        return -ENOMEM;
    h->settings = *settings;
    h->table = *table;
    h->pid = pid;
    h->random = u->seed;
    h->key = key_of(u->name, "");
    h->cell = fc_health_claim(&h->table, h->key, now_of(u), &h->own);
    u->health = h;
    return 0;
}

void fc_endpoint_claim(fc_endpoint *e)
{
    fc_upstream_health *h = e->upstream->health;
    uint64_t key = key_of(e->upstream->name, e->spec.label);
    if (!h || (e->cell && e->key == key))
        return;
    e->key = key;
    e->cell = fc_health_claim(&h->table, key, now_of(e->upstream), &e->own);
}

void fc_upstream_touch(fc_upstream *u)
{
    fc_upstream_health *h = u->health;
    uint64_t now = now_of(u);
    if (!h)
        return;
    if (!fc_health_touch(h->cell, h->key, now))
        h->cell = fc_health_claim(&h->table, h->key, now, &h->own);
    for (uint32_t i = 0; i < u->endpoints_len; i++) {
        fc_endpoint *e = u->endpoints[i];
        if (!fc_health_touch(e->cell, e->key, now))
            e->cell = fc_health_claim(&h->table, e->key, now, &e->own);
    }
}

/* --- breakers ----------------------------------------------------------------------------------------------------- */

bool fc_lease_admit_upstream(fc_lease *lease)
{
    fc_upstream *u = lease->upstream;
    const fc_breaker_settings *s = &u->health->settings.upstream_breaker;
    lease->is_trial = false;
    if (!fc_breaker_enabled(s))
        return true;
    fc_breaker_decision decision = fc_health_breaker_admit(s, u->health->cell, now_of(u));
    lease->is_trial = decision == FC_BREAKER_TRIAL;
    u->health->breaker_rejections += decision == FC_BREAKER_REJECT;
    return decision != FC_BREAKER_REJECT;
}

bool fc_upstream_breaker_rejects(const fc_upstream *u)
{
    if (!u->health || !fc_breaker_enabled(&u->health->settings.upstream_breaker))
        return false;
    uint64_t word = __atomic_load_n(&u->health->cell->breaker, __ATOMIC_RELAXED);
    return fc_breaker_admit(&u->health->settings.upstream_breaker, &word, now_of(u)) == FC_BREAKER_REJECT;
}

uint64_t fc_upstream_wait_ms(const fc_upstream *u)
{
    const fc_upstream_health *h = u->health;
    return fc_breaker_wait_ms(&h->settings.upstream_breaker, h->cell->breaker, now_of(u));
}

/* --- ejection ----------------------------------------------------------------------------------------------------- */

static uint32_t count_ejected(const fc_upstream *u, uint64_t now, uint32_t *targets)
{
    uint32_t n = 0;
    *targets = 0;
    for (uint32_t i = 0; i < u->endpoints_len; i++) {
        *targets += u->endpoints[i]->spec.weight > 0;
        n += fc_outlier_ejected(__atomic_load_n(&u->endpoints[i]->cell->eject, __ATOMIC_RELAXED), now);
    }
    return n;
}

/* Eject an endpoint from load balancing, unless more than max_percent of the endpoints would then be ejected.
 *
 * Another worker may eject a different endpoint at the same time, so count again afterwards and undo the ejection if
 * the limit is exceeded. If both workers undo theirs, the endpoint's next failure triggers another attempt. */
static void eject(fc_endpoint *e)
{
    fc_upstream *u = e->upstream;
    const fc_outlier_settings *s = &u->health->settings.outlier;
    uint64_t now = now_of(u), before;
    uint32_t targets, out = count_ejected(u, now, &targets);
    if (out >= fc_outlier_max_ejected(s, targets) || !fc_health_eject(s, e->cell, now, &before))
        return;
    if (count_ejected(u, now, &targets) > fc_outlier_max_ejected(s, targets))
        fc_health_uneject(e->cell, now, before);
    else
        e->ejections++;
}

static void check_failure_rates(fc_upstream *u)
{
    const fc_outlier_settings *s = &u->health->settings.outlier;
    if (!fc_health_due(s, u->health->cell, now_of(u)))
        return;
    for (uint32_t i = 0; i < u->endpoints_len; i++) {
        uint64_t counts = __atomic_exchange_n(&u->endpoints[i]->cell->counts, 0, __ATOMIC_RELAXED);
        if (fc_outlier_rate_exceeded(s, counts))
            eject(u->endpoints[i]);
    }
}

/* --- attempt outcomes --------------------------------------------------------------------------------------------- */

static void record_upstream(fc_lease *lease, fc_outcome outcome)
{
    fc_upstream_health *h = lease->upstream->health;
    bool opened = false;
    if (fc_breaker_enabled(&h->settings.upstream_breaker))
        fc_health_breaker_record(&h->settings.upstream_breaker, h->cell, now_of(lease->upstream), lease->is_trial,
                                 outcome, &opened);
    h->opened += opened;
    lease->is_trial = false;
}

static void record_endpoint(fc_endpoint *e, fc_outcome outcome)
{
    const fc_health_settings *s = &e->upstream->health->settings;
    if (e->index < 0) /* The endpoint was removed, and its shared health record may now belong to another endpoint. */
        return;
    if (!fc_outlier_enabled(&s->outlier) || outcome == FC_OUTCOME_NONE)
        return;
    if (fc_health_count(&s->outlier, e->cell, now_of(e->upstream), outcome == FC_OUTCOME_FAILURE))
        eject(e);
    check_failure_rates(e->upstream);
}

void fc_lease_record_for(fc_lease *lease, fc_endpoint *e, fc_outcome outcome)
{
    if (!lease->upstream->health || lease->outcome_recorded)
        return;
    lease->outcome_recorded = true;
    record_endpoint(e, outcome);
    record_upstream(lease, outcome);
}

void fc_lease_record(fc_lease *lease, fc_outcome outcome)
{
    fc_lease_record_for(lease, lease->conn->endpoint, outcome);
}

void fc_endpoint_report_failure(fc_endpoint *e)
{
    fc_lease lease = {.upstream = e->upstream, .is_trial = true};
    fc_lease_record_for(&lease, e, FC_OUTCOME_FAILURE);
}

void fc_lease_record_status(fc_lease *lease, uint32_t status)
{
    fc_upstream_health *h = lease->upstream->health;
    if (h)
        fc_lease_record(lease, fc_status_has(&h->settings.failures, status) ? FC_OUTCOME_FAILURE : FC_OUTCOME_SUCCESS);
}

void fc_lease_drop_upstream_trial(fc_lease *lease)
{
    if (lease->upstream && lease->upstream->health && lease->is_trial)
        record_upstream(lease, FC_OUTCOME_NONE);
}

void fc_lease_suspend(fc_lease *lease)
{
    lease->started_ns = 0;
    fc_lease_drop_upstream_trial(lease);
}

void fc_lease_resume(fc_lease *lease)
{
    fc_upstream_health *h = lease->upstream->health;
    lease->started_ns = lease->upstream->loop->now_ns;
    if (h && !lease->outcome_recorded && !lease->is_trial && fc_breaker_enabled(&h->settings.upstream_breaker))
        lease->is_trial = fc_health_breaker_admit(&h->settings.upstream_breaker, h->cell, now_of(lease->upstream)) ==
                          FC_BREAKER_TRIAL;
}

/* --- retries ------------------------------------------------------------------------------------------------------ */

void fc_upstream_count_request(fc_upstream *u)
{
    if (u->health && u->health->settings.budget.burst)
        fc_health_earn(&u->health->settings.budget, u->health->cell, now_of(u));
}

bool fc_upstream_may_retry(fc_upstream *u)
{
    if (!u->health || !u->health->settings.budget.burst)
        return true;
    bool allowed = fc_health_spend(&u->health->settings.budget, u->health->cell, now_of(u));
    u->health->retries_denied += !allowed;
    return allowed;
}
