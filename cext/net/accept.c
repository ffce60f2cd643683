/* Accepting connections without using up the process's file descriptors; see fc/net/accept.h. */
#include "fc/net/accept.h"

#include <errno.h>
#include <fcntl.h>
#include <limits.h>
#include <netinet/in.h>
#include <netinet/tcp.h>
#include <stdlib.h>
#include <string.h>
#include <sys/epoll.h>
#include <sys/resource.h>
#include <sys/socket.h>
#include <unistd.h>

#include "fc/ds/list.h"

#define BACKOFF_MS 100
#define SHARES 16
#define SHARE_MAX 1024
#define STARTUP_FILES 32 /* A worker has about this many open files before the first client connects. */
/* File descriptors that upstream connections must leave free for new clients, in multiples of fc_fd_share() (normally
 * 1/16 of the descriptor limit). */
#define NEW_CLIENT_SHARES 2
#define UPSTREAM_RESERVE_MAX (4 * SHARE_MAX)

/* Return the soft RLIMIT_NOFILE. It is not cached, because an operator can change it at run time with prlimit(1). */
static int fd_limit(void)
{
    struct rlimit limit;
    return getrlimit(RLIMIT_NOFILE, &limit) < 0 || limit.rlim_cur > INT_MAX ? INT_MAX : (int)limit.rlim_cur;
}

static int share_of(int limit) { return limit < SHARES ? 1 : limit / SHARES < SHARE_MAX ? limit / SHARES : SHARE_MAX; }

static bool is_reserved(int fd, fc_fd_use use)
{
    int limit = fd_limit();
    return fd >= limit - (int)use * share_of(limit);
}

uint32_t fc_fd_share(void) { return (uint32_t)share_of(fd_limit()); }

uint32_t fc_fd_clients_max(bool proxied)
{
    int limit = fd_limit(), clients = limit - FC_FD_CLIENT * share_of(limit) - STARTUP_FILES;
    if (proxied)
        clients -= clients / 2 < UPSTREAM_RESERVE_MAX ? clients / 2 : UPSTREAM_RESERVE_MAX;
    return clients > 1 ? (uint32_t)clients : 1;
}

uint32_t fc_fd_extra_max(fc_loop *loop, uint32_t clients)
{
    if (loop->fd_limit_ms != fc_loop_now_ms(loop)) { /* Most HTTP/2 requests get here, so avoid the system call. */
        loop->fd_limit_ms = fc_loop_now_ms(loop);
        loop->fd_limit = fd_limit();
    }
    int limit = loop->fd_limit, share = share_of(limit);
    int64_t extra = limit - (FC_FD_CLIENT + NEW_CLIENT_SHARES) * share - STARTUP_FILES;
    extra -= clients + (clients < UPSTREAM_RESERVE_MAX ? clients : UPSTREAM_RESERVE_MAX);
    return (uint32_t)(extra > share ? extra : share);
}

void fc_fd_pool_add(fc_loop *loop, fc_fd_pool *pool) { FC_LIST_PUSH(&loop->fd_pools, pool); }

void fc_fd_pool_remove(fc_fd_pool *pool)
{
    if (pool->link)
        FC_LIST_REMOVE(pool);
}

static bool close_idle_descriptor(fc_loop *loop)
{
    for (fc_fd_pool *pool = loop->fd_pools; pool; pool = pool->next)
        if (pool->close_one(pool))
            return true;
    return false;
}

/* Duplicate `fd`, avoiding the highest descriptor numbers, which are reserved for kinds of connection with a higher
 * priority than `use` (client, upstream, admin or peer). Closes idle connections to free a number if necessary. Returns
 * the new descriptor, or -1 on failure. */
static int duplicate_unreserved(fc_loop *loop, int fd, fc_fd_use use)
{
    do {
        int duplicate = fcntl(fd, F_DUPFD_CLOEXEC, 0);
        if (duplicate >= 0 && !is_reserved(duplicate, use))
            return duplicate;
        if (duplicate >= 0)
            close(duplicate);
    } while (close_idle_descriptor(loop));
    return -1;
}

