#include "fc/net/conn.h"

#include <errno.h>
#include <linux/sockios.h>
#include <linux/tcp.h>
#include <netinet/in.h>
#include <sys/epoll.h>
#include <sys/ioctl.h>
#include <sys/socket.h>
#include <unistd.h>

/* A timeout that fires more than this many milliseconds late indicates a stalled event loop. Such a timeout is
 * postponed once, by GRACE_MS. */
#define STALL_MS 50
#define GRACE_MS 10
/* Bytes that fc_conn_send passes to a transport at once: one TLS record. */
#define SEND_STEP 16384u
#define KEEPALIVE_IDLE_S 60
#define KEEPALIVE_INTERVAL_S 10
#define KEEPALIVE_PROBES 3

static void on_task(fc_loop *loop, fc_task *task);
static void on_timer(fc_timer *timer, void *ctx);

/* Start or continue the transport's handshake on an outgoing connection. */
static void advance_handshake(fc_conn *c)
{
    int rc = c->transport ? c->transport->ops->connect(c) : 0;
    c->handshaking = rc == -EAGAIN;
    if (c->handshaking)
        return;
    c->connecting = false;
    if (rc < 0)
        c->ops->broken(c, rc);
    else if (c->ops->connected)
        c->ops->connected(c);
}

static void finish_connect(fc_conn *c)
{
    int err = 0;
    socklen_t len = sizeof err;
    if (getsockopt(c->io.fd, SOL_SOCKET, SO_ERROR, &err, &len) < 0)
        err = errno;
    if (err) {
        c->connecting = false;
        c->ops->broken(c, -err);
        return;
    }
    advance_handshake(c);
}

static void on_writable(fc_conn *c)
{
    c->writable = true;
    if (c->connecting) {
        finish_connect(c);
        if (c->dead)
            return;
    }
    /* Run the callbacks below even if the output queue is empty. A transport that has no socket of its own may have
     * just drained the queue, and the callbacks have yet to report that. */
    int rc = c->out.len ? fc_conn_flush(c) : 0;
    if (rc < 0) {
        c->ops->broken(c, rc);
        return;
    }
    if (c->over_high && c->out.bytes <= c->out_low) {
        c->over_high = false;
        if (c->ops->drain)
            c->ops->drain(c);
    }
    if (!c->dead && !c->out.len && c->write_blocked) {
        c->write_blocked = false;
        if (c->ops->sent)
            c->ops->sent(c);
    }
}

#define WRITABLE (EPOLLOUT | EPOLLHUP | EPOLLERR)

/* Advance both directions of a transport, because input may unblock its output. Returns false if the connection is
 * closed or still connecting. */
static bool on_transport(fc_conn *c, uint32_t events)
{
    if (events & WRITABLE)
        c->writable = true;
    if (c->handshaking)
        advance_handshake(c);
    else if (c->connecting && (events & WRITABLE))
        finish_connect(c);
    if (c->dead || c->connecting)
        return false;
    /* Never clear `readable` here. The owner may have set it to get a read callback for input that it has already
     * buffered. */
    c->readable |= c->transport->ops->pull(c);
    if (c->out.len || c->over_high || c->write_blocked)
        on_writable(c);
    if (!c->dead && c->finishing && c->writable)
        fc_conn_shutdown_write(c);
    return !c->dead;
}

void fc_conn_event(fc_conn *c, uint32_t events)
{
    if (events & (EPOLLRDHUP | EPOLLHUP))
        c->peer_closed = true;
    if (FC_UNLIKELY(c->transport != NULL)) {
        if (!on_transport(c, events))
            return;
    } else {
        if (events & (EPOLLIN | EPOLLRDHUP | EPOLLHUP | EPOLLERR))
            c->readable = true;
        if ((events & WRITABLE) && (!c->writable || c->out.len || c->connecting))
            on_writable(c);
    }
    if (c->dead)
        return;
    /* epoll reports a connection reset as EPOLLERR with EPOLLHUP. If reading is paused, no read will detect the reset,
     * so report it through the `broken` callback. */
    if (events & EPOLLERR)
        c->reset = true;
    if (c->reset && c->paused) {
        c->ops->broken(c, -ECONNRESET);
        return;
    }
    if (c->readable && !c->paused)
        c->ops->read(c);
    else if (c->paused && c->peer_closed && c->ops->hangup)
        c->ops->hangup(c);
}

