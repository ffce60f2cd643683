/* Minimal test framework. CHECK reports a failure with its source location and continues. */
#pragma once

#include <stdbool.h>
#include <stdint.h>
#include <stdio.h>
#include <stdlib.h>

static unsigned long check_count, check_failed;

#define CHECK(cond)                                                                  \
    do {                                                                             \
        check_count++;                                                               \
        if (!(cond)) {                                                               \
            check_failed++;                                                          \
            fprintf(stderr, "%s:%d: CHECK(%s) failed\n", __FILE__, __LINE__, #cond); \
        }                                                                            \
    } while (0)

/* Return whether this is a short run. `make test` sets FASTCORE_SHORT, and `make test-full` does not. */
static inline bool check_is_short(void)
{
    const char *value = getenv("FASTCORE_SHORT");
    return value && *value;
}

/* Return the number of repetitions of a randomized test: `full`, or a quarter of it in a short run. */
static inline int check_runs(int full) { return check_is_short() ? (full + 3) / 4 : full; }

/* Return the seed to use in place of `usual`. FASTCORE_SEED is added to it, so each value gives other inputs. */
static inline uint64_t check_seed(uint64_t usual)
{
    const char *offset = getenv("FASTCORE_SEED");
    return usual + (offset ? strtoull(offset, NULL, 10) : 0);
}

/* Repeat a statement for `count` consecutive values of `seed`. */
#define FOR_SEEDS(seed, count) for (uint64_t seed = check_seed(1); seed <= check_seed(count); seed++)

static inline int check_done(const char *name)
{
    printf("%s: %lu checks, %lu failed\n", name, check_count, check_failed);
    if (check_failed && check_seed(0))
        printf("%s: repeat this run with FASTCORE_SEED=%llu\n", name, (unsigned long long)check_seed(0));
    return check_failed != 0;
}
