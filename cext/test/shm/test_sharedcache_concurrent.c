/* Shared cache tests with concurrent, stopped and crashing writers. */
#include <pthread.h>

#include "cache_test.h"
#include "fc/base/clock.h"
#include "test/support/single_step.h"

/* ThreadSanitizer cannot follow child processes that are single-stepped or killed. */
#ifdef __SANITIZE_THREAD__
#define UNDER_TSAN true
#else
#define UNDER_TSAN false
#endif

/* AddressSanitizer expands each memory access to about four instructions, so checking every fourth step suffices. */
#ifdef __SANITIZE_ADDRESS__
#define STRIDE 4
#else
#define STRIDE 1
#endif
#define SAMPLE_STRIDE (47 * STRIDE)

static char victim_value[1900];

static void fill(fc_cache *c)
{
    char name[16];
    for (uint32_t i = 0; i < 10; i++) {
        key_name(name, i);
        CHECK(put(c, (fc_slice){name, 11}, (fc_slice){victim_value, 300}, 100, 1) == 1);
    }
    CHECK(put(c, S("victim"), S("before"), 100, 1) == 1);
}

static void act_set(void *arg) { put(arg, S("victim"), (fc_slice){victim_value, 1500}, 100, 1); }
static void act_delete(void *arg) { fc_cache_delete(arg, S("victim"), 1); }
static void act_expire(void *arg) { fc_cache_expire(arg, 100); }

static void act_stream(void *arg)
{
    fc_cache_put p;
    fc_cache_new n = {.key = S("victim"), .fresh_until = 100};
    fc_cache_put_begin(arg, &p, &n, 1);
    fc_cache_put_write(arg, &p, victim_value, 200, 1);
    fc_cache_put_write(arg, &p, victim_value + 200, 900, 1);
    fc_cache_put_commit(arg, &p, 1);
    fc_cache_put_begin(arg, &p, &n, 1);
    fc_cache_put_abort(arg, &p);
}

static void act_clear(void *arg)
{
    fc_cache_clear(arg);
    put(arg, S("victim"), S("after"), 100, 1);
}

/* Write to a shard whose lock owner is dead, which triggers a rebuild. */
static void act_repair(void *arg)
{
    fc_cache *c = arg;
    cache_shard_of(c, 0)->lock = (uint64_t)7 << 32 | CACHE_DEAD;
    put(c, S("victim"), S("after"), 100, 1);
}

/* Check that the key has a complete old or new value. It may be missing only if `always` is false. */
static void check_victim(const fc_cache *c, bool always)
{
    char out[2000];
    int64_t n = get(c, S("victim"), 1, out);
    CHECK((n == -1 && !always) || (n == 6 && memcmp(out, "before", 6) == 0) ||
          (n == 5 && memcmp(out, "after", 5) == 0) ||
          ((n == 1500 || n == 1100) && memcmp(out, victim_value, (size_t)n) == 0));
}

static void check_after_crash(fc_cache *c, bool always)
{
    char out[2000];
    check_victim(c, always);
    CHECK(fc_cache_delete(c, S("absent"), 1) == 0); /* Taking the lock repairs the shard. */
    check_victim(c, always);
    CHECK(put(c, S("other"), (fc_slice){victim_value, 1800}, 100, 1) == 1);
    CHECK(has_value(c, S("other"), (fc_slice){victim_value, 1800}, 1));
    CHECK(put(c, S("victim"), S("mine"), 100, 1) == 1 && has_value(c, S("victim"), S("mine"), 1));
    CHECK(fc_cache_delete(c, S("victim"), 1) == 1 && get(c, S("victim"), 1, out) == -1);
    fc_cache_expire(c, 1); /* Free abandoned insertions. */
    CHECK(cache_shard_of(c, 0)->pending == 0);
    audit(c);
}

