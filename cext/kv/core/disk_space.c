/* Keeps enough of the disk free for a snapshot.
 *
 * Only a snapshot frees the log and the previous snapshot, and it must be complete before either is deleted. A node
 * that let its log fill the disk could therefore never free it again. The invariant is that the node's own writes leave
 * room for a snapshot of all its keys. Three rules maintain it, in the order in which a shrinking disk meets them:
 *
 *   1. Snapshots start early, once the log is larger than the room that is left.
 *   2. Writes that add data are refused while less than a snapshot and a margin is free.
 *   3. Other writes, such as deletions, may use half of the margin. Beyond that, they wait for the snapshot that frees
 *      their log entries.
 *
 * A cluster node tells the leaders on other nodes when rules 2 and 3 apply. The other half of the margin absorbs what
 * is measured late: the segments that the log preallocates, pending writes, and the entries of those leaders.
 *
 * The space is not allocated, so another program can take it. So can a majority of nodes with larger disks, whose
 * entries this node must store. The log's own reserve (fc/storage/wal.h) then still takes deletions. */
#include <errno.h>

#include "disk_space.h"
#include "snapshot.h"

#define MARGIN_SEGMENTS 8u
#define MARGIN_SHARE 8u  /* The margin is at most this fraction of the disk, plus this fraction of the snapshot. */
#define KEPT_SEGMENTS 2u /* After a snapshot, the log keeps its current segment, and another one for reuse. */
#define SEGMENT_BYTES_MIN (1u << 20)
#define RELEASE_MS 500u /* The time that the log needs to delete its old segments after a snapshot. */

static uint64_t excess(uint64_t a, uint64_t b) { return a > b ? a - b : 0; }

void kvs_disk_space_init(server *s)
{
    fc_kv_settings *settings = &s->settings;
    if (!settings->disk_bytes || settings->write == FC_KV_MEMORY) /* Without a log, nothing competes with snapshots. */
        return;
    uint64_t margin_max = settings->disk_bytes / MARGIN_SHARE;
    while (MARGIN_SEGMENTS * settings->segment_bytes > margin_max && settings->segment_bytes / 2 >= SEGMENT_BYTES_MIN)
        settings->segment_bytes /= 2;
    uint64_t margin = MARGIN_SEGMENTS * settings->segment_bytes;
    s->disk_space.base_margin = margin < margin_max ? margin : margin_max;
}

static uint64_t logical_bytes(const shard *sh) { return fc_keyspace_logical_bytes(sh->keyspace); }

static uint64_t log_bytes(const shard *sh) { return sh->applied_bytes - sh->applied_bytes_at_snapshot; }

static uint64_t growth(const shard *sh) { return excess(logical_bytes(sh), sh->logical_bytes_at_snapshot); }

/* Returns the space to reserve for the shard's next snapshot: the size of the last one, and what may have been added.
 * New data is in the log, unless a command such as COPY has created it, which shows in the logical size. That size
 * alone would not do, because a snapshot can be several times smaller or larger. */
static uint64_t next_snapshot_bytes(const shard *sh)
{
    return sh->snapshot.bytes + (growth(sh) > log_bytes(sh) ? growth(sh) : log_bytes(sh));
}

/* Returns the bytes that writes may still take before those that add data are refused. It is negative after that. */
static int64_t room(const disk_space *d) { return (int64_t)d->free - (int64_t)d->reserved; }

static uint64_t releasing_bytes(const server *s)
{
    fc_wal_report log;
    fc_kvserver_log_report(s, &log);
    return log.releasing_bytes;
}

/* Returns the disk's free bytes, or -errno. They include the segments that the log is deleting, or the disk would seem
 * full after a snapshot that has just made room. */
static int64_t measure_free_bytes(const server *s)
{
    for (;;) {
        uint64_t releasing = releasing_bytes(s);
        int64_t free_bytes = fc_disk_free_bytes(s->disk);
        if (free_bytes < 0)
            return free_bytes;
        if (releasing == releasing_bytes(s)) /* Otherwise, a segment that was deleted meanwhile may count twice. */
            return free_bytes + (int64_t)releasing;
    }
}

