/* Tests the circuit breaker and its rolling window against reference models, with simulated time and worker crashes. */
#include <stdlib.h>
#include <string.h>

#include "fc/base/hash.h"
#include "fc/proxy/breaker.h"
#include "test/support/check.h"

static const fc_breaker_settings consecutive = {.failures = 3, .open_ms = 1000, .trial_ms = 5000};

static void test_breaker_opens_after_consecutive_failures_and_closes_after_a_successful_trial(void)
{
    const fc_breaker_settings *s = &consecutive;
    uint64_t word = 0, t = 1000000;
    CHECK(fc_breaker_admit(s, &word, t) == FC_BREAKER_ALLOW && word == 0);
    word = fc_breaker_record(s, word, t, false, FC_OUTCOME_FAILURE);
    word = fc_breaker_record(s, word, t, false, FC_OUTCOME_FAILURE);
    word = fc_breaker_record(s, word, t, false, FC_OUTCOME_SUCCESS);
    word = fc_breaker_record(s, word, t, false, FC_OUTCOME_FAILURE);
    word = fc_breaker_record(s, word, t, false, FC_OUTCOME_NONE);
    word = fc_breaker_record(s, word, t, false, FC_OUTCOME_FAILURE);
    CHECK(fc_breaker_state_at(word, t) == FC_BREAKER_CLOSED);
    word = fc_breaker_record(s, word, t, false, FC_OUTCOME_FAILURE);
    CHECK(fc_breaker_state_at(word, t) == FC_BREAKER_OPEN && fc_breaker_wait_ms(s, word, t) == 1000);
    uint64_t open = word;
    CHECK(fc_breaker_admit(s, &word, t + 999) == FC_BREAKER_REJECT && word == open);
    CHECK(fc_breaker_record(s, word, t + 1, false, FC_OUTCOME_SUCCESS) == open);
    CHECK(fc_breaker_state_at(word, t + 1000) == FC_BREAKER_HALF_OPEN);
    CHECK(fc_breaker_admit(s, &word, t + 1000) == FC_BREAKER_TRIAL);
    CHECK(fc_breaker_admit(s, &word, t + 1002) == FC_BREAKER_REJECT);
    CHECK(fc_breaker_wait_ms(s, word, t + 1000) == 5000);
    uint64_t half = word;
    /* Only trials affect a half-open breaker. */
    CHECK(fc_breaker_record(s, half, t + 1003, false, FC_OUTCOME_SUCCESS) == half);
    CHECK(fc_breaker_state_at(fc_breaker_record(s, half, t, true, FC_OUTCOME_FAILURE), t) == FC_BREAKER_OPEN);
    word = fc_breaker_record(s, word, t + 1003, true, FC_OUTCOME_NONE); /* A cancelled trial releases its permit. */
    for (int i = 0; i < 2; i++)                                         /* The abandoned trial has doubled the limit. */
        CHECK(fc_breaker_admit(s, &word, t + 1005) == FC_BREAKER_TRIAL);
    CHECK(fc_breaker_admit(s, &word, t + 1005) == FC_BREAKER_REJECT);
    word = fc_breaker_record(s, word, t + 1006, true, FC_OUTCOME_SUCCESS);
    CHECK(fc_breaker_state_at(word, t + 1006) == FC_BREAKER_CLOSED && fc_breaker_closed_since_ms(word) == t + 1006);
}

/* One client takes every free trial before anyone else can, and either cancels one of them or lets them all expire. */
static void test_one_client_cannot_hold_all_trials(bool cancels)
{
    const fc_breaker_settings *s = &consecutive;
    uint64_t now = 1000000, word = fc_breaker_trip(s, 0, now - s->open_ms);
    for (int round = 0; round < 10; round++) {
        for (int i = 0; i < 5000; i++)
            fc_breaker_admit(s, &word, now);
        if (cancels)
            word = fc_breaker_record(s, word, now, true, FC_OUTCOME_NONE);
        else
            now += s->trial_ms;
    }
    for (int i = 0; i < 5000; i++)
        CHECK(fc_breaker_admit(s, &word, now) == FC_BREAKER_TRIAL);
    word = fc_breaker_record(s, word, now, true, FC_OUTCOME_SUCCESS);
    CHECK(fc_breaker_state_at(word, now) == FC_BREAKER_CLOSED);
}

