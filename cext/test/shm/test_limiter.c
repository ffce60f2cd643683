#include "fc/shm/allowance.h"
#include "fc/shm/limiter.h"

#include <pthread.h>
#include <stdlib.h>
#include <string.h>
#include <sys/mman.h>

#include "fc/shm/region.h"
#include "test/support/check.h"
#include "test/support/single_step.h"

#define S 1000000000ull
#define NOW (1000 * S)

static const fc_hash_key KEY = {1, 2};

static fc_gcra quota(uint64_t rate, uint64_t period_ns, uint64_t burst)
{
    fc_gcra q;
    CHECK(fc_gcra_init(&q, rate, period_ns, burst));
    return q;
}

static void *shared(uint64_t size)
{
    return mmap(NULL, size, PROT_READ | PROT_WRITE, MAP_SHARED | MAP_ANONYMOUS, -1, 0);
}

static fc_limiter table(uint64_t keys, fc_limiter_full full)
{
    fc_limiter l;
    uint64_t size = fc_limiter_size(keys);
    CHECK(fc_limiter_open(&l, shared(size), size, keys, &KEY, full) == 0);
    return l;
}

static void close_table(fc_limiter *l) { munmap((char *)l->entries - 2 * FC_CACHE_LINE, fc_limiter_size(l->keys)); }

/* --- GCRA --- */

static void test_gcra_init_validates_quota_and_computes_interval(void)
{
    fc_gcra q;
    CHECK(!fc_gcra_init(&q, 0, S, 1) && !fc_gcra_init(&q, 1, 0, 1) && !fc_gcra_init(&q, 1, S, 0));
    CHECK(!fc_gcra_init(&q, 1, FC_GCRA_TIME_MAX + 1, 1) && !fc_gcra_init(&q, 1, S, UINT64_MAX));
    CHECK(!fc_gcra_init(&q, 1, FC_GCRA_TIME_MAX, 2) && fc_gcra_init(&q, 1, FC_GCRA_TIME_MAX, 1));
    q = quota(3, S, 10);
    CHECK(q.shift == 0 && q.interval == 333333334 && q.span == 3333333340);
    q = quota(1000000, S, 5);
    CHECK(q.shift == 0 && q.interval == 1000);
    q = quota(10 * S, S, 10 * S); /* At 10 GB/s, the interval is 0.1 ns per byte. */
    CHECK(q.shift == 32 && q.span == S + 1 && fc_gcra_charge(&q, 1) == 1 && fc_gcra_charge(&q, 65536) == 6554);
    CHECK(fc_gcra_units(&q, q.span) == q.burst);
    q = quota(UINT64_MAX, 1, UINT64_MAX);
    CHECK(fc_gcra_charge(&q, UINT64_MAX) == q.span && q.span < FC_GCRA_TIME_MAX);
}

