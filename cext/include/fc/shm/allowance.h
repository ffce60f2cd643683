/* Host-local leases on units of a distributed rate limit.
 *
 * A central store (Redis) grants units in batches, and the host's processes consume them without a round trip per
 * request. Allowances use a dedicated fc_limiter table. Each state word is an expiry time in nanoseconds whose low 20
 * bits hold the remaining units and a refusal flag, so the table reclaims expired allowances like any other expired
 * entry.
 *
 * Invariants
 *   1. Each unit is used at most once, and only before it expires.
 *   2. Every update is one compare-and-swap, so a killed process loses only the units that it had taken.
 *
 * All functions are thread-safe and process-safe. */
#ifndef FC_SHM_ALLOWANCE_H
#define FC_SHM_ALLOWANCE_H

#include "fc/shm/limiter.h"

#define FC_ALLOWANCE_BITS 20u /* Expiry times are rounded down to 2^20 ns (1.05 ms). */
#define FC_ALLOWANCE_UNITS_MAX ((1u << (FC_ALLOWANCE_BITS - 1)) - 1)

typedef enum fc_allowance_result {
    FC_ALLOWANCE_NONE, /* Too few units remain; request more from the central store. */
    FC_ALLOWANCE_TAKEN,
    FC_ALLOWANCE_REFUSED, /* The central store refused further units until *until_ns. */
} fc_allowance_result;

/* Try to consume `cost` units of the rate limit allowance of the key with this fingerprint. On success, `*left`
 * receives the number of units that remain. */
fc_allowance_result fc_allowance_take(fc_limiter *l, uint64_t fingerprint, uint64_t now_ns, uint64_t cost,
                                      uint64_t *left, uint64_t *until_ns);
/* Return unused units to the allowance. They are discarded if it has expired. */
void fc_allowance_refund(fc_limiter *l, uint64_t fingerprint, uint64_t now_ns, uint64_t cost);
/* Add `units` that expire at `until_ns`. If older units remain, the earlier expiry applies to all. Returns false if the
 * table is full. */
bool fc_allowance_grant(fc_limiter *l, uint64_t fingerprint, uint64_t now_ns, uint64_t units, uint64_t until_ns);
/* Remember until `until_ns` that the central store (Redis) refused more units for the key. Does nothing if the key
 * still has unexpired units. */
void fc_allowance_refuse(fc_limiter *l, uint64_t fingerprint, uint64_t now_ns, uint64_t until_ns);

#endif
