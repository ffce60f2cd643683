#include "fc/proxy/breaker.h"

#define COUNT_BITS 10u
#define COUNT_MAX ((1u << COUNT_BITS) - 1)
#define TIME_SHIFT 22
#define DOUBLINGS_SHIFT 60

static fc_breaker_state state_of(uint64_t word) { return (fc_breaker_state)(word & 3); }
static uint32_t count_of(uint64_t word) { return (uint32_t)(word >> 2) & COUNT_MAX; }
static uint64_t time_of(uint64_t word) { return (word & ((1ull << DOUBLINGS_SHIFT) - 1)) >> TIME_SHIFT; }
static uint32_t doublings_of(uint64_t word) { return (uint32_t)(word >> DOUBLINGS_SHIFT); }

static uint64_t make(fc_breaker_state state, uint32_t count, uint64_t ms)
{
    return (uint64_t)state | (uint64_t)(count < COUNT_MAX ? count : COUNT_MAX) << 2 | ms << TIME_SHIFT;
}

static uint64_t make_half_open(uint32_t in_flight, uint32_t doublings, uint64_t ms)
{
    uint64_t capped = doublings < COUNT_BITS ? doublings : COUNT_BITS;
    return make(FC_BREAKER_HALF_OPEN, in_flight, ms) | capped << DOUBLINGS_SHIFT;
}

static bool trials_exhausted(uint64_t word) { return count_of(word) >= 1u << doublings_of(word); }

static uint64_t make_open(const fc_breaker_settings *s, uint64_t now)
{
    return make(FC_BREAKER_OPEN, 0, now + s->open_ms);
}

fc_breaker_state fc_breaker_state_at(uint64_t word, uint64_t now)
{
    return state_of(word) == FC_BREAKER_OPEN && now >= time_of(word) ? FC_BREAKER_HALF_OPEN : state_of(word);
}

fc_breaker_decision fc_breaker_admit(const fc_breaker_settings *s, uint64_t *word, uint64_t now)
{
    uint32_t in_flight = 0, doublings = doublings_of(*word);
    switch (state_of(*word)) {
    case FC_BREAKER_CLOSED:
        return FC_BREAKER_ALLOW;
    case FC_BREAKER_OPEN:
        if (now < time_of(*word))
            return FC_BREAKER_REJECT;
        break;
    case FC_BREAKER_HALF_OPEN:
        in_flight = count_of(*word);
        if (trials_exhausted(*word)) {
            if (now < time_of(*word) + s->trial_ms)
                return FC_BREAKER_REJECT;
            in_flight = 0;
            doublings++;
        }
        break;
    }
    *word = make_half_open(in_flight + 1, doublings, now);
    return FC_BREAKER_TRIAL;
}

static uint64_t record_closed(const fc_breaker_settings *s, uint64_t word, uint64_t now, fc_outcome outcome)
{
    if (outcome == FC_OUTCOME_NONE)
        return word;
    uint32_t streak = outcome == FC_OUTCOME_FAILURE ? count_of(word) + 1 : 0;
    if (s->failures && streak >= s->failures)
        return make_open(s, now);
    return make(FC_BREAKER_CLOSED, streak, time_of(word));
}

static uint64_t record_half_open(const fc_breaker_settings *s, uint64_t word, uint64_t now, fc_outcome outcome)
{
    if (outcome == FC_OUTCOME_FAILURE)
        return make_open(s, now);
    if (outcome == FC_OUTCOME_SUCCESS)
        return make(FC_BREAKER_CLOSED, 0, now);
    /* The in-flight count may already be 0, because it is reset when half-open trial requests time out. */
    return make_half_open(count_of(word) - (count_of(word) > 0), doublings_of(word) + 1, time_of(word));
}

uint64_t fc_breaker_record(const fc_breaker_settings *s, uint64_t word, uint64_t now, bool trial, fc_outcome outcome)
{
    if (state_of(word) == FC_BREAKER_CLOSED)
        return record_closed(s, word, now, outcome);
    if (state_of(word) == FC_BREAKER_HALF_OPEN && trial)
        return record_half_open(s, word, now, outcome);
    return word;
}

