/* Active health checks: per-target state, and election of the worker that runs them.
 *
 * The first result sets a target's state. After that, `unhealthy` consecutive failures mark it unhealthy, and `healthy`
 * consecutive passes restore it. The state is one word, which is zero before the first check:
 *   bits  0..1   state
 *         2..21  consecutive passes (UNHEALTHY) or failures (HEALTHY)
 *        22..63  time of the last state change in ms; 0 if healthy since the first check
 *
 * One worker per upstream holds a renewable lease and runs the checks. Another takes over when the lease expires or its
 * holder dies. Two simultaneous leaders, which are possible after SIGSTOP, only cause a duplicate check. The lease is
 * also one word:
 *   bits  0..21  holder's PID
 *        22..63  expiry time in ms */
#pragma once

#include "fc/base/base.h"

typedef struct fc_probe_settings {
    /* Number of consecutive passed checks that mark a target healthy, and of failed checks that mark it unhealthy.
     * Health checks are disabled if `unhealthy` is 0. */
    uint32_t healthy, unhealthy;
} fc_probe_settings;

typedef enum fc_probe_state { FC_PROBE_UNKNOWN, FC_PROBE_HEALTHY, FC_PROBE_UNHEALTHY } fc_probe_state;

static inline fc_probe_state fc_probe_state_of(uint64_t word) { return (fc_probe_state)(word & 3); }
/* Return the time at which the target last became unhealthy or recovered, or 0 if it never has. */
static inline uint64_t fc_probe_since_ms(uint64_t word) { return word >> 22; }

/* Apply a health check result to `word`, a target's packed probe state, and return the new state. */
uint64_t fc_probe_record(const fc_probe_settings *s, uint64_t word, uint64_t now_ms, bool passed);

static inline uint32_t fc_leader_pid(uint64_t word) { return (uint32_t)word & ((1u << 22) - 1); }
static inline uint64_t fc_leader_until_ms(uint64_t word) { return word >> 22; }
/* Try to make process `pid` the one that runs health checks for the next `term_ms`. `word` encodes the current holder's
 * PID and expiry time, and `dead` is whether that holder is known to have exited. Returns the new value for `word`, or
 * 0 if another process still holds the role. */
uint64_t fc_leader_acquire(uint64_t word, uint32_t pid, uint64_t now_ms, uint32_t term_ms, bool dead);
