/* Writes snapshots (see format.h).
 *
 * A snapshot is written and synced under a temporary name, then renamed to `<shard>-<position as 16 hex digits>.copy`,
 * so a file with such a name is always complete.
 *
 * The event loop serializes one block at a time, and a background thread writes it. Clients are therefore delayed by at
 * most one block. Keys that change meanwhile are copied first. If those copies would exhaust the node's memory, the
 * snapshot fails and is repeated later. */
#include <errno.h>
#include <inttypes.h>
#include <pthread.h>
#include <semaphore.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>

#include "capacity.h"
#include "data_dir.h"
#include "expiry.h"
#include "fc/base/crc32c.h"
#include "fc/base/thread.h"
#include "fc/storage/names.h"
#include "server.h"
#include "snapshot.h"

#define BLOCK_BYTES (256u << 10)
#define TEMP_NAME "unfinished.copy~"
/* A failed snapshot is retried after RETRY_MS plus RETRY_FACTOR times its duration, but within RETRY_MAX_MS. The usual
 * cause is a full disk, and each attempt occupies the remaining space while it runs. */
#define RETRY_MS 1000u
#define RETRY_FACTOR 10u
#define RETRY_MAX_MS 60000u

struct snapshot_writer {
    shard *sh;
    snapshot_header header;
    uint64_t applied_bytes; /* Total size of the log entries that had been applied when the snapshot started. */
    uint64_t logical_bytes; /* Logical size of the keys at that time. */
    uint64_t written_bytes; /* The event loop's copy of header.bytes, which the writer thread changes. */
    uint64_t started_ms;
    fc_file *file;
    fc_grow block; /* The current block, including its header. */
    uint32_t crc;
    bool last;      /* The current block is the last one. */
    bool cancelled; /* Set by the event loop to stop the thread. */
    /* Whether the writer thread has queued the completion callback `job`, and the event loop has yet to run it. */
    bool job_posted;
    int error;
    pthread_t thread;
    sem_t ready;
    fc_job job;
};

void kvs_snapshot_name(char name[SNAPSHOT_NAME_MAX], snapshot_id id)
{
    snprintf(name, SNAPSHOT_NAME_MAX, "%u-%016" PRIx64 ".copy", id.number, id.position);
}

bool kvs_snapshot_parse_name(const char *name, snapshot_id *id)
{
    char canonical[SNAPSHOT_NAME_MAX];
    if (sscanf(name, "%u-%16" SCNx64, &id->number, &id->position) != 2 || id->number >= FC_KV_GROUPS_MAX)
        return false;
    /* sscanf ignores the suffix and accepts other spellings of the numbers, so compare with the exact name. */
    kvs_snapshot_name(canonical, *id);
    return !strcmp(name, canonical);
}

/* --- writing ------------------------------------------------------------------------------------------------------ */

/* Appends to the snapshot file, whose size so far is header.bytes. Returns 0 or -errno. */
static int write_bytes(snapshot_writer *w, const char *p, size_t n)
{
    int error = fc_file_write(w->file, p, n, w->header.bytes);
    if (!error) /* Flush as the file grows, so that syncs of the log do not queue behind a whole snapshot. */
        error = fc_file_writeback(w->file, w->header.bytes, n);
    w->header.bytes += n;
    return error;
}

/* Creates the temporary file of a snapshot, and writes its header. Returns 0 or -errno. */
static int begin_file(snapshot_writer *w)
{
    fc_disk *disk = w->sh->s->disk;
    char header[SNAPSHOT_HEADER_BYTES];
    kvs_snapshot_encode_header(&w->header, header);
    fc_disk_remove(disk, TEMP_NAME);
    /* Fail early if the directory can no longer be synced. Each retry would otherwise write a whole file in vain. */
    int error = fc_names_error(disk);
    if (!error)
        error = fc_disk_file(disk, TEMP_NAME, FC_FILE_CREATE, &w->file);
    if (error)
        return error;
    w->crc = fc_crc32c(0, header, sizeof header);
    return write_bytes(w, header, sizeof header);
}

/* Serializes the next block of the keyspace. Runs on the event loop. */
static void serialize_block(snapshot_writer *w)
{
    fc_keyspace_snapshot_limit(w->sh->keyspace, kvs_memory_for_snapshot(w->sh->s));
    w->block.len = 0;
    int more = -ENOMEM;
    if (fc_grow_reserve(&w->block, BLOCK_HEADER_BYTES)) {
        w->block.len = BLOCK_HEADER_BYTES; /* write_block fills in the header. */
        more = fc_keyspace_snapshot_next(w->sh->keyspace, BLOCK_BYTES, &w->block);
    }
    w->error = more < 0 ? -ENOMEM : 0;
    w->last = more == 0;
}

