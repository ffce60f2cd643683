/* An epoll event loop that can be nested in another loop through a single file descriptor.
 *
 * fc_loop_fd is readable whenever there is work, including timers (a timerfd) and completed jobs (an eventfd). gevent
 * or asyncio watches it and calls fc_loop_run with a time budget. Remaining work keeps the descriptor readable, so
 * other greenlets run in between. The measured overhead of nesting is under 10%. The loop can also run standalone, with
 * timeout_ms > 0.
 *
 * Connections are edge-triggered and registered once for all events, so a proxied request needs no epoll_ctl. Listeners
 * are level-triggered.
 *
 * Invariants
 *  1. A loop belongs to the thread and process that created it. Create it after fork, which shares epoll sets. Only
 *     fc_loop_post may be called from other threads.
 *  2. Callbacks may close any descriptor, but must free an fc_io through fc_loop_later, because later events of the
 *     same batch may refer to it.
 *  3. A callback may switch to another greenlet, but fc_loop_run is never re-entered.
 *  4. now_ns is refreshed after every event, job and task. Code that runs for an unbounded time in one callback (such
 *     as Python code), or outside the loop, must call fc_loop_touch before it uses the loop again.
 *  5. Timers expire as of the last epoll_wait, so input that arrived during a slow callback is seen before they fire.
 *     */
#pragma once

#include <pthread.h>

#include "fc/base/base.h"
#include "fc/base/buf.h"
#include "fc/base/clock.h"
#include "fc/ds/wheel.h"

typedef struct fc_loop fc_loop;
typedef struct fc_io fc_io;
typedef struct fc_task fc_task;
typedef struct fc_job fc_job;

/* A watched descriptor, embedded in its owner. `fn` is NULL once it is not watched any more. */
struct fc_io {
    void (*fn)(fc_loop *loop, fc_io *io, uint32_t events); /* events: EPOLL* bits */
    int fd;
};

/* A callback deferred to the end of the current event batch. Embedded in its owner; queued at most once at a time. */
struct fc_task {
    fc_task *next;
    void (*fn)(fc_loop *loop, fc_task *task);
    bool queued;
};

/* A completion that another thread posts with fc_loop_post. `done` runs on the loop's thread. */
struct fc_job {
    fc_job *next;
    void (*done)(fc_loop *loop, fc_job *job);
};

typedef struct fc_loop_stats {
    uint64_t wakeups; /* calls of fc_loop_run that found events */
    uint64_t batches; /* epoll_wait calls */
    uint64_t events;
    uint64_t timers;
    uint64_t budget_exhausted;
    uint64_t rejected;      /* connections closed because of a connection or descriptor limit (fc/net/accept.h) */
    uint64_t accept_errors; /* failed calls of accept(2) */
    int accept_errno;       /* errno of the last failed accept(2). */
    uint64_t fd_shortages;  /* Times that no descriptor was available for an upstream connection. */
} fc_loop_stats;

/* A holder of idle connections, such as a keep-alive pool, that can close them when the process runs short of file
 * descriptors. */
typedef struct fc_fd_pool {
    struct fc_fd_pool *next, **link;
    bool (*close_one)(struct fc_fd_pool *pool); /* Close one idle descriptor. Returns false if there is none. */
} fc_fd_pool;

struct fc_loop {
    int epoll_fd, timer_fd, wake_fd;
    bool running, wake_signalled;
    uint64_t now_ns;
    uint64_t polled_ms; /* Time at which epoll_wait last returned. */
    uint64_t armed_ms;  /* when timer_fd fires; UINT64_MAX when disarmed */
    fc_wheel wheel;
    fc_bufpool *bufs;
    fc_timer trim; /* Periodically releases unused buffer memory. */
    fc_task *tasks, **tasks_end;
    fc_io timer_io, wake_io;
    pthread_mutex_t jobs_lock;
    fc_job *jobs, **jobs_end;
    fc_fd_pool *fd_pools;
    /* Number of upstream connections that serve mirrored requests or a client's additional concurrent HTTP/2 streams.
     * fc_fd_extra_max limits it. */
    uint32_t extra_leases;
    /* Number of upstreams that have at least one of the connections counted in `extra_leases`. */
    uint32_t extra_upstreams;
    int fd_limit; /* RLIMIT_NOFILE as of fd_limit_ms. */
    uint64_t fd_limit_ms;
    fc_loop_stats stats;
};

/* Create a loop whose buffer pool holds at most `buf_bytes_max` bytes. Returns NULL and sets errno on failure. */
fc_loop *fc_loop_new(size_t buf_bytes_max);
/* Free the loop. No watched descriptor, timer or task may remain. */
void fc_loop_free(fc_loop *loop);
static inline int fc_loop_fd(const fc_loop *loop) { return loop->epoll_fd; }
static inline uint64_t fc_loop_now_ms(const fc_loop *loop) { return loop->now_ns / FC_NS_PER_MS; }

/* Wait up to `timeout_ms` for the first event, then process events until none is left or `budget_ns` has elapsed. Pass
 * a timeout of 0 when calling from another event loop. Returns the number of events and timers handled. */
int fc_loop_run(fc_loop *loop, int timeout_ms, uint64_t budget_ns);

/* Refresh the loop's cached clock, now_ns. Call this after long-running code, and before using the loop from outside
 * its callbacks. */
void fc_loop_touch(fc_loop *loop);

/* Start watching io->fd for the EPOLL* `events`. Returns 0 or -errno. */
int fc_loop_watch(fc_loop *loop, fc_io *io, uint32_t events);
int fc_loop_rewatch(fc_loop *loop, fc_io *io, uint32_t events);
void fc_loop_unwatch(fc_loop *loop, fc_io *io); /* Stop watching io->fd, without closing it. */

/* Run `task` at the end of the current event batch. Does nothing if it is already queued. */
void fc_loop_later(fc_loop *loop, fc_task *task);

/* Queue a completed job and wake the loop. Thread-safe. */
void fc_loop_post(fc_loop *loop, fc_job *job);

/* Arm the timerfd for the earliest pending timer. fc_loop_run calls this before it returns. */
void fc_loop_arm(fc_loop *loop);

static inline void fc_loop_timer(fc_loop *loop, fc_timer *t, uint64_t at_ms)
{
    fc_wheel_set(&loop->wheel, t, at_ms);
    if (!loop->running)
        fc_loop_arm(loop);
}
static inline void fc_loop_timer_cancel(fc_loop *loop, fc_timer *t) { fc_wheel_cancel(&loop->wheel, t); }
