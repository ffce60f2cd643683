/* Tests for the thread pool: execution, completion delivery and notification batching. */
#include "fc/base/pool.h"

#include <poll.h>
#include <pthread.h>
#include <signal.h>
#include <stdlib.h>
#include <sys/eventfd.h>
#include <unistd.h>

#include "test/support/check.h"

typedef struct task {
    fc_pool_job job;
    fc_pool_completion_queue own_queue;
    unsigned runs, number;
    pthread_t thread;
    bool signals_blocked;
} task;

/* A gate that blocks worker threads, so that tests can control which jobs are queued. */
static pthread_mutex_t lock = PTHREAD_MUTEX_INITIALIZER;
static pthread_cond_t changed = PTHREAD_COND_INITIALIZER;
static bool open_gate;
static unsigned at_gate;

static void run(fc_pool_job *job)
{
    task *t = FC_CONTAINER_OF(job, task, job);
    sigset_t blocked;
    pthread_sigmask(SIG_SETMASK, NULL, &blocked);
    t->signals_blocked = sigismember(&blocked, SIGTERM) && sigismember(&blocked, SIGUSR1);
    t->thread = pthread_self();
    t->runs++;
}

static void run_at_gate(fc_pool_job *job)
{
    pthread_mutex_lock(&lock);
    at_gate++;
    pthread_cond_broadcast(&changed);
    while (!open_gate)
        pthread_cond_wait(&changed, &lock);
    at_gate--;
    pthread_mutex_unlock(&lock);
    run(job);
}

static void wait_at_gate(unsigned n)
{
    pthread_mutex_lock(&lock);
    while (at_gate < n)
        pthread_cond_wait(&changed, &lock);
    pthread_mutex_unlock(&lock);
}

static void set_gate(bool open)
{
    pthread_mutex_lock(&lock);
    open_gate = open;
    pthread_cond_broadcast(&changed);
    pthread_mutex_unlock(&lock);
}

static uint64_t wake_ups(int fd)
{
    uint64_t count;
    return read(fd, &count, sizeof count) == sizeof count ? count : 0;
}

static void submit_with_own_queue(fc_pool *p, task *t)
{
    t->own_queue.event_fd = eventfd(0, EFD_NONBLOCK);
    t->job.completions = &t->own_queue;
    CHECK(fc_pool_submit(p, &t->job) == 0);
}

static void await_task(fc_pool *p, task *t)
{
    CHECK(poll(&(struct pollfd){t->own_queue.event_fd, POLLIN, 0}, 1, -1) == 1);
    CHECK(fc_pool_take(&t->own_queue) == &t->job);
    fc_pool_barrier(p);
    close(t->own_queue.event_fd);
}

static void test_job_runs_once_on_worker_thread_with_signals_blocked(void)
{
    fc_pool *p = fc_pool_new(3);
    for (int i = 0; i < 200; i++) {
        task t = {.job.run = run};
        submit_with_own_queue(p, &t);
        await_task(p, &t);
        CHECK(t.runs == 1 && t.signals_blocked);
        CHECK(!pthread_equal(t.thread, pthread_self()));
    }
    fc_pool_close(p);
    fc_pool_close(NULL);
    CHECK(fc_pool_new(0) == NULL);
}

static void test_single_worker_completes_jobs_in_order_with_one_wakeup(void)
{
    enum { N = 100 };
    static task tasks[N];
    fc_pool_completion_queue completions = {.event_fd = eventfd(0, EFD_NONBLOCK)};
    fc_pool *p = fc_pool_new(1);
    CHECK(fc_pool_take(&completions) == NULL);
    set_gate(false);
    task gate = {.job.run = run_at_gate}, last = {.job.run = run};
    submit_with_own_queue(p, &gate);
    wait_at_gate(1);
    for (unsigned i = 0; i < N; i++) {
        tasks[i] = (task){.job = {.run = run, .completions = &completions}, .number = i};
        CHECK(fc_pool_submit(p, &tasks[i].job) == 0);
    }
    submit_with_own_queue(p, &last);
    CHECK(wake_ups(completions.event_fd) == 0);
    set_gate(true);
    await_task(p, &gate);
    await_task(p, &last);
    CHECK(wake_ups(completions.event_fd) == 1);
    unsigned n = 0;
    for (fc_pool_job *job = fc_pool_take(&completions); job; job = job->next, n++)
        CHECK(FC_CONTAINER_OF(job, task, job)->number == n);
    CHECK(n == N && fc_pool_take(&completions) == NULL);
    fc_pool_barrier(p);
    close(completions.event_fd);
    fc_pool_close(p);
}