static void test_gcra_allows_burst_then_enforces_rate(void)
{
    fc_gcra q = quota(10, S, 5);
    fc_gcra_result a;
    uint64_t tat = 0;
    for (uint64_t i = 0; i < 5; i++) {
        uint64_t new = fc_gcra_decide(&q, tat, NOW, 1, &a);
        CHECK(a.allowed && a.limit == 5 && a.remaining == 4 - i && a.retry_ns == 0 && a.reset_ns == (i + 1) * S / 10);
        CHECK(new == NOW + a.reset_ns && new > tat);
        tat = new;
    }
    CHECK(fc_gcra_decide(&q, tat, NOW, 1, &a) == tat);
    CHECK(!a.allowed && a.remaining == 0 && a.retry_ns == S / 10 && a.reset_ns == S / 2);
    CHECK(fc_gcra_decide(&q, tat, NOW + S / 10 - 1, 1, &a) == tat && !a.allowed && a.retry_ns == 1);
    CHECK(fc_gcra_decide(&q, tat, NOW + S / 10, 1, &a) == tat + S / 10 && a.allowed);
    CHECK(fc_gcra_decide(&q, tat, NOW, 0, &a) == tat && a.allowed && a.remaining == 0);
    CHECK(fc_gcra_decide(&q, tat, NOW, 6, &a) == tat && !a.allowed && a.retry_ns == FC_GCRA_NEVER);
    CHECK(fc_gcra_decide(&q, tat, NOW, UINT64_MAX, &a) == tat && !a.allowed && a.retry_ns == FC_GCRA_NEVER);
    CHECK(fc_gcra_decide(&q, tat, NOW + S, 5, &a) == NOW + S + S / 2 && a.allowed && a.remaining == 0);
    CHECK(fc_gcra_decide(&q, 0, 0, 1, &a) == S / 10 && a.allowed);

    q = quota(1, FC_GCRA_TIME_MAX, 1); /* The maximum values must not overflow. */
    tat = fc_gcra_decide(&q, 0, FC_GCRA_TIME_MAX - 1, 1, &a);
    CHECK(a.allowed && tat == 2 * FC_GCRA_TIME_MAX - 1 && tat < 1ull << 63);
    CHECK(fc_gcra_decide(&q, tat, FC_GCRA_TIME_MAX - 1, 1, &a) == tat && a.retry_ns == FC_GCRA_TIME_MAX);
}

static void test_gcra_recovers_from_backward_clock_step(void)
{
    fc_gcra q = quota(10, S, 5);
    fc_gcra_result a;
    uint64_t full = NOW + q.span;
    /* A clock reading up to 60 s old does not count as a step. */
    CHECK(fc_gcra_decide(&q, full, NOW - 60 * S, 1, &a) == full && !a.allowed && !a.stepped);
    uint64_t clamped = fc_gcra_decide(&q, full, NOW - 61 * S, 1, &a);
    CHECK(clamped == NOW - 61 * S + q.span && !a.allowed && a.stepped && a.retry_ns == S / 10);
    CHECK(fc_gcra_decide(&q, clamped, NOW - 60 * S, 5, &a) && a.allowed);
    q.back_ns = UINT64_MAX;
    CHECK(fc_gcra_decide(&q, 1ull << 62, 5, 1, &a) == 1ull << 62 && !a.allowed && !a.stepped);
}

/* --- limiter table --- */

static void test_opening_the_rate_limit_table_with_the_wrong_size_or_format_version_fails(void)
{
    CHECK(fc_limiter_size(0) == 0 && fc_limiter_size(FC_LIMITER_KEYS_MAX + 1) == 0);
    uint64_t size = fc_limiter_size(100);
    CHECK(size == 128 + 256 * 16);
    char *base = shared(size);
    fc_limiter l, other;
    const fc_hash_key other_key = {3, 4};
    CHECK(fc_limiter_open(&l, base, size - 1, 100, &KEY, FC_LIMITER_FULL_OPEN) == FC_LIMITER_ESIZE);
    CHECK(fc_limiter_open(&l, base, size, 100, &KEY, FC_LIMITER_FULL_OPEN) == 0);
    CHECK(fc_limiter_open(&other, base, size, 100, &other_key, FC_LIMITER_FULL_OPEN) == 0 && other.key.k0 == KEY.k0);
    CHECK(fc_limiter_open(&other, base, size, 60, &KEY, FC_LIMITER_FULL_OPEN) == FC_LIMITER_ESIZE);
    ((uint32_t *)(void *)base)[2]++;
    CHECK(fc_limiter_open(&other, base, size, 100, &KEY, FC_LIMITER_FULL_OPEN) == FC_LIMITER_EVERSION);
    munmap(base, size);
}

