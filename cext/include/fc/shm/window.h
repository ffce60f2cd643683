/* Sliding window log: a rate limit that admits at most `limit` units in any interval of `period_ns`.
 *
 * Each key has a log of its admitted requests, oldest first. An entry holds a number of units and the last nanosecond
 * at which they count. The newest entry is part of the key's record, and the others come from a pool.
 *
 *     header   magic (stored last), sizes, hash key, mutex, free lists, undo log
 *     index    the first key of each hash chain
 *     keys     64 bytes each
 *     entries  24 bytes each: one is reserved for each key, and all keys share the spare ones
 *
 * Memory is bounded by merging a request into the newest entry, which then expires with that request. Merging makes
 * units count for longer, so it can only reject more requests. It happens in two cases:
 *   - The log has FC_WINDOW_EXACT entries, and the newest is younger than period / FC_WINDOW_EXACT. Units then count
 *     for at most that much longer, and a log never has more than 2 * FC_WINDOW_EXACT + 2 entries.
 *   - No spare entry is free. Because of the key's reserved entry, units count for at most one more period.
 *
 * Invariants
 *   1. A key is removed only by a reset, when all its units have expired, or by eviction if its limit has
 *      `admit_when_full`. Expired keys are found by sampling, as in Redis, so a table in which nearly all keys are live
 *      can treat a new key as if it were full.
 *   2. One mutex protects the table, as in nginx's limit_req. It is a robust pthread mutex rather than an fc_pidlock,
 *      because it is taken for every request: it needs no system call, and it also excludes threads.
 *   3. Every change is preceded by an undo record. If the owner of the mutex dies, the next owner rolls back.
 *   4. If a stopped process holds the mutex for a second, requests are treated as if the table were full, without
 *      further waiting, until the mutex is free again.
 *
 * Once a handle is open, all functions are thread-safe and process-safe. */
#pragma once

#include "fc/base/hash.h"
#include "fc/shm/gcra.h"

#define FC_WINDOW_VERSION 1
#define FC_WINDOW_EXACT 1024u

typedef struct fc_window {
    uint64_t limit;     /* At most 2^62. A limit of 0 rejects every request that has a cost. */
    uint64_t period_ns; /* At most FC_GCRA_TIME_MAX. */
    /* Times come from a monotonic clock, so a time before the table's latest one is only an outdated reading.
     * Otherwise, after a backward step of more than FC_GCRA_BACK_NS, a key's units count as if they had just been
     * admitted. */
    bool monotonic;
    bool admit_when_full; /* If the table is full, evict a key, or else admit the request without counting it. */
} fc_window;

/* Process-local handle to a table of sliding windows. */
typedef struct fc_windows {
    struct fc_window_head *head;
    uint32_t *index;
    struct fc_window_key *keys;
    struct fc_window_entry *entries;
    uint32_t capacity, spare;
    fc_hash_key key;
    uint64_t full;      /* Number of this process's requests that the table could not count. */
    uint64_t reclaimed; /* Number of expired keys that this process removed. */
} fc_windows;

/* A summary of one key's log. The durations are the nanoseconds until an entry expires. */
typedef struct fc_window_usage {
    uint64_t used, oldest_units, oldest_ns, newest_ns;
    bool charged; /* fc_windows_hit has charged the key since the last fc_windows_set. */
} fc_window_usage;

/* Return the size in bytes of a table for `keys` keys and `spare` shared log entries, or 0 if either is out of range.
 */
uint64_t fc_windows_size(uint64_t keys, uint64_t spare);
/* Initialize zeroed, cache-line aligned memory with the hash key `key`, or attach to an existing table. Returns 0 or an
 * error code of fc_limiter_open. */
int fc_windows_open(fc_windows *t, void *base, uint64_t keys, uint64_t spare, const fc_hash_key *key);

/* Evaluate a request, and charge `cost` if it is allowed. result->reset_ns is the time until the oldest entry expires.
 * Returns false if the table was full and w->admit_when_full determined the result. */
bool fc_windows_hit(fc_windows *t, const fc_window *w, uint64_t fingerprint, uint64_t now_ns, uint64_t cost,
                    fc_gcra_result *result);
/* Evaluate a request without charging it. */
void fc_windows_peek(fc_windows *t, const fc_window *w, uint64_t fingerprint, uint64_t now_ns, uint64_t cost,
                     fc_gcra_result *result);
/* Refund the cost of a request that was allowed at `charged_ns`. */
void fc_windows_refund(fc_windows *t, const fc_window *w, uint64_t fingerprint, uint64_t charged_ns, uint64_t cost);
/* Clear the key's log. Returns true if it had units that had not expired. */
bool fc_windows_reset(fc_windows *t, uint64_t fingerprint, uint64_t now_ns);
/* Return the number of keys with unexpired units. This does not take the mutex, so concurrent changes may be missed. */
uint64_t fc_windows_count(const fc_windows *t, uint64_t now_ns);

/* Report the key's `used`, `newest_ns` and `charged`. `now_ns` is from the monotonic clock. */
void fc_windows_get(fc_windows *t, uint64_t fingerprint, uint64_t now_ns, fc_window_usage *usage);
/* Replace the key's log with a summary of a log that is stored elsewhere. Does nothing if the table is full. */
void fc_windows_set(fc_windows *t, uint64_t fingerprint, uint64_t now_ns, const fc_window_usage *usage);
