/* Per-shard lock of the shared cache.
 *
 * The lock is a 64-bit word. Its high half counts acquisitions, so that a waiter that timed out can tell whether the
 * lock has been released since. Its low half is the owner's thread ID. A PID would not distinguish the threads of one
 * process, and kill(tid, 0) can check that the owner is alive with either kind of ID. */
#include <sched.h>

#include "fc/base/clock.h"
#include "internal.h"

#define SPINS 128 /* Spins before yielding. The lock is usually held for about a microsecond. */
/* A waiter checks that the lock's owner is alive only once per this many yields, because a check takes 10
 * microseconds. */
#define LIVENESS_INTERVAL 16

static uint64_t held_by(uint64_t word, uint32_t tid) { return ((word >> 32) + 1) << 32 | tid; }

static bool try_lock(cache_shard *s, uint64_t *word, uint32_t tid)
{
    return __atomic_compare_exchange_n(&s->lock, word, held_by(*word, tid), false, __ATOMIC_ACQUIRE, __ATOMIC_RELAXED);
}

static inline void pause_cpu(void)
{
#if defined(__x86_64__) || defined(__i386__)
    __builtin_ia32_pause();
#endif
}

int cache_lock(fc_cache *c, uint32_t shard_index)
{
    cache_shard *s = cache_shard_of(c, shard_index);
    uint32_t self = fc_thread_id();
    uint64_t timed_out_word = __atomic_load_n(&c->stuck[shard_index], __ATOMIC_RELAXED), deadline = 0;
    for (uint32_t spins = 1;; spins++) {
        uint64_t word = __atomic_load_n(&s->lock, __ATOMIC_RELAXED);
        uint32_t owner = (uint32_t)word;
        if (owner == 0) {
            if (try_lock(s, &word, self))
                return 0;
            continue;
        }
        /* Check occasionally whether the lock's owner has died, and if so, take over the lock. An owner with this
         * thread's own ID must be dead, because the kernel has reused its ID. */
        bool check_owner = word == timed_out_word || (spins >= SPINS && spins % LIVENESS_INTERVAL == 0);
        if (owner == self || (check_owner && !fc_pid_alive(owner))) {
            if (try_lock(s, &word, self))
                return 1;
            continue;
        }
        if (spins < SPINS && word != timed_out_word) {
            pause_cpu();
            continue;
        }
        uint64_t now = fc_monotonic_ns();
        if (deadline == 0)
            deadline = now + c->wait_ns;
        if (word == timed_out_word || now >= deadline) {
            __atomic_store_n(&c->stuck[shard_index], word, __ATOMIC_RELAXED);
            return FC_CACHE_EBUSY;
        }
        sched_yield();
    }
}

void cache_unlock(const fc_cache *c, uint32_t shard_index)
{
    cache_shard *s = cache_shard_of(c, shard_index);
    uint64_t word = __atomic_load_n(&s->lock, __ATOMIC_RELAXED);
    __atomic_store_n(&s->lock, word & ~(uint64_t)UINT32_MAX, __ATOMIC_RELEASE);
}

bool cache_lock_release_dead(fc_cache *c, uint32_t shard_index, uint32_t tid)
{
    cache_shard *s = cache_shard_of(c, shard_index);
    uint64_t word = __atomic_load_n(&s->lock, __ATOMIC_RELAXED);
    return tid != 0 && (uint32_t)word == tid &&
           __atomic_compare_exchange_n(&s->lock, &word, held_by(word, CACHE_DEAD), false, __ATOMIC_RELAXED,
                                       __ATOMIC_RELAXED);
}