static void test_keys_have_independent_limits(void)
{
    fc_limiter l = table(64, FC_LIMITER_FULL_OPEN);
    fc_gcra q = quota(1, S, 2);
    fc_gcra_result a;
    for (uint64_t key = 1; key <= 64; key++) {
        uint64_t fingerprint = fc_hash_mix(key);
        fc_limiter_peek(&l, &q, fingerprint, NOW, 2, &a);
        CHECK(a.allowed && a.remaining == 2);
        CHECK(fc_limiter_hit(&l, &q, fingerprint, NOW, 1, &a) && a.allowed && a.remaining == 1);
        CHECK(fc_limiter_hit(&l, &q, fingerprint, NOW, 1, &a) && a.allowed && a.remaining == 0);
        CHECK(fc_limiter_hit(&l, &q, fingerprint, NOW, 1, &a) && !a.allowed && a.retry_ns == S);
        fc_limiter_peek(&l, &q, fingerprint, NOW, 1, &a);
        CHECK(!a.allowed && a.remaining == 0 && a.retry_ns == S && a.reset_ns == 2 * S);
    }
    fc_limiter_counts counts;
    fc_limiter_count(&l, NOW, &counts);
    CHECK(counts.live == 64 && counts.entries == 128 && counts.claims == 0 && l.full == 0);
    CHECK(fc_limiter_reset(&l, fc_hash_mix(7), NOW) && !fc_limiter_reset(&l, fc_hash_mix(7), NOW));
    CHECK(!fc_limiter_reset(&l, fc_hash_mix(100), NOW));
    CHECK(fc_limiter_hit(&l, &q, fc_hash_mix(7), NOW, 2, &a) && a.allowed);
    fc_limiter_refund(&l, &q, fc_hash_mix(7), 1);
    CHECK(fc_limiter_hit(&l, &q, fc_hash_mix(7), NOW, 1, &a) && a.allowed && a.remaining == 0);
    fc_limiter_refund(&l, &q, fc_hash_mix(200), 1);
    /* Requests that charge nothing create no entry. */
    CHECK(fc_limiter_hit(&l, &q, fc_hash_mix(300), NOW, 3, &a) && !a.allowed);
    CHECK(fc_limiter_hit(&l, &q, fc_hash_mix(300), NOW, 0, &a) && a.allowed);
    fc_limiter_count(&l, NOW, &counts);
    CHECK(counts.live == 64);
    close_table(&l);
}

static void test_rate_limit_table_holds_the_configured_number_of_keys_and_reuses_expired_entries(void)
{
    enum { KEYS = 1 << 18 };
    fc_limiter l = table(KEYS, FC_LIMITER_FULL_CLOSED);
    fc_gcra q = quota(1, S, 1);
    fc_gcra_result a;
    uint64_t random = check_seed(7);
    for (int round = 0; round < 4; round++)
        for (int i = 0; i < KEYS; i++)
            CHECK(fc_limiter_hit(&l, &q, fc_hash_next(&random), NOW + (uint64_t)round * 2 * S, 1, &a) && a.allowed);
    CHECK(l.full == 0 && l.reclaimed > KEYS);
    close_table(&l);
}

static void test_full_table_applies_policy(fc_limiter_full on_table_full)
{
    fc_limiter l = table(8, on_table_full); /* All keys share the table's only two buckets. */
    fc_gcra q = quota(1, S, 2);
    fc_gcra_result a;
    for (uint64_t i = 0; i < 16; i++)
        CHECK(fc_limiter_hit(&l, &q, fc_hash_mix(i + 1), NOW + i, 1, &a) && a.allowed);
    CHECK(!fc_limiter_hit(&l, &q, fc_hash_mix(99), NOW + 16, 1, &a) && l.full == 1);
    if (on_table_full == FC_LIMITER_FULL_OPEN)
        CHECK(a.allowed && a.remaining == 1 && a.retry_ns == 0);
    else
        CHECK(!a.allowed && a.remaining == 0 && a.retry_ns == S - 16 + 1);
    for (uint64_t i = 0; i < 16; i++) /* Existing keys keep their state. */
        CHECK(fc_limiter_hit(&l, &q, fc_hash_mix(i + 1), NOW + 16, 2, &a) && !a.allowed);
    CHECK(fc_limiter_hit(&l, &q, fc_hash_mix(99), NOW + S + 1, 1, &a) && a.allowed && l.reclaimed == 1);
    close_table(&l);
}