/* --- against a model ---------------------------------------------------------------------------------------------- */

#define REQUESTS 64

typedef struct request {
    bool used, trial, expired;
} request;

typedef struct model {
    fc_breaker_state state;
    uint32_t streak, limit;
    uint64_t opened, last_trial;
    request requests[REQUESTS];
} model;

static uint32_t trials_of(const model *m)
{
    uint32_t n = 0;
    for (int i = 0; i < REQUESTS; i++)
        n += m->requests[i].used && m->requests[i].trial && !m->requests[i].expired;
    return n;
}

static void expire_trials(model *m)
{
    for (int i = 0; i < REQUESTS; i++)
        m->requests[i].expired |= m->requests[i].trial;
}

static void double_limit(model *m) { m->limit *= m->limit <= FC_BREAKER_TRIALS_MAX ? 2 : 1; }

static fc_breaker_decision model_admit(model *m, const fc_breaker_settings *s, uint64_t now)
{
    if (m->state == FC_BREAKER_CLOSED)
        return FC_BREAKER_ALLOW;
    if (m->state == FC_BREAKER_OPEN) {
        if (now < m->opened + s->open_ms)
            return FC_BREAKER_REJECT;
        m->state = FC_BREAKER_HALF_OPEN;
        m->limit = 1;
        expire_trials(m);
    } else if (trials_of(m) >= m->limit) {
        if (now < m->last_trial + s->trial_ms)
            return FC_BREAKER_REJECT;
        expire_trials(m);
        double_limit(m);
    }
    m->last_trial = now;
    return FC_BREAKER_TRIAL;
}

static void model_open(model *m, uint64_t now)
{
    m->state = FC_BREAKER_OPEN;
    m->opened = now;
    m->streak = 0;
}

static void model_record(model *m, const fc_breaker_settings *s, uint64_t now, request *r, fc_outcome outcome)
{
    bool trial = r->trial, known = !r->expired;
    *r = (request){0};
    if (m->state == FC_BREAKER_CLOSED && outcome != FC_OUTCOME_NONE) {
        m->streak = outcome == FC_OUTCOME_FAILURE ? m->streak + 1 : 0;
        if (m->streak >= s->failures)
            model_open(m, now);
    } else if (m->state == FC_BREAKER_HALF_OPEN && trial) {
        if (outcome == FC_OUTCOME_FAILURE) {
            model_open(m, now);
            return;
        }
        /* The breaker stores only counts, so an expired trial that completes releases the permit of a live one. */
        for (int i = 0; !known && i < REQUESTS; i++)
            if (m->requests[i].used && m->requests[i].trial && !m->requests[i].expired) {
                m->requests[i].expired = true;
                break;
            }
        if (outcome == FC_OUTCOME_NONE)
            double_limit(m);
        if (outcome == FC_OUTCOME_SUCCESS) {
            m->state = FC_BREAKER_CLOSED;
            m->streak = 0;
        }
    }
}

