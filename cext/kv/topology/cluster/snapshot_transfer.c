/* Snapshot transfer between nodes (Raft InstallSnapshot). A follower that needs compacted log entries receives the
 * leader's latest snapshot file and writes it to disk. A background thread loads it into a new keyspace, which then
 * replaces the shard's current one. */
#include <errno.h>
#include <pthread.h>
#include <stdio.h>
#include <stdlib.h>

#include "cluster.h"
#include "fc/base/thread.h"
#include "fc/storage/names.h"
#include "kv/core/data_dir.h"
#include "kv/core/server.h"
#include "kv/core/snapshot.h"
#include "replica.h"
#include "snapshot_transfer.h"

static void temp_name(char name[SNAPSHOT_NAME_MAX], const shard *sh)
{
    snprintf(name, SNAPSHOT_NAME_MAX, "taken-%u.copy~", sh->number);
}

/* --- sending ------------------------------------------------------------------------------------------------------ */

void *kvs_snapshot_send_open(void *owner, fc_raft_snapshot_meta *meta)
{
    const shard *sh = owner;
    char name[SNAPSHOT_NAME_MAX];
    fc_file *file;
    if (!sh->snapshot.raft.index)
        return NULL;
    kvs_snapshot_name(name, (snapshot_id){sh->number, sh->snapshot.position});
    if (fc_disk_file(sh->s->disk, name, FC_FILE_READ, &file) < 0)
        return NULL;
    *meta = sh->snapshot.raft;
    return file;
}

int64_t kvs_snapshot_send_read(void *owner, void *file, uint64_t offset, char *p, size_t n)
{
    int64_t left = fc_file_size(file) - (int64_t)offset;
    if (left <= 0)
        return left < 0 ? -EINVAL : 0;
    n = n < (size_t)left ? n : (size_t)left;
    int error = fc_file_read(file, p, n, offset);
    return error ? error : (int64_t)n;
}

void kvs_snapshot_send_close(void *owner, void *file) { fc_file_close(file); }

/* --- receiving ---------------------------------------------------------------------------------------------------- */

typedef struct snapshot_receiver {
    shard *sh;
    fc_file *file;
    uint64_t written;
    fc_keyspace *keyspace;
    snapshot_header header;
    int error;
    bool loading;   /* The loader thread has been started. */
    bool cancelled; /* The loaded keyspace must be discarded. */
    pthread_t thread;
    fc_job job;
} snapshot_receiver;

static void free_receiver(snapshot_receiver *t)
{
    if (t->file)
        fc_file_close(t->file);
    fc_keyspace_free(t->keyspace);
    free(t);
}

bool kvs_snapshot_is_installing(const shard *sh)
{
    return replica_of(sh)->receiver && replica_of(sh)->receiver->loading;
}

int kvs_snapshot_receive_begin(void *owner, const fc_raft_snapshot_meta *meta)
{
    shard *sh = owner;
    fc_disk *disk = sh->s->disk;
    char name[SNAPSHOT_NAME_MAX];
    if (kvs_snapshot_is_installing(sh))
        return -EBUSY;
    kvs_snapshot_receive_cancel(sh);
    snapshot_receiver *t = calloc(1, sizeof *t);
    if (!t)
        return -ENOMEM;
    t->sh = sh;
    temp_name(name, sh);
    fc_disk_remove(disk, name);
    int error = fc_disk_file(disk, name, FC_FILE_CREATE, &t->file);
    if (error) {
        free(t);
        return error;
    }
    replica_of(sh)->receiver = t;
    return 0;
}

static void *load(void *arg)
{
    snapshot_receiver *t = arg;
    server *s = t->sh->s;
    char name[SNAPSHOT_NAME_MAX], temp[SNAPSHOT_NAME_MAX];
    temp_name(temp, t->sh);
    t->error = fc_file_sync(t->file);
    if (!t->error)
        t->error = kvs_snapshot_load_file(s->disk, temp, t->keyspace, &t->header);
    kvs_snapshot_name(name, (snapshot_id){t->sh->number, t->header.position});
    if (!t->error)
        t->error = fc_disk_rename(s->disk, temp, name);
    if (!t->error)
        t->error = fc_names_sync(s->disk);
    if (!t->error)
        kvs_data_dir_expect_snapshot(s->disk, t->sh->number);
    fc_loop_post(s->loop, &t->job);
    return NULL;
}

static void on_loaded(fc_loop *loop, fc_job *job)
{
    snapshot_receiver *t = FC_CONTAINER_OF(job, snapshot_receiver, job);
    if (t->cancelled) {
        free_receiver(t);
        return;
    }
    shard *sh = t->sh;
    server *s = sh->s;
    pthread_join(t->thread, NULL);
    replica_of(sh)->receiver = NULL;
    s->stats.snapshot_error = t->error;
    if (t->error) {
        fc_raft_group_snapshot_reject(replica_of(sh)->group);
    } else if (fc_raft_group_restore(replica_of(sh)->group, &t->header.raft) == 0) {
        replica_of(sh)->checksum = (replica_checksum){0};
        kvs_shard_set_keyspace(sh, t->keyspace);
        t->keyspace = NULL;
        kvs_snapshot_restore_position(sh, &t->header);
        s->stats.snapshots_received++;
        kvs_snapshot_remove_others(s->disk, (snapshot_id){sh->number, t->header.position});
        if (sh->forwards)
            cluster_of(s)->mode->snapshot_installed(sh);
    }
    free_receiver(t);
}

int kvs_snapshot_receive_chunk(void *owner, uint64_t offset, const char *p, size_t n, bool last)
{
    shard *sh = owner;
    snapshot_receiver *t = replica_of(sh)->receiver;
    if (!t || t->loading || offset != t->written)
        return -EINVAL;
    int error = fc_file_write(t->file, p, n, offset);
    if (!error)
        error = fc_file_writeback(t->file, offset, n);
    if (error)
        return error;
    t->written += n;
    fc_raft_group_snapshot_ack(replica_of(sh)->group, t->written);
    if (!last)
        return 0;
    /* A local snapshot deletes the shard's other snapshot files when it is complete, so it must not run while the
     * loader thread installs this one. It is repeated afterwards, because the installation can still fail. */
    sh->snapshot_requested |= kvs_snapshot_cancel(sh);
    t->job.done = on_loaded;
    t->keyspace = kvs_keyspace_new(sh->s);
    t->loading = t->keyspace && fc_thread_start(&t->thread, load, t) == 0;
    return t->loading ? 0 : -ENOMEM;
}

void kvs_snapshot_receive_cancel(shard *sh)
{
    snapshot_receiver *t = replica_of(sh)->receiver;
    replica_of(sh)->receiver = NULL;
    if (!t)
        return;
    if (!t->loading) {
        free_receiver(t);
        return;
    }
    t->cancelled = true; /* Do not free `t` here: the loader thread's completion callback, on_loaded, does that. */
    pthread_join(t->thread, NULL);
}
