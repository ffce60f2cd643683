/* fc/net/loop.h - the reactor: one epoll set that another loop can watch as a plain file descriptor.
 *
 * fc_loop_fd() is readable whenever there is something to do, timers and finished jobs included (they arrive through a
 * timerfd and an eventfd in the same set). gevent's hub or an asyncio loop watches that one descriptor and calls
 * fc_loop_run with a budget; what is left makes the descriptor fire again after other greenlets ran. Measured: nesting
 * costs under 10 % of a bare epoll loop. A loop can also run by itself (timeout_ms > 0), as the C tests do.
 *
 * Connections are edge-triggered and registered once for everything (EPOLLIN|EPOLLOUT|EPOLLRDHUP|EPOLLET): a proxied
 * request costs no epoll_ctl. Listeners are level-triggered.
 *
 * Invariants
 *  1. A loop belongs to the thread and process that made it; make it after fork (epoll sets are shared by fork).
 *     Only fc_loop_post may be called from other threads.
 *  2. Callbacks may close any descriptor and free any object through fc_loop_later; memory an fc_io lives in stays
 * valid until the current batch of events is over, because later events of the batch may point at it.
 *  3. A callback may switch away to another greenlet (the stack below it is kept), but fc_loop_run is never re-entered.
 *  4. now_ns is refreshed after every event, job and task. Code that runs for an unbounded time within one callback
 * (Python does), or that is called from outside the loop, must call fc_loop_touch before it uses the loop again.
 *  5. Timers expire as of the last epoll_wait, so input that arrived during a slow callback is seen before they fire.
 */
#ifndef FC_NET_LOOP_H
#define FC_NET_LOOP_H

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

/* Something to do at the end of the current batch, before the loop looks at the kernel again. Embedded; queued at most
 * once at a time. */
struct fc_task {
    fc_task *next;
    void (*fn)(fc_loop *loop, fc_task *task);
    bool queued;
};

/* Work finished elsewhere: a C thread fills its job and posts it; `done` runs on the loop. */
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
    int accept_errno;       /* the error of the last one */
    uint64_t fd_shortages;  /* Times that no descriptor was available for an upstream connection. */
} fc_loop_stats;

/* An owner of idle descriptors, which it gives up when they are needed elsewhere; see fc/net/accept.h. */
typedef struct fc_fd_pool {
    struct fc_fd_pool *next, **link;
    bool (*close_one)(struct fc_fd_pool *pool); /* Returns false if none is idle. */
} fc_fd_pool;

struct fc_loop {
    int epoll_fd, timer_fd, wake_fd;
    bool running, wake_signalled;
    uint64_t now_ns;
    uint64_t polled_ms; /* when epoll_wait last returned */
    uint64_t armed_ms;  /* when timer_fd fires; UINT64_MAX when disarmed */
    fc_wheel wheel;
    fc_bufpool *bufs;
    fc_timer trim; /* gives unused buffer memory back */
    fc_task *tasks, **tasks_end;
    fc_io timer_io, wake_io;
    pthread_mutex_t jobs_lock;
    fc_job *jobs, **jobs_end;
    fc_fd_pool *fd_pools;
    uint32_t extra_leases;    /* Upstream connections in use that count against fc_fd_extra_max. */
    uint32_t extra_upstreams; /* Upstreams that have at least one of them. */
    fc_loop_stats stats;
};

/* buf_bytes_max bounds all buffers in flight of this loop. NULL with errno set on failure. */
fc_loop *fc_loop_new(size_t buf_bytes_max);
/* REQUIRES: no watched descriptor, timer or task is left. */
void fc_loop_free(fc_loop *loop);
static inline int fc_loop_fd(const fc_loop *loop) { return loop->epoll_fd; }
static inline uint64_t fc_loop_now_ms(const fc_loop *loop) { return loop->now_ns / FC_NS_PER_MS; }

/* Handle what is ready. Waits up to timeout_ms for the first event (0 inside another loop), then goes on with fresh
 * batches while there are events and less than budget_ns has passed. Returns the number of events and timers handled.
 */
int fc_loop_run(fc_loop *loop, int timeout_ms, uint64_t budget_ns);

/* Refresh now_ns. See invariant 4. */
void fc_loop_touch(fc_loop *loop);

int fc_loop_watch(fc_loop *loop, fc_io *io, uint32_t events); /* 0, or -errno */
int fc_loop_rewatch(fc_loop *loop, fc_io *io, uint32_t events);
void fc_loop_unwatch(fc_loop *loop, fc_io *io); /* does not close the descriptor */

void fc_loop_later(fc_loop *loop, fc_task *task);

/* Any thread: queue a finished job and wake the loop. */
void fc_loop_post(fc_loop *loop, fc_job *job);

/* Arm the kernel timer for the wheel's next deadline; fc_loop_run does it when it ends. */
void fc_loop_arm(fc_loop *loop);

static inline void fc_loop_timer(fc_loop *loop, fc_timer *t, uint64_t at_ms)
{
    fc_wheel_set(&loop->wheel, t, at_ms);
    if (!loop->running)
        fc_loop_arm(loop);
}
static inline void fc_loop_timer_cancel(fc_loop *loop, fc_timer *t) { fc_wheel_cancel(&loop->wheel, t); }

#endif
