/* The log of a standalone node. An entry is committed once it is synced to the local disk. */
#include <errno.h>
#include <stdlib.h>
#include <sys/epoll.h>
#include <sys/eventfd.h>
#include <unistd.h>

#include "fc/base/event.h"
#include "kv/core/commit.h"
#include "kv/core/data_dir.h"
#include "kv/core/server.h"
#include "kv/topology/node_files.h"
#include "standalone.h"

_Static_assert((int)PROPOSE_URGENT == (int)FC_WAL_URGENT && (int)PROPOSE_UNFLUSHED == (int)FC_WAL_LAZY,
               "PROPOSE_* flags must equal the corresponding FC_WAL_* flags");

typedef struct wal_log {
    kv_log log;
    shard *sh;
    fc_wal *wal;
    fc_wal_watch watch;
    fc_io io;
    /* Task that checks for newly durable entries. It is scheduled if an entry was synced so quickly that the
     * write-ahead log will send no notification for it. */
    fc_task later;
} wal_log;

static void fail_log(shard *sh, int error)
{
    sh->s->stats.error = error;
    kvs_shard_fail_proposed(sh, KV_UNKNOWN);
}

/* Commits the durable entries, and watches for the next pending one. */
static void poll_commits(wal_log *l)
{
    shard *sh = l->sh;
    int error = fc_wal_error(l->wal);
    kvs_shard_commit(sh, fc_wal_durable(l->wal));
    if (error)
        fail_log(sh, error);
    else if (sh->proposed && !fc_wal_watch_for(l->wal, &l->watch, sh->proposed->position))
        fc_loop_later(sh->s->loop, &l->later);
}

static void on_event(fc_loop *loop, fc_io *io, uint32_t events)
{
    wal_log *l = FC_CONTAINER_OF(io, wal_log, io);
    uint64_t count;
    if (read(io->fd, &count, sizeof count) == sizeof count)
        poll_commits(l);
}

static void on_later(fc_loop *loop, fc_task *task)
{
    wal_log *l = FC_CONTAINER_OF(task, wal_log, later);
    if (l->io.fn)
        poll_commits(l);
}

static void request_commit(kv_log *log, uint64_t position)
{
    wal_log *l = FC_CONTAINER_OF(log, wal_log, log);
    if (!fc_wal_watch_for(l->wal, &l->watch, position))
        fc_loop_later(l->sh->s->loop, &l->later);
}

static int propose(kv_log *log, fc_slice entry, uint32_t flags, uint64_t *position)
{
    wal_log *l = FC_CONTAINER_OF(log, wal_log, log);
    size_t at = 0, max = kvs_wal_part_bytes(l->sh->s);
    if (entry.n > max && !fc_wal_has_space(l->wal, entry.n))
        return -ENOSPC;
    do { /* If a later part fails, replay drops the earlier ones. */
        fc_slice part;
        uint8_t kind = fc_part_take(entry, &at, max, &part);
        uint32_t extra = (kind & FC_PART_CONTINUES ? FC_WAL_CONTINUES : 0) | (kind & FC_PART_MORE ? FC_WAL_LAZY : 0);
        int error = fc_wal_append(l->wal, KV_RECORD + kind, &part, 1, flags | extra, position);
        if (error == FC_WAL_EFULL) /* The next sync makes room, and kvs_shard_commit then resumes the shard. */
            request_commit(log, fc_wal_durable(l->wal) + 1);
        if (error < 0)
            return error == FC_WAL_EFULL ? -EAGAIN : error;
    } while (at < entry.n);
    if (!(flags & PROPOSE_UNFLUSHED))
        request_commit(log, *position);
    return 0;
}

static int finish(kv_log *log)
{
    wal_log *l = FC_CONTAINER_OF(log, wal_log, log);
    int error = fc_wal_stop(l->wal);
    kvs_shard_commit(l->sh, fc_wal_durable(l->wal));
    if (error)
        fail_log(l->sh, error);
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
    .propose = propose, .request_commit = request_commit, .finish = finish, .free = free_log};

kv_log *kvs_standalone_log_new(shard *sh, fc_wal *wal)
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