void kvs_disk_space_measure(server *s)
{
    disk_space *d = &s->disk_space;
    if (!d->base_margin)
        return;
    int64_t free_bytes = measure_free_bytes(s);
    if (free_bytes < 0) /* A disk that fails is reported by the log. */
        return;
    uint64_t snapshots = 0;
    uint64_t logs = 0;
    uint64_t added = 0;
    FOR_SHARDS (s, sh) {
        sh->logical_bytes_at_measurement = logical_bytes(sh);
        snapshots += next_snapshot_bytes(sh);
        logs += log_bytes(sh);
        added += growth(sh);
    }
    /* A running snapshot is using the space that was reserved for it. */
    d->free = (uint64_t)free_bytes + kvs_snapshot_written_bytes(s);
    /* A larger snapshot takes longer, so more deletions arrive meanwhile. */
    d->margin = d->base_margin + snapshots / MARGIN_SHARE;
    /* The invariant must still hold after the next snapshot, which may add more than the log that it frees. */
    uint64_t freed = excess(logs, KEPT_SEGMENTS * s->settings.segment_bytes);
    d->reserved = snapshots + excess(added, freed) + d->margin;
    d->unmeasured = 0;
    d->is_full = room(d) < 0;
    d->is_short = room(d) < (int64_t)logs;
}

/* Returns the bytes that a snapshot of one shard must free to be worth writing early. All shards together may thus
 * leave a quarter of the margin unfreed. */
static uint64_t worthwhile_bytes(const server *s) { return s->disk_space.margin / 4 / s->shards_end; }

/* Returns whether the log may still hold the space that the shard's last snapshot has freed, and the next one needs. */
static bool is_releasing(const shard *sh) { return fc_loop_now_ms(sh->s->loop) < sh->snapshot_ms + RELEASE_MS; }

bool kvs_disk_space_needs_snapshot(const shard *sh)
{
    if (!sh->s->disk_space.is_short || is_releasing(sh))
        return false;
    /* A snapshot frees the log and the deleted keys, and corrects the estimate for the added ones. */
    uint64_t shrinkage = excess(sh->logical_bytes_at_snapshot, logical_bytes(sh));
    return log_bytes(sh) + shrinkage > worthwhile_bytes(sh->s) || growth(sh) > worthwhile_bytes(sh->s);
}

/* Returns whether the shard's writes must wait (rule 3). The wait ends with a snapshot that is then due. If snapshots
 * fail, nothing waits, because only deletions can make them fit. */
static bool awaits_snapshot(const shard *sh)
{
    const server *s = sh->s;
    if (room(&s->disk_space) >= -(int64_t)(s->disk_space.margin / 2) || s->stats.snapshot_error)
        return false;
    return log_bytes(sh) > worthwhile_bytes(s) || is_releasing(sh);
}

fc_raft_disk_state kvs_disk_space_state(const server *s)
{
    if (!s->disk_space.is_full)
        return FC_RAFT_DISK_HAS_ROOM;
    FOR_SHARDS (s, sh)
        if (shard_is_open(sh) && !sh->error && awaits_snapshot(sh)) /* The others write no snapshots. */
            return FC_RAFT_DISK_COMPACTING;
    return FC_RAFT_DISK_FULL;
}

int kvs_disk_space_admit(shard *sh, const batch *b)
{
    disk_space *d = &sh->s->disk_space;
    if (!d->base_margin || sh->is_metadata) /* A cluster must be able to add a node while its disks are full. */
        return 0;
    /* A fast writer must not get far between two periodic measurements. A short command can add a lot of data. */
    uint64_t step = d->base_margin / 64;
    if (d->unmeasured > step || logical_bytes(sh) > sh->logical_bytes_at_measurement + step)
        kvs_disk_space_measure(sh->s);
    /* New data takes space twice: in the log, and in the next snapshot. Small entries are left to the margin, so that
     * refusals coincide with is_full. */
    bool is_too_large = b->entry.len > d->base_margin / 8 && 2 * (int64_t)b->entry.len > room(d);
    if (b->grows && (d->is_full || is_too_large))
        return -ENOSPC;
    if (awaits_snapshot(sh))
        return -EAGAIN;
    d->unmeasured += b->entry.len;
    return 0;
}
