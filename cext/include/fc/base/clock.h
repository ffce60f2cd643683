/* Monotonic and wall clocks.
 *
 * Only the event loop and the outermost callers read a clock; other code takes `now` as an argument. The shared-memory
 * structures rely on CLOCK_MONOTONIC being comparable between the processes of one host. */
#pragma once

#include <stdint.h>
#include <time.h>

#define FC_NS_PER_US 1000ull
#define FC_NS_PER_MS 1000000ull
#define FC_NS_PER_S 1000000000ull

static inline uint64_t fc_monotonic_ns(void)
{
    struct timespec ts;
    clock_gettime(CLOCK_MONOTONIC, &ts);
    return (uint64_t)ts.tv_sec * FC_NS_PER_S + (uint64_t)ts.tv_nsec;
}

/* Return nanoseconds since the Unix epoch. This clock can jump, so do not use it to measure intervals. */
static inline uint64_t fc_wall_ns(void)
{
    struct timespec ts;
    clock_gettime(CLOCK_REALTIME, &ts);
    return (uint64_t)ts.tv_sec * FC_NS_PER_S + (uint64_t)ts.tv_nsec;
}

/* Return the monotonic time `ns` nanoseconds from now, saturating on overflow. */
static inline struct timespec fc_deadline_after(uint64_t ns)
{
    uint64_t now = fc_monotonic_ns(), at = ns < INT64_MAX - now ? now + ns : INT64_MAX;
    return (struct timespec){(time_t)(at / FC_NS_PER_S), (long)(at % FC_NS_PER_S)};
}

/* Returns the delay for a periodic timer that is to share its wake-up with the Python code's, on the full second. The
 * extra millisecond covers the rounding of the loop's clock. */
static inline uint64_t fc_ms_until_full_second(void) { return 1001 - fc_wall_ns() / FC_NS_PER_MS % 1000; }