bool fc_fd_available(fc_loop *loop, fc_fd_use use)
{
    int next = duplicate_unreserved(loop, loop->wake_fd, use);
    if (next < 0)
        loop->stats.fd_shortages++;
    else
        close(next);
    return next >= 0;
}

bool fc_fd_is_free(fc_loop *loop, fc_fd_use use)
{
    int next = fcntl(loop->wake_fd, F_DUPFD_CLOEXEC, 0);
    if (next >= 0)
        close(next);
    return next >= 0 && !is_reserved(next, use);
}

void fc_reject(fc_loop *loop, int fd, const char *rejection)
{
    if (rejection) {
        /* Read the request first. Closing with unread input resets the connection, and the client could lose the
         * rejection message. */
        char request[4096];
        (void)!recv(fd, request, sizeof request, MSG_DONTWAIT);
        (void)!send(fd, rejection, strlen(rejection), MSG_NOSIGNAL | MSG_DONTWAIT);
    }
    close(fd);
    loop->stats.rejected++;
}

int fc_accept(fc_loop *loop, int listener, fc_fd_use use, const char *rejection, fc_addr *peer)
{
    struct sockaddr_storage from;
    socklen_t len = sizeof from;
    int fd = accept4(listener, (struct sockaddr *)&from, &len, SOCK_NONBLOCK | SOCK_CLOEXEC), one = 1;
    if (fd < 0) {
        if (errno == EINTR || errno == ECONNABORTED)
            return -ECONNABORTED;
        if (errno != EAGAIN) {
            loop->stats.accept_errors++;
            loop->stats.accept_errno = errno;
        }
        return -errno;
    }
    if (is_reserved(fd, use)) {
        int lower = duplicate_unreserved(loop, fd, use);
        if (lower < 0) {
            fc_reject(loop, fd, rejection);
            return -ECONNABORTED;
        }
        close(fd);
        fd = lower;
    }
    if (from.ss_family != AF_UNIX)
        setsockopt(fd, IPPROTO_TCP, TCP_NODELAY, &one, sizeof one);
    *peer = fc_addr_from((struct sockaddr *)&from);
    return fd;
}

void fc_listener_watch(fc_listener *l, bool on)
{
    if (l->is_watched != on)
        fc_loop_rewatch(l->loop, &l->io, on ? EPOLLIN : 0);
    l->is_watched = on;
}

static void on_retry(fc_timer *timer, void *ctx)
{
    fc_listener_watch(FC_CONTAINER_OF(timer, fc_listener, retry), true);
}

void fc_listener_back_off(fc_listener *l)
{
    fc_listener_watch(l, false);
    fc_loop_timer(l->loop, &l->retry, fc_loop_now_ms(l->loop) + BACKOFF_MS);
}

int fc_listener_add(fc_listener **list, fc_loop *loop, fc_io io, void *owner, const void *settings)
{
    fc_listener *l = malloc(sizeof *l);
    if (!l)
        return -ENOMEM;
    io.fd = fcntl(io.fd, F_DUPFD_CLOEXEC, STDERR_FILENO + 1);
    if (io.fd < 0) {
        int error = -errno;
        free(l);
        return error;
    }
    *l = (fc_listener){*list, io, loop, owner, settings, .retry.fn = on_retry, .is_watched = true};
    int error = fc_loop_watch(loop, &l->io, EPOLLIN);
    if (error < 0) {
        close(io.fd);
        free(l);
        return error;
    }
    *list = l;
    return 0;
}

static void free_listener(fc_loop *loop, fc_task *task) { free(FC_CONTAINER_OF(task, fc_listener, free_task)); }

void fc_listeners_close(fc_listener **list)
{
    while (*list) {
        fc_listener *l = *list;
        *list = l->next;
        fc_loop_timer_cancel(l->loop, &l->retry);
        fc_loop_unwatch(l->loop, &l->io);
        close(l->io.fd);
        l->free_task.fn = free_listener;
        fc_loop_later(l->loop, &l->free_task);
    }
}
