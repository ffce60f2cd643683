/* Passive health tracking: records the outcome of each attempt in the shared breaker, and ejects and restores endpoints
 * (fc/proxy/health.h). */
#include <errno.h>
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

void fc_upstream_track_health(fc_upstream *u, const fc_health_settings *settings, const fc_health_table *table,
                              uint32_t pid)
{
    fc_upstream_health *h = &u->health;
    h->settings = *settings;
    h->table = *table;
    h->pid = pid;
    h->random = u->seed;
    h->key = key_of(u->name, "");
    h->cell = fc_health_claim(&h->table, h->key, now_of(u), &h->own);
}

void fc_endpoint_claim(fc_endpoint *e)
{
    fc_upstream_health *h = &e->upstream->health;
    uint64_t key = key_of(e->upstream->name, e->spec.label);
    if (e->cell && e->key == key)
        return;
    e->key = key;
    e->cell = fc_health_claim(&h->table, key, now_of(e->upstream), &e->own);
}

void fc_upstream_touch(fc_upstream *u)
{
    fc_upstream_health *h = &u->health;
    uint64_t now = now_of(u);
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
    const fc_breaker_settings *s = &u->health.settings.upstream_breaker;
    lease->is_trial = false;
    if (!fc_breaker_enabled(s))
        return true;
    fc_breaker_decision decision = fc_health_breaker_admit(s, u->health.cell, now_of(u));
    lease->is_trial = decision == FC_BREAKER_TRIAL;
    u->health.breaker_rejections += decision == FC_BREAKER_REJECT;
    return decision != FC_BREAKER_REJECT;
}

bool fc_upstream_breaker_rejects(const fc_upstream *u)
{
    if (!fc_breaker_enabled(&u->health.settings.upstream_breaker))
        return false;
    uint64_t word = __atomic_load_n(&u->health.cell->breaker, __ATOMIC_RELAXED);
    return fc_breaker_admit(&u->health.settings.upstream_breaker, &word, now_of(u)) == FC_BREAKER_REJECT;
}

uint64_t fc_upstream_wait_ms(const fc_upstream *u)
{
    const fc_upstream_health *h = &u->health;
    return fc_breaker_wait_ms(&h->settings.upstream_breaker, h->cell->breaker, now_of(u));
}

/* --- ejection ----------------------------------------------------------------------------------------------------- */

static const char NO_RESPONSE[] = "it has stopped responding";

/* Change the endpoint's state unless another worker has just done so, and log an ejection or a recovery. */
static void set_ejection(fc_endpoint *e, uint64_t old, uint64_t new, const char *cause, int code)
{
    /* The shared health record of a removed endpoint may now belong to another one. */
    if (old == new || e->index < 0 ||
        !__atomic_compare_exchange_n(&e->cell->eject, &old, new, false, __ATOMIC_RELAXED, __ATOMIC_RELAXED))
        return;
    bool ejected = fc_outlier_backoff(new);
    if (ejected == (bool)fc_outlier_backoff(old))
        return;
    e->ejections += ejected;
    fc_upstream_log(e->upstream, ejected ? FC_EVENT_EJECTED : FC_EVENT_RESTORED, e->spec.label, cause, code);
}

static void eject(fc_endpoint *e, fc_backoff backoff, const char *cause, int code)
{
    fc_upstream *u = e->upstream;
    uint64_t old = fc_endpoint_ejection(e);
    set_ejection(e, old, fc_outlier_eject(&u->health.settings.outlier, old, now_of(u), backoff), cause, code);
}

/* Return the percentage of the endpoints, rounded up, that would remain in service without `e`. */
static uint32_t percent_left_without(const fc_endpoint *e)
{
    const fc_upstream *u = e->upstream;
    uint32_t all = 0, left = 0;
    for (uint32_t i = 0; i < u->endpoints_len; i++) {
        const fc_endpoint *other = u->endpoints[i];
        if (other->spec.weight && fc_endpoint_check(other) == FC_PROBE_HEALTHY) {
            all++;
            left += other != e && !fc_outlier_wait_ms(fc_endpoint_ejection(other), now_of(u));
        }
    }
    /* Without a healthy endpoint, all are in use, and ejection is the only way to tell them apart. */
    return all ? (left * 100 + all - 1) / all : u->endpoints_len > 1 ? 100 : 0;
}

void fc_lease_begin_attempt(fc_lease *lease, fc_endpoint *e)
{
    fc_upstream *u = e->upstream;
    uint64_t old = fc_endpoint_ejection(e);
    lease->key = e->key;
    lease->attempt_ms = now_of(u);
    lease->outcome_recorded = lease->logged = false;
    lease->to_ejected = fc_outlier_backoff(old);
    memcpy(lease->label, e->spec.label, sizeof lease->label - 1);
    if (lease->to_ejected)
        set_ejection(e, old, fc_outlier_begin_trial(&u->health.settings.outlier, old, now_of(u)), "", 0);
}

/* --- attempt outcomes --------------------------------------------------------------------------------------------- */

static void record_upstream(fc_lease *lease, fc_outcome outcome)
{
    fc_upstream_health *h = &lease->upstream->health;
    bool opened = false;
    if (fc_breaker_enabled(&h->settings.upstream_breaker))
        fc_health_breaker_record(&h->settings.upstream_breaker, h->cell, now_of(lease->upstream), lease->is_trial,
                                 outcome, &opened);
    h->opened += opened;
    lease->is_trial = false;
}

