/* Accepting connections without using up the process's file descriptors; see fc/accept.h. */
#include "fc/accept.h"

#include <errno.h>
#include <fcntl.h>
#include <limits.h>
#include <netinet/in.h>
#include <netinet/tcp.h>
#include <string.h>
#include <sys/resource.h>
#include <sys/socket.h>
#include <unistd.h>

#define SHARES 16
#define SHARE_MAX 1024

/* Not cached, because an operator can change the limit of a running process with prlimit(1). */
static int fd_limit(void)
{
    struct rlimit limit;
    return getrlimit(RLIMIT_NOFILE, &limit) < 0 || limit.rlim_cur > INT_MAX ? INT_MAX : (int)limit.rlim_cur;
}

static int share_of(int limit)
{
    return limit < SHARES ? 1 : limit / SHARES < SHARE_MAX ? limit / SHARES : SHARE_MAX;
}

static bool is_reserved(int fd, fc_fd_use use)
{
    int limit = fd_limit();
    return fd >= limit - (int)use * share_of(limit);
}

uint32_t fc_fd_share(void) { return (uint32_t)share_of(fd_limit()); }

bool fc_fd_available(const fc_loop *loop, fc_fd_use use)
{
    int next = fcntl(loop->wake_fd, F_DUPFD_CLOEXEC, 0);
    if (next < 0)
        return false;
    close(next);
    return !is_reserved(next, use);
}

void fc_reject(fc_loop *loop, int fd, const char *rejection)
{
    if (rejection) {
        char request[4096]; /* Closing with unread input resets the connection, which can discard the rejection. */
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
        fc_reject(loop, fd, rejection);
        return -ECONNABORTED;
    }
    if (from.ss_family != AF_UNIX)
        setsockopt(fd, IPPROTO_TCP, TCP_NODELAY, &one, sizeof one);
    *peer = fc_addr_from((struct sockaddr *)&from);
    return fd;
}
