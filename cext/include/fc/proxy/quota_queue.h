/* Queue of requests that wait for a distributed rate limit to fetch units from Redis.
 *
 * Units leased from Redis are stored locally (fc/shm/allowance.h). A request that finds none left is enqueued with the
 * keys that it needs. The Redis client drains the queue (fc_quota_dequeue_all), stores the units it obtains, and
 * resumes the requests (fc_quota_complete), which then check again. While Redis is unreachable, nothing is enqueued and
 * each limit applies its fallback policy.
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
#ifndef FC_PROXY_QUOTA_QUEUE_H
#define FC_PROXY_QUOTA_QUEUE_H

#include "fc/base/grow.h"
#include "fc/net/loop.h"
#include "fc/shm/gcra.h"

/* Maximum rate limits that one request can wait for. Must be at least FC_LIMITS_MAX. */
#define FC_QUOTA_REQUESTS_MAX 16u

typedef struct fc_quota_queue fc_quota_queue;
typedef struct fc_quota_wait fc_quota_wait;

/* A request to lease more quota from Redis for one rate limit key. */
typedef struct fc_quota_request {
    uint64_t fingerprint, cost, lease_ns;
    fc_gcra quota;
    bool reject_when_full;
    uint32_t name_at, name_len; /* Span of the limit's Redis name in fc_quota_wait.text. */
    uint32_t text_at, text_len; /* Span of the key's values in fc_quota_wait.text, each with a 4-byte length prefix. */
} fc_quota_request;

struct fc_quota_wait {
    fc_quota_wait *next;
    fc_quota_queue *queue;
    void *owner; /* The waiting request, or NULL once the wait is cancelled. */
    void (*on_complete)(fc_quota_wait *wait);
    uint32_t n;
    fc_quota_request requests[FC_QUOTA_REQUESTS_MAX];
    fc_grow text;
};

struct fc_quota_queue {
    fc_loop *loop;
    fc_quota_wait *first, **end;
    fc_quota_wait *completed, **completed_end;
    uint32_t waiting, waiting_max;
    bool posted;
    /* Shared-memory counter of changes in Redis availability. It is odd while Redis is unreachable. */
    uint64_t *epoch;
    uint64_t retry_ns; /* Retry delay reported to rejected clients while Redis is unreachable. */
    fc_job job;
    void (*wake)(fc_quota_queue *queue); /* Called when the queue becomes non-empty. */
};

void fc_quota_queue_init(fc_quota_queue *queue, fc_loop *loop, uint32_t waiting_max, uint64_t *epoch);

static inline uint64_t fc_quota_epoch(const fc_quota_queue *queue)
{
    return __atomic_load_n(queue->epoch, __ATOMIC_ACQUIRE);
}
static inline bool fc_quota_unreachable(const fc_quota_queue *queue) { return fc_quota_epoch(queue) & 1; }
/* Switch between the "Redis reachable" and "Redis unreachable" states by incrementing the shared epoch, if it still
 * equals `epoch`. Returns false if another process changed it first. */
bool fc_quota_advance_epoch(fc_quota_queue *queue, uint64_t epoch);

/* Allocate a waiter for a request (`owner`) that needs quota from Redis; fc_quota_submit enqueues it. Returns NULL if
 * waiting_max is reached or allocation fails. */
fc_quota_wait *fc_quota_wait_new(fc_quota_queue *queue, void *owner, void (*on_complete)(fc_quota_wait *wait));
/* Enqueue a waiter, so that the Redis client fetches the quota that it needs. */
void fc_quota_submit(fc_quota_wait *wait);
/* Cancel a waiter, so that its callback does not run. `submitted` is whether fc_quota_submit was called. */
void fc_quota_cancel(fc_quota_wait *wait, bool submitted);

/* Dequeue all waiters as a list linked by `next`. Returns NULL if the queue is empty. */
fc_quota_wait *fc_quota_dequeue_all(fc_quota_queue *queue);
/* Schedule a dequeued waiter's callback for the next loop iteration, after which the waiter is freed. */
void fc_quota_complete(fc_quota_wait *wait);

#endif
