#include "file_io.h"

#include <errno.h>
#include <stdlib.h>
#include <sys/epoll.h>
#include <sys/eventfd.h>
#include <unistd.h>

#define THREADS_MAX 4

struct proxy_file_io {
    fc_pool *pool;
    fc_pool_completion_queue completions;
    fc_io event;
};

static void run_job(fc_pool_job *job)
{
    proxy_file_op *op = FC_CONTAINER_OF(job, proxy_file_op, job);
    op->run(op);
}

static void on_completions(fc_loop *loop, fc_io *event, uint32_t events)
{
    struct proxy_file_io *io = FC_CONTAINER_OF(event, struct proxy_file_io, event);
    eventfd_t signals;
    eventfd_read(event->fd, &signals);
    for (fc_pool_job *job = fc_pool_take(&io->completions), *next; job; job = next) {
        next = job->next;
        proxy_file_op *op = FC_CONTAINER_OF(job, proxy_file_op, job);
        op->done(op);
        fc_loop_touch(loop);
    }
}

static int start(fc_proxy *proxy)
{
    int fd = eventfd(0, EFD_NONBLOCK | EFD_CLOEXEC);
    if (fd < 0)
        return -errno;
    struct proxy_file_io *io = malloc(sizeof *io);
    fc_pool *pool = fc_pool_new(THREADS_MAX);
    int rc = -ENOMEM;
    if (io && pool) {
        *io = (struct proxy_file_io){.pool = pool, .completions.event_fd = fd, .event = {on_completions, fd}};
        rc = fc_loop_watch(proxy->server.loop, &io->event, EPOLLIN);
    }
    if (rc < 0) {
        fc_pool_close(pool);
        free(io);
        close(fd);
        return rc;
    }
    proxy->file_io = io;
    return 0;
}

int proxy_file_submit(fc_proxy *proxy, proxy_file_op *op)
{
    int rc = proxy->file_io ? 0 : start(proxy);
    if (rc < 0)
        return rc;
    op->job = (fc_pool_job){.run = run_job, .completions = &proxy->file_io->completions};
    return fc_pool_submit(proxy->file_io->pool, &op->job);
}

void proxy_file_io_stop(fc_proxy *proxy)
{
    /* A `done` callback may submit another operation, such as closing its file, which starts a new pool. */
    while (proxy->file_io) {
        struct proxy_file_io *io = proxy->file_io;
        proxy->file_io = NULL;
        fc_pool_close(io->pool);
        fc_loop_unwatch(proxy->server.loop, &io->event);
        on_completions(proxy->server.loop, &io->event, 0);
        close(io->event.fd);
        free(io);
    }
}
