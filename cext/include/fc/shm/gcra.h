/* Generic cell rate algorithm (GCRA): rate limiting with one 64-bit word of state per key.
 *
 * This is the virtual scheduling form of ITU-T I.371 annex A, equivalent to a token bucket. The state is the
 * theoretical arrival time (TAT) in nanoseconds, at which the bucket is full again. A request of cost n adds n
 * intervals, and is allowed if the result is at most `span` ahead of now. A TAT in the past can be discarded.
 *
 * All arithmetic uses integers. The interval is rounded up to whole nanoseconds, so the rate is never too high, and at
 * most 0.1% too low. Fractional intervals below 1 us use units of 2^-32 ns and are rounded per request, which keeps
 * byte rates accurate. Any period of t ns admits at most burst + t / interval units.
 *
 * Invariants
 *   1. All functions are pure.
 *   2. Except as in 4, only an allowed request of non-zero cost changes the TAT, always forward and past now.
 *   3. Nothing overflows: now < FC_GCRA_TIME_MAX and span <= FC_GCRA_TIME_MAX, so TAT < 2^63.
 *   4. A TAT more than span + back_ns ahead means that the clock stepped back. It is reset to a just-emptied bucket, so
 *      that the key is not blocked for the length of the step. back_ns tolerates slightly outdated clock readings. */
#pragma once

#include "fc/base/base.h"

#define FC_GCRA_TIME_MAX (1ull << 62) /* 146 years in nanoseconds. Unix time reaches it in 2116. */
#define FC_GCRA_NEVER UINT64_MAX
#define FC_GCRA_FINE_NS 1000u /* Intervals below this many nanoseconds may be stored as fixed-point fractions. */
#define FC_GCRA_FINE_BITS 32u
/* Backward clock jumps of up to one minute do not reset a key's state, as in nginx's limit_req. */
#define FC_GCRA_BACK_NS 60000000000ull

typedef struct fc_gcra {
    uint64_t interval; /* Nanoseconds to refill one unit, in fixed point with `shift` fractional bits. */
    uint64_t span;     /* Nanoseconds to refill `burst` units. */
    uint64_t burst;    /* Bucket capacity in units. */
    /* If the clock jumps back by more than this, a key may be reset to an empty bucket. UINT64_MAX disables the
     * check. */
    uint64_t back_ns;
    uint32_t shift; /* Fractional bits of `interval`: 0 or FC_GCRA_FINE_BITS. */
} fc_gcra;

typedef struct fc_gcra_result {
    uint64_t limit;     /* The burst size. */
    uint64_t remaining; /* Units still available after this request. */
    uint64_t retry_ns;  /* Time until a retry can succeed; 0 if allowed, FC_GCRA_NEVER if cost > burst. */
    uint64_t reset_ns;  /* Time until the bucket is full again. */
    bool allowed;
    bool stepped; /* A backward clock step was detected. */
} fc_gcra_result;

/* Initialize a quota of `rate` units per `period_ns`. Returns false if an argument is 0, or if the period or the time
 * to refill `burst` units exceeds FC_GCRA_TIME_MAX. */
static inline bool fc_gcra_init(fc_gcra *q, uint64_t rate, uint64_t period_ns, uint64_t burst)
{
    if (rate == 0 || burst == 0 || period_ns == 0 || period_ns > FC_GCRA_TIME_MAX)
        return false;
    uint32_t shift = period_ns % rate != 0 && period_ns / rate < FC_GCRA_FINE_NS ? FC_GCRA_FINE_BITS : 0;
    uint64_t interval = (uint64_t)((((unsigned __int128)period_ns << shift) + rate - 1) / rate);
    unsigned __int128 span = ((unsigned __int128)burst * interval + (1ull << shift) - 1) >> shift;
    if (span > FC_GCRA_TIME_MAX)
        return false;
    *q = (fc_gcra){
        .interval = interval, .span = (uint64_t)span, .burst = burst, .back_ns = FC_GCRA_BACK_NS, .shift = shift};
    return true;
}

/* Return the nanoseconds that the bucket needs to refill `cost` units. `cost` must not exceed q->burst. */
static inline uint64_t fc_gcra_charge(const fc_gcra *q, uint64_t cost)
{
    if (FC_LIKELY(q->shift == 0))
        return cost * q->interval;
    return (uint64_t)(((unsigned __int128)cost * q->interval + (1ull << FC_GCRA_FINE_BITS) - 1) >> FC_GCRA_FINE_BITS);
}

/* Return the whole units that the bucket refills in `ns` nanoseconds. `ns` must not exceed q->span. */
static inline uint64_t fc_gcra_units(const fc_gcra *q, uint64_t ns)
{
    if (FC_LIKELY(q->shift == 0))
        return ns / q->interval;
    unsigned __int128 units = ((unsigned __int128)ns << FC_GCRA_FINE_BITS) / q->interval;
    return units < q->burst ? (uint64_t)units : q->burst;
}

/* Decide whether to allow a request, fill in `result`, and return the key's new state. The state `tat` (theoretical
 * arrival time) is when the key's bucket is full again, or 0 for a new key. `now_ns` must be below FC_GCRA_TIME_MAX. A
 * cost of 0 is always allowed. */
static inline uint64_t fc_gcra_decide(const fc_gcra *q, uint64_t tat, uint64_t now_ns, uint64_t cost,
                                      fc_gcra_result *result)
{
    uint64_t debt = tat > now_ns ? tat - now_ns : 0;
    result->stepped = debt > q->span && debt - q->span > q->back_ns;
    if (FC_UNLIKELY(result->stepped)) {
        debt = q->span;
        tat = now_ns + debt;
    }
    if (FC_UNLIKELY(cost > q->burst)) {
        result->allowed = false;
        result->retry_ns = FC_GCRA_NEVER;
    } else {
        uint64_t after = debt + fc_gcra_charge(q, cost);
        result->allowed = after <= q->span || cost == 0;
        result->retry_ns = result->allowed ? 0 : after - q->span;
        if (result->allowed && cost > 0) {
            debt = after;
            tat = now_ns + debt;
        }
    }
    result->limit = q->burst;
    result->remaining = debt < q->span ? fc_gcra_units(q, q->span - debt) : 0;
    result->reset_ns = debt;
    return tat;
}

/* Report whether a request would be allowed, without charging it. `remaining` and `reset_ns` describe the current
 * state. */
static inline void fc_gcra_peek(const fc_gcra *q, uint64_t tat, uint64_t now_ns, uint64_t cost, fc_gcra_result *result)
{
    fc_gcra_result charged;
    fc_gcra_decide(q, tat, now_ns, cost, &charged);
    fc_gcra_decide(q, tat, now_ns, 0, result);
    result->allowed = charged.allowed;
    result->retry_ns = charged.retry_ns;
}
