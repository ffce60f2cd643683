/* Decides when each shard writes a snapshot. */
#include <errno.h>

#include "disk_space.h"
#include "server.h"
#include "snapshot.h"

/* On a full disk, the pause between a shard's snapshots is this long, plus the time to write the last one at this rate.
 */
#define FULL_DISK_PAUSE_MS 1000u
#define FULL_DISK_BYTES_PER_MS 10000u

/* Only a snapshot frees space, and a log on a full disk cannot grow to the usual threshold, so any change counts. */
static bool is_due_on_full_disk(const shard *sh)
{
    bool has_logged = sh->applied_bytes != sh->applied_bytes_at_snapshot;
    bool has_shrunk = fc_keyspace_logical_bytes(sh->keyspace) < sh->logical_bytes_at_snapshot;
    uint64_t pause_ms = FULL_DISK_PAUSE_MS + sh->snapshot.bytes / FULL_DISK_BYTES_PER_MS;
    return sh->log && (has_logged || has_shrunk) && fc_loop_now_ms(sh->s->loop) >= sh->snapshot_ms + pause_ms;
}

/* Returns whether the shard should write a snapshot: periodically if it has no log, and otherwise once the log has
 * grown enough or the disk is full. */
static bool is_snapshot_due(const shard *sh, bool disk_full)
{
    const server *s = sh->s;
    if (kvs_disk_space_needs_snapshot(sh) || (disk_full && is_due_on_full_disk(sh)))
        return true;
    /* Logged Pub/Sub messages grow the log even if no key has changed since the last snapshot. */
    bool logs_messages = s->topology->logs_broadcasts && !sh->is_metadata;
    if (sh->applied == sh->snapshot.applied && !logs_messages)
        return false;
    uint64_t now_ms = fc_loop_now_ms(s->loop);
    if (!sh->log)
        return now_ms >= s->snapshots.last_ms + s->settings.snapshot_interval_ms;

    uint64_t log_bytes = sh->applied_bytes - sh->applied_bytes_at_snapshot;
    /* The shards share the threshold. A snapshot that is larger than the log that it frees is not worth writing. */
    return log_bytes >= s->settings.snapshot_log_bytes / s->shards_end && log_bytes >= sh->snapshot.bytes;
}

/* Starts the next snapshot that is due. Only one runs at a time, because each needs a thread and event loop time. */
void kvs_snapshot_start_next(server *s)
{
    if (fc_monotonic_ns() / FC_NS_PER_MS < s->snapshots.retry_ms)
        return;
    fc_wal_report log;
    fc_kvserver_log_report(s, &log);
    for (uint32_t i = 0; i < s->shards_end && !s->snapshots.writer; i++) {
        shard *sh = s->shards[s->snapshots.next_shard++ % s->shards_end];
        if (!sh || !shard_is_open(sh))
            continue;
        if (sh->error == -EILSEQ) /* The keyspace may hold part of a malformed entry, which must not be saved. */
            continue;
        if (!sh->snapshot_requested && !is_snapshot_due(sh, log.full || s->disk_space.is_full))
            continue;
        if (shard_is_committed(sh)) {
            sh->snapshot_requested = false;
            kvs_snapshot_start(sh);
        } else {
            /* A snapshot must hold only committed data, so wait for the commit. While snapshot_requested is set, no
             * further entries are applied before their commit. */
            sh->snapshot_requested = true;
            sh->log->ops->request_commit(sh->log, sh->speculative);
        }
    }
}
