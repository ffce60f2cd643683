/* Queue of requests that wait for a distributed rate limit to fetch units from Redis.
 *
 * Each request spends units of a limit's quota. A machine leases units from Redis in batches and stores them locally
 * (fc/shm/allowance.h). A request that finds none left is enqueued with the keys that it needs. The Redis client drains
 * the queue (fc_quota_dequeue_all), gives the units it obtains to the waiting requests, stores the rest, and resumes
 * the requests (fc_quota_complete). Those that got none check again. While Redis is unreachable, nothing is enqueued
 * and each limit applies its fallback policy.
 *
 * Reachability is tracked by an epoch counter in shared memory, which is odd while Redis is unreachable. Replies to
 * requests from an earlier epoch are discarded, so that a machine never spends leased units and its local fallback
 * quota at the same time. A request that races with an epoch change may be admitted in excess of the limit.
 *
 * Invariants
 *   1. At most waiting_max requests are queued or being processed.
 *   2. Each request is resumed once, in the loop iteration after fc_quota_complete, unless it is cancelled.
 *   3. A waiter holds copies of its keys and quotas, so the request and its limits may be freed in the meantime.
 *
 * Thread safety: use only from the owning event loop. */
#pragma once

#include "fc/base/grow.h"
#include "fc/net/loop.h"
#include "fc/shm/gcra.h"

typedef struct fc_quota_queue fc_quota_queue;
typedef struct fc_quota_wait fc_quota_wait;

/* A request to lease more quota from Redis for one rate limit key. */
typedef struct fc_quota_request {
    uint64_t fingerprint, lease_ns;
    fc_gcra quota;
    uint64_t window_limit, window_ns; /* If not 0, the limit is a sliding window, and `quota` is unused. */
    /* For a sliding window, the time at which Redis charged the request. The Redis client sets it with `granted`. */
    uint64_t charged_ns;
    void *call;  /* For the Redis client. */
    bool refund; /* Return the unit that was charged at `charged_ns`. The waiter has no owner. */
    bool reject_when_full;
    bool granted;               /* Set by the Redis client if Redis has charged this request. */
    uint32_t name_at, name_len; /* Span of the limit's Redis name in fc_quota_wait.text. */
    /* Offset and length in fc_quota_wait.text of the request values that the limit is keyed by, such as the client
     * address. Each value has a 4-byte length prefix. */
    uint32_t text_at, text_len;
} fc_quota_request;

struct fc_quota_wait {
    fc_quota_wait *next;
    fc_job job;
    fc_quota_queue *queue;
    void *owner; /* The waiting request, or NULL once the wait is cancelled. */
    void (*on_complete)(fc_quota_wait *wait);
    uint32_t n;
    fc_grow text;
    fc_quota_request requests[];
};

struct fc_quota_queue {
    fc_loop *loop;
    fc_quota_wait *first, **end;
    uint32_t waiting, waiting_max;
    /* Shared-memory counter of changes in Redis availability. It is odd while Redis is unreachable. */
    uint64_t *epoch;
    uint64_t retry_ns; /* Retry delay reported to rejected clients while Redis is unreachable. */
    /* Called to wake the Redis client when the queue of waiting requests becomes non-empty. */
    void (*wake)(fc_quota_queue *queue);
};

void fc_quota_queue_init(fc_quota_queue *queue, fc_loop *loop, uint32_t waiting_max, uint64_t *epoch);

static inline uint64_t fc_quota_epoch(const fc_quota_queue *queue)
{
    return __atomic_load_n(queue->epoch, __ATOMIC_ACQUIRE);
}
static inline bool fc_quota_unreachable(const fc_quota_queue *queue) { return fc_quota_epoch(queue) & 1; }
/* Record for all workers that Redis has become unreachable, or reachable again, by incrementing the shared counter of
 * such changes. `epoch` is the counter's expected value. Returns false if another process changed it first. */
bool fc_quota_advance_epoch(fc_quota_queue *queue, uint64_t epoch);

/* Allocate a waiter for a request (`owner`) that needs quota for up to `limits` rate limits; fc_quota_submit enqueues
 * it. Returns NULL if waiting_max is reached or allocation fails. */
fc_quota_wait *fc_quota_wait_new(fc_quota_queue *queue, uint32_t limits, void *owner,
                                 void (*on_complete)(fc_quota_wait *wait));
/* Enqueue a waiter, so that the Redis client fetches the quota that it needs. */
void fc_quota_submit(fc_quota_wait *wait);
/* Cancel a waiter, so that its callback does not run. `submitted` is whether fc_quota_submit was called. */
void fc_quota_cancel(fc_quota_wait *wait, bool submitted);

/* Dequeue all waiters as a list linked by `next`. Returns NULL if the queue is empty. */
fc_quota_wait *fc_quota_dequeue_all(fc_quota_queue *queue);
/* Resume a request that waited for quota from Redis. Its callback runs in the next loop iteration, and `wait` is then
 * freed. `wait` must already have been dequeued. */
void fc_quota_complete(fc_quota_wait *wait);