/* Simulate a crash at each instruction of `act`. If `always` is set, the key must have a value at every step. */
static void step_through(void (*act)(void *), const char *name, bool always)
{
    fc_cache c = open_new(&small), copy = open_new(&small);
    size_t size = fc_cache_size(&small);
    char *samples = NULL;
    size_t sampled = 0;
    fill(&c);
    pid_t child = step_start(act, &c);
    if (child < 0) {
        puts("test_sharedcache_concurrent: ptrace is not permitted; skipping single-step tests");
    } else {
        long steps = 0, held = 0;
        while (step_once(child)) {
            if (steps++ % SAMPLE_STRIDE == 0) {
                samples = realloc(samples, (sampled + 1) * size);
                memcpy(samples + sampled++ * size, c.base, size);
            }
            bool locked = (uint32_t)cache_shard_of(&c, 0)->lock != 0;
            if (steps % (locked ? STRIDE : 7) != 0) /* Check less often while the lock is not held. */
                continue;
            held += locked;
            memcpy(copy.base, c.base, size);
            check_victim(&copy, always);
            fc_cache_release(&copy, (uint32_t)child);
            check_after_crash(&copy, always);
        }
        CHECK(steps > 300 && held > 100);
        /* The child has exited, so each sample is the memory that a kill at that instruction would have left. Without
         * fc_cache_release, the next writer must detect the dead owner. */
        for (size_t i = 0; i < sampled; i++) {
            memcpy(c.base, samples + i * size, size);
            check_after_crash(&c, always);
        }
        printf("test_sharedcache_concurrent: %s: %ld steps, %ld with the lock\n", name, steps, held);
    }
    free(samples);
    close_cache(&c);
    close_cache(&copy);
}

/* Read a multi-block value at every instruction of a clear and rebuild. Its header is in its lowest block and the other
 * blocks are out of order, so the rebuild changes their links before it reaches the header. */
static void test_read_during_clear_never_returns_corrupt_data(void)
{
    fc_cache c = open_new(&small);
    fc_cache_item item;
    char name[16], value[1500], out[1500];
    make_value(value, 1, 2, sizeof value);
    fill(&c);
    for (uint32_t i = 1; i <= 10; i++) { /* The free list is LIFO, so blocks are reused in key order 0, 9, 8... */
        key_name(name, i % 10);
        fc_cache_delete(&c, (fc_slice){name, 11}, 1);
    }
    CHECK(put(&c, S("long"), (fc_slice){value, sizeof value}, 100, 1) == 1);
    CHECK(fc_cache_find(&c, S("long"), 1, &item) == FC_CACHE_FRESH);
    pid_t child = step_start(act_clear, &c);
    unsigned long valid_reads = 0, errors = 0;
    while (child > 0 && step_once(child)) {
        fc_cache_item again = item;
        if (!fc_cache_read(&c, &again, 0, out, sizeof value))
            continue;
        valid_reads++;
        errors += memcmp(out, value, sizeof value) != 0;
    }
    CHECK(child < 0 || valid_reads > 100);
    CHECK(errors == 0);
    close_cache(&c);
}

static void test_rebuild_repairs_randomly_corrupted_shard(void)
{
    enum { ROUNDS = 300 };
    fc_cache c = open_new(&small);
    cache_shard *s = cache_shard_of(&c, 0);
    uint64_t state = check_seed(17);
    for (int round = 0; round < ROUNDS; round++) {
        fill(&c);
        for (int n = 0; n < 6; n++) {
            uint64_t random = fc_hash_next(&state), word = random >> 40;
            uint32_t b = 1 + (uint32_t)(random % c.blocks);
            switch (random >> 20 & 3) {
            case 0:
                cache_meta_of(&c, s)[b].next = word & 64 ? (uint32_t)word % c.blocks : (uint32_t)word;
                break;
            case 1:
                cache_meta_of(&c, s)[b].version++;
                break;
            case 2:
                cache_index_of(&c, s)[word % (c.buckets * CACHE_WAYS)] = (word & 64 ? word : b) << 32;
                break;
            default:
                ((cache_word *)(void *)cache_entry_of(&c, s, b))[word % 9] = fc_hash_next(&state);
                break;
            }
        }
        s->lock = (uint64_t)round << 32 | CACHE_DEAD;
        CHECK(put(&c, S("x"), S("v"), 100, 1) == 1);
        audit(&c);
    }
    close_cache(&c);
}

static void test_cache_recovers_from_crash_at_any_instruction(void)
{
    step_through(act_set, "set", true);
    step_through(act_delete, "delete", false);
    if (check_is_short())
        return;
    step_through(act_stream, "stream", true);
    step_through(act_expire, "expire", false);
    step_through(act_clear, "clear", false);
    step_through(act_repair, "repair", true);
}

