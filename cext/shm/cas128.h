/* 128-bit compare-and-swap.
 *
 * This uses inline assembly because GCC compiles a 16-byte __atomic_compare_exchange into a libatomic call, which may
 * use process-local locks. ThreadSanitizer's version is also not atomic with respect to 8-byte accesses. */
#pragma once

#include "fc/base/base.h"

typedef struct fc_pair {
    _Alignas(16) uint64_t first;
    uint64_t second;
} fc_pair;

/* Replace *p with `new` if it equals `old`, and return whether it did. Sequentially consistent on success. */
static inline bool fc_pair_cas(fc_pair *p, fc_pair old, fc_pair new)
{
#if defined(__x86_64__)
    bool done;
    __asm__ __volatile__("lock cmpxchg16b %1"
                         : "=@ccz"(done), "+m"(*p), "+a"(old.first), "+d"(old.second)
                         : "b"(new.first), "c"(new.second)
                         : "memory");
    return done;
#elif defined(__aarch64__)
    uint64_t first, second;
    uint32_t done;
    /* The load may read the two halves at different times. At worst, the compare-and-swap then fails and must be
     * retried. The store writes both halves atomically. */
    __asm__ __volatile__(
        "1: ldaxp %[a], %[b], %[p]\n\t"
        "cmp %[a], %[old_a]\n\t"
        "ccmp %[b], %[old_b], #0, eq\n\t"
        "b.ne 2f\n\t"
        "stlxp %w[done], %[new_a], %[new_b], %[p]\n\t"
        "cbnz %w[done], 1b\n"
        "2: cset %w[done], eq"
        : [p] "+Q"(*p), [a] "=&r"(first), [b] "=&r"(second), [done] "=&r"(done)
        : [old_a] "r"(old.first), [old_b] "r"(old.second), [new_a] "r"(new.first), [new_b] "r"(new.second)
        : "memory", "cc");
    return done;
#else
#error "128-bit compare-and-swap is required; only x86-64 and aarch64 are supported"
#endif
}
