/* The log of a node that stands alone: an entry is decided when it is on this disk. */
#include <errno.h>
#include <stdlib.h>
#include <sys/epoll.h>
#include <sys/eventfd.h>
#include <unistd.h>

#include "fc/base/event.h"
#include "internal.h"

_Static_assert((int)PROPOSE_URGENT == (int)FC_WAL_URGENT && (int)PROPOSE_UNFLUSHED == (int)FC_WAL_LAZY,
               "they are handed on");

typedef struct wal_log {
    kv_log log;
    shard *sh;
    fc_wal *wal;
    fc_wal_watch watch;
    fc_io io;
    fc_task later; /* something is decided already */
} wal_log;

static void lose(shard *sh, int error)
{
    sh->s->stats.error = error;
    shard_lost(sh, KV_UNKNOWN);
}

/* Tells what is decided, and waits for the next that is not. */
static void look(wal_log *l)
{
    shard *sh = l->sh;
    int error = fc_wal_error(l->wal);
    shard_decided(sh, fc_wal_durable(l->wal));
    if (error)
        lose(sh, error);
    else if (sh->proposed && !fc_wal_watch_for(l->wal, &l->watch, sh->proposed->position))
        fc_loop_later(sh->s->loop, &l->later);
}

static void on_event(fc_loop *loop, fc_io *io, uint32_t events)
{
    (void)loop, (void)events;
    wal_log *l = FC_CONTAINER_OF(io, wal_log, io);
    uint64_t count;
    if (read(io->fd, &count, sizeof count) == sizeof count)
        look(l);
}

static void on_later(fc_loop *loop, fc_task *task)
{
    (void)loop;
    wal_log *l = FC_CONTAINER_OF(task, wal_log, later);
    if (l->io.fn)
        look(l);
}

static void settle(kv_log *log, uint64_t position)
{
    wal_log *l = FC_CONTAINER_OF(log, wal_log, log);
    if (!fc_wal_watch_for(l->wal, &l->watch, position))
        fc_loop_later(l->sh->s->loop, &l->later);
}

static int propose(kv_log *log, fc_slice entry, uint32_t how, uint64_t *position)
{
    wal_log *l = FC_CONTAINER_OF(log, wal_log, log);
    int error = fc_wal_append(l->wal, KV_RECORD, &entry, 1, how, position);
    if (error < 0)
        return error;
    if (!(how & PROPOSE_UNFLUSHED))
        settle(log, *position);
    return 0;
}

static void forget(kv_log *log, uint64_t position)
{
    fc_wal_truncate_before(FC_CONTAINER_OF(log, wal_log, log)->wal, position);
    fc_event_log(FC_EVENT_INFO, FC_EVENT_NO_GROUP,
                 "compacted the write-ahead log after a snapshot (up to position %llu)", (unsigned long long)position);
}

static int finish(kv_log *log)
{
    wal_log *l = FC_CONTAINER_OF(log, wal_log, log);
    int error = fc_wal_stop(l->wal);
    shard_decided(l->sh, fc_wal_durable(l->wal));
    if (error)
        lose(l->sh, error);
    return error;
}

static void free_log(kv_log *log)
{
    wal_log *l = FC_CONTAINER_OF(log, wal_log, log);
    fc_wal_watch_remove(l->wal, &l->watch);
    fc_loop_unwatch(l->sh->s->loop, &l->io);
    close(l->io.fd);
    free(l);
}

static const kv_log_ops ops = {
    .propose = propose, .settle = settle, .forget = forget, .finish = finish, .free = free_log};

kv_log *log_of_wal(shard *sh, fc_wal *wal)
{
    wal_log *l = calloc(1, sizeof *l);
    int fd = eventfd(0, EFD_NONBLOCK | EFD_CLOEXEC);
    if (l && fd >= 0) {
        *l = (wal_log){.log.ops = &ops,
                       .sh = sh,
                       .wal = wal,
                       .watch = {.event_fd = fd, .wanted = FC_WAL_NOTHING},
                       .io = {.fn = on_event, .fd = fd},
                       .later.fn = on_later};
        if (fc_loop_watch(sh->s->loop, &l->io, EPOLLIN) == 0) {
            fc_wal_watch_add(wal, &l->watch);
            return &l->log;
        }
    }
    if (fd >= 0)
        close(fd);
    free(l);
    return NULL;
}
