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

/* Opens the shard's latest snapshot for sending to a follower. Returns the file, or NULL if none can be opened. */
void *kvs_snapshot_send_open(void *owner, fc_raft_snapshot_meta *meta)
{
    const shard *sh = owner;
    char name[SNAPSHOT_NAME_MAX];
    fc_file *file;
    if (!sh->snapshot.raft.index) /* The shard has no snapshot yet. */
        return NULL;
    kvs_snapshot_name(name, (snapshot_id){sh->number, sh->snapshot.position});
    if (fc_disk_file(sh->s->disk, name, FC_FILE_READ, &file) < 0)
        return NULL;
    *meta = sh->snapshot.raft;
    return file;
}

/* Reads up to `n` bytes of the snapshot at `offset`. Returns their number, 0 at its end, or -errno. */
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

static void free_receiver(snapshot_receiver *receiver)
{
    if (receiver->file)
        fc_file_close(receiver->file);
    fc_keyspace_free(receiver->keyspace);
    free(receiver);
}

bool kvs_snapshot_is_installing(const shard *sh)
{
    return replica_of(sh)->receiver && replica_of(sh)->receiver->loading;
}

/* Creates the temporary file for a snapshot from the leader, and abandons any earlier transfer. Returns 0 or -errno. */
int kvs_snapshot_receive_begin(void *owner, const fc_raft_snapshot_meta *meta)
{
    shard *sh = owner;
    fc_disk *disk = sh->s->disk;
    char name[SNAPSHOT_NAME_MAX];
    if (kvs_snapshot_is_installing(sh))
        return -EBUSY;
    kvs_snapshot_receive_cancel(sh);
    snapshot_receiver *receiver = calloc(1, sizeof *receiver);
    if (!receiver)
        return -ENOMEM;
    receiver->sh = sh;
    temp_name(name, sh);
    fc_disk_remove(disk, name);
    int error = fc_disk_file(disk, name, FC_FILE_CREATE, &receiver->file);
    if (error) {
        free(receiver);
        return error;
    }
    replica_of(sh)->receiver = receiver;
    return 0;
}

/* Runs on the loader thread: loads the received file into a new keyspace, and makes it the shard's snapshot. */
static void *load(void *arg)
{
    snapshot_receiver *receiver = arg;
    server *s = receiver->sh->s;
    char name[SNAPSHOT_NAME_MAX], temp[SNAPSHOT_NAME_MAX];
    temp_name(temp, receiver->sh);
    receiver->error = fc_file_sync(receiver->file);
    if (!receiver->error)
        receiver->error = kvs_snapshot_load_file(s->disk, temp, receiver->keyspace, &receiver->header);
    kvs_snapshot_name(name, (snapshot_id){receiver->sh->number, receiver->header.position});
    if (!receiver->error)
        receiver->error = fc_disk_rename(s->disk, temp, name);
    if (!receiver->error)
        receiver->error = fc_names_sync(s->disk);
    if (!receiver->error)
        kvs_data_dir_expect_snapshot(s->disk, receiver->sh->number);
    fc_loop_post(s->loop, &receiver->job);
    return NULL;
}

/* Runs on the event loop once the loader thread has finished, and replaces the shard's keyspace if Raft agrees. */
static void on_loaded(fc_loop *loop, fc_job *job)
{
    snapshot_receiver *receiver = FC_CONTAINER_OF(job, snapshot_receiver, job);
    if (receiver->cancelled) {
        free_receiver(receiver);
        return;
    }
    shard *sh = receiver->sh;
    server *s = sh->s;
    pthread_join(receiver->thread, NULL);
    replica_of(sh)->receiver = NULL;
    s->stats.snapshot_error = receiver->error;
    if (receiver->error) {
        fc_raft_group_snapshot_reject(replica_of(sh)->group);
    } else if (fc_raft_group_restore(replica_of(sh)->group, &receiver->header.raft) == 0) {
        replica_of(sh)->checksum = (replica_checksum){0}; /* It describes the keyspace that is being replaced. */
        kvs_shard_set_keyspace(sh, receiver->keyspace);
        receiver->keyspace = NULL; /* The shard owns it now. */
        kvs_snapshot_restore_position(sh, &receiver->header);
        s->stats.snapshots_received++;
        kvs_snapshot_remove_others(s->disk, (snapshot_id){sh->number, receiver->header.position});
        if (sh->forwards)
            cluster_of(s)->mode->snapshot_installed(sh);
    }
    free_receiver(receiver);
}

/* Appends a chunk to the snapshot being received. The last one starts the thread that loads the file. Returns 0 or
 * -errno. */
int kvs_snapshot_receive_chunk(void *owner, uint64_t offset, const char *p, size_t n, bool last)
{
    shard *sh = owner;
    snapshot_receiver *receiver = replica_of(sh)->receiver;
    if (!receiver || receiver->loading || offset != receiver->written)
        return -EINVAL;
    int error = fc_file_write(receiver->file, p, n, offset);
    if (!error)
        error = fc_file_writeback(receiver->file, offset, n);
    if (error)
        return error;
    receiver->written += n;
    fc_raft_group_snapshot_ack(replica_of(sh)->group, receiver->written);
    if (!last)
        return 0;
    /* Cancel any snapshot that this node is writing, because on completion it would delete the received file. It is
     * requested again, in case the installation of the received one fails. */
    bool was_writing_snapshot = kvs_snapshot_cancel(sh);
    sh->snapshot_requested |= was_writing_snapshot;
    receiver->job.done = on_loaded;
    receiver->keyspace = kvs_keyspace_new(sh->s);
    receiver->loading = receiver->keyspace && fc_thread_start(&receiver->thread, load, receiver) == 0;
    return receiver->loading ? 0 : -ENOMEM;
}

void kvs_snapshot_receive_cancel(shard *sh)
{
    snapshot_receiver *receiver = replica_of(sh)->receiver;
    replica_of(sh)->receiver = NULL;
    if (!receiver)
        return;
    if (!receiver->loading) {
        free_receiver(receiver);
        return;
    }
    receiver->cancelled = true; /* The loader thread's completion callback, on_loaded, frees it. */
    pthread_join(receiver->thread, NULL);
}