static void test_writes_fail_but_reads_succeed_while_a_suspended_process_holds_the_cache_lock(void)
{
    fc_cache c = open_new(&small);
    char out[2000];
    int status;
    c.wait_ns = 20000000;
    CHECK(put(&c, S("a"), S("1"), 100, 1) == 1 && put(&c, S("b"), S("2"), 100, 1) == 1);
    CHECK(put(&c, S("c"), S("3"), 100, 1) == 1);
    pid_t child = fork();
    if (child == 0) {
        cache_lock(&c, 0);
        raise(SIGSTOP);
        cache_unlock(&c, 0);
        _exit(0);
    }
    waitpid(child, &status, WUNTRACED);
    uint64_t begin, quickest = UINT64_MAX;
    for (int i = 0; i < 20; i++) { /* Use the fastest of several reads, because some may be preempted. */
        begin = fc_monotonic_ns();
        CHECK(get(&c, S("a"), 1, out) == 1 && out[0] == '1');
        uint64_t elapsed = fc_monotonic_ns() - begin;
        quickest = elapsed < quickest ? elapsed : quickest;
    }
    CHECK(quickest < c.wait_ns / 2);
    begin = fc_monotonic_ns();
    CHECK(put(&c, S("a"), S("new"), 100, 1) == FC_CACHE_EBUSY);
    CHECK(fc_monotonic_ns() - begin >= c.wait_ns && fc_monotonic_ns() - begin < 50 * c.wait_ns);
    CHECK(get(&c, S("a"), 1, out) == -1); /* The failed write must hide the old value. */
    begin = fc_monotonic_ns();
    for (int i = 0; i < 100; i++)
        CHECK(put(&c, S("a"), S("new"), 100, 1) == FC_CACHE_EBUSY);
    CHECK(fc_monotonic_ns() - begin < 50 * c.wait_ns); /* Only the first write waits for the timeout. */
    CHECK(fc_cache_delete(&c, S("b"), 1) == FC_CACHE_EBUSY && get(&c, S("b"), 1, out) == -1);
    CHECK(fc_cache_touch(&c, S("c"), 200, 0, NULL, 1) == FC_CACHE_EBUSY && get(&c, S("c"), 1, out) == 1);
    CHECK(fc_cache_claim(&c, S("d"), 200, 1) == FC_CACHE_EBUSY && fc_cache_expire(&c, 1000) == 0);
    fc_cache_new n = {.key = S("c"), .value = S("x"), .fresh_until = 100};
    CHECK(fc_cache_set(&c, &n, true, 1) == FC_CACHE_EBUSY && get(&c, S("c"), 1, out) == 1);

    kill(child, SIGCONT);
    waitpid(child, &status, 0);
    CHECK(WIFEXITED(status));
    CHECK(put(&c, S("a"), S("newer"), 100, 1) == 1 && has_value(&c, S("a"), S("newer"), 1));
    CHECK(fc_cache_expire(&c, 1) == 1); /* This frees the hidden entry "b". */
    audit(&c);

    /* Kill a stopped lock holder. Its death must be detected both before and after it is reaped. */
    for (int reaped = 0; reaped < 2; reaped++) {
        child = fork();
        if (child == 0) {
            cache_lock(&c, 0);
            raise(SIGSTOP);
        }
        waitpid(child, &status, WUNTRACED);
        CHECK(put(&c, S("a"), S("new"), 100, 1) == FC_CACHE_EBUSY);
        kill(child, SIGKILL);
        siginfo_t info;
        waitid(P_PID, (id_t)child, &info, WEXITED | WNOWAIT);
        if (reaped)
            waitpid(child, NULL, 0);
        CHECK(put(&c, S("a"), S("new"), 100, 1) == 1 && has_value(&c, S("a"), S("new"), 1));
        waitpid(child, NULL, 0);
    }
    CHECK(cache_shard_of(&c, 0)->repairs == 2);
    audit(&c);
    close_cache(&c);
}

/* Also checks that a forked child cannot use its parent's insertion. */
static void test_unfinished_insertions_of_dead_processes_are_freed(void)
{
    fc_cache c = open_new(&small);
    fc_cache_put p;
    fc_cache_new n = {.key = S("k"), .value = {NULL, 500}, .fresh_until = 100};
    for (int i = 0; i < 3 * FC_CACHE_INSERTIONS; i++) {
        pid_t child = fork();
        if (child == 0)
            _exit(fc_cache_put_begin(&c, &p, &n, 1) != 0);
        int status;
        waitpid(child, &status, 0);
        CHECK(status == 0);
    }
    CHECK(cache_shard_of(&c, 0)->pending > 0 && cache_shard_of(&c, 0)->pending <= c.blocks / 2);
    CHECK(put(&c, S("x"), (fc_slice){victim_value, 1800}, 100, 1) == 1);
    fc_cache_expire(&c, 1);
    CHECK(cache_shard_of(&c, 0)->pending == 0);
    CHECK(fc_cache_put_begin(&c, &p, &n, 1) == 0);
    pid_t child = fork();
    if (child == 0) {
        int errors = fc_cache_put_write(&c, &p, "x", 1, 1) != FC_CACHE_ELOST;
        fc_cache_put_abort(&c, &p);
        _exit(errors || fc_cache_put_commit(&c, &p, 1) != FC_CACHE_ELOST);
    }
    int status;
    waitpid(child, &status, 0);
    CHECK(status == 0);
    CHECK(fc_cache_put_write(&c, &p, "x", 1, 1) == 0 && fc_cache_put_commit(&c, &p, 1) == 1);
    CHECK(has_value(&c, n.key, S("x"), 1));
    child = fork();
    if (child == 0)
        _exit(fc_cache_put_begin(&c, &p, &n, 1) != 0);
    waitpid(child, &status, 0);
    fc_cache_release(&c, (uint32_t)child);
    CHECK(status == 0 && cache_shard_of(&c, 0)->pending == 0);
    audit(&c);
    close_cache(&c);
}