/* Blocked jobs must not delay other jobs while the pool can start more threads. */
static void test_threads_are_started_as_needed(void)
{
    enum { N = 4 };
    fc_pool *p = fc_pool_new(N);
    task blocked[N - 1], unblocked = {.job.run = run};
    set_gate(false);
    for (unsigned i = 0; i < N - 1; i++) {
        blocked[i] = (task){.job.run = run_at_gate};
        submit_with_own_queue(p, &blocked[i]);
    }
    wait_at_gate(N - 1);
    submit_with_own_queue(p, &unblocked);
    await_task(p, &unblocked);
    set_gate(true);
    for (unsigned i = 0; i < N - 1; i++) {
        await_task(p, &blocked[i]);
        for (unsigned k = 0; k < i; k++)
            CHECK(!pthread_equal(blocked[i].thread, blocked[k].thread));
    }
    fc_pool_close(p);
}

static void test_closing_the_thread_pool_runs_the_jobs_still_queued(void)
{
    enum { N = 50 };
    static task tasks[N];
    fc_pool_completion_queue completions = {.event_fd = eventfd(0, EFD_NONBLOCK)};
    fc_pool *p = fc_pool_new(2);
    for (unsigned i = 0; i < N; i++) {
        tasks[i] = (task){.job = {.run = run, .completions = &completions}};
        CHECK(fc_pool_submit(p, &tasks[i].job) == 0);
    }
    fc_pool_close(p);
    unsigned completed = 0;
    for (fc_pool_job *job = fc_pool_take(&completions); job; job = job->next)
        completed++;
    CHECK(completed == N);
    for (unsigned i = 0; i < N; i++)
        CHECK(tasks[i].runs == 1);
    close(completions.event_fd);
}

/* Each simulated event loop submits jobs, waits for them on its eventfd, and exits while other loops still run. */
enum { LOOPS = 3, ROUNDS = 300, BATCH_SIZE = 16 };

static void *loop(void *arg)
{
    fc_pool *p = arg;
    fc_pool_completion_queue completions = {.event_fd = eventfd(0, EFD_NONBLOCK)};
    uint64_t woken = 0;
    uintptr_t errors = 0; /* CHECK is not thread-safe. */
    for (int round = 0; round < ROUNDS; round++) {
        task *tasks = calloc(BATCH_SIZE, sizeof *tasks);
        for (int i = 0; i < BATCH_SIZE; i++) {
            tasks[i].job = (fc_pool_job){.run = run, .completions = &completions};
            errors += fc_pool_submit(p, &tasks[i].job) != 0;
        }
        for (int completed = 0; completed < BATCH_SIZE;) {
            errors += poll(&(struct pollfd){completions.event_fd, POLLIN, 0}, 1, 10000) != 1;
            woken += wake_ups(completions.event_fd);
            for (fc_pool_job *job = fc_pool_take(&completions); job; job = job->next, completed++)
                errors += FC_CONTAINER_OF(job, task, job)->runs != 1;
        }
        free(tasks);
    }
    errors += woken < ROUNDS || woken > ROUNDS * BATCH_SIZE;
    fc_pool_barrier(p);
    close(completions.event_fd);
    return (void *)errors;
}

static void test_concurrent_loops_receive_their_own_completions(void)
{
    fc_pool *p = fc_pool_new(4);
    pthread_t threads[LOOPS];
    void *errors;
    for (int i = 0; i < LOOPS; i++)
        CHECK(pthread_create(&threads[i], NULL, loop, p) == 0);
    for (int i = 0; i < LOOPS; i++)
        CHECK(pthread_join(threads[i], &errors) == 0 && errors == NULL);
    fc_pool_close(p);
}

int main(void)
{
    test_job_runs_once_on_worker_thread_with_signals_blocked();
    test_single_worker_completes_jobs_in_order_with_one_wakeup();
    test_threads_are_started_as_needed();
    test_closing_the_thread_pool_runs_the_jobs_still_queued();
    test_concurrent_loops_receive_their_own_completions();
    return check_done("test_pool");
}
