/* Per-key concurrency limits shared between processes.
 *
 * Keys are untrusted and share one table. A permit is a word with 40 bits of the key's
 * fingerprint and the holder's 24-bit PID (Linux needs at most 22). All permits of a key are in one bucket. To acquire
 * one, a process counts the key's permits, claims a free word, counts again, and backs out if the limit is exceeded.
 *
 * Invariants
 *   1. A key never has more than `limit` holders, because the last to claim a word sees all the others when it counts
 *      again. Two processes that race for the last permit may both be refused.
 *   2. The table is consistent after every store. fc_inflight_reclaim frees the permits of dead processes.
 *   3. Only fc_inflight_open takes a lock. All processes share a PID namespace.
 *   4. Two keys in one bucket collide with probability 2^-40.
 *
 * Acquiring scans an 8 KB bucket twice, in about 0.5 us. Any number of processes may use the table, each with its own
 * handle. */
#pragma once

#include "fc/base/base.h"

#define FC_INFLIGHT_VERSION 1
#define FC_INFLIGHT_WAYS 1024u
#define FC_INFLIGHT_BUCKETS 64u

enum {
    FC_INFLIGHT_EVERSION = -1, /* The memory has an incompatible layout. */
    FC_INFLIGHT_EBUSY = -2,    /* The lock was not released within FC_PIDLOCK_WAIT_NS. */
};

/* Failure results of fc_inflight_acquire. */
enum {
    FC_INFLIGHT_REFUSED = -1, /* The key has reached its limit. */
    FC_INFLIGHT_FULL = -2,    /* The key's hash bucket has no space for another permit. */
};

typedef struct fc_inflight {
    uint64_t *words;
    uint64_t full; /* Number of this process's requests that found their bucket full. */
    uint32_t pid;
} fc_inflight;

uint64_t fc_inflight_size(void);
/* Open the table for process `pid`. `base` must be cache-line aligned and hold fc_inflight_size() bytes, initially
 * zeroed. Returns 0 or a negative error code. */
int fc_inflight_open(fc_inflight *f, void *base, uint32_t pid);

/* Acquire a permit and return its index, FC_INFLIGHT_REFUSED or FC_INFLIGHT_FULL. `*held` receives the key's permit
 * count, including the new one. `limit` must not exceed FC_INFLIGHT_WAYS. */
int64_t fc_inflight_acquire(fc_inflight *f, uint64_t fingerprint, uint32_t limit, uint32_t *held);
/* Release a permit. Does nothing unless this process holds it for the given key. */
void fc_inflight_release(const fc_inflight *f, int64_t permit, uint64_t fingerprint);
/* Return the number of permits held across all keys. */
uint32_t fc_inflight_held(const fc_inflight *f);
/* Free the permits of dead processes, and return their number. */
uint32_t fc_inflight_reclaim(const fc_inflight *f);
