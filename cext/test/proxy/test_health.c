/* Tests for the shared health table, including concurrent claims and recovery after SIGKILL. */
#include <signal.h>
#include <string.h>
#include <sys/mman.h>
#include <sys/wait.h>
#include <unistd.h>

#include "fc/base/hash.h"
#include "fc/proxy/health.h"
#include "test/support/check.h"

enum { CELLS = 8 };

static void *shared(uint64_t size)
{
    return mmap(NULL, size, PROT_READ | PROT_WRITE, MAP_SHARED | MAP_ANONYMOUS, -1, 0);
}

static void test_health_table_returns_the_same_entry_for_the_same_key_and_reclaims_long_unused_entries(void)
{
    uint64_t size = fc_health_size(CELLS);
    void *base = shared(size);
    fc_health_table t, other;
    fc_health_cell own = {0}, own2 = {0};
    CHECK(fc_health_size(0) == 0 && fc_health_size(FC_HEALTH_CELLS_MAX + 1) == 0);
    CHECK(fc_health_open(&t, base, size - 1, CELLS) == FC_HEALTH_ESIZE);
    CHECK(fc_health_open(&t, base, size, CELLS) == 0 && fc_health_open(&other, base, size, CELLS) == 0);
    CHECK(fc_health_open(&other, base, size, CELLS - 1) == FC_HEALTH_ESIZE);
    other = t;
    uint64_t now = 1000;
    fc_health_cell *a = fc_health_claim(&t, 11, now, &own);
    CHECK(a != &own && a == fc_health_claim(&other, 11, now, &own2));
    for (uint64_t key = 12; key < 11 + CELLS; key++)
        CHECK(fc_health_claim(&t, key, now, &own) != &own);
    for (uint32_t i = 0; i < CELLS; i++)
        t.cells[i].breaker = 5;
    /* A full table falls back to the private cell. */
    CHECK(fc_health_claim(&t, 99, now, &own) == &own && own.key == 99);
    now += FC_HEALTH_STALE_MS + 1;
    CHECK(fc_health_touch(a, 11, now));
    fc_health_cell *late = fc_health_claim(&t, 99, now, &own);
    CHECK(late != &own && late != a && late->breaker == 0);
    CHECK(!fc_health_touch(late, 12, now)); /* The previous owner detects the reassignment. */
    CHECK(a->breaker == 5);
    CHECK(fc_health_claim(&t, 15, now, &own)->breaker == 0); /* A key that returns does not get its old state. */
    fc_health_table none = {0};
    CHECK(fc_health_claim(&none, 7, now, &own) == &own);
    munmap(base, size);
}

static void test_slow_start_begins_when_a_target_recovers(void)
{
    fc_health_settings s = {.probe = {2, 3}, .outlier = {.eject_ms = 100}, .slow_start_ms = 1000};
    fc_health_cell c = {0};
    uint64_t now = 10000;
    CHECK(fc_health_slow_start_factor(&s, &c, now) == 65536);
    CHECK(fc_health_record_probe(&s.probe, &c, now, false) == FC_PROBE_UNHEALTHY);
    fc_health_record_probe(&s.probe, &c, now, true);
    CHECK(fc_health_record_probe(&s.probe, &c, now, true) == FC_PROBE_HEALTHY);
    CHECK(fc_health_slow_start_factor(&s, &c, now) == 6554);
    CHECK(fc_health_slow_start_factor(&s, &c, now + 500) == 32768 &&
          fc_health_slow_start_factor(&s, &c, now + 1000) == 65536);
    c.eject = fc_outlier_restore(fc_outlier_eject(&s.outlier, 0, now, FC_BACKOFF_FIRST), now + 2000);
    CHECK(fc_health_slow_start_factor(&s, &c, now + 2500) == 32768);
}

static void test_breaker_opens_on_failure_rate_and_ignores_old_failures_after_closing(void)
{
    fc_breaker_settings s = {.percent = 50, .volume = 10, .window_ms = 8000, .open_ms = 100, .trial_ms = 100};
    fc_health_cell c = {0};
    uint64_t now = 100000;
    bool opened = false;
    for (int i = 0; i < 9; i++) {
        fc_health_breaker_record(&s, &c, now, false, FC_OUTCOME_FAILURE, &opened);
        CHECK(!opened);
    }
    fc_health_breaker_record(&s, &c, now, false, FC_OUTCOME_FAILURE, &opened);
    CHECK(opened && fc_health_breaker_admit(&s, &c, now) == FC_BREAKER_REJECT);
    now += 100;
    CHECK(fc_health_breaker_admit(&s, &c, now) == FC_BREAKER_TRIAL);
    fc_health_breaker_record(&s, &c, now, true, FC_OUTCOME_SUCCESS, &opened);
    CHECK(fc_health_breaker_admit(&s, &c, now) == FC_BREAKER_ALLOW);
    fc_health_breaker_record(&s, &c, now, false, FC_OUTCOME_FAILURE, &opened);
    CHECK(!opened && fc_health_breaker_admit(&s, &c, now) == FC_BREAKER_ALLOW);
}

