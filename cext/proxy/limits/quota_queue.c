#include "fc/proxy/quota_queue.h"

static void free_waiter(fc_quota_wait *wait)
{
    wait->queue->waiting--;
    free(wait->text.p);
    free(wait);
}

static void notify_owner(fc_loop *loop, fc_job *job)
{
    fc_quota_wait *wait = FC_CONTAINER_OF(job, fc_quota_wait, job);
    if (wait->owner)
        wait->on_complete(wait);
    free_waiter(wait);
}

void fc_quota_queue_init(fc_quota_queue *queue, fc_loop *loop, uint32_t waiting_max, uint64_t *epoch)
{
    *queue = (fc_quota_queue){.loop = loop, .end = &queue->first, .waiting_max = waiting_max, .epoch = epoch};
}

bool fc_quota_advance_epoch(fc_quota_queue *queue, uint64_t epoch)
{
    return __atomic_compare_exchange_n(queue->epoch, &epoch, epoch + 1, false, __ATOMIC_ACQ_REL, __ATOMIC_RELAXED);
}

fc_quota_wait *fc_quota_wait_new(fc_quota_queue *queue, uint32_t limits, void *owner,
                                 void (*on_complete)(fc_quota_wait *wait))
{
    fc_quota_wait *wait =
        queue->waiting < queue->waiting_max ? malloc(sizeof *wait + limits * sizeof *wait->requests) : NULL;
    if (!wait)
        return NULL;
    *wait = (fc_quota_wait){.queue = queue, .owner = owner, .on_complete = on_complete, .job.done = notify_owner};
    fc_grow_init(&wait->text, SIZE_MAX / 4);
    queue->waiting++;
    return wait;
}

void fc_quota_submit(fc_quota_wait *wait)
{
    fc_quota_queue *queue = wait->queue;
    bool was_empty = !queue->first;
    *queue->end = wait;
    queue->end = &wait->next;
    if (was_empty)
        queue->wake(queue);
}

void fc_quota_cancel(fc_quota_wait *wait, bool submitted)
{
    if (submitted)
        wait->owner = NULL;
    else
        free_waiter(wait);
}

fc_quota_wait *fc_quota_dequeue_all(fc_quota_queue *queue)
{
    fc_quota_wait *all = queue->first;
    queue->first = NULL;
    queue->end = &queue->first;
    return all;
}

void fc_quota_complete(fc_quota_wait *wait) { fc_loop_post(wait->queue->loop, &wait->job); }
