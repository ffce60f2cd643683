/* Helpers for background threads. */
#pragma once

#include <pthread.h>
#include <signal.h>
#include <time.h>

/* Start a thread with all signals blocked, so that signals reach the application's threads. Returns 0 or -errno. */
static inline int fc_thread_start(pthread_t *thread, void *(*run)(void *), void *arg)
{
    sigset_t all, before;
    sigfillset(&all);
    pthread_sigmask(SIG_SETMASK, &all, &before);
    int error = -pthread_create(thread, NULL, run, arg);
    pthread_sigmask(SIG_SETMASK, &before, NULL);
    return error;
}

/* Initialize a condition variable whose timed waits use the monotonic clock, as fc_deadline_after does. */
static inline void fc_cond_init_monotonic(pthread_cond_t *condition)
{
    pthread_condattr_t attributes;
    pthread_condattr_init(&attributes);
    pthread_condattr_setclock(&attributes, CLOCK_MONOTONIC);
    pthread_cond_init(condition, &attributes);
    pthread_condattr_destroy(&attributes);
}