static void test_key_that_does_not_fit_is_limited_and_refunded_in_overflow_table(void)
{
    fc_limiter l = table(8, FC_LIMITER_FULL_OPEN);
    fc_gcra q = quota(1, S, 2);
    fc_gcra_result a;
    fc_windows overflow;
    uint64_t size = fc_windows_size(8, 8);
    void *base = shared(size);
    CHECK(fc_windows_open(&overflow, base, 8, 8, &KEY) == 0);
    for (uint64_t i = 0; i < 16; i++)
        CHECK(fc_limiter_hit(&l, &q, fc_hash_mix(i + 1), NOW, 2, &a));
    fc_limiter_limit limit = {.limiter = &l, .quota = &q, .overflow = &overflow, .fingerprint = 99, .cost = 1};
    CHECK(fc_limiter_hit_all(&limit, 1, NOW) && fc_limiter_hit_all(&limit, 1, NOW) && limit.overflowed && !limit.full);
    CHECK(!fc_limiter_hit_all(&limit, 1, NOW) && limit.result.retry_ns >= 2 * S);
    fc_limiter_limit_refund(&limit, NOW);
    fc_limiter_limit_peek(&limit, NOW);
    CHECK(limit.result.remaining == 1 && l.full == 0);
    CHECK(fc_limiter_hit_all(&limit, 1, NOW + 3 * S) && !limit.overflowed);
    munmap(base, size);
    close_table(&l);
}

static void test_multi_limit_check_charges_all_limits_or_none(void)
{
    fc_limiter l = table(64, FC_LIMITER_FULL_CLOSED), tiny = table(8, FC_LIMITER_FULL_CLOSED);
    fc_gcra second = quota(10, S, 3), minute = quota(20, 60 * S, 5);
    fc_limiter_limit limits[2] = {{.limiter = &l, .quota = &second, .fingerprint = 11, .cost = 1},
                                  {.limiter = &l, .quota = &minute, .fingerprint = 12, .cost = 1}};
    for (int i = 0; i < 3; i++)
        CHECK(fc_limiter_hit_all(limits, 2, NOW));
    CHECK(!fc_limiter_hit_all(limits, 2, NOW));
    CHECK(!limits[0].result.allowed && limits[1].result.allowed && limits[1].result.remaining == 2);
    CHECK(fc_limiter_hit_all(limits, 2, NOW + S) && fc_limiter_hit_all(limits, 2, NOW + S));
    CHECK(limits[0].result.remaining == 1 && limits[1].result.remaining == 0);
    CHECK(!fc_limiter_hit_all(limits, 2, NOW + S) && limits[0].result.remaining == 1 && !limits[1].result.allowed);

    /* The second limit fails only when it is charged, so the first must be refunded. */
    fc_gcra_result a;
    for (uint64_t i = 0; i < 16; i++)
        fc_limiter_hit(&tiny, &second, fc_hash_mix(i + 1), NOW, 1, &a);
    fc_limiter_limit mixed[2] = {{.limiter = &l, .quota = &second, .fingerprint = 21, .cost = 2},
                                 {.limiter = &tiny, .quota = &second, .fingerprint = 22, .cost = 1}};
    CHECK(!fc_limiter_hit_all(mixed, 2, NOW) && mixed[1].full && mixed[0].result.remaining == 3);
    close_table(&l);
    close_table(&tiny);
}

/* --- concurrency --- */

enum { THREADS = 4, ROUNDS = 3000, BURST = 3, STRIDE = 4 };

typedef struct shared_state {
    fc_limiter *l;
    const fc_gcra *q, *wide;
    uint64_t total_allowed; /* Requests allowed by all limits. */
    uint64_t admitted[ROUNDS][STRIDE];
    pthread_barrier_t barrier;
} shared_state;