static int write_block(snapshot_writer *w)
{
    size_t n = w->block.len - BLOCK_HEADER_BYTES;
    if (!n) /* An empty block would mark the end of the snapshot. */
        return 0;
    kvs_snapshot_encode_block_header(w->block.p, w->block.p + BLOCK_HEADER_BYTES, n, &w->crc);
    return write_bytes(w, w->block.p, w->block.len);
}

typedef struct remove_context {
    fc_disk *disk;
    snapshot_id id;
} remove_context;

static int remove_other(void *ctx, const char *name)
{
    const remove_context *kept = ctx;
    snapshot_id id;
    if (kvs_snapshot_parse_name(name, &id) && id.number == kept->id.number && id.position != kept->id.position)
        fc_disk_remove(kept->disk, name); /* If this fails, the file is removed after the next snapshot. */
    return 0;
}

void kvs_snapshot_remove_others(fc_disk *disk, snapshot_id id)
{
    fc_disk_list(disk, "", remove_other, &(remove_context){disk, id});
}

/* Ends the snapshot with an empty block, and gives it its final name. Older snapshots are removed only once that name
 * is durable. Returns 0 or -errno. */
static int finalize_file(snapshot_writer *w)
{
    fc_disk *disk = w->sh->s->disk;
    snapshot_id id = {w->sh->number, w->header.position};
    char name[SNAPSHOT_NAME_MAX], terminator[BLOCK_HEADER_BYTES];
    kvs_snapshot_name(name, id);
    kvs_snapshot_encode_block_header(terminator, NULL, 0, &w->crc);
    int error = write_bytes(w, terminator, sizeof terminator);
    if (!error)
        error = fc_file_sync(w->file);
    if (!error)
        error = fc_disk_rename(disk, TEMP_NAME, name);
    if (!error)
        error = fc_names_sync(disk);
    if (!error) {
        kvs_data_dir_expect_snapshot(disk, id.number);
        kvs_snapshot_remove_others(disk, id);
    }
    return error;
}

/* Writes the current block, and finalizes the file after the last one. Blocks on disk I/O. */
static int write_next(snapshot_writer *w)
{
    int error = write_block(w);
    return !error && w->last ? finalize_file(w) : error;
}

/* Runs on the writer thread: waits for each block from the event loop, writes it, and hands the writer back. */
static void *writer_main(void *arg)
{
    snapshot_writer *w = arg;
    for (bool done = false; !done;) {
        while (sem_wait(&w->ready) < 0) /* A signal has interrupted the wait. */
            ;
        if (__atomic_load_n(&w->cancelled, __ATOMIC_RELAXED))
            break;
        w->error = write_next(w);
        done = w->error || w->last;
        w->job_posted = true;
        fc_loop_post(w->sh->s->loop, &w->job);
    }
    return NULL;
}

/* --- event loop side ---------------------------------------------------------------------------------------------- */

static void free_writer(snapshot_writer *w)
{
    if (w->file)
        fc_file_close(w->file);
    free(w->block.p);
    sem_destroy(&w->ready);
    free(w);
}

/* Creates a writer. Returns NULL if a snapshot cannot start now. */
static snapshot_writer *new_writer(shard *sh)
{
    server *s = sh->s;
    snapshot_header header = {
        .clock_ms = sh->written_ms, .applied = sh->applied, .keys = fc_keyspace_stats_of(sh->keyspace).keys};
    if (!s->topology->locate_snapshot(sh, &header))
        return NULL;
    if (s->snapshots.writer || fc_keyspace_snapshot_begin(sh->keyspace) < 0)
        return NULL;
    snapshot_writer *w = calloc(1, sizeof *w);
    if (!w) {
        fc_keyspace_snapshot_end(sh->keyspace);
        return NULL;
    }
    w->sh = sh;
    w->started_ms = fc_monotonic_ns() / FC_NS_PER_MS;
    w->header = header;
    w->applied_bytes = sh->applied_bytes;
    w->logical_bytes = fc_keyspace_logical_bytes(sh->keyspace);
    fc_grow_init(&w->block, SNAPSHOT_BLOCK_MAX);
    sem_init(&w->ready, 0, 0);
    return w;
}

