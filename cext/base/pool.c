#include "fc/base/pool.h"

#include <errno.h>
#include <pthread.h>
#include <stdlib.h>
#include <unistd.h>

#include "fc/base/thread.h"

/* One mutex protects the whole pool. Its cost is negligible, because each job takes at least a disk read. */
struct fc_pool {
    pthread_mutex_t lock;
    pthread_cond_t work; /* Signaled when a job is queued or the pool closes. */
    fc_pool_job *first, *last;
    unsigned queued, idle, threads_n, threads_max;
    bool closing;
    pthread_t threads[];
};

fc_pool *fc_pool_new(unsigned threads_max)
{
    if (threads_max == 0)
        return NULL;
    fc_pool *p = calloc(1, sizeof *p + threads_max * sizeof p->threads[0]);
    if (p == NULL)
        return NULL;
    pthread_mutex_init(&p->lock, NULL);
    pthread_cond_init(&p->work, NULL);
    p->threads_max = threads_max;
    return p;
}

/* Add a finished job to its completion queue, and signal the queue's eventfd if the queue was empty. The caller must
 * hold the pool lock: fc_pool_barrier relies on that lock to know that no thread is still using the queue. */
static void complete_job(fc_pool_job *job)
{
    fc_pool_completion_queue *queue = job->completions;
    fc_pool_job *head = __atomic_load_n(&queue->done, __ATOMIC_RELAXED);
    do {
        job->next = head;
    } while (!__atomic_compare_exchange_n(&queue->done, &head, job, true, __ATOMIC_RELEASE, __ATOMIC_RELAXED));
    if (head == NULL) {
        ssize_t n;
        do
            n = write(queue->event_fd, &(uint64_t){1}, sizeof(uint64_t));
        while (n < 0 && errno == EINTR);
    }
}

static void *run_worker(void *arg)
{
    fc_pool *p = arg;
    pthread_mutex_lock(&p->lock);
    for (;;) {
        while (p->first == NULL && !p->closing) {
            p->idle++;
            pthread_cond_wait(&p->work, &p->lock);
            p->idle--;
        }
        fc_pool_job *job = p->first;
        if (job == NULL)
            break;
        p->first = job->next;
        p->queued--;
        pthread_mutex_unlock(&p->lock);
        job->run(job);
        pthread_mutex_lock(&p->lock);
        complete_job(job);
    }
    pthread_mutex_unlock(&p->lock);
    return NULL;
}

int fc_pool_submit(fc_pool *p, fc_pool_job *job)
{
    job->next = NULL;
    pthread_mutex_lock(&p->lock);
    if (p->queued >= p->idle && p->threads_n < p->threads_max &&
        fc_thread_start(&p->threads[p->threads_n], run_worker, p) == 0)
        p->threads_n++;
    if (p->threads_n == 0) {
        pthread_mutex_unlock(&p->lock);
        return -EAGAIN;
    }
    if (p->first == NULL)
        p->first = job;
    else
        p->last->next = job;
    p->last = job;
    p->queued++;
    pthread_cond_signal(&p->work);
    pthread_mutex_unlock(&p->lock);
    return 0;
}

fc_pool_job *fc_pool_take(fc_pool_completion_queue *queue)
{
    fc_pool_job *job = __atomic_exchange_n(&queue->done, NULL, __ATOMIC_ACQUIRE), *oldest = NULL;
    while (job) {
        fc_pool_job *next = job->next;
        job->next = oldest;
        oldest = job;
        job = next;
    }
    return oldest;
}

void fc_pool_barrier(fc_pool *p)
{
    pthread_mutex_lock(&p->lock);
    pthread_mutex_unlock(&p->lock);
}

void fc_pool_close(fc_pool *p)
{
    if (p == NULL)
        return;
    pthread_mutex_lock(&p->lock);
    p->closing = true;
    pthread_cond_broadcast(&p->work);
    pthread_mutex_unlock(&p->lock);
    for (unsigned i = 0; i < p->threads_n; i++)
        pthread_join(p->threads[i], NULL);
    pthread_mutex_destroy(&p->lock);
    pthread_cond_destroy(&p->work);
    free(p);
}