typedef struct thread_args {
    shared_state *c;
    uint64_t number;
} thread_args;

/* All threads insert the same new keys with the same timestamp, reusing expired entries. Exactly BURST requests per key
 * must be allowed, whichever thread wins the insertion. */
static void *race_inserts(void *arg)
{
    thread_args *m = arg;
    shared_state *c = m->c;
    fc_gcra_result a;
    for (uint64_t round = 0; round < ROUNDS; round++) {
        uint64_t now = NOW + round * 10 * S;
        pthread_barrier_wait(&c->barrier);
        for (uint64_t k = 0; k < 2 * STRIDE; k++) {
            uint64_t key = (k + m->number) % STRIDE;
            fc_limiter_hit(c->l, c->q, fc_hash_mix(1 + key + round % 5 * STRIDE), now, 1, &a);
            if (a.allowed)
                __atomic_fetch_add(&c->admitted[round][key], 1, __ATOMIC_RELAXED);
        }
    }
    return NULL;
}

static void test_threads_racing_on_a_new_key_admit_exactly_the_burst_size_in_total(void)
{
    static shared_state c;
    fc_limiter l = table(8, FC_LIMITER_FULL_CLOSED);
    fc_gcra q = quota(1, S, BURST);
    thread_args args[THREADS];
    pthread_t threads[THREADS];
    c.l = &l;
    c.q = &q;
    pthread_barrier_init(&c.barrier, NULL, THREADS);
    for (uint64_t i = 0; i < THREADS; i++) {
        args[i] = (thread_args){&c, i};
        pthread_create(&threads[i], NULL, race_inserts, &args[i]);
    }
    for (int i = 0; i < THREADS; i++)
        pthread_join(threads[i], NULL);
    unsigned errors = 0;
    for (int round = 0; round < ROUNDS; round++)
        for (int k = 0; k < STRIDE; k++)
            errors += c.admitted[round][k] != BURST;
    CHECK(errors == 0 && l.full == 0);
    pthread_barrier_destroy(&c.barrier);
    close_table(&l);
}

/* Repeatedly charge two limits together and count the allowed requests. */
static void *hit_both_limits(void *arg)
{
    shared_state *c = arg;
    for (int i = 0; i < 4000; i++) {
        fc_limiter_limit limits[2] = {{.limiter = c->l, .quota = c->wide, .fingerprint = 5, .cost = 1},
                                      {.limiter = c->l, .quota = c->q, .fingerprint = 6, .cost = 1}};
        if (fc_limiter_hit_all(limits, 2, NOW))
            __atomic_fetch_add(&c->total_allowed, 1, __ATOMIC_RELAXED);
    }
    return NULL;
}

static void test_concurrent_multi_limit_check_never_exceeds_limits(void)
{
    fc_limiter l = table(64, FC_LIMITER_FULL_CLOSED);
    fc_gcra q = quota(1, S, 3000), wide = quota(1, S, 5000);
    shared_state *c = calloc(1, sizeof *c);
    pthread_t threads[THREADS];
    c->l = &l;
    c->q = &q;
    c->wide = &wide;
    for (int i = 0; i < THREADS; i++)
        pthread_create(&threads[i], NULL, hit_both_limits, c);
    for (int i = 0; i < THREADS; i++)
        pthread_join(threads[i], NULL);
    fc_gcra_result a;
    CHECK(c->total_allowed == 3000); /* The larger limit is never exhausted, so temporary charges reject no request. */
    fc_limiter_peek(&l, &wide, 5, NOW, 1, &a);
    CHECK(a.remaining == 2000); /* Requests that lost a race were refunded. */
    free(c);
    close_table(&l);
}

/* --- crashes at every instruction --- */

typedef struct victim {
    fc_limiter *l;
    const fc_gcra *q;
} victim;

