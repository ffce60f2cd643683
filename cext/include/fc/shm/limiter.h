/* Lock-free, fixed-size hash table of rate limiter states, in private or shared memory.
 *
 * The caller identifies a key by its fingerprint, a 64-bit hash under the table's random key (fc/base/hash.h).
 * Attackers cannot force collisions, and a million live keys contain one with probability 3e-8. An entry is a
 * fingerprint and a state (fc/shm/gcra.h). With a longer fingerprint, one instruction could not swap both.
 *
 *     offset 0    header: magic (stored last), version, lock, key count, hash key
 *            64   serial number of the next claim
 *            128  buckets of 8 entries (128 bytes); a fingerprint selects two candidate buckets
 *
 * A request updates the state with one compare-and-swap (CAS). An entry whose state is in the past is free, and an
 * insertion reuses it with a 128-bit CAS that fails if the old key became active again. No sweeping is needed.
 *
 * Two processes may insert the same key concurrently, so a new entry starts as a claim, whose state is the top bit plus
 * a serial number. Any process can resolve a claim by scanning both buckets: an entry beats a claim, the claim at the
 * lower index beats another, and the loser is cleared (Purcell and Harris, "Non-blocking hashtables with open
 * addressing", 2005).
 *
 * Invariants
 *   1. A fingerprint has at most one resolved entry, because the later of two claimants sees the earlier claim.
 *   2. The table is consistent after every store. A killed process leaves at most one claim. The next request for that
 *      key resolves it, or another key reuses it after FC_LIMITER_CLAIM_AGE further claims.
 *   3. An entry changes its key only when it has expired or is reset, and then gets a later state. A CAS on a state
 *      that was read before the fingerprint was checked thus cannot hit another key. The exception is a reset or
 *      refund, followed at once by another key reaching the same nanosecond.
 *   4. Only fc_limiter_open takes a lock. Some process always makes progress.
 *   5. Live entries are never evicted. fc_limiter_hit reports and counts requests whose buckets are both full.
 *
 * A request counts at the time that its caller passes. All users of a table must use the same clock. The table is sized
 * for a load factor of at most 0.5, at which fewer than one key in a million finds both buckets full.
 *
 * Once a handle is open, all functions are thread-safe and process-safe. */
#pragma once

#include "fc/base/hash.h"
#include "fc/shm/gcra.h"
#include "fc/shm/window.h"

#define FC_LIMITER_VERSION 1
#define FC_LIMITER_KEYS_MAX (1ull << 30)
#define FC_LIMITER_CLAIM_AGE 4096u

enum {
    /* `keys` is out of range or does not match the existing table's size, or the memory is too small. */
    FC_LIMITER_ESIZE = -1,
    FC_LIMITER_EVERSION = -2, /* The memory has an incompatible layout. */
    FC_LIMITER_EBUSY = -3,    /* The lock was not released within FC_PIDLOCK_WAIT_NS. */
};

/* Policy for a new key when the table has no free entry for it. */
typedef enum fc_limiter_full {
    FC_LIMITER_FULL_OPEN = 0, /* Fail open: treat each request of the new key as if it were the key's first. */
    /* Fail closed: reject the new key's requests until an entry in its hash buckets expires. */
    FC_LIMITER_FULL_CLOSED
} fc_limiter_full;

typedef struct fc_limiter_entry fc_limiter_entry;

/* Process-local handle to a limiter table. */
typedef struct fc_limiter {
    fc_limiter_entry *entries;
    uint64_t *serial;
    uint64_t mask; /* Number of buckets minus 1. */
    uint64_t keys;
    fc_hash_key key;
    fc_limiter_full on_table_full;
    uint64_t full;      /* Number of this process's requests that found no free entry. */
    uint64_t reclaimed; /* Number of expired entries that this process reused. */
} fc_limiter;

typedef struct fc_limiter_counts {
    uint64_t entries, live, claims;
} fc_limiter_counts;

/* One request's use of a limit of either algorithm. The functions that take it fill in `result` and `full`. */
typedef struct fc_limiter_limit {
    fc_limiter *limiter;
    const fc_gcra *quota;
    fc_windows *windows; /* If not NULL, the limit is a sliding window, and `limiter` and `quota` are unused. */
    const fc_window *window;
    /* If not NULL, a GCRA key that does not fit in `limiter` is counted in this table, which can evict keys. The key
     * gets a new burst when it moves to `limiter`. The clock must be monotonic. */
    fc_windows *overflow;
    uint64_t fingerprint, cost;
    fc_gcra_result result;
    bool full;
    bool overflowed; /* The request was counted in `overflow`. Pass it on when refunding the request. */
} fc_limiter_limit;

/* Return the table size in bytes for `keys` live keys, or 0 if `keys` is out of range. */
uint64_t fc_limiter_size(uint64_t keys);
/* Initialize zeroed, cache-line aligned memory with the hash key `key`, or attach to an existing table. l->key receives
 * the table's actual hash key. Returns 0 or a negative error code. */
int fc_limiter_open(fc_limiter *l, void *base, uint64_t size, uint64_t keys, const fc_hash_key *key,
                    fc_limiter_full full);

/* Evaluate a request, and charge `cost` if it is allowed. Returns false if the table was full and l->on_table_full
 * determined the result. */
bool fc_limiter_hit(fc_limiter *l, const fc_gcra *quota, uint64_t fingerprint, uint64_t now_ns, uint64_t cost,
                    fc_gcra_result *result);
/* Evaluate a request without charging it. */
void fc_limiter_peek(const fc_limiter *l, const fc_gcra *quota, uint64_t fingerprint, uint64_t now_ns, uint64_t cost,
                     fc_gcra_result *result);
/* Charge, evaluate or refund a limit with the functions of its algorithm. */
void fc_limiter_limit_hit(fc_limiter_limit *limit, uint64_t now_ns);
void fc_limiter_limit_peek(fc_limiter_limit *limit, uint64_t now_ns);
void fc_limiter_limit_refund(const fc_limiter_limit *limit, uint64_t charged_ns);
/* Charge all limits or none, and return whether the request is allowed.
 *
 * The limits are checked first and then charged in order. If one fails because of a race, the earlier charges are
 * refunded. No limit is ever exceeded, but those temporary charges can cause other requests to be rejected, and remain
 * if the process dies. */
bool fc_limiter_hit_all(fc_limiter_limit *limits, uint32_t n, uint64_t now_ns);
/* Refund the cost of an allowed request. */
void fc_limiter_refund(const fc_limiter *l, const fc_gcra *quota, uint64_t fingerprint, uint64_t cost);
/* Delete the key's entry. Returns true if it existed and had not expired. */
bool fc_limiter_reset(const fc_limiter *l, uint64_t fingerprint, uint64_t now_ns);
/* Atomically replace the key's state with next(state, ctx), where state is 0 for a missing key. `next` is called again
 * if another process changes the state meanwhile. Use this for tables with their own state format, such as
 * fc/shm/allowance.h. Returns false if the table is full. */
bool fc_limiter_update(fc_limiter *l, uint64_t fingerprint, uint64_t now_ns, uint64_t (*next)(uint64_t word, void *ctx),
                       void *ctx);
/* Scan the table and count all entries, the unexpired ones, and those that are still being inserted (claims). */
void fc_limiter_count(const fc_limiter *l, uint64_t now_ns, fc_limiter_counts *counts);
