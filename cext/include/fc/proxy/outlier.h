/* Outlier detection: temporarily ejects targets that fail too often.
 *
 * A target is ejected for consecutive failures, or for its failure rate over an interval, which catches intermittent
 * failures. The rate is compared with a fixed threshold. Envoy's test against the mean (1.9 standard deviations) can
 * never eject a target when there are fewer than five.
 *
 * Each target has one state word, initially zero and updated by compare-and-swap. All functions are pure.
 *   bits  0..7   recent ejections
 *         8..21  consecutive failures
 *        22..63  end of the ejection, in ms
 * The first ejection lasts eject_ms, and the duration doubles each time up to eject_max_ms. The count of recent
 * ejections drops by one for each eject_ms that the target is back in service.
 *
 * Invariants
 *   1. An ejection expires without any process having to act.
 *   2. The outcomes of in-flight requests to an ejected target are ignored.
 *   3. The caller enforces the maximum number of ejected targets (fc_outlier_max_ejected). */
#ifndef FC_PROXY_OUTLIER_H
#define FC_PROXY_OUTLIER_H

#include "fc/proxy/breaker.h"

#define FC_OUTLIER_FAILURES_MAX 16383u

typedef struct fc_outlier_settings {
    uint32_t failures; /* Consecutive failures that eject a target; 0 disables this check. */
    uint32_t percent;  /* Failure rate per interval that ejects a target; 0 disables this check. */
    uint32_t volume;   /* Minimum requests per target and interval for `percent` to apply. */
    uint32_t interval_ms;
    uint32_t eject_ms, eject_max_ms;
    uint32_t max_percent; /* Maximum percentage of targets that are ejected at the same time. */
} fc_outlier_settings;

static inline bool fc_outlier_enabled(const fc_outlier_settings *s) { return s->failures || s->percent; }

static inline uint64_t fc_outlier_until_ms(uint64_t word) { return word >> 22; }
static inline bool fc_outlier_ejected(uint64_t word, uint64_t now_ms) { return now_ms < fc_outlier_until_ms(word); }

/* Update the consecutive failure count in `word`, a target's packed outlier state, and return the new state. */
uint64_t fc_outlier_record(uint64_t word, uint64_t now_ms, bool failed);
/* Return whether the target has reached the consecutive failure threshold and is not ejected yet. */
bool fc_outlier_should_eject(const fc_outlier_settings *s, uint64_t word, uint64_t now_ms);
/* Eject the target whose outlier detection state is encoded in `word`, and return the new state. Returns `word`
 * unchanged if the target is already ejected. */
uint64_t fc_outlier_eject(const fc_outlier_settings *s, uint64_t word, uint64_t now_ms);
/* Return how many targets may be ejected at once. The result is rounded down, so a sole target can be ejected only if
 * max_percent is 100. */
uint32_t fc_outlier_max_ejected(const fc_outlier_settings *s, uint32_t targets);

/* Return the value to add to a target's counter for one request. The counter holds the number of requests in its high
 * 32 bits, and the number of failures in its low 32 bits. */
static inline uint64_t fc_outlier_count(bool failed) { return 1ull << 32 | failed; }
/* Return whether a target's failure rate reaches the ejection threshold. `counts` holds its requests and failures in
 * the last interval, packed as in fc_outlier_count. */
bool fc_outlier_rate_exceeded(const fc_outlier_settings *s, uint64_t counts);

#endif