/* --- concurrent workloads --- */

enum { KEYS = 150 };

typedef struct worker {
    fc_cache *c;
    uint64_t seed;
    uint64_t steps; /* Number of operations to run. replace_until_stopped uses it as a stop flag. */
    uint64_t *errors;
    char *value, *out;
} worker;

/* Perform one random operation, and verify that any value read is intact and belongs to its key. */
static void work(worker *w, uint64_t now)
{
    uint64_t random = fc_hash_next(&w->seed);
    uint32_t k = (uint32_t)(random % KEYS), kind = random >> 20 & 63;
    char name[16];
    key_name(name, k);
    fc_slice key = {name, 11};
    if (kind < 40) {
        int64_t n = get(w->c, key, now, w->out);
        if (n == -2 || (n >= 0 && !is_intact(w->out, n, k)))
            __atomic_fetch_add(w->errors, 1, __ATOMIC_RELAXED);
    } else if (kind < 56) {
        uint32_t n = 8 + (uint32_t)(random >> 32) % (kind == 40 ? 60000 : 1200);
        put(w->c, key, make_value(w->value, k, (uint32_t)(random >> 13), n), now + 1000000000, now);
    } else if (kind < 58) {
        fc_cache_delete(w->c, key, now);
    } else if (kind == 58) {
        fc_cache_put p;
        fc_cache_new n = {.key = key, .fresh_until = now + 1000000000};
        fc_slice v = make_value(w->value, k, (uint32_t)(random >> 13), 3000);
        if (fc_cache_put_begin(w->c, &p, &n, now) != 0)
            return;
        if (fc_cache_put_write(w->c, &p, v.p, 1000, now) != 0 ||
            fc_cache_put_write(w->c, &p, v.p + 1000, 2000, now) != 0 || (random >> 40) % 4 == 0)
            fc_cache_put_abort(w->c, &p);
        else
            fc_cache_put_commit(w->c, &p, now);
    } else if (kind == 59) {
        fc_cache_touch(w->c, key, now + 500000000, 0, NULL, now);
    } else if (kind == 60) {
        put_tagged(w->c, S("tagged"), S("red"), S("blue"));
        fc_cache_invalidate(w->c, S("red"), random >> 32 & 1);
    } else if (kind == 61 && (random >> 32) % 512 == 0) {
        fc_cache_clear(w->c);
    } else if (kind == 62 && (random >> 32) % 64 == 0) {
        fc_cache_expire(w->c, now);
    }
}

static void *work_thread(void *arg)
{
    worker *w = arg;
    w->value = malloc(VALUE_MAX);
    w->out = malloc(VALUE_MAX);
    for (uint64_t i = 0; i < w->steps; i++)
        work(w, fc_monotonic_ns());
    free(w->value);
    free(w->out);
    return NULL;
}

static const fc_cache_options busy = {
    .capacity = 512 << 10, .item_max = 65536, .shards = 2, .block = 256, .tag_slots = 64, .key = {5, 6}};

static void test_concurrent_threads_read_only_intact_values(void)
{
    enum { THREADS = 4 };
    fc_cache c = open_new(&busy);
    pthread_t threads[THREADS];
    worker workers[THREADS];
    uint64_t errors = 0;
    for (int i = 0; i < THREADS; i++) {
        workers[i] = (worker){.c = &c, .seed = (uint64_t)i * 977 + 5, .steps = 20000, .errors = &errors};
        pthread_create(&threads[i], NULL, work_thread, &workers[i]);
    }
    for (int i = 0; i < THREADS; i++)
        pthread_join(threads[i], NULL);
    CHECK(errors == 0);
    fc_cache_stats stats;
    fc_cache_stats_get(&c, &stats);
    CHECK(stats.stored > 1000 && stats.evicted > 0 && stats.repairs == 0 && stats.pending == 0);
    audit(&c);
    close_cache(&c);
}

