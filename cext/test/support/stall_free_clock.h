/* A monotonic clock that stands still while the process is descheduled, for tests with short deadlines.
 *
 * Including this header replaces clock_gettime, timerfd_settime and epoll_wait in the whole program. Time passes while
 * epoll_wait waits, by at most the requested timeout, and otherwise by at most CLOCK_STEP_NS per reading. Sleeping in
 * any other way does not advance it.
 *
 * REQUIRES: the program has one thread, and one fc_loop at a time. */
#pragma once

#include <poll.h>
#include <sys/epoll.h>
#include <sys/syscall.h>
#include <sys/timerfd.h>
#include <unistd.h>

#include "fc/base/clock.h"

#define CLOCK_STEP_NS UINT64_C(100000)

static struct {
    uint64_t now_ns, real_ns;
    uint64_t timer_ns; /* When timer_fd expires; 0 if it is not armed. */
    int timer_fd;
} test_clock = {.now_ns = 1000 * FC_NS_PER_S};

static uint64_t timespec_to_ns(struct timespec t) { return (uint64_t)t.tv_sec * FC_NS_PER_S + (uint64_t)t.tv_nsec; }

static struct timespec ns_to_timespec(uint64_t ns)
{
    return (struct timespec){(time_t)(ns / FC_NS_PER_S), (long)(ns % FC_NS_PER_S)};
}

/* Add the real time since the last call, up to limit_ns, and return the new time. */
static uint64_t advance_clock(uint64_t limit_ns)
{
    struct timespec real = {0};
    syscall(SYS_clock_gettime, CLOCK_MONOTONIC, &real);
    uint64_t passed = timespec_to_ns(real) - test_clock.real_ns;
    test_clock.real_ns += passed;
    return test_clock.now_ns += passed < limit_ns ? passed : limit_ns;
}

int clock_gettime(clockid_t id, struct timespec *out)
{
    if (id != CLOCK_MONOTONIC)
        return (int)syscall(SYS_clock_gettime, id, out);
    *out = ns_to_timespec(advance_clock(CLOCK_STEP_NS));
    return 0;
}

/* Record the deadline and disarm the kernel's timer. epoll_wait makes it expire. */
int timerfd_settime(int fd, int flags, const struct itimerspec *value, struct itimerspec *old)
{
    test_clock.timer_fd = fd;
    test_clock.timer_ns = timespec_to_ns(value->it_value);
    if (test_clock.timer_ns && !(flags & TFD_TIMER_ABSTIME))
        test_clock.timer_ns += test_clock.now_ns;
    return (int)syscall(SYS_timerfd_settime, fd, 0, &(struct itimerspec){0}, old);
}

int epoll_wait(int fd, struct epoll_event *events, int events_max, int timeout_ms)
{
    uint64_t now = advance_clock(CLOCK_STEP_NS);
    uint64_t until = now + (timeout_ms < 0 ? 3600 * FC_NS_PER_S : (uint64_t)timeout_ms * FC_NS_PER_MS);
    if (test_clock.timer_ns && test_clock.timer_ns < until)
        until = test_clock.timer_ns;
    if (until > now) {
        struct timespec wait = ns_to_timespec(until - now);
        int ready = ppoll(&(struct pollfd){.fd = fd, .events = POLLIN}, 1, &wait, NULL);
        now = advance_clock(ready > 0 ? CLOCK_STEP_NS : until - now); /* Only this thread causes events. */
    }
    if (test_clock.timer_ns && test_clock.timer_ns <= now) {
        test_clock.timer_ns = 0;
        /* This fails if the timer's loop has been freed. */
        if (syscall(SYS_timerfd_settime, test_clock.timer_fd, 0, &(struct itimerspec){.it_value.tv_nsec = 1}, NULL) ==
            0)
            poll(&(struct pollfd){.fd = test_clock.timer_fd, .events = POLLIN}, 1, -1);
    }
    return epoll_pwait(fd, events, events_max, 0, NULL);
}
