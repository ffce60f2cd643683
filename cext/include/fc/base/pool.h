/* Thread pool that runs blocking work for event loops.
 *
 * The caller allocates the jobs. Each event loop has a completion queue that collects finished jobs and signals an
 * eventfd.
 *
 * Invariants
 *   1. Every submitted job runs exactly once. fc_pool_close runs the jobs that are still queued.
 *   2. The eventfd is signaled only when its completion queue becomes non-empty.
 *   3. The pool owns a job from fc_pool_submit until it is taken or the pool is closed.
 *
 * Any thread may submit; only the owning loop may call fc_pool_take. Pool threads block all signals. A forked child
 * must not use the pool. */
#pragma once

#include "fc/base/base.h"

typedef struct fc_pool fc_pool;
typedef struct fc_pool_job fc_pool_job;
typedef struct fc_pool_completion_queue fc_pool_completion_queue;

struct fc_pool_job {
    fc_pool_job *next;
    void (*run)(fc_pool_job *job);
    fc_pool_completion_queue *completions; /* Receives the job once it has run. */
};

struct fc_pool_completion_queue {
    fc_pool_job *done; /* Finished jobs, newest first. */
    int event_fd;      /* A non-blocking eventfd, owned by the caller. */
};

/* Create a pool that starts up to `threads_max` threads on demand. Returns NULL if that is 0 or allocation fails. */
fc_pool *fc_pool_new(unsigned threads_max);
/* Run all queued jobs, join the threads and free the pool. */
void fc_pool_close(fc_pool *p);
/* Queue a job. Returns 0, or -EAGAIN without queueing it if the pool has no thread and cannot start one. */
int fc_pool_submit(fc_pool *p, fc_pool_job *job);
/* Remove and return the list of finished jobs, oldest first. Returns NULL if there are none. */
fc_pool_job *fc_pool_take(fc_pool_completion_queue *queue);
/* Wait for eventfd notifications in progress. Call this after taking a completion queue's last job and before
 * destroying the queue. */
void fc_pool_barrier(fc_pool *p);