uint64_t fc_breaker_trip(const fc_breaker_settings *s, uint64_t word, uint64_t now)
{
    return state_of(word) == FC_BREAKER_CLOSED ? make_open(s, now) : word;
}

uint64_t fc_breaker_wait_ms(const fc_breaker_settings *s, uint64_t word, uint64_t now)
{
    uint64_t at = 0;
    if (state_of(word) == FC_BREAKER_OPEN)
        at = time_of(word);
    else if (state_of(word) == FC_BREAKER_HALF_OPEN && trials_exhausted(word))
        at = time_of(word) + s->trial_ms;
    return at > now ? at - now : 0;
}

uint64_t fc_breaker_closed_since_ms(uint64_t word) { return state_of(word) == FC_BREAKER_CLOSED ? time_of(word) : 0; }

/* --- the rolling window ------------------------------------------------------------------------------------------- */

/* Each bucket of the sliding window is a 64-bit word with a request count, a failure count and a tag. The tag
 * identifies the time interval of the counts, so that outdated ones can be ignored. With 8 buckets and 24-bit tags, a
 * bucket's tag repeats after 2^27 intervals, which is at least 19 days. */
#define TAG_BITS 24u
#define SUM_BITS 20u
#define SUM_MAX ((1u << SUM_BITS) - 1)

static uint64_t interval_of(uint32_t window_ms, uint64_t now)
{
    uint32_t width = window_ms / FC_WINDOW_BUCKETS;
    return now / (width ? width : 1);
}

static uint64_t tag_of(uint64_t interval) { return interval / FC_WINDOW_BUCKETS & ((1u << TAG_BITS) - 1); }

uint32_t fc_window_bucket(uint32_t window_ms, uint64_t now)
{
    return (uint32_t)(interval_of(window_ms, now) % FC_WINDOW_BUCKETS);
}

uint64_t fc_window_add(uint64_t bucket, uint32_t window_ms, uint64_t now, bool failed)
{
    uint64_t tag = tag_of(interval_of(window_ms, now));
    uint32_t total = 0, bad = 0;
    if (bucket >> (2 * SUM_BITS) == tag) {
        total = (uint32_t)(bucket >> SUM_BITS) & SUM_MAX;
        bad = (uint32_t)bucket & SUM_MAX;
    }
    if (total == SUM_MAX) { /* Halve both counters to avoid overflow and keep the failure rate. */
        total /= 2;
        bad /= 2;
    }
    return tag << (2 * SUM_BITS) | (uint64_t)(total + 1) << SUM_BITS | (bad + failed);
}

fc_window_sum fc_window_total(const uint64_t buckets[FC_WINDOW_BUCKETS], uint32_t window_ms, uint64_t now,
                              uint64_t since_ms)
{
    fc_window_sum sum = {0, 0};
    uint64_t interval = interval_of(window_ms, now), since = since_ms ? interval_of(window_ms, since_ms) + 1 : 0;
    for (uint32_t i = 0; i < FC_WINDOW_BUCKETS && interval >= i && interval - i >= since; i++) {
        uint64_t bucket = __atomic_load_n(&buckets[(interval - i) % FC_WINDOW_BUCKETS], __ATOMIC_RELAXED);
        if (bucket >> (2 * SUM_BITS) != tag_of(interval - i))
            continue;
        sum.total += (uint32_t)(bucket >> SUM_BITS) & SUM_MAX;
        sum.failed += (uint32_t)bucket & SUM_MAX;
    }
    return sum;
}

bool fc_window_trips(const fc_breaker_settings *s, fc_window_sum sum)
{
    return s->percent && sum.total && sum.total >= s->volume &&
           (uint64_t)sum.failed * 100 >= (uint64_t)sum.total * s->percent;
}