static void on_events(fc_loop *loop, fc_io *io, uint32_t events)
{
    fc_conn_event(FC_CONTAINER_OF(io, fc_conn, io), events);
}

static void init_conn(fc_conn *c, fc_loop *loop, int fd, const fc_conn_ops *ops)
{
    c->io = (fc_io){.fn = on_events, .fd = fd};
    c->loop = loop;
    c->ops = ops;
    c->deadline_ms = c->progress_ms = c->progress_mark = c->received_ms = 0;
    c->timer = (fc_timer){.fn = on_timer};
    c->task = (fc_task){.fn = on_task};
    c->readable = c->peer_closed = c->reset = c->paused = c->over_high = c->write_blocked = c->aborting = c->dead =
        false;
    c->graced = c->handshaking = c->finishing = c->keepalive = false;
    c->transport = NULL;
    fc_outq_init(&c->out);
}

static int init_and_watch(fc_conn *c, fc_loop *loop, int fd, const fc_conn_ops *ops)
{
    init_conn(c, loop, fd, ops);
    return fc_loop_watch(loop, &c->io, EPOLLIN | EPOLLOUT | EPOLLRDHUP | EPOLLET);
}

int fc_conn_open(fc_conn *c, fc_loop *loop, int fd, const fc_conn_ops *ops)
{
    c->writable = true; /* Assume that a new socket is writable until a flush blocks. */
    c->connecting = false;
    return init_and_watch(c, loop, fd, ops);
}

int fc_conn_connect(fc_conn *c, fc_loop *loop, const struct sockaddr *addr, uint32_t addr_len, const fc_conn_ops *ops)
{
    int fd = socket(addr->sa_family, SOCK_STREAM | SOCK_NONBLOCK | SOCK_CLOEXEC, 0);
    if (fd < 0)
        return -errno;
    int one = 1;
    if (addr->sa_family != AF_UNIX)
        setsockopt(fd, IPPROTO_TCP, TCP_NODELAY, &one, sizeof one);
    int rc = connect(fd, addr, addr_len) < 0 ? -errno : 0;
    if (rc < 0 && rc != -EINPROGRESS) {
        close(fd);
        return rc;
    }
    /* Even if connect(2) succeeded immediately, report that from the event loop, so that ops->connected never runs
     * before this function returns. */
    c->writable = false;
    c->connecting = true;
    rc = init_and_watch(c, loop, fd, ops);
    if (rc < 0)
        close(fd);
    return rc;
}

void fc_conn_open_over(fc_conn *c, fc_loop *loop, fc_transport *transport, bool connecting, const fc_conn_ops *ops)
{
    c->writable = !connecting;
    c->connecting = connecting;
    init_conn(c, loop, -1, ops);
    c->handshaking = connecting;
    c->transport = transport;
}

void fc_conn_close(fc_conn *c)
{
    if (c->dead)
        return;
    c->dead = true;
    if (c->transport) {
        if (!c->out.len && !c->aborting)
            c->transport->ops->finish(c);
        c->transport->ops->free(c);
        c->transport = NULL;
    }
    /* Unregister explicitly. With close(2) alone, a forked child would keep the epoll entry and its dangling pointer
     * alive. */
    if (c->io.fd >= 0) {
        fc_loop_unwatch(c->loop, &c->io);
        close(c->io.fd);
        c->io.fd = -1;
    }
    fc_loop_timer_cancel(c->loop, &c->timer);
    fc_outq_clear(&c->out);
    fc_loop_later(c->loop, &c->task);
}

int fc_conn_release(fc_conn *c, fc_transport **transport)
{
    int fd = c->io.fd;
    fc_loop_unwatch(c->loop, &c->io);
    c->io.fd = -1;
    *transport = c->transport;
    c->transport = NULL;
    fc_conn_close(c);
    return fd;
}

/* Attach a transport, such as TLS, to the connection. Input that the transport has already buffered is not missed,
 * because epoll reports an initial event for every newly watched socket. */
void fc_conn_attach(fc_conn *c, fc_transport *transport)
{
    c->transport = transport;
    transport->ops->attach(c);
}

void fc_transport_free(fc_transport *transport) { transport->ops->free(&(fc_conn){.transport = transport}); }

