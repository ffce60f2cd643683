/* A preloaded library that exposes races in tests by pausing Python threads at random.
 *
 * A pause follows a wake-up or a write, which is where a busy kernel is most likely to run another process first.
 */
#define _GNU_SOURCE
#include <dlfcn.h>
#include <errno.h>
#include <poll.h>
#include <semaphore.h>
#include <stdlib.h>
#include <sys/epoll.h>
#include <sys/socket.h>
#include <sys/uio.h>
#include <time.h>
#include <unistd.h>

enum { LONGEST_PAUSE_MS = 100, CALLS_PER_PAUSE = 6, RUN_TO_PAUSE_RATIO = 4, BURST_MS = 1000 };

extern int Py_IsInitialized(void) __attribute__((weak));

static void maybe_pause(void)
{
    /* A rate limit keeps a busy thread running for most of the time. */
    static __thread long long next_pause_ms;
    struct timespec now;
    clock_gettime(CLOCK_MONOTONIC, &now);
    long long now_ms = now.tv_sec * 1000LL + now.tv_nsec / 1000000;
    unsigned seed = (unsigned)now.tv_nsec;
    if (!Py_IsInitialized || now_ms + BURST_MS < next_pause_ms || rand_r(&seed) % CALLS_PER_PAUSE)
        return;
    int saved_errno = errno, pause_ms = rand_r(&seed) % LONGEST_PAUSE_MS;
    next_pause_ms = (next_pause_ms > now_ms ? next_pause_ms : now_ms) + pause_ms * RUN_TO_PAUSE_RATIO;
    poll(NULL, 0, pause_ms);
    errno = saved_errno;
}

#define PAUSE_AFTER(type, name, parameters, arguments) \
    type name parameters                               \
    {                                                  \
        static type(*real) parameters;                 \
        if (!real)                                     \
            real = dlsym(RTLD_NEXT, #name);            \
        type result = real arguments;                  \
        maybe_pause();                                 \
        return result;                                 \
    }

PAUSE_AFTER(int, epoll_wait, (int fd, struct epoll_event *events, int count, int ms), (fd, events, count, ms))
PAUSE_AFTER(int, sem_wait, (sem_t * semaphore), (semaphore))
PAUSE_AFTER(ssize_t, write, (int fd, const void *data, size_t size), (fd, data, size))
PAUSE_AFTER(ssize_t, writev, (int fd, const struct iovec *parts, int count), (fd, parts, count))
PAUSE_AFTER(ssize_t, send, (int fd, const void *data, size_t size, int flags), (fd, data, size, flags))
PAUSE_AFTER(ssize_t, sendmsg, (int fd, const struct msghdr *message, int flags), (fd, message, flags))
