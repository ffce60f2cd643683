/* Minimal test framework. CHECK reports a failure with its source location and continues. */
#pragma once

#include <stdbool.h>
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

static inline int check_done(const char *name)
{
    printf("%s: %lu checks, %lu failed\n", name, check_count, check_failed);
    return check_failed != 0;
}
