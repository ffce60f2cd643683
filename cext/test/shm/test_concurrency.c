#include "fc/shm/concurrency.h"

#include <pthread.h>
#include <stdlib.h>
#include <sys/mman.h>

#include "test/support/check.h"
#include "test/support/single_step.h"

enum { PERMITS = 8 };

static fc_concurrency table(void)
{
    fc_concurrency c;
    uint64_t size = fc_concurrency_size(PERMITS);
    void *base = mmap(NULL, size, PROT_READ | PROT_WRITE, MAP_SHARED | MAP_ANONYMOUS, -1, 0);
    CHECK(fc_concurrency_open(&c, base, size, PERMITS) == 0);
    return c;
}

static void test_opening_the_concurrency_limiter_with_the_wrong_size_or_format_version_fails(void)
{
    static _Alignas(64) uint32_t memory[64];
    fc_concurrency c;
    CHECK(fc_concurrency_size(0) == 0 && fc_concurrency_size(FC_CONCURRENCY_MAX + 1) == 0);
    CHECK(fc_concurrency_open(&c, memory, 64, 1) == FC_CONCURRENCY_ESIZE);
    CHECK(fc_concurrency_open(&c, memory, sizeof memory, 4) == 0 && c.permits == 4);
    CHECK(fc_concurrency_open(&c, memory, sizeof memory, 5) == FC_CONCURRENCY_ESIZE);
    memory[2]++;
    CHECK(fc_concurrency_open(&c, memory, sizeof memory, 4) == FC_CONCURRENCY_EVERSION);
}

static void test_permits_are_limited_and_released_only_by_holder(void)
{
    fc_concurrency c = table();
    CHECK(fc_concurrency_acquire(&c, 3, 7, 1) == 1 && fc_concurrency_acquire(&c, 3, 7, 1) == 2);
    CHECK(fc_concurrency_acquire(&c, 3, 8, 1) == 0 && fc_concurrency_acquire(&c, 3, 8, 99) == -1);
    CHECK(fc_concurrency_held(&c) == 3);
    CHECK(!fc_concurrency_release(&c, 0, 7) && !fc_concurrency_release(&c, 5, 7) && !fc_concurrency_release(&c, 99, 7));
    CHECK(fc_concurrency_release(&c, 0, 8) && !fc_concurrency_release(&c, 0, 8));
    CHECK(fc_concurrency_reclaim(&c, 8) == 0 && fc_concurrency_reclaim(&c, 7) == 2 && fc_concurrency_held(&c) == 0);
}

static void take_two(void *arg)
{
    fc_concurrency_acquire(arg, PERMITS, (uint32_t)getpid(), 0);
    fc_concurrency_acquire(arg, PERMITS, (uint32_t)getpid(), 0);
    pause();
}

static void test_reclaim_frees_permits_of_dead_process(void)
{
    fc_concurrency c = table();
    uint32_t self = (uint32_t)getpid();
    CHECK(fc_concurrency_acquire(&c, PERMITS, self, 0) == 0);
    pid_t child = fork();
    if (child == 0)
        take_two(&c);
    while (fc_concurrency_held(&c) < 3)
        ;
    CHECK(fc_concurrency_reclaim(&c, 0) == 0);
    step_kill(child);
    CHECK(fc_concurrency_acquire(&c, 3, self, 0) == -1);
    CHECK(fc_concurrency_reclaim(&c, 0) == 2 && fc_concurrency_held(&c) == 1);
    CHECK(fc_concurrency_acquire(&c, 3, self, 0) == 1);
}

typedef struct load {
    fc_concurrency c;
    uint32_t active, peak, refused;
} load;

static void *work(void *arg)
{
    load *l = arg;
    for (int i = 0; i < 20000; i++) {
        int64_t at = fc_concurrency_acquire(&l->c, 3, 1, (uint32_t)i % 3);
        if (at < 0) {
            __atomic_fetch_add(&l->refused, 1, __ATOMIC_RELAXED);
            continue;
        }
        uint32_t n = __atomic_add_fetch(&l->active, 1, __ATOMIC_RELAXED);
        uint32_t peak = __atomic_load_n(&l->peak, __ATOMIC_RELAXED);
        while (n > peak && !__atomic_compare_exchange_n(&l->peak, &peak, n, false, __ATOMIC_RELAXED, __ATOMIC_RELAXED))
            ;
        __atomic_sub_fetch(&l->active, 1, __ATOMIC_RELAXED);
        fc_concurrency_release(&l->c, (uint32_t)at, 1);
    }
    return NULL;
}

static void test_concurrent_threads_never_exceed_limit(void)
{
    load l = {.c = table()};
    pthread_t threads[6];
    for (int i = 0; i < 6; i++)
        pthread_create(&threads[i], NULL, work, &l);
    for (int i = 0; i < 6; i++)
        pthread_join(threads[i], NULL);
    CHECK(l.peak >= 1 && l.peak <= 3 && l.active == 0 && fc_concurrency_held(&l.c) == 0);
}

int main(void)
{
    test_opening_the_concurrency_limiter_with_the_wrong_size_or_format_version_fails();
    test_permits_are_limited_and_released_only_by_holder();
    test_reclaim_frees_permits_of_dead_process();
    test_concurrent_threads_never_exceed_limit();
    return check_done("test_concurrency");
}
