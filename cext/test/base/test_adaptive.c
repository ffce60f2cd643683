#include "fc/base/adaptive.h"

#include <math.h>

#include "test/support/check.h"

#define MS 1000000ull
#define S 1000000000ull

static fc_adaptive new_limiter(fc_adaptive_options o)
{
    fc_adaptive a;
    CHECK(fc_adaptive_init(&a, &o));
    return a;
}

/* Simulate a saturated server whose latency is `base_ms` up to `capacity` concurrent requests and grows proportionally
 * above it. Returns the limit after `windows` windows. */
static uint32_t simulate_load(fc_adaptive *a, uint64_t *now, double capacity, double base_ms, int windows)
{
    for (int w = 0; w < windows; w++) {
        uint32_t n = 0;
        while (fc_adaptive_acquire(a, *now))
            n++;
        double ms = n > capacity ? base_ms * n / capacity : base_ms;
        CHECK(n > 0 && n == a->inflight);
        for (; n > 1; n--)
            fc_adaptive_release(a, *now + S / 2, (uint64_t)(ms * MS), false);
        fc_adaptive_release(a, *now += S, (uint64_t)(ms * MS), false); /* This ends the window. */
    }
    return fc_adaptive_limit(a);
}

static fc_adaptive_options options(void)
{
    fc_adaptive_options o = FC_ADAPTIVE_OPTIONS;
    o.window_samples = 1;
    return o;
}

static void test_init_rejects_invalid_options(void)
{
    fc_adaptive a;
    fc_adaptive_options o = FC_ADAPTIVE_OPTIONS;
    CHECK(fc_adaptive_init(&a, &o) && fc_adaptive_limit(&a) == 20);
#define CHECK_REJECTED(field, value)        \
    do {                                    \
        fc_adaptive_options bad = o;        \
        bad.field = value;                  \
        CHECK(!fc_adaptive_init(&a, &bad)); \
    } while (0)
    CHECK_REJECTED(minimum, 0);
    CHECK_REJECTED(minimum, 21);
    CHECK_REJECTED(maximum, 19);
    CHECK_REJECTED(smoothing, 0);
    CHECK_REJECTED(smoothing, 1.1);
    CHECK_REJECTED(smoothing, NAN);
    CHECK_REJECTED(tolerance, 0.9);
    CHECK_REJECTED(tolerance, NAN);
    CHECK_REJECTED(baseline_windows, 0);
    CHECK_REJECTED(window_samples, 0);
}

static void test_concurrency_limit_is_updated_by_the_latency_gradient_formula(void)
{
    fc_adaptive_options o = options();
    fc_adaptive a = new_limiter(o);
    uint64_t now = S;
    simulate_load(&a, &now, 1000, 10, 1); /* The first window sets the baseline, so the gradient is 1. */
    CHECK(fabs(a.limit - (20 * 0.8 + (20 + sqrt(20)) * 0.2)) < 1e-9);
    double before = a.limit;
    simulate_load(&a, &now, 1000, 30, 1); /* The baseline is (10 + 30) / 2 ms, so the gradient is 1.5 * 20 / 30 = 1. */
    CHECK(fabs(a.limit - (before * 0.8 + (before + sqrt(before)) * 0.2)) < 1e-9);
    before = a.limit;
    simulate_load(&a, &now, 1000, 300, 1); /* Much higher latency lowers the gradient. */
    double baseline = 20 + 280.0 / 3, gradient = 1.5 * baseline / 300;
    CHECK(fabs(a.baseline_ns / MS - baseline) < 1e-6);
    CHECK(fabs(a.limit - (before * 0.8 + (before * gradient + sqrt(before)) * 0.2)) < 1e-9);
}

static void test_adaptive_concurrency_limit_follows_the_capacity_of_the_server(void)
{
    fc_adaptive_options o = options();
    o.probe_ns = 60 * S;
    fc_adaptive a = new_limiter(o);
    uint64_t now = S;
    simulate_load(&a, &now, 100, 10, 300);
    CHECK(a.limit > 100 && a.limit < 250); /* The capacity plus the queue that a tolerance of 1.5 allows. */
    simulate_load(&a, &now, 30, 10, 120);
    CHECK(a.limit > 30 && a.limit < 90);
    simulate_load(&a, &now, 400, 10, 600);
    CHECK(a.limit > 400 && a.limit <= 1000);
}

static void test_concurrency_limit_does_not_grow_while_underused(void)
{
    fc_adaptive a = new_limiter(options());
    uint64_t now = S;
    for (int i = 0; i < 100; i++) {
        fc_adaptive_acquire(&a, now);
        fc_adaptive_release(&a, now += S, 10 * MS, false);
    }
    CHECK(fc_adaptive_limit(&a) == 20);
    for (int i = 0; i < 100; i++) { /* Dropped requests still lower an unused limit. */
        fc_adaptive_acquire(&a, now);
        fc_adaptive_release(&a, now += S, 10 * MS, true);
    }
    CHECK(fc_adaptive_limit(&a) < 10 && a.limit >= 3 && a.inflight == 0);
}

static void test_limiter_periodically_lowers_concurrency_to_the_minimum_to_measure_baseline_latency(void)
{
    fc_adaptive_options o = options();
    o.probe_ns = 10 * S;
    fc_adaptive a = new_limiter(o);
    CHECK(fc_adaptive_acquire(&a, S) && a.probing && fc_adaptive_limit(&a) == 3);
    CHECK(fc_adaptive_acquire(&a, S) && fc_adaptive_acquire(&a, S) && !fc_adaptive_acquire(&a, S));
    fc_adaptive_release(&a, 3 * S, 0, true); /* A dropped request gives no latency sample. */
    CHECK(a.probing);
    fc_adaptive_release(&a, 5 * S, 7 * MS, false);
    CHECK(!a.probing && a.baseline_ns == 7 * MS && fc_adaptive_limit(&a) == 20);
    CHECK(fc_adaptive_acquire(&a, 14 * S) && !a.probing);
    CHECK(!fc_adaptive_acquire(&a, 4 * S) || !a.probing); /* The clock steps back. */
    fc_adaptive_acquire(&a, 15 * S);
    CHECK(a.probing);
}

static void test_concurrency_limit_stays_within_its_bounds_for_random_input(void)
{
    fc_adaptive a = new_limiter(options());
    uint64_t state = check_seed(1);
    for (int i = 0; i < 200000; i++) {
        state = state * 6364136223846793005ull + 1442695040888963407ull;
        uint64_t time = state >> 62 ? state >> 20 : state;
        if (state >> 40 & 1)
            fc_adaptive_acquire(&a, time);
        else if (state >> 41 & 1)
            fc_adaptive_release(&a, time, state << 7, state >> 42 & 1);
        else
            fc_adaptive_cancel(&a);
        CHECK(a.limit >= 3 && a.limit <= 1000 && a.baseline_ns >= 0 && a.inflight <= 1000);
    }
}

int main(void)
{
    test_init_rejects_invalid_options();
    test_concurrency_limit_is_updated_by_the_latency_gradient_formula();
    test_adaptive_concurrency_limit_follows_the_capacity_of_the_server();
    test_concurrency_limit_does_not_grow_while_underused();
    test_limiter_periodically_lowers_concurrency_to_the_minimum_to_measure_baseline_latency();
    test_concurrency_limit_stays_within_its_bounds_for_random_input();
    return check_done("test_adaptive");
}