/* Records the outcome of a snapshot, and frees its writer. Returns its error, or 0. */
static int finish_writer(snapshot_writer *w)
{
    shard *sh = w->sh;
    server *s = sh->s;
    int error = w->error;
    fc_keyspace_snapshot_end(sh->keyspace);
    s->stats.snapshot_error = error;
    if (!error) {
        sh->snapshot = w->header;
        sh->applied_bytes_at_snapshot = w->applied_bytes;
        sh->logical_bytes_at_snapshot = w->logical_bytes;
        s->stats.snapshots_created++;
        s->stats.last_snapshot_ms = fc_wall_ns() / FC_NS_PER_MS;
        s->snapshots.last_ms = fc_monotonic_ns() / FC_NS_PER_MS;
        sh->snapshot_ms = s->snapshots.last_ms;
        s->topology->compact_log(sh);
    } else {
        fc_disk_remove(s->disk, TEMP_NAME);
        s->snapshots.failures++;
        /* Retry the failed snapshot later. Raft may be waiting for it, and requests it only once. */
        sh->snapshot_requested = true;
        uint64_t now_ms = fc_monotonic_ns() / FC_NS_PER_MS;
        /* The delay grows with the time that the attempt took, so that failing attempts use little of the disk's
         * time. */
        uint64_t delay_ms = RETRY_MS + RETRY_FACTOR * (now_ms - w->started_ms);
        s->snapshots.retry_ms = now_ms + (delay_ms < RETRY_MAX_MS ? delay_ms : RETRY_MAX_MS);
    }
    free_writer(w);
    return error;
}

/* Runs on the event loop after the thread has written a block: hands it the next one, or ends the snapshot. */
static void on_written(fc_loop *loop, fc_job *job)
{
    snapshot_writer *w = FC_CONTAINER_OF(job, snapshot_writer, job);
    /* Retry later: a suspended script has uncommitted changes in the keyspace. */
    if (!w->cancelled && w->sh->s->scripting == w->sh) {
        fc_loop_post(loop, job);
        return;
    }
    w->job_posted = false;
    if (w->cancelled) {
        free_writer(w);
        return;
    }
    w->written_bytes = w->header.bytes;
    bool done = w->error || w->last;
    if (!done) {
        serialize_block(w);
        if (!w->error) {
            sem_post(&w->ready);
            return;
        }
        __atomic_store_n(&w->cancelled, true, __ATOMIC_RELAXED); /* Stop the thread, which is waiting for a block. */
        sem_post(&w->ready);
    }
    pthread_join(w->thread, NULL);
    server *s = w->sh->s;
    s->snapshots.writer = NULL;
    finish_writer(w);
    if (s->disk_space.is_short) /* A shared log is freed only after the snapshots of all shards. */
        kvs_snapshot_start_next(s);
}

uint64_t kvs_snapshot_written_bytes(const server *s)
{
    return s->snapshots.writer ? s->snapshots.writer->written_bytes : 0;
}

void kvs_snapshot_start(shard *sh)
{
    snapshot_writer *w = new_writer(sh);
    if (!w) {
        sh->snapshot_requested = true;
        return;
    }
    w->job.done = on_written;
    w->error = begin_file(w);
    if (!w->error)
        serialize_block(w);
    if (!w->error)
        w->error = fc_thread_start(&w->thread, writer_main, w);
    if (w->error) {
        finish_writer(w);
        return;
    }
    sh->s->snapshots.writer = w;
    sem_post(&w->ready); /* This hands the first block to the thread. */
}

/* Stops the shard's background snapshot and waits for its thread. Returns whether there was one. */
bool kvs_snapshot_cancel(shard *sh)
{
    snapshot_writer *w = sh->s->snapshots.writer;
    if (!w || w->sh != sh)
        return false;
    sh->s->snapshots.writer = NULL;
    __atomic_store_n(&w->cancelled, true, __ATOMIC_RELAXED);
    sem_post(&w->ready); /* This wakes the thread, so that it sees the flag. */
    pthread_join(w->thread, NULL);
    fc_keyspace_snapshot_end(sh->keyspace);
    /* If the cancellation came too late, the thread has completed the file and deleted the previous one. Readers must
     * then open the new file. */
    if (w->job_posted && w->last && !w->error)
        sh->snapshot = w->header;
    if (!w->job_posted) /* If a job is still posted, its callback on_written frees the writer instead. */
        free_writer(w);
    return true;
}

/* Writes a complete snapshot on the calling thread, in place of any background one. Returns 0 or -errno. */
int kvs_snapshot_save_blocking(shard *sh)
{
    kvs_snapshot_cancel(sh);
    snapshot_writer *w = new_writer(sh);
    if (!w)
        return -ENOMEM;
    w->error = begin_file(w);
    while (!w->error && !w->last) {
        serialize_block(w);
        if (!w->error)
            w->error = write_next(w);
    }
    return finish_writer(w);
}

void kvs_snapshot_restore_position(shard *sh, const snapshot_header *header)
{
    sh->snapshot = *header;
    sh->applied_bytes_at_snapshot = sh->applied_bytes;
    sh->logical_bytes_at_snapshot = fc_keyspace_logical_bytes(sh->keyspace);
    sh->applied = header->applied;
    sh->committed = header->position;
    kvs_shard_set_time(sh, header->clock_ms);
}

bool kvs_snapshot_failed_for(const client *c)
{
    return c->s->stats.snapshot_error && c->snapshot_failures != c->s->snapshots.failures;
}