static void hit_once(void *arg)
{
    const victim *v = arg;
    fc_gcra_result a;
    fc_limiter_hit(v->l, v->q, 77, NOW + 100 * S, 1, &a);
}

/* Check that the interrupted request was charged at most once and leaked no table entry. */
static void check_after_crash(fc_limiter *l, const fc_gcra *q, const char *base, uint64_t size, char *scratch)
{
    fc_limiter copy;
    fc_gcra_result a;
    fc_limiter_counts counts;
    uint64_t now = NOW + 100 * S, admitted = 0;
    memcpy(scratch, base, size);
    CHECK(fc_limiter_open(&copy, scratch, size, l->keys, &KEY, FC_LIMITER_FULL_CLOSED) == 0);
    for (int i = 0; i < 4; i++) {
        CHECK(fc_limiter_hit(&copy, q, 77, now, 1, &a));
        admitted += a.allowed;
    }
    CHECK(admitted == 3 || admitted == 2);
    for (uint64_t i = 0; i < 15; i++)
        CHECK(fc_limiter_hit(&copy, q, fc_hash_mix(i + 500), now, 1, &a) && a.allowed);
    fc_limiter_count(&copy, now, &counts);
    CHECK(counts.live == 16 && counts.claims == 0);
}

static void test_rate_limit_table_recovers_from_a_process_crash_at_any_instruction(void)
{
    fc_limiter l = table(8, FC_LIMITER_FULL_CLOSED);
    uint64_t size = fc_limiter_size(8);
    char *base = (char *)l.entries - 2 * FC_CACHE_LINE, *scratch = shared(size);
    fc_gcra q = quota(1, S, 3);
    fc_gcra_result a;
    victim v = {&l, &q};
    for (uint64_t i = 0; i < 16; i++) /* Fill the table with other keys that expire before NOW + 100 s. */
        fc_limiter_hit(&l, &q, fc_hash_mix(i + 1), NOW, 1, &a);
    pid_t child = step_start(hit_once, &v);
    if (child < 0) {
        puts("test_limiter: ptrace is not permitted; skipping single-step tests");
    } else {
        long steps = 0, claims = 0;
        while (step_once(child)) {
            fc_limiter_counts counts;
            steps++;
            fc_limiter_count(&l, NOW + 100 * S, &counts);
            claims += counts.claims == 1;
            check_after_crash(&l, &q, base, size, scratch);
        }
        CHECK(steps > 100 && claims > 10);
    }
    munmap(scratch, size);
    close_table(&l);
}

static void test_table_entries_left_by_unfinished_insertions_are_eventually_reused(void)
{
    fc_limiter l = table(8, FC_LIMITER_FULL_CLOSED);
    fc_gcra q = quota(1, S, 3);
    fc_gcra_result a;
    uint64_t *words = (uint64_t *)(void *)l.entries;
    for (uint64_t i = 0; i < 16; i++) {
        words[2 * i] = 1000 + i;
        words[2 * i + 1] = 1ull << 63 | i;
    }
    *l.serial = 16;
    CHECK(!fc_limiter_hit(&l, &q, 77, NOW, 1, &a) && l.full == 1);
    /* A request for the same key resolves its claim. */
    CHECK(fc_limiter_hit(&l, &q, 1003, NOW, 1, &a) && a.allowed && a.remaining == 2);
    *l.serial = FC_LIMITER_CLAIM_AGE + 16;
    for (uint64_t i = 0; i < 15; i++)
        CHECK(fc_limiter_hit(&l, &q, fc_hash_mix(i + 1), NOW, 1, &a) && a.allowed);
    close_table(&l);
}