static void record_endpoint(const fc_lease *lease, fc_endpoint *e, bool failed)
{
    uint32_t limit = e->upstream->health.settings.outlier.failures;
    uint64_t old = fc_endpoint_ejection(e), now = now_of(e->upstream);
    if (!failed && e->index >= 0 && __atomic_load_n(&e->cell->answered_ms, __ATOMIC_RELAXED) < now)
        __atomic_store_n(&e->cell->answered_ms, now, __ATOMIC_RELAXED);
    uint64_t new =
        !failed && lease->to_ejected ? fc_outlier_restore(old, now) : fc_outlier_record(old, failed && limit);
    set_ejection(e, old, new, "", 0);
    /* A client may be able to provoke these failures, so they leave half of the endpoints in service. */
    if (failed && limit && fc_outlier_failures(new) >= limit && percent_left_without(e) >= 50)
        eject(e, FC_BACKOFF_FIRST, "too many consecutive failures", 0);
}

/* `responded` is whether the outcome is the endpoint's own response. */
static void record(fc_lease *lease, fc_endpoint *e, fc_outcome outcome, bool responded)
{
    if (lease->outcome_recorded)
        return;
    lease->outcome_recorded = true;
    /* Unless statuses can eject, even an error response shows that the endpoint is alive. */
    bool alive = outcome == FC_OUTCOME_SUCCESS || (responded && !e->upstream->health.settings.outlier.failures);
    if (outcome != FC_OUTCOME_NONE)
        record_endpoint(lease, e, !alive);
    record_upstream(lease, outcome);
}

void fc_lease_record(fc_lease *lease, fc_outcome outcome, bool responded)
{
    record(lease, lease->conn->endpoint, outcome, responded);
}

void fc_lease_record_status(fc_lease *lease, uint32_t status)
{
    bool failed = fc_status_has(&lease->upstream->health.settings.failures, status);
    fc_lease_record(lease, failed ? FC_OUTCOME_FAILURE : FC_OUTCOME_SUCCESS, true);
}

void fc_lease_report_unreachable(fc_lease *lease, fc_endpoint *e, int error)
{
    const char *cause = lease->handshake_error ? lease->handshake_error : "cannot connect";
    int code = lease->handshake_error ? 0 : error;
    e->connect_failures++;
    fc_lease_log_failure(lease, cause, code);
    /* These errors arrive only after a delay, which each trial would suffer again. */
    eject(e, error == -ETIMEDOUT || error == -EHOSTUNREACH ? FC_BACKOFF_FIRST : FC_BACKOFF_REFUSED, cause, code);
    record(lease, e, FC_OUTCOME_FAILURE, false);
}

void fc_endpoint_report_connected(fc_endpoint *e)
{
    uint64_t old = fc_endpoint_ejection(e);
    if (fc_outlier_backoff(old) == FC_BACKOFF_REFUSED) /* The outcome of a stream may not be known for hours. */
        set_ejection(e, old, fc_outlier_restore(old, now_of(e->upstream)), "", 0);
}

void fc_lease_report_timeout(fc_lease *lease)
{
    fc_endpoint *e = lease->conn->endpoint;
    if (lease->outcome_recorded)
        return;
    uint64_t halfway_ms = (lease->attempt_ms + now_of(e->upstream)) / 2;
    /* A request that has also timed out elsewhere is probably slow on every endpoint. */
    if (!lease->timed_out && e->index >= 0 && __atomic_load_n(&e->cell->answered_ms, __ATOMIC_RELAXED) < halfway_ms &&
        fc_outlier_backoff(fc_endpoint_ejection(e)) < FC_BACKOFF_FIRST && percent_left_without(e)) {
        eject(e, FC_BACKOFF_FIRST, NO_RESPONSE, 0);
        fc_ping_start(e); /* An idle endpoint had no other request to answer. */
    }
    lease->timed_out = true;
    record(lease, e, FC_OUTCOME_FAILURE, false);
}

void fc_endpoint_report_ping(fc_endpoint *e, bool answered, uint32_t closes)
{
    uint64_t old = fc_endpoint_ejection(e);
    if (answered && !closes)
        set_ejection(e, old, fc_outlier_expedite(old, now_of(e->upstream)), "", 0);
    if (answered)
        return;
    if (closes && !fc_outlier_backoff(old) && percent_left_without(e))
        eject(e, FC_BACKOFF_FIRST, NO_RESPONSE, 0);
    for (; closes; closes--)
        record_upstream(&(fc_lease){.upstream = e->upstream, .is_trial = true}, FC_OUTCOME_FAILURE);
}

void fc_lease_drop_upstream_trial(fc_lease *lease)
{
    if (lease->is_trial)
        record_upstream(lease, FC_OUTCOME_NONE);
}

void fc_lease_suspend(fc_lease *lease)
{
    lease->started_ns = 0;
    fc_lease_drop_upstream_trial(lease);
}

void fc_lease_resume(fc_lease *lease)
{
    fc_upstream_health *h = &lease->upstream->health;
    lease->started_ns = lease->upstream->loop->now_ns;
    if (!lease->outcome_recorded && !lease->is_trial && fc_breaker_enabled(&h->settings.upstream_breaker))
        lease->is_trial = fc_health_breaker_admit(&h->settings.upstream_breaker, h->cell, now_of(lease->upstream)) ==
                          FC_BREAKER_TRIAL;
}
