/* Ejection: keeps requests away from a failing target while others can take them.
 *
 *   in service --fc_outlier_eject--> ejected --its time passes--> due --fc_outlier_begin_trial--> ejected, for longer
 *   ejected or due --fc_outlier_restore, after a request to it has succeeded--> in service
 *
 * A trial postpones the next one when it begins. Its failure therefore needs no record, and neither a killed worker nor
 * a cancelled request can leave a target stuck. passive_health.c decides when to eject.
 *
 * Each target has one state word, initially zero and updated by compare-and-swap. All functions are pure.
 *   bits  0..2   backoff, an fc_backoff
 *         3..21  consecutive failures
 *        22..63  time in ms: of the next trial or, in service, of the last recovery */
#pragma once

#include "fc/base/base.h"

typedef struct fc_outlier_settings {
    uint32_t failures; /* Consecutive failures of any kind that eject a target; 0 disables this check. */
    uint32_t eject_ms;
} fc_outlier_settings;

typedef enum fc_backoff {
    FC_BACKOFF_NONE,    /* The target is in service. */
    FC_BACKOFF_REFUSED, /* A trial every second, because a refused connection does not harm its request. */
    FC_BACKOFF_FIRST,   /* eject_ms, which doubles with each trial up to FC_BACKOFF_LAST. */
    FC_BACKOFF_LAST = FC_BACKOFF_FIRST + 2,
} fc_backoff;

static inline fc_backoff fc_outlier_backoff(uint64_t word) { return (fc_backoff)(word & 7); }
static inline uint32_t fc_outlier_failures(uint64_t word) { return (uint32_t)(word >> 3) & ((1u << 19) - 1); }
static inline uint64_t fc_outlier_time_ms(uint64_t word) { return word >> 22; }
/* Return the time until the target's next trial, or 0 if it is due or in service. */
static inline uint64_t fc_outlier_wait_ms(uint64_t word, uint64_t now_ms)
{
    return fc_outlier_backoff(word) && fc_outlier_time_ms(word) > now_ms ? fc_outlier_time_ms(word) - now_ms : 0;
}

/* Each of these returns the new state. */

/* Count the outcome of a request, unless the target is ejected. */
uint64_t fc_outlier_record(uint64_t word, bool failed);
/* Eject the target with FC_BACKOFF_REFUSED or FC_BACKOFF_FIRST. A backoff of that kind that is running continues. */
uint64_t fc_outlier_eject(const fc_outlier_settings *s, uint64_t word, uint64_t now_ms, fc_backoff backoff);
/* Postpone the next trial, if one is due. */
uint64_t fc_outlier_begin_trial(const fc_outlier_settings *s, uint64_t word, uint64_t now_ms);
/* Make the first trial of an ejected target due now. */
uint64_t fc_outlier_expedite(uint64_t word, uint64_t now_ms);
uint64_t fc_outlier_restore(uint64_t word, uint64_t now_ms);