/* Simulate three racing insertions of one key. If one has already completed, its state must be preserved. */
static void test_key_inserted_several_times_by_a_race_ends_up_with_one_table_entry(void)
{
    fc_gcra q = quota(1, S, 3);
    fc_gcra_result a;
    fc_limiter_counts counts;
    for (int resolved = 0; resolved < 2; resolved++)
        for (int at = 0; at < 16; at++) {
            fc_limiter l = table(8, FC_LIMITER_FULL_CLOSED);
            uint64_t *words = (uint64_t *)(void *)l.entries;
            for (int i = 0; i < 3; i++) {
                int index = (at + 5 * i) % 16;
                words[2 * index] = 88;
                words[2 * index + 1] = 1ull << 63 | (uint64_t)(i + 1);
            }
            if (resolved) {
                words[2 * at + 1] = NOW + 2 * S;
                fc_limiter_peek(&l, &q, 88, NOW, 1, &a);
                CHECK(a.allowed && a.remaining == 1);
                fc_limiter_refund(&l, &q, 88, 2);
                fc_limiter_peek(&l, &q, 88, NOW, 1, &a);
                CHECK(a.remaining == 3 && !fc_limiter_reset(&l, 88, NOW) && words[2 * at] == 0);
                words[2 * at] = 88;
                words[2 * at + 1] = NOW + 2 * S;
            }
            fc_limiter_hit(&l, &q, 88, NOW, 1, &a);
            CHECK(a.allowed && a.remaining == (resolved ? 0 : 2));
            fc_limiter_hit(&l, &q, 88, NOW, 1, &a);
            fc_limiter_count(&l, NOW, &counts);
            CHECK(counts.live == 1 && a.allowed == !resolved);
            close_table(&l);
        }
}

/* --- allowances --- */

static void test_rate_limit_tokens_granted_to_a_key_can_be_taken_until_they_expire(void)
{
    fc_limiter l = table(64, FC_LIMITER_FULL_OPEN);
    uint64_t left, until, end = NOW + S, now = NOW;
    CHECK(fc_allowance_take(&l, 7, now, 1, &left, &until) == FC_ALLOWANCE_NONE);
    CHECK(fc_allowance_grant(&l, 7, now, 5, end));
    CHECK(fc_allowance_take(&l, 7, now, 2, &left, &until) == FC_ALLOWANCE_TAKEN && left == 3);
    CHECK(until <= end && until > end - (1u << FC_ALLOWANCE_BITS));
    CHECK(fc_allowance_take(&l, 7, now, 4, &left, &until) == FC_ALLOWANCE_NONE);
    CHECK(fc_allowance_take(&l, 8, now, 1, &left, &until) == FC_ALLOWANCE_NONE);
    fc_allowance_refund(&l, 7, now, 2);
    CHECK(fc_allowance_take(&l, 7, now, 5, &left, &until) == FC_ALLOWANCE_TAKEN && left == 0);

    /* Adding units to an allowance keeps the earlier expiry. */
    CHECK(fc_allowance_grant(&l, 7, now, 1, end) && fc_allowance_grant(&l, 7, now, 2, end + S));
    CHECK(fc_allowance_take(&l, 7, end, 1, &left, &until) == FC_ALLOWANCE_NONE);
    CHECK(fc_allowance_take(&l, 7, now, 3, &left, &until) == FC_ALLOWANCE_TAKEN);
    CHECK(fc_allowance_grant(&l, 7, now, 2, end + S));
    CHECK(fc_allowance_take(&l, 7, end, 1, &left, &until) == FC_ALLOWANCE_TAKEN && left == 1);

    /* Expired units are lost, including late refunds. */
    fc_allowance_refund(&l, 7, end + S, 1);
    CHECK(fc_allowance_take(&l, 7, end + S, 1, &left, &until) == FC_ALLOWANCE_NONE);

    /* A refusal does not discard remaining units, and a grant clears a refusal. */
    now = end + S;
    CHECK(fc_allowance_grant(&l, 7, now, 1, now + S));
    fc_allowance_refuse(&l, 7, now, now + S);
    CHECK(fc_allowance_take(&l, 7, now, 1, &left, &until) == FC_ALLOWANCE_TAKEN);
    fc_allowance_refuse(&l, 7, now, now + S);
    CHECK(fc_allowance_take(&l, 7, now, 1, &left, &until) == FC_ALLOWANCE_REFUSED && until > now);
    fc_allowance_refund(&l, 7, now, 1);
    CHECK(fc_allowance_take(&l, 7, now, 1, &left, &until) == FC_ALLOWANCE_REFUSED);
    CHECK(fc_allowance_take(&l, 7, now + S, 1, &left, &until) == FC_ALLOWANCE_NONE);
    CHECK(fc_allowance_grant(&l, 7, now, 1, now + S));
    CHECK(fc_allowance_take(&l, 7, now, 1, &left, &until) == FC_ALLOWANCE_TAKEN);

    CHECK(fc_allowance_grant(&l, 9, now, UINT64_MAX / 2, now + S));
    CHECK(fc_allowance_take(&l, 9, now, 1, &left, &until) == FC_ALLOWANCE_TAKEN && left == FC_ALLOWANCE_UNITS_MAX - 1);
    close_table(&l);
}

