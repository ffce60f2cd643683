/* Tests for outlier ejection, health check state and leader leases, with simulated time. */
#include "fc/base/hash.h"
#include "fc/proxy/outlier.h"
#include "fc/proxy/probe.h"
#include "test/support/check.h"

static void test_each_trial_postpones_the_next_with_exponential_backoff(void)
{
    fc_outlier_settings s = {.eject_ms = 10000};
    uint64_t now = 1000, word = fc_outlier_record(fc_outlier_record(0, true), true);
    CHECK(fc_outlier_failures(word) == 2 && fc_outlier_record(word, false) == 0);
    CHECK(fc_outlier_begin_trial(&s, word, now) == word && fc_outlier_restore(word, now) == word);
    word = fc_outlier_eject(&s, word, now, FC_BACKOFF_FIRST);
    CHECK(fc_outlier_wait_ms(fc_outlier_expedite(word, now), now) == 0);
    const uint64_t durations[] = {10000, 20000, 40000, 40000};
    for (unsigned i = 0; i < FC_ARRAY_LEN(durations); i++) {
        CHECK(fc_outlier_wait_ms(word, now) == durations[i]);
        now += durations[i];
        CHECK(fc_outlier_record(word, false) == word && fc_outlier_eject(&s, word, now, FC_BACKOFF_FIRST) == word);
        CHECK(fc_outlier_begin_trial(&s, word, now - 1) == word && fc_outlier_wait_ms(word, now) == 0);
        word = fc_outlier_begin_trial(&s, word, now);
        CHECK(fc_outlier_expedite(word, now) == word);
    }
    word = fc_outlier_eject(&s, word, now, FC_BACKOFF_REFUSED);
    for (int i = 0; i < 3; i++, now += 1000, word = fc_outlier_begin_trial(&s, word, now))
        CHECK(fc_outlier_wait_ms(word, now) == 1000);
    word = fc_outlier_restore(word, now);
    CHECK(!fc_outlier_backoff(word) && !fc_outlier_wait_ms(word, now) && fc_outlier_time_ms(word) == now);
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

int main(void)
{
    test_each_trial_postpones_the_next_with_exponential_backoff();
    FOR_SEEDS (seed, 20)
        test_health_check_state_matches_reference_model(seed);
    test_leader_lease_is_taken_over_only_after_expiry_or_holder_death();
    return check_done("outlier");
}