static void test_breaker_matches_reference_model(uint64_t seed)
{
    fc_breaker_settings s = {.failures = 1 + (uint32_t)(fc_hash_next(&seed) % 4), .open_ms = 50, .trial_ms = 200};
    model m = {.state = FC_BREAKER_CLOSED};
    uint64_t word = 0, now = 5000;
    bool healthy = true;
    for (int step = 0; step < 4000; step++) {
        uint64_t draw = fc_hash_next(&seed);
        now += draw % 16;
        healthy ^= draw % 97 == 0;
        request *r = &m.requests[draw >> 32 & (REQUESTS - 1)];
        if (!r->used) {
            fc_breaker_decision pass = fc_breaker_admit(&s, &word, now), expected = model_admit(&m, &s, now);
            CHECK(pass == expected);
            if (pass != FC_BREAKER_REJECT)
                *r = (request){.used = true, .trial = pass == FC_BREAKER_TRIAL};
            CHECK(m.state != FC_BREAKER_HALF_OPEN || trials_of(&m) <= m.limit);
        } else if (draw >> 16 & 7) {
            fc_outcome outcome = (draw >> 20 & 7) == 0 ? FC_OUTCOME_NONE
                                 : healthy             ? FC_OUTCOME_SUCCESS
                                                       : FC_OUTCOME_FAILURE;
            word = fc_breaker_record(&s, word, now, r->trial, outcome);
            model_record(&m, &s, now, r, outcome);
        } else if (r->trial) {
            /* Simulate a killed worker: no outcome is reported, and both the model and the breaker keep counting the
             * trial. */
        }
        CHECK((m.state == FC_BREAKER_CLOSED) == (fc_breaker_state_at(word, now) == FC_BREAKER_CLOSED));
    }
    /* Abandon all in-flight requests. Successful new requests must still close the breaker in bounded time. */
    uint64_t until = now + s.open_ms + s.trial_ms + 10;
    while (fc_breaker_state_at(word, now) != FC_BREAKER_CLOSED && now <= until) {
        fc_breaker_decision pass = fc_breaker_admit(&s, &word, now);
        if (pass != FC_BREAKER_REJECT)
            word = fc_breaker_record(&s, word, now, pass == FC_BREAKER_TRIAL, FC_OUTCOME_SUCCESS);
        now += 5;
    }
    CHECK(fc_breaker_state_at(word, now) == FC_BREAKER_CLOSED);
}

/* --- the window --------------------------------------------------------------------------------------------------- */

static void test_rolling_window_totals_match_event_log(uint64_t seed)
{
    enum { EVENTS = 3000 };
    static struct {
        uint64_t at;
        bool failed;
    } events[EVENTS];
    const uint32_t window = 800, width = window / FC_WINDOW_BUCKETS;
    uint64_t buckets[FC_WINDOW_BUCKETS] = {0}, now = 10000, since = 0;
    for (int i = 0; i < EVENTS; i++) {
        uint64_t draw = fc_hash_next(&seed);
        now += draw % 200 == 0 ? 3000 : draw % 7;
        if (draw % 501 == 0)
            since = now;
        events[i].at = now;
        events[i].failed = draw >> 20 & 1;
        uint64_t *bucket = &buckets[fc_window_bucket(window, now)];
        *bucket = fc_window_add(*bucket, window, now, events[i].failed);
        fc_window_sum sum = fc_window_total(buckets, window, now, since), expected = {0, 0};
        for (int k = 0; k <= i; k++) {
            uint64_t interval = events[k].at / width;
            if (interval + FC_WINDOW_BUCKETS <= now / width || (since && interval <= since / width))
                continue;
            expected.total++;
            expected.failed += events[k].failed;
        }
        CHECK(sum.total == expected.total && sum.failed == expected.failed);
    }
    fc_breaker_settings s = {.percent = 50, .volume = 10, .window_ms = window};
    CHECK(!fc_window_trips(&s, (fc_window_sum){9, 9}) && fc_window_trips(&s, (fc_window_sum){10, 5}));
    CHECK(!fc_window_trips(&s, (fc_window_sum){1000, 499}) && !fc_window_trips(&s, (fc_window_sum){0, 0}));
    uint64_t full = 0;
    for (int i = 0; i < 3 << 20; i++)
        full = fc_window_add(full, window, 0, i % 2);
    buckets[0] = full;
    fc_window_sum sum = fc_window_total(buckets, window, 0, 0);
    CHECK(sum.total >= 1 << 19 && sum.failed * 2 + 4 > sum.total && sum.failed * 2 < sum.total + 4);
}

int main(void)
{
    test_breaker_opens_after_consecutive_failures_and_closes_after_a_successful_trial();
    test_one_client_cannot_hold_all_trials(true);
    test_one_client_cannot_hold_all_trials(false);
    FOR_SEEDS (seed, 200)
        test_breaker_matches_reference_model(seed);
    test_rolling_window_totals_match_event_log(7);
    return check_done("breaker");
}
