/* Recovers a standalone node at startup, from its snapshot and the log entries that follow it. */
#include <errno.h>
#include <stdio.h>
#include <stdlib.h>

#include "kv/core/apply.h"
#include "kv/core/data_dir.h"
#include "kv/core/snapshot.h"
#include "kv/topology/node_files.h"
#include "standalone.h"

static int open_wal(server *s, fc_wal_report *recovery, fc_kv_diagnostic *diagnostic)
{
    fc_wal_options options = kvs_wal_options(s, recovery);
    /* The ballast is disk space that is reserved for logging deletions, which a memory-only node never does. */
    options.ballast = s->settings.write != FC_KV_MEMORY;
    int error = fc_wal_open(s->disk, &options, &standalone_of(s)->wal);
    kvs_data_dir_report_log(error, recovery, diagnostic);
    return error;
}

/* Applies one record of the log. A large entry spans several records, which collect in `parts` until the last one
 * arrives. Returns 0, -ENOMEM, or -EILSEQ if the record or its entry is malformed. */
static int replay_record(server *s, fc_grow *parts, fc_wal_record record)
{
    /* A record's type is KV_RECORD plus the FC_PART_* flags that give its place in the entry. */
    if (record.type > KV_RECORD + FC_PART_FLAGS)
        return -EILSEQ;
    int complete = fc_part_join(parts, record.type - KV_RECORD, &record.payload);
    if (complete < 0)
        return -ENOMEM;
    if (!complete) /* Further parts of the entry follow. */
        return 0;
    int error = kvs_shard_replay(only_shard(s), record.pos, /* term */ 0, record.payload);
    fc_grow_reset(parts, 0);
    return error ? -EILSEQ : 0;
}

/* Replays the log entries after the snapshot at `position`. */
static int replay(server *s, uint64_t position, fc_kv_diagnostic *diagnostic)
{
    fc_wal_reader *reader = NULL;
    fc_wal_record record = {.pos = position};
    fc_wal_report log;
    fc_wal_get_report(standalone_of(s)->wal, &log);
    if (position > log.end || position < log.first) {
        snprintf(diagnostic->text, sizeof diagnostic->text,
                 "the write-ahead log does not continue from the last snapshot, so a file is missing; " REPAIR_ADVICE);
        return -EILSEQ;
    }
    fc_grow parts = {.max = SIZE_MAX};
    int error = fc_wal_reader_open(standalone_of(s)->wal, position, &reader);
    while (!error) {
        int status = fc_wal_reader_next(reader, &record);
        if (status != 1) { /* The log has ended, or cannot be read. */
            error = status;
            break;
        }
        error = replay_record(s, &parts, record);
    }
    free(parts.p);
    if (error)
        snprintf(diagnostic->text, sizeof diagnostic->text, "cannot apply the log entry at position %llu: %s",
                 (unsigned long long)record.pos,
                 error == -EILSEQ ? "it is malformed or has an unknown command" : fc_wal_strerror(error));
    if (reader)
        fc_wal_reader_close(reader);
    only_shard(s)->last_proposed = log.end;
    only_shard(s)->committed = log.end;
    return error;
}

/* Adopts a snapshot that was copied into a new data directory from another node. Its log position refers to that node's
 * log, so it is saved again with this node's position. */
static int adopt_snapshot(server *s)
{
    shard *sh = only_shard(s);
    sh->committed = fc_wal_end(standalone_of(s)->wal);
    sh->last_proposed = sh->committed;
    return kvs_snapshot_save_blocking(sh);
}

int kvs_standalone_open(server *s, fc_kv_diagnostic *diagnostic)
{
    fc_wal_report log = {0};
    int error = open_wal(s, &log, diagnostic);
    if (error)
        return error;
    error = kvs_node_file_read(s, diagnostic);
    bool is_new_node = error == -ENOENT;
    if (error && !is_new_node)
        return error;
    const shard *sh = kvs_shard_get_or_create(s, 0);
    if (!sh)
        return -ENOMEM;
    error = kvs_snapshot_load_all(s, /* has_raft */ false, diagnostic);
    if (error)
        return error;
    /* A snapshot without a node file or log records was put there to restore a backup. */
    bool is_restored = is_new_node && sh->snapshot.bytes > 0 && log.records == 0;
    error = is_restored ? adopt_snapshot(s) : replay(s, sh->snapshot.position, diagnostic);
    if (error)
        return error;
    return is_new_node ? kvs_node_file_create(s) : 0;
}
