/* Loads the latest snapshot of each shard at startup. */
#include <errno.h>
#include <inttypes.h>
#include <pthread.h>
#include <stdio.h>
#include <stdlib.h>

#include "data_dir.h"
#include "fc/base/thread.h"
#include "fc/storage/names.h"
#include "server.h"
#include "snapshot.h"

#define RECORD_MIN 12u /* Minimum size in bytes of one key's record in a snapshot. */
#define THREADS_MAX 8u

/* Loads all blocks of an open snapshot into `k`. Returns 0 or a negative error code. */
static int load_blocks(snapshot_reader *reader, fc_keyspace *k)
{
    /* A damaged header must not cause a huge allocation. */
    bool is_plausible = reader->header.keys < (uint64_t)fc_file_size(reader->file) / RECORD_MIN;
    if (is_plausible)
        fc_keyspace_reserve(k, reader->header.keys);
    for (;;) {
        int more = kvs_snapshot_reader_next(reader);
        if (more != 1) /* The snapshot has ended (0), or cannot be read. */
            return more;
        size_t used;
        if (fc_keyspace_load(k, reader->block.p, reader->block.len, &used) < 0)
            return -EILSEQ;
    }
}

int kvs_snapshot_load_file(fc_disk *disk, const char *name, fc_keyspace *k, snapshot_header *header)
{
    snapshot_reader reader;
    int error = kvs_snapshot_reader_open(&reader, disk, name);
    if (!error)
        error = load_blocks(&reader, k);
    *header = reader.header;
    kvs_snapshot_reader_close(&reader);
    return error;
}

typedef struct latest_snapshots {
    snapshot_id ids[FC_KV_GROUPS_MAX];
    uint32_t found[FC_KV_GROUPS_MAX]; /* Number of each shard's snapshot files. */
} latest_snapshots;

/* Counts the file `name` if it is a snapshot, and keeps the one with the highest position for each shard. Returns 0, so
 * that the listing continues. */
static int track_latest(void *ctx, const char *name)
{
    latest_snapshots *latest = ctx;
    snapshot_id id;
    if (!kvs_snapshot_parse_name(name, &id))
        return 0;
    if (!latest->found[id.number] || id.position > latest->ids[id.number].position)
        latest->ids[id.number] = id;
    latest->found[id.number]++;
    return 0;
}

/* Makes the file name of a shard's latest snapshot durable, unless that is known to have happened. Returns 0 or
 * -errno. */
static int renew_name(fc_disk *disk, const latest_snapshots *latest, uint32_t number)
{
    /* The marker is created, and older snapshots are removed, only after the name has been synced. So a marker together
     * with a single snapshot proves that the sync succeeded. */
    bool was_synced = latest->found[number] == 1 && kvs_data_dir_expects_snapshot(disk, number);
    if (!latest->found[number] || was_synced)
        return 0;
    char name[SNAPSHOT_NAME_MAX];
    kvs_snapshot_name(name, latest->ids[number]);
    return fc_names_renew(disk, name);
}

typedef struct load_job {
    shard *sh;
    snapshot_id id;
    snapshot_header header;
    int error;
} load_job;

/* A work queue for the loader threads. Shards share no state, so they are loaded in parallel. */
typedef struct load_queue {
    server *s;
    bool has_raft;
    load_job *jobs;
    uint32_t count, next;
} load_queue;

static bool has_raft_metadata(const snapshot_header *header) { return header->raft.index > 0; }

/* Loads a job's snapshot. It counts as damaged if its header contradicts its file name or the node's mode. */
static void load_one(server *s, bool has_raft, load_job *job)
{
    char name[SNAPSHOT_NAME_MAX];
    kvs_snapshot_name(name, job->id);
    job->error = kvs_snapshot_load_file(s->disk, name, job->sh->keyspace, &job->header);
    if (job->error)
        return;
    bool matches_name = job->header.position == job->id.position;
    if (!matches_name || has_raft_metadata(&job->header) != has_raft)
        job->error = -EILSEQ;
}

/* Takes jobs from the queue until none is left. Several threads run this at once. */
static void *load_next(void *arg)
{
    load_queue *queue = arg;
    for (;;) {
        uint32_t i = __atomic_fetch_add(&queue->next, 1, __ATOMIC_RELAXED);
        if (i >= queue->count)
            return NULL;
        load_one(queue->s, queue->has_raft, &queue->jobs[i]);
    }
}

/* Runs the queue's jobs on helper threads and on the calling thread, with at most one thread per job and per CPU. */
static void load_in_parallel(load_queue *queue)
{
    pthread_t threads[THREADS_MAX];
    uint32_t cpus = queue->s->settings.cpus ? queue->s->settings.cpus : UINT32_MAX; /* 0 sets no limit. */
    uint32_t started = 0;
    while (started < THREADS_MAX && started + 1 < queue->count && started + 1 < cpus) {
        if (fc_thread_start(&threads[started], load_next, queue) != 0)
            break;
        started++;
    }
    load_next(queue);
    for (uint32_t i = 0; i < started; i++)
        pthread_join(threads[i], NULL);
}

/* Creates a shard and a load job for each group that has a snapshot. Returns 0 or -ENOMEM. */
static int prepare(load_queue *queue, const latest_snapshots *latest)
{
    for (uint32_t i = 0; i < FC_KV_GROUPS_MAX; i++) {
        if (!latest->found[i])
            continue;
        shard *sh = kvs_shard_get_or_create(queue->s, i);
        if (!sh)
            return -ENOMEM;
        queue->jobs[queue->count++] = (load_job){.sh = sh, .id = latest->ids[i]};
    }
    return 0;
}

/* Gives the shard the log position of its loaded snapshot. Returns the job's error, which it describes in
 * `diagnostic`. */
static int finish_load(const load_job *job, fc_kv_diagnostic *diagnostic)
{
    char name[SNAPSHOT_NAME_MAX];
    kvs_snapshot_name(name, job->id);
    if (job->error)
        snprintf(diagnostic->text, sizeof diagnostic->text,
                 "a snapshot is damaged (%s, byte %" PRIu64 "); " REPAIR_ADVICE, name, job->header.bytes);
    kvs_snapshot_restore_position(job->sh, &job->header);
    return job->error;
}

/* Finds the latest snapshot of each group, checks that none is missing, and loads them in parallel. With `has_raft`
 * each must have Raft metadata, and otherwise none may. Returns 0 or a negative error code. */
int kvs_snapshot_load_all(server *s, bool has_raft, fc_kv_diagnostic *diagnostic)
{
    latest_snapshots *latest = calloc(1, sizeof *latest);
    load_queue queue = {.s = s, .has_raft = has_raft, .jobs = calloc(FC_KV_GROUPS_MAX, sizeof *queue.jobs)};
    int error = latest && queue.jobs ? fc_disk_list(s->disk, "", track_latest, latest) : -ENOMEM;
    for (uint32_t i = 0; !error && i < FC_KV_GROUPS_MAX; i++)
        error = renew_name(s->disk, latest, i);
    for (uint32_t i = 0; !error && i < FC_KV_GROUPS_MAX; i++)
        error = kvs_data_dir_check_snapshot(s->disk, i, latest->found[i], diagnostic);
    if (!error)
        error = prepare(&queue, latest);
    if (!error)
        load_in_parallel(&queue);
    for (uint32_t i = 0; !error && i < queue.count; i++)
        error = finish_load(&queue.jobs[i], diagnostic);
    free(queue.jobs);
    free(latest);
    return error;
}