#define USERS 4
#define GRANTS 20000u

static void *grant_and_consume(void *ctx)
{
    fc_limiter *l = ctx;
    uint64_t left, until, taken = 0;
    for (uint32_t i = 0; i < GRANTS; i++) {
        fc_allowance_grant(l, 7, NOW, 3, NOW + S);
        for (uint32_t k = 0; k < 3; k++)
            taken += fc_allowance_take(l, 7, NOW, 1, &left, &until) == FC_ALLOWANCE_TAKEN;
        if (i % 5 == 0 && taken) {
            fc_allowance_refund(l, 7, NOW, 1);
            taken--;
        }
    }
    return (void *)(uintptr_t)taken;
}

static void test_concurrent_threads_never_spend_the_same_unit_of_granted_quota_twice(void)
{
    fc_limiter l = table(64, FC_LIMITER_FULL_OPEN);
    pthread_t threads[USERS];
    uint64_t total = 0, left, until;
    for (int i = 0; i < USERS; i++)
        pthread_create(&threads[i], NULL, grant_and_consume, &l);
    for (int i = 0; i < USERS; i++) {
        void *taken;
        pthread_join(threads[i], &taken);
        total += (uintptr_t)taken;
    }
    while (fc_allowance_take(&l, 7, NOW, 1, &left, &until) == FC_ALLOWANCE_TAKEN)
        total++;
    CHECK(total == (uint64_t)USERS * GRANTS * 3);
    close_table(&l);
}

int main(void)
{
    test_gcra_init_validates_quota_and_computes_interval();
    test_gcra_allows_burst_then_enforces_rate();
    test_gcra_recovers_from_backward_clock_step();
    test_opening_the_rate_limit_table_with_the_wrong_size_or_format_version_fails();
    test_keys_have_independent_limits();
    test_rate_limit_table_holds_the_configured_number_of_keys_and_reuses_expired_entries();
    test_full_table_applies_policy(FC_LIMITER_FULL_OPEN);
    test_full_table_applies_policy(FC_LIMITER_FULL_CLOSED);
    test_key_that_does_not_fit_is_limited_and_refunded_in_overflow_table();
    test_multi_limit_check_charges_all_limits_or_none();
    test_threads_racing_on_a_new_key_admit_exactly_the_burst_size_in_total();
    test_concurrent_multi_limit_check_never_exceeds_limits();
    test_rate_limit_table_recovers_from_a_process_crash_at_any_instruction();
    test_table_entries_left_by_unfinished_insertions_are_eventually_reused();
    test_key_inserted_several_times_by_a_race_ends_up_with_one_table_entry();
    test_rate_limit_tokens_granted_to_a_key_can_be_taken_until_they_expire();
    test_concurrent_threads_never_spend_the_same_unit_of_granted_quota_twice();
    return check_done("test_limiter");
}