void fc_conn_reset_on_close(fc_conn *c, bool reset)
{
    struct linger linger = {.l_onoff = reset, .l_linger = 0};
    if (!c->dead && c->io.fd >= 0)
        setsockopt(c->io.fd, SOL_SOCKET, SO_LINGER, &linger, sizeof linger);
    c->aborting = reset; /* Prevents the transport from sending a clean shutdown. */
}

void fc_conn_abort(fc_conn *c)
{
    fc_conn_reset_on_close(c, true);
    fc_conn_close(c);
}

static void on_task(fc_loop *loop, fc_task *task)
{
    fc_conn *c = FC_CONTAINER_OF(task, fc_conn, task);
    if (c->dead)
        c->ops->closed(c);
    else if (c->readable && !c->paused)
        c->ops->read(c);
}

ssize_t fc_conn_recv(fc_conn *c, void *p, size_t n)
{
    if (FC_UNLIKELY(c->transport != NULL))
        return c->transport->ops->recv(c, p, n);
    for (;;) {
        ssize_t got = recv(c->io.fd, p, n, 0);
        if (got >= 0) {
            /* A short read means that the socket is now empty. If the peer has closed, stay readable so that the next
             * read reports EOF. */
            if ((size_t)got < n && !c->peer_closed)
                c->readable = false;
            return got;
        }
        if (errno == EINTR)
            continue;
        c->readable = false;
        return -errno;
    }
}

void fc_conn_pause(fc_conn *c) { c->paused = true; }

void fc_conn_resume(fc_conn *c)
{
    if (!c->paused)
        return;
    c->paused = false;
    if (c->readable && !c->dead)
        fc_loop_later(c->loop, &c->task);
}

void fc_conn_schedule_read(fc_conn *c) { fc_loop_later(c->loop, &c->task); }

void fc_conn_force_read(fc_conn *c)
{
    c->readable = true;
    fc_loop_later(c->loop, &c->task);
}

int fc_conn_write_copy(fc_conn *c, const char *p, size_t n) { return fc_outq_push_copy(&c->out, c->loop->bufs, p, n); }

int fc_conn_flush(fc_conn *c)
{
    if (!c->writable) {
        c->write_blocked = c->out.len > 0;
        c->over_high |= fc_conn_full(c);
        return 0;
    }
    size_t before = c->out.bytes;
    int rc = FC_UNLIKELY(c->transport != NULL) ? c->transport->ops->send(c) : fc_outq_send(&c->out, c->io.fd);
    if (rc == -EAGAIN) {
        if (c->out.bytes < before) {
            c->progress_ms = fc_loop_now_ms(c->loop);
            c->progress_mark = 0;
        }
        c->writable = false;
        c->write_blocked = true;
        c->over_high |= fc_conn_full(c);
        return 0;
    }
    return rc;
}

/* Send as much as the transport accepts, and return the number of bytes taken or -errno. A partly sent TLS record must
 * stay in the output queue, so data is queued one record at a time to keep that queue small. */
static ssize_t send_through_transport(fc_conn *c, const char *p, size_t n)
{
    size_t taken = 0;
    while (taken < n && c->writable && !c->out.len) {
        size_t step = n - taken < SEND_STEP ? n - taken : SEND_STEP;
        int rc = fc_conn_write_copy(c, p + taken, step);
        if (rc < 0 || (rc = fc_conn_flush(c)) < 0)
            return rc;
        taken += step;
    }
    return (ssize_t)taken;
}

ssize_t fc_conn_send(fc_conn *c, const char *p, size_t n)
{
    ssize_t taken = 0;
    if (FC_UNLIKELY(c->transport != NULL)) {
        if ((taken = send_through_transport(c, p, n)) < 0)
            return taken;
    } else if (c->writable && !c->out.len) {
        do
            taken = send(c->io.fd, p, n, MSG_NOSIGNAL | MSG_DONTWAIT);
        while (taken < 0 && errno == EINTR);
        if (taken < 0 && errno != EAGAIN)
            return -errno;
        if (taken < 0)
            taken = 0;
        if ((size_t)taken < n)
            c->writable = false;
    }
    c->write_blocked |= (size_t)taken < n;
    return taken;
}

void fc_conn_shutdown_write(fc_conn *c)
{
    c->finishing = c->transport && c->transport->ops->finish(c) == -EAGAIN;
    if (!c->finishing && c->io.fd >= 0)
        shutdown(c->io.fd, SHUT_WR);
}