static void test_different_keys_inserted_concurrently_get_separate_health_table_entries(void)
{
    enum { KEYS = 2000 };
    uint64_t size = fc_health_size(2 * KEYS);
    void *base = shared(size);
    uint64_t *barrier = shared(4096);
    fc_health_table t;
    CHECK(fc_health_open(&t, base, size, 2 * KEYS) == 0);
    pid_t pid = fork();
    for (uint64_t key = 1; key <= KEYS; key++) {
        fc_health_cell own;
        __atomic_fetch_add(barrier, 1, __ATOMIC_ACQ_REL);
        for (int i = 0; i < 100000 && __atomic_load_n(barrier, __ATOMIC_ACQUIRE) < 2 * key; i++)
            ;
        fc_health_claim(&t, pid ? key : KEYS + key, 1000, &own);
    }
    if (pid == 0)
        _exit(0);
    waitpid(pid, NULL, 0);
    uint32_t used = 0;
    for (uint32_t i = 0; i < t.len; i++)
        used += t.cells[i].key != 0;
    CHECK(used == 2 * KEYS);
    munmap(base, size);
    munmap(barrier, 4096);
}

/* Apply random health updates until the process is killed. */
static void run_worker(const fc_health_table *t, const fc_health_settings *s, uint64_t seed, uint64_t *clock)
{
    for (;;) {
        uint64_t draw = fc_hash_next(&seed), now = __atomic_fetch_add(clock, 1, __ATOMIC_RELAXED);
        fc_health_cell own;
        fc_health_cell *c = fc_health_claim(t, 1 + draw % 4, now, &own);
        bool opened;
        fc_breaker_decision pass = fc_health_breaker_admit(&s->upstream_breaker, c, now);
        if (pass != FC_BREAKER_REJECT)
            fc_health_breaker_record(&s->upstream_breaker, c, now, pass == FC_BREAKER_TRIAL,
                                     draw & 32 ? FC_OUTCOME_SUCCESS : FC_OUTCOME_FAILURE, &opened);
        fc_health_record_probe(&s->probe, c, now, draw & 256);
        fc_health_acquire_leader(c, (uint32_t)getpid(), now);
    }
}

static void test_health_state_recovers_after_workers_are_killed(void)
{
    fc_health_settings s = {
        .probe = {2, 2},
        .upstream_breaker = {
            .failures = 2, .percent = 50, .volume = 5, .window_ms = 80, .open_ms = 20, .trial_ms = 30}};
    uint64_t size = fc_health_size(CELLS);
    void *base = shared(size);
    uint64_t *clock = shared(4096);
    fc_health_table t;
    *clock = 1000;
    CHECK(fc_health_open(&t, base, size, CELLS) == 0);
    uint64_t seed = check_seed(3);
    for (int round = 0; round < 60; round++) {
        pid_t pids[2];
        for (int i = 0; i < 2; i++)
            if ((pids[i] = fork()) == 0)
                run_worker(&t, &s, (uint64_t)round * 2 + (uint64_t)i, clock);
        usleep(200 + fc_hash_next(&seed) % 3000);
        for (int i = 0; i < 2; i++) {
            kill(pids[i], SIGKILL);
            waitpid(pids[i], NULL, 0);
        }
        /* With the workers dead, every cell and its leader lease must be obtainable, and the target must recover in
         * bounded time. */
        for (uint64_t key = 1; key <= 4; key++) {
            fc_health_cell own;
            uint64_t now = *clock;
            fc_health_cell *c = fc_health_claim(&t, key, now, &own);
            CHECK(c != &own && c->key == key);
            CHECK(fc_health_acquire_leader(c, (uint32_t)getpid(), now));
            fc_health_resign(c, (uint32_t)getpid());
            CHECK(c->lead == 0);
            uint64_t until = now + 500;
            bool opened, healthy = false;
            for (; !healthy && now < until; now++) {
                fc_health_record_probe(&s.probe, c, now, true);
                fc_breaker_decision pass = fc_health_breaker_admit(&s.upstream_breaker, c, now);
                if (pass != FC_BREAKER_REJECT)
                    fc_health_breaker_record(&s.upstream_breaker, c, now, pass == FC_BREAKER_TRIAL, FC_OUTCOME_SUCCESS,
                                             &opened);
                healthy = fc_probe_state_of(c->probe) == FC_PROBE_HEALTHY &&
                          fc_breaker_state_at(c->breaker, now) == FC_BREAKER_CLOSED;
            }
            CHECK(healthy);
            *clock = now > *clock ? now : *clock;
        }
    }
    for (uint32_t i = 0, used = 0; i < CELLS; i++) {
        used += t.cells[i].key != 0;
        CHECK(used <= 4); /* no key has two cells */
    }
    munmap(base, size);
    munmap(clock, 4096);
}

int main(void)
{
    test_health_table_returns_the_same_entry_for_the_same_key_and_reclaims_long_unused_entries();
    test_slow_start_begins_when_a_target_recovers();
    test_breaker_opens_on_failure_rate_and_ignores_old_failures_after_closing();
    test_different_keys_inserted_concurrently_get_separate_health_table_entries();
    test_health_state_recovers_after_workers_are_killed();
    return check_done("health");
}
