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

static int load_blocks(snapshot_reader *r, fc_keyspace *k)
{
    int more;
    if (r->header.keys < (uint64_t)fc_file_size(r->file) / RECORD_MIN)
        fc_keyspace_reserve(k, r->header.keys);
    while ((more = kvs_snapshot_reader_next(r)) == 1) {
        size_t used;
        if (fc_keyspace_load(k, r->block.p, r->block.len, &used) < 0)
            return -EILSEQ;
    }
    return more;
}

int kvs_snapshot_load_file(fc_disk *disk, const char *name, fc_keyspace *k, snapshot_header *header)
{
    snapshot_reader r;
    int error = kvs_snapshot_reader_open(&r, disk, name);
    if (!error)
        error = load_blocks(&r, k);
    *header = r.header;
    kvs_snapshot_reader_close(&r);
    return error;
}

typedef struct latest_snapshots {
    snapshot_id ids[FC_KV_GROUPS_MAX];
    uint32_t found[FC_KV_GROUPS_MAX]; /* Number of each shard's snapshot files. */
} latest_snapshots;

static int track_latest(void *ctx, const char *name)
{
    latest_snapshots *n = ctx;
    snapshot_id id;
    if (!kvs_snapshot_parse_name(name, &id))
        return 0;
    if (!n->found[id.number] || id.position > n->ids[id.number].position)
        n->ids[id.number] = id;
    n->found[id.number]++;
    return 0;
}

/* Makes the name of a shard's latest snapshot durable if its sync may have failed. After a successful sync, the marker
 * is created and the older snapshots are removed. */
static int renew_name(fc_disk *disk, const latest_snapshots *n, uint32_t number)
{
    bool was_synced = n->found[number] == 1 && kvs_data_dir_expects_snapshot(disk, number);
    if (!n->found[number] || was_synced)
        return 0;
    char name[SNAPSHOT_NAME_MAX];
    kvs_snapshot_name(name, n->ids[number]);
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
    load_job *all;
    uint32_t count, next;
} load_queue;

static void load_one(server *s, bool has_raft, load_job *l)
{
    char name[SNAPSHOT_NAME_MAX];
    kvs_snapshot_name(name, l->id);
    l->error = kvs_snapshot_load_file(s->disk, name, l->sh->keyspace, &l->header);
    if (!l->error && (l->header.position != l->id.position || (l->header.raft.index > 0) != has_raft))
        l->error = -EILSEQ;
}

static void *load_next(void *arg)
{
    load_queue *all = arg;
    for (uint32_t i; (i = __atomic_fetch_add(&all->next, 1, __ATOMIC_RELAXED)) < all->count;)
        load_one(all->s, all->has_raft, &all->all[i]);
    return NULL;
}

static void load_in_parallel(load_queue *all)
{
    pthread_t threads[THREADS_MAX];
    uint32_t cpus = all->s->settings.cpus ? all->s->settings.cpus : UINT32_MAX, started = 0;
    while (started < THREADS_MAX && started + 1 < all->count && started + 1 < cpus &&
           fc_thread_start(&threads[started], load_next, all) == 0)
        started++;
    load_next(all);
    while (started)
        pthread_join(threads[--started], NULL);
}

static int prepare(load_queue *all, const latest_snapshots *n)
{
    for (uint32_t i = 0; i < FC_KV_GROUPS_MAX; i++) {
        if (!n->found[i])
            continue;
        shard *sh = kvs_shard_get_or_create(all->s, i);
        if (!sh)
            return -ENOMEM;
        all->all[all->count++] = (load_job){.sh = sh, .id = n->ids[i]};
    }
    return 0;
}

static int finish_load(const load_job *l, fc_kv_diagnostic *diagnostic)
{
    char name[SNAPSHOT_NAME_MAX];
    kvs_snapshot_name(name, l->id);
    if (l->error)
        snprintf(diagnostic->text, sizeof diagnostic->text,
                 "a snapshot is damaged (%s, byte %" PRIu64 "); " REPAIR_ADVICE, name, l->header.bytes);
    kvs_snapshot_restore_position(l->sh, &l->header);
    return l->error;
}

int kvs_snapshot_load_all(server *s, bool has_raft, fc_kv_diagnostic *diagnostic)
{
    latest_snapshots *n = calloc(1, sizeof *n);
    load_queue all = {.s = s, .has_raft = has_raft, .all = calloc(FC_KV_GROUPS_MAX, sizeof *all.all)};
    int error = n && all.all ? fc_disk_list(s->disk, "", track_latest, n) : -ENOMEM;
    for (uint32_t i = 0; !error && i < FC_KV_GROUPS_MAX; i++)
        error = renew_name(s->disk, n, i);
    for (uint32_t i = 0; !error && i < FC_KV_GROUPS_MAX; i++)
        error = kvs_data_dir_check_snapshot(s->disk, i, n->found[i], diagnostic);
    if (!error)
        error = prepare(&all, n);
    if (!error)
        load_in_parallel(&all);
    for (uint32_t i = 0; !error && i < all.count; i++)
        error = finish_load(&all.all[i], diagnostic);
    free(all.all);
    free(n);
    return error;
}
