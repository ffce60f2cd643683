/* Tests for outlier ejection, health check state, leader leases and retry budgets, with simulated time. */
#include "fc/base/hash.h"
#include "fc/proxy/outlier.h"
#include "fc/proxy/probe.h"
#include "fc/proxy/retry_budget.h"
#include "test/support/check.h"

static void test_outlier_is_ejected_at_threshold_with_exponential_backoff(void)
{
    fc_outlier_settings s = {.failures = 3, .eject_ms = 100, .eject_max_ms = 700, .max_percent = 50};
    uint64_t word = 0, now = 1000;
    const uint64_t durations[] = {100, 200, 400, 700, 700};
    for (unsigned i = 0; i < FC_ARRAY_LEN(durations); i++) {
        for (int k = 0; k < 3; k++) {
            CHECK(!fc_outlier_should_eject(&s, word, now));
            word = fc_outlier_record(word, now, true);
        }
        CHECK(fc_outlier_should_eject(&s, word, now) && !fc_outlier_ejected(word, now));
        word = fc_outlier_eject(&s, word, now);
        CHECK(fc_outlier_until_ms(word) == now + durations[i]);
        CHECK(fc_outlier_record(word, now, true) == word && fc_outlier_eject(&s, word, now + 1) == word);
        CHECK(fc_outlier_ejected(word, now + durations[i] - 1) && !fc_outlier_ejected(word, now + durations[i]));
        now += durations[i];
        word = fc_outlier_record(word, now, true);
        word = fc_outlier_record(word, now, false); /* A success resets the consecutive failures. */
    }
    now += 300; /* The ejection count decays from five to two. */
    CHECK(fc_outlier_until_ms(fc_outlier_eject(&s, word, now)) == now + 400);
    now += 100000;
    CHECK(fc_outlier_until_ms(fc_outlier_eject(&s, word, now)) == now + 100);
    CHECK(fc_outlier_max_ejected(&s, 1) == 0 && fc_outlier_max_ejected(&s, 2) == 1 &&
          fc_outlier_max_ejected(&s, 3) == 1);
    s.max_percent = 100;
    CHECK(fc_outlier_max_ejected(&s, 1) == 1);
    fc_outlier_settings share = {.percent = 30, .volume = 10};
    uint64_t counts = 0;
    for (int i = 0; i < 9; i++)
        counts += fc_outlier_count(i < 3);
    CHECK(!fc_outlier_rate_exceeded(&share, counts)); /* Below the minimum request volume. */
    CHECK(fc_outlier_rate_exceeded(&share, counts + fc_outlier_count(false)));
    CHECK(!fc_outlier_rate_exceeded(&share, counts + 2 * fc_outlier_count(false)));
    CHECK(!fc_outlier_rate_exceeded(&share, 0));
}

static void test_health_check_state_matches_reference_model(uint64_t seed)
{
    fc_probe_settings s = {.healthy = 2, .unhealthy = 3};
    uint64_t word = 0, now = 0, since = 0;
    fc_probe_state state = FC_PROBE_UNKNOWN;
    uint32_t passes = 0, failures = 0;
    for (int i = 0; i < 2000; i++) {
        bool passed = fc_hash_next(&seed) % 3 > 0;
        now += 10;
        passes = passed ? passes + 1 : 0;
        failures = passed ? 0 : failures + 1;
        if (state == FC_PROBE_UNKNOWN) {
            state = passed ? FC_PROBE_HEALTHY : FC_PROBE_UNHEALTHY;
            since = passed ? 0 : now;
        } else if (state == FC_PROBE_HEALTHY && failures >= 3) {
            state = FC_PROBE_UNHEALTHY;
            since = now;
        } else if (state == FC_PROBE_UNHEALTHY && passes >= 2) {
            state = FC_PROBE_HEALTHY;
            since = now;
        }
        word = fc_probe_record(&s, word, now, passed);
        CHECK(fc_probe_state_of(word) == state && fc_probe_since_ms(word) == since);
    }
}

static void test_leader_lease_is_taken_over_only_after_expiry_or_holder_death(void)
{
    uint64_t word = fc_leader_acquire(0, 4194303, 1000, 300, false);
    CHECK(fc_leader_pid(word) == 4194303 && fc_leader_until_ms(word) == 1300);
    CHECK(fc_leader_acquire(word, 8, 1299, 300, false) == 0);
    CHECK(fc_leader_pid(fc_leader_acquire(word, 8, 1300, 300, false)) == 8);
    CHECK(fc_leader_pid(fc_leader_acquire(word, 8, 1001, 300, true)) == 8); /* the holder is dead */
    CHECK(fc_leader_until_ms(fc_leader_acquire(word, 4194303, 1200, 300, false)) == 1500);
}

static void test_retries_never_exceed_budget(uint64_t seed)
{
    fc_retry_budget b = {.percent = 20, .per_second = 5, .burst = 30};
    uint64_t word = 0, start = 1000000, now = start, requests = 0, retries = 0, refused = 0;
    for (int i = 0; i < 20000; i++) {
        uint64_t draw = fc_hash_next(&seed);
        now += draw % 997 == 0 ? 60000 : draw % 4;
        if (draw >> 20 & 1) {
            word = fc_retry_earn(&b, word, now);
            requests++;
        } else if (fc_retry_spend(&b, &word, now)) {
            retries++;
        } else {
            refused++;
        }
        CHECK(retries * 1000 <= b.burst * 1000 + requests * 200 + (now - start) * b.per_second);
    }
    CHECK(retries && refused);
    for (int i = 0; i < 1000; i++)
        word = fc_retry_earn(&b, word, now + 100000);
    for (uint32_t i = 0; i <= b.burst; i++)
        CHECK(fc_retry_spend(&b, &word, now + 100000) == (i < b.burst)); /* The bucket holds at most `burst` retries. */
    b = (fc_retry_budget){.percent = 20, .per_second = 0, .burst = 30};
    word = 0;
    for (int i = 0; i < 100; i++)
        word = fc_retry_earn(&b, word, now);
    for (int i = 0; i < 20; i++)
        CHECK(fc_retry_spend(&b, &word, now + i)); /* 100 requests earn exactly 20 retries. */
    CHECK(!fc_retry_spend(&b, &word, now + 100000));
    b.per_second = 2;
    word = 0;
    CHECK(fc_retry_spend(&b, &word, now) && fc_retry_spend(&b, &word, now) && !fc_retry_spend(&b, &word, now));
    CHECK(!fc_retry_spend(&b, &word, now + 499) && fc_retry_spend(&b, &word, now + 500));
    CHECK(!fc_retry_spend(&b, &word, now)); /* An earlier timestamp adds no tokens. */
}

int main(void)
{
    test_outlier_is_ejected_at_threshold_with_exponential_backoff();
    for (uint64_t seed = 1; seed <= 20; seed++) {
        test_health_check_state_matches_reference_model(seed);
        test_retries_never_exceed_budget(seed);
    }
    test_leader_lease_is_taken_over_only_after_expiry_or_holder_death();
    return check_done("outlier");
}
