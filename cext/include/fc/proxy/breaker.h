/* Circuit breaker.
 *
 *   CLOSED --consecutive failures, or failure rate in the rolling window--> OPEN --open_ms--> HALF_OPEN
 *   HALF_OPEN --a successful trial--> CLOSED        HALF_OPEN --a failed trial--> OPEN
 *
 * The state is one 64-bit word that processes update by compare-and-swap, so a crash cannot leave a partial update.
 * Zero means CLOSED. All functions are pure.
 *
 *   bits  0..1   state
 *         2..11  CLOSED: consecutive failures; HALF_OPEN: trial requests in flight
 *        22..59  time in ms. CLOSED: when it closed; OPEN: end of the open period; HALF_OPEN: start of the last trial
 *        60..63  HALF_OPEN: number of times that the trial limit has doubled
 *
 * Invariants
 *   1. OPEN rejects all requests for open_ms. HALF_OPEN admits one trial at a time. That
 *      limit doubles whenever a trial ends without an outcome or trials expire, and is lifted once it exceeds
 *      FC_BREAKER_TRIALS_MAX. A client that cancels or stalls its requests therefore cannot hold all trials for long.
 *   2. In-flight trials expire if the limit is reached and none has started for trial_ms, so a crashed worker cannot
 *      block recovery. The late outcome of an expired trial still counts.
 *   3. Once the breaker has opened, only the outcomes of trials affect it.
 *
 * The rolling window has FC_WINDOW_BUCKETS words. Each counts one interval and is tagged with it, so stale buckets read
 * as empty and need no cleanup. Buckets that began before the breaker closed are ignored, or the same failures would
 * reopen it; this loses at most one interval. Each request costs one compare-and-swap. Per-worker windows would avoid
 * the shared cache line, but workers would then disagree on the state. */
#pragma once

#include "fc/base/base.h"

#define FC_BREAKER_FAILURES_MAX 1023u
#define FC_BREAKER_TRIALS_MAX 1023u
#define FC_WINDOW_BUCKETS 8u

typedef struct fc_breaker_settings {
    uint32_t failures; /* Consecutive failures that open the breaker; 0 disables this check. */
    uint32_t percent;  /* Failure rate in the window that opens the breaker; 0 disables this check. */
    uint32_t volume;   /* Minimum number of requests in the window for `percent` to apply. */
    uint32_t window_ms;
    uint32_t open_ms;
    uint32_t trial_ms;
} fc_breaker_settings;

typedef enum fc_breaker_state { FC_BREAKER_CLOSED, FC_BREAKER_OPEN, FC_BREAKER_HALF_OPEN } fc_breaker_state;
typedef enum fc_breaker_decision { FC_BREAKER_REJECT, FC_BREAKER_ALLOW, FC_BREAKER_TRIAL } fc_breaker_decision;
typedef enum fc_outcome { FC_OUTCOME_NONE, FC_OUTCOME_SUCCESS, FC_OUTCOME_FAILURE } fc_outcome;

static inline bool fc_breaker_enabled(const fc_breaker_settings *s) { return s->failures || s->percent; }

/* Return the state at `now_ms` of the breaker packed in `word`. An OPEN breaker whose open period has elapsed is
 * reported as HALF_OPEN. */
fc_breaker_state fc_breaker_state_at(uint64_t word, uint64_t now_ms);
/* Decide whether the breaker admits a request. *word is its packed state, which changes only if the request is a
 * half-open trial. */
fc_breaker_decision fc_breaker_admit(const fc_breaker_settings *s, uint64_t *word, uint64_t now_ms);
/* Record a request's outcome in the circuit breaker state encoded in `word`, and return the new state. `trial` is
 * whether fc_breaker_admit returned FC_BREAKER_TRIAL for the request. FC_OUTCOME_NONE counts as neither success nor
 * failure. */
uint64_t fc_breaker_record(const fc_breaker_settings *s, uint64_t word, uint64_t now_ms, bool trial,
                           fc_outcome outcome);
/* Open a closed breaker, given its packed state `word`, and return the new packed state. Other states are unchanged. */
uint64_t fc_breaker_trip(const fc_breaker_settings *s, uint64_t word, uint64_t now_ms);
/* Return the estimated time until the breaker admits a request, or 0 if it does now. */
uint64_t fc_breaker_wait_ms(const fc_breaker_settings *s, uint64_t word, uint64_t now_ms);
/* Return the time at which the breaker closed, or 0 if it is not closed or has never opened. */
uint64_t fc_breaker_closed_since_ms(uint64_t word);

typedef struct fc_window_sum {
    uint32_t total, failed;
} fc_window_sum;

/* Return the index of the bucket that covers `now_ms` in a rolling window of length `window_ms`. */
uint32_t fc_window_bucket(uint32_t window_ms, uint64_t now_ms);
/* Add one request, and one failure if `failed`, to the packed counters of a rolling-window bucket, and return the new
 * value. */
uint64_t fc_window_add(uint64_t bucket, uint32_t window_ms, uint64_t now_ms, bool failed);
/* Sum the window's buckets that began after `since_ms`. */
fc_window_sum fc_window_total(const uint64_t buckets[FC_WINDOW_BUCKETS], uint32_t window_ms, uint64_t now_ms,
                              uint64_t since_ms);
/* Return whether the rolling window's totals reach both the minimum request volume and the failure rate that open the
 * breaker. */
bool fc_window_trips(const fc_breaker_settings *s, fc_window_sum sum);
