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
static void poll_commits(wal_log *self)
{
    shard *sh = self->sh;
    int error = fc_wal_error(self->wal);
    kvs_shard_commit(sh, fc_wal_durable(self->wal));
    if (error)
        fail_log(sh, error);
    else if (sh->proposed && !fc_wal_watch_for(self->wal, &self->watch, sh->proposed->position))
        fc_loop_later(sh->s->loop, &self->later); /* That entry was synced meanwhile, so no notification will come. */
}

static void on_event(fc_loop *loop, fc_io *io, uint32_t events)
{
    wal_log *self = FC_CONTAINER_OF(io, wal_log, io);
    uint64_t count;
    if (read(io->fd, &count, sizeof count) == sizeof count)
        poll_commits(self);
}

static void on_later(fc_loop *loop, fc_task *task)
{
    wal_log *self = FC_CONTAINER_OF(task, wal_log, later);
    if (self->io.fn)
        poll_commits(self);
}

static void request_commit(kv_log *log, uint64_t position)
{
    wal_log *self = FC_CONTAINER_OF(log, wal_log, log);
    if (!fc_wal_watch_for(self->wal, &self->watch, position))
        fc_loop_later(self->sh->s->loop, &self->later);
}

/* Appends an entry to the write-ahead log, in several records if it is large. Returns 0 and sets *position, or returns
 * an error of kv_log_ops.propose. */
static int propose(kv_log *log, fc_slice entry, uint32_t flags, uint64_t *position)
{
    wal_log *self = FC_CONTAINER_OF(log, wal_log, log);
    size_t at = 0;
    size_t part_bytes_max = kvs_wal_part_bytes(self->sh->s);
    /* Check for space first, so that a full disk does not stop a large entry halfway. */
    if (entry.n > part_bytes_max && !fc_wal_has_space(self->wal, entry.n))
        return -ENOSPC;
    do { /* If a later part fails, replay drops the earlier ones. */
        fc_slice part;
        uint8_t kind = fc_part_take(entry, &at, part_bytes_max, &part);
        uint32_t part_flags = flags;
        if (kind & FC_PART_CONTINUES)
            part_flags |= FC_WAL_CONTINUES;
        if (kind & FC_PART_MORE) /* Only the last part needs to cause a sync. */
            part_flags |= FC_WAL_LAZY;
        int error = fc_wal_append(self->wal, KV_RECORD + kind, &part, 1, part_flags, position);
        if (error == FC_WAL_EFULL) { /* The next sync makes room, and kvs_shard_commit then resumes the shard. */
            request_commit(log, fc_wal_durable(self->wal) + 1);
            return -EAGAIN;
        }
        if (error < 0)
            return error;
    } while (at < entry.n);
    if (!(flags & PROPOSE_UNFLUSHED))
        request_commit(log, *position);
    return 0;
}

/* Stops the write-ahead log at shutdown, and completes the batches that it has made durable. Returns 0 or its error. */
static int finish(kv_log *log)
{
    wal_log *self = FC_CONTAINER_OF(log, wal_log, log);
    int error = fc_wal_stop(self->wal);
    kvs_shard_commit(self->sh, fc_wal_durable(self->wal));
    if (error)
        fail_log(self->sh, error);
    return error;
}

static void free_log(kv_log *log)
{
    wal_log *self = FC_CONTAINER_OF(log, wal_log, log);
    fc_wal_watch_remove(self->wal, &self->watch);
    fc_loop_unwatch(self->sh->s->loop, &self->io);
    close(self->io.fd);
    free(self);
}

static const kv_log_ops ops = {
    .propose = propose, .request_commit = request_commit, .finish = finish, .free = free_log};

kv_log *kvs_standalone_log_new(shard *sh, fc_wal *wal)
{
    wal_log *self = calloc(1, sizeof *self);
    int fd = eventfd(0, EFD_NONBLOCK | EFD_CLOEXEC);
    if (self && fd >= 0) {
        *self = (wal_log){.log.ops = &ops,
                          .sh = sh,
                          .wal = wal,
                          .watch = {.event_fd = fd, .wanted = FC_WAL_NOTHING},
                          .io = {.fn = on_event, .fd = fd},
                          .later.fn = on_later};
        if (fc_loop_watch(sh->s->loop, &self->io, EPOLLIN) == 0) {
            fc_wal_watch_add(wal, &self->watch);
            return &self->log;
        }
    }
    if (fd >= 0)
        close(fd);
    free(self);
    return NULL;
}
