/* Shared-memory lock that recovers from the death of its owner.
 *
 * The lock word holds the owner's PID, or 0, like nginx's ngx_shmtx. A waiter that finds the owner dead takes over the
 * lock. Unlike a robust pthread mutex, it has a libc-independent layout, can be inspected, and can be released from
 * gunicorn's child_exit hook. Waiters spin and yield, so contended critical sections must be short.
 *
 * Invariants
 *   1. The owner may die at any point, so protected data must be consistent after every store: write it first, then
 *      publish it with one release store. The lock excludes only writers.
 *   2. One thread per process takes locks (in Python, under the GIL). A lock that holds the caller's own PID was thus
 *      left by a dead process with that PID, and is taken over.
 *   3. Waiting always times out, because the owner may be stopped or its PID may have been reused.
 *   4. All processes share a PID namespace. */
#pragma once

#include <stdbool.h>

#include "fc/base/base.h"

typedef struct fc_pidlock {
    uint32_t owner; /* The owner's PID, or 0 if unlocked. Access it only through fc_pidlock_* functions. */
} fc_pidlock;

/* Default lock timeout. The critical sections normally take microseconds. */
#define FC_PIDLOCK_WAIT_NS 2000000000ull

/* Acquire the lock. Returns 0 on success, or the owner's PID if it is still held after `wait_ns`. */
uint32_t fc_pidlock_acquire(fc_pidlock *lock, uint64_t wait_ns);
void fc_pidlock_release(fc_pidlock *lock);
/* Release the lock if the dead process `pid` holds it. Returns whether it did. */
bool fc_pidlock_release_dead(fc_pidlock *lock, uint32_t pid);

/* Return whether the process exists and is not a zombie. */
bool fc_pid_alive(uint32_t pid);
/* Return the ID of the calling thread, like gettid, but usually without a system call. */
uint32_t fc_thread_id(void);