static void *replace_until_stopped(void *arg)
{
    worker *w = arg;
    for (uint64_t i = 0; !__atomic_load_n(&w->steps, __ATOMIC_RELAXED); i++) {
        put(w->c, S("replaced"), (fc_slice){victim_value, 1 + i % 500}, FC_CACHE_NEVER, 1);
        put(w->c, S("key reusing freed blocks"), (fc_slice){victim_value, 1 + i % 300}, FC_CACHE_NEVER, 1);
    }
    return NULL;
}

static void test_lookup_never_misses_during_replacement(void)
{
    fc_cache c = open_new(&small);
    fc_cache_item item;
    worker w = {.c = &c};
    pthread_t thread;
    uint64_t misses = 0;
    CHECK(put(&c, S("replaced"), S("v"), FC_CACHE_NEVER, 1) == 1);
    pthread_create(&thread, NULL, replace_until_stopped, &w);
    uint64_t until = fc_monotonic_ns() + 400000000;
    for (uint64_t i = 0; i % 64 != 0 || fc_monotonic_ns() < until; i++)
        misses += fc_cache_find(&c, S("replaced"), 1, &item) != FC_CACHE_FRESH;
    __atomic_store_n(&w.steps, 1, __ATOMIC_RELAXED);
    pthread_join(thread, NULL);
    CHECK(misses == 0);
    audit(&c);
    close_cache(&c);
}

/* Set FASTCORE_SOAK_SECONDS to run this test for longer. */
static void test_cache_stays_consistent_while_workers_are_killed(void)
{
    enum { WORKERS = 3 };
    const char *soak = getenv("FASTCORE_SOAK_SECONDS");
    uint64_t until = fc_monotonic_ns() + (uint64_t)((soak ? atof(soak) : 1.5) * 1e9), kills = 0, slowest = 0;
    fc_cache c = open_new(&busy);
    uint64_t *errors = mmap(NULL, 4096, PROT_READ | PROT_WRITE, MAP_SHARED | MAP_ANONYMOUS, -1, 0);
    pid_t workers[WORKERS] = {0};
    worker parent = {.c = &c, .seed = 99, .errors = errors, .value = malloc(VALUE_MAX), .out = malloc(VALUE_MAX)};
    for (uint64_t k = 0; fc_monotonic_ns() < until || kills <= 10; k++) {
        int i = (int)(k % WORKERS);
        if (workers[i] != 0) {
            step_kill(workers[i]);
            kills++;
        }
        workers[i] = fork();
        if (workers[i] == 0) {
            worker w = parent;
            w.seed = k * 31 + 7;
            for (;;)
                work(&w, fc_monotonic_ns());
        }
        for (int n = 0; n < 50; n++) {
            uint64_t begin = fc_monotonic_ns();
            work(&parent, begin);
            uint64_t elapsed = fc_monotonic_ns() - begin;
            slowest = elapsed > slowest ? elapsed : slowest;
        }
    }
    for (int i = 0; i < WORKERS; i++)
        if (workers[i] != 0)
            step_kill(workers[i]);
    CHECK(*errors == 0);
    for (uint32_t shard_index = 0; shard_index < busy.shards;
         shard_index++) { /* Repair the shards that the last killed workers left locked. */
        CHECK(cache_acquire_shard(&c, shard_index) != NULL);
        cache_unlock(&c, shard_index);
    }
    fc_cache_expire(&c, fc_monotonic_ns());
    fc_cache_stats stats;
    fc_cache_stats_get(&c, &stats);
    CHECK(stats.pending == 0 && stats.bytes <= stats.capacity);
    audit(&c);
    printf("test_sharedcache_concurrent: %lu kills, %lu repairs, %lu stored, slowest operation %lu us\n",
           (unsigned long)kills, (unsigned long)stats.repairs, (unsigned long)stats.stored,
           (unsigned long)(slowest / 1000));
    free(parent.value);
    free(parent.out);
    munmap(errors, 4096);
    close_cache(&c);
}

int main(void)
{
    make_value(victim_value, 1, 1, sizeof victim_value);
    test_concurrent_threads_read_only_intact_values();
    test_lookup_never_misses_during_replacement();
    if (!UNDER_TSAN) {
        test_read_during_clear_never_returns_corrupt_data();
        test_rebuild_repairs_randomly_corrupted_shard();
        test_cache_recovers_from_crash_at_any_instruction();
        test_writes_fail_but_reads_succeed_while_a_suspended_process_holds_the_cache_lock();
        test_unfinished_insertions_of_dead_processes_are_freed();
        test_cache_stays_consistent_while_workers_are_killed();
    }
    return check_done("test_sharedcache_concurrent");
}