/* Update progress_ms, the last time at which the peer accepted data, from TCP_INFO. This is the earlier of the last
 * send and the last ACK. It advances only if new bytes were acknowledged, so that retransmissions do not count. */
static void sample_tcp(fc_conn *c, const struct tcp_info *info)
{
    uint64_t now = fc_loop_now_ms(c->loop);
    uint32_t age =
        info->tcpi_last_data_sent > info->tcpi_last_ack_recv ? info->tcpi_last_data_sent : info->tcpi_last_ack_recv;
    if (info->tcpi_bytes_acked != c->progress_mark && now > c->progress_ms + age)
        c->progress_ms = now - age;
    c->progress_mark = info->tcpi_bytes_acked;
}

/* Update progress_ms, the last time at which the peer read data, for a Unix socket. The peer has read if fewer bytes
 * are queued in the socket than at the last check. If a write has blocked since that check, the socket was full, so
 * compare with the size of its send buffer instead. */
static void sample_unread(fc_conn *c)
{
    int unread, size;
    socklen_t len = sizeof size;
    if (ioctl(c->io.fd, SIOCOUTQ, &unread) < 0)
        return;
    if (!c->progress_mark && !c->writable && getsockopt(c->io.fd, SOL_SOCKET, SO_SNDBUF, &size, &len) == 0)
        c->progress_mark = (uint64_t)size;
    if ((uint64_t)unread < c->progress_mark)
        c->progress_ms = fc_loop_now_ms(c->loop);
    c->progress_mark = (uint64_t)unread;
}

uint64_t fc_conn_progress_ms(fc_conn *c)
{
    struct tcp_info info = {0};
    socklen_t len = sizeof info;
    if (c->transport && c->transport->ops->progress)
        return c->transport->ops->progress(c);
    if (getsockopt(c->io.fd, IPPROTO_TCP, TCP_INFO, &info, &len) == 0)
        sample_tcp(c, &info);
    else
        sample_unread(c);
    return c->progress_ms;
}

void fc_conn_keepalive(fc_conn *c)
{
    if (c->keepalive || c->io.fd < 0)
        return;
    c->keepalive = true;
    setsockopt(c->io.fd, IPPROTO_TCP, TCP_KEEPIDLE, &(int){KEEPALIVE_IDLE_S}, sizeof(int));
    setsockopt(c->io.fd, IPPROTO_TCP, TCP_KEEPINTVL, &(int){KEEPALIVE_INTERVAL_S}, sizeof(int));
    setsockopt(c->io.fd, IPPROTO_TCP, TCP_KEEPCNT, &(int){KEEPALIVE_PROBES}, sizeof(int));
    setsockopt(c->io.fd, SOL_SOCKET, SO_KEEPALIVE, &(int){1}, sizeof(int));
}

size_t fc_conn_backlog(const fc_conn *c)
{
    /* The ioctl fails for a Unix socket, which has no unsent bytes because writes go directly to the peer. */
    int unsent;
    return c->out.bytes + (c->io.fd >= 0 && ioctl(c->io.fd, SIOCOUTQNSD, &unsent) == 0 ? (size_t)unsent : 0);
}

static void on_timer(fc_timer *timer, void *ctx)
{
    fc_conn *c = FC_CONTAINER_OF(timer, fc_conn, timer);
    fc_loop *loop = ctx;
    bool graced = c->graced;
    c->graced = false;
    if (!c->deadline_ms)
        return;
    if (c->deadline_ms > loop->polled_ms) {
        fc_loop_timer(loop, timer, c->deadline_ms);
        return;
    }
    /* The event loop was blocked past the deadline. Postpone the timeout once, because the peer's input may have
     * arrived but not been processed. */
    if (!graced && fc_loop_now_ms(loop) > c->deadline_ms + STALL_MS) {
        c->graced = true;
        fc_loop_timer(loop, timer, fc_loop_now_ms(loop) + GRACE_MS);
        return;
    }
    c->deadline_ms = 0;
    c->ops->timeout(c);
}

void fc_conn_deadline(fc_conn *c, uint64_t at_ms)
{
    c->deadline_ms = at_ms;
    if (at_ms && (!fc_timer_armed(&c->timer) || c->timer.at > at_ms))
        fc_loop_timer(c->loop, &c->timer, at_ms);
}
