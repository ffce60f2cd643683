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
#pragma once

#include "fc/shm/limiter.h"

/* Number of low bits of an expiry time that are reused for the remaining quota and a flag. Expiry times are therefore
 * rounded down to multiples of 2^20 ns (1.05 ms). */
#define FC_ALLOWANCE_BITS 20u
#define FC_ALLOWANCE_UNITS_MAX ((1u << (FC_ALLOWANCE_BITS - 1)) - 1)

typedef enum fc_allowance_result {
    FC_ALLOWANCE_NONE, /* This host has too little quota left; request more from Redis. */
    FC_ALLOWANCE_TAKEN,
    FC_ALLOWANCE_REFUSED, /* The central store refused further units until *until_ns. */
} fc_allowance_result;

/* Try to consume `cost` units of the rate limit allowance of the key with this fingerprint. On success, `*left`
 * receives the number of units that remain. */
fc_allowance_result fc_allowance_take(fc_limiter *l, uint64_t fingerprint, uint64_t now_ns, uint64_t cost,
                                      uint64_t *left, uint64_t *until_ns);
/* Return unused units to the allowance. They are discarded if it has expired. */
void fc_allowance_refund(fc_limiter *l, uint64_t fingerprint, uint64_t now_ns, uint64_t cost);
/* Add `units` of rate limit quota to the key's allowance, valid until `until_ns`. If the key has quota left, the total
 * expires at the earlier of the two expiry times. Returns false if the table is full. */
bool fc_allowance_grant(fc_limiter *l, uint64_t fingerprint, uint64_t now_ns, uint64_t units, uint64_t until_ns);
/* Record that the central rate limiter (Redis) refuses to grant this key more quota until `until_ns`. Does nothing if
 * the key still has unexpired quota on this host. */
void fc_allowance_refuse(fc_limiter *l, uint64_t fingerprint, uint64_t now_ns, uint64_t until_ns);
