/* Cross-process concurrency limiter: a non-blocking semaphore that survives crashes.
 *
 * Each permit is a word that holds its owner's PID, or 0 if it is free. Unlike a counter, this lets
 * fc_concurrency_reclaim free the permits of dead processes. A search starts at the caller's previous permit, which is
 * usually free. A full scan of 1,000 permits takes about 100 ns.
 *
 * Invariants
 *   1. Each permit has at most one holder. A lowered limit takes effect as the permits above it are released.
 *   2. The table is consistent after every store. Only fc_concurrency_open takes a lock.
 *   3. All processes share a PID namespace. If a dead holder's PID is reused, its permit stays held until that process
 *      exits too.
 *
 * All functions are thread-safe and process-safe. */
#ifndef FC_SHM_CONCURRENCY_H
#define FC_SHM_CONCURRENCY_H

#include "fc/base/base.h"

#define FC_CONCURRENCY_VERSION 1
#define FC_CONCURRENCY_MAX (1u << 20)

enum {
    FC_CONCURRENCY_ESIZE = -1,    /* The number of permits is invalid, or the memory is too small. */
    FC_CONCURRENCY_EVERSION = -2, /* The memory has an incompatible layout. */
    FC_CONCURRENCY_EBUSY = -3,    /* The lock was not released within FC_PIDLOCK_WAIT_NS. */
};

/* Process-local handle to the permit table. */
typedef struct fc_concurrency {
    uint32_t *holders;
    uint32_t permits;
} fc_concurrency;

/* Return the table size in bytes, or 0 if `permits` is out of range. */
uint64_t fc_concurrency_size(uint32_t permits);
/* Initialize zeroed, cache-line aligned memory, or attach to an existing table. Returns 0 or a negative error code. */
int fc_concurrency_open(fc_concurrency *c, void *base, uint64_t size, uint32_t permits);

/* Acquire a permit for `pid`, searching from index `hint`. Returns its index, or -1 if the first `limit` permits are
 * all held. `limit` must not exceed c->permits. */
int64_t fc_concurrency_acquire(const fc_concurrency *c, uint32_t limit, uint32_t pid, uint32_t hint);
/* Release a permit. Returns false if `pid` does not hold it. */
bool fc_concurrency_release(const fc_concurrency *c, uint32_t permit, uint32_t pid);
/* Return the number of permits held. */
uint32_t fc_concurrency_held(const fc_concurrency *c);
/* Free the permits of the dead process `pid`, or of all dead processes if `pid` is 0. Returns the number freed. */
uint32_t fc_concurrency_reclaim(const fc_concurrency *c, uint32_t pid);

#endif
