/* Loads a snapshot and replays log entries for offline tools (fc/kv/kv_replay.h). It uses a server object with one
 * shard that never accepts clients. */
#include <errno.h>
#include <stdlib.h>

#include "fc/base/crc32c.h"
#include "fc/kv/kv_replay.h"
#include "kv/assembly.h"
#include "kv/core/apply.h"
#include "kv/core/snapshot.h"

#define REPLY_BYTES_MAX (256u << 20)

struct fc_kv_replay {
    server *s;
    shard *sh;
};

fc_kv_replay *fc_kv_replay_new(uint32_t group)
{
    if (group >= FC_KV_GROUPS_MAX)
        return NULL;
    fc_kv_replay *replay = calloc(1, sizeof *replay);
    if (!replay)
        return NULL;
    replay->s = kvs_server_new(/* disk */ NULL, &(fc_kv_settings){.output_bytes = REPLY_BYTES_MAX});
    if (replay->s)
        replay->sh = kvs_shard_get_or_create(replay->s, group);
    if (replay->sh)
        return replay;
    fc_kv_replay_free(replay);
    return NULL;
}

void fc_kv_replay_free(fc_kv_replay *replay)
{
    if (replay->s)
        fc_kvserver_free(replay->s);
    free(replay);
}

/* Skips a damaged snapshot block. Block checksums are chained, so its stored checksum becomes the seed for the next
 * block. Returns false if the next block cannot be located. */
static bool skip_block(snapshot_reader *reader)
{
    char block_header[BLOCK_HEADER_BYTES];
    if (fc_file_read(reader->file, block_header, sizeof block_header, reader->header.bytes) != 0)
        return false;
    /* A block's header has its length and its checksum, 4 bytes each. header.bytes is the reader's file offset. */
    uint64_t next = reader->header.bytes + sizeof block_header + fc_get32(block_header);
    if ((int64_t)next >= fc_file_size(reader->file))
        return false;
    reader->crc = fc_crc32c_unmask(fc_get32(block_header + 4));
    reader->header.bytes = next;
    return true;
}

/* Adds the bytes from file offset `start` to `end` to the report's damage. */
static void report_damage(fc_kv_snapshot_report *report, uint64_t start, int64_t end)
{
    if (!report->lost_bytes) /* Damage in the first block may be in the header, which its checksum covers. */
        report->damaged_at = start > SNAPSHOT_HEADER_BYTES ? start : 0;
    int64_t lost = end - (int64_t)start;
    report->lost_bytes += lost > 0 ? (uint64_t)lost : BLOCK_HEADER_BYTES;
}

/* Loads all blocks that are intact, and reports the others. Returns 0, or an error that is not caused by damage. */
static int load_blocks(snapshot_reader *reader, fc_keyspace *k, fc_kv_snapshot_report *report)
{
    for (;;) {
        uint64_t start = reader->header.bytes;
        int status = kvs_snapshot_reader_next(reader);
        if (status == 0) /* The snapshot has ended. */
            return 0;
        bool was_read = status == 1;
        size_t used;
        if (was_read && fc_keyspace_load(k, reader->block.p, reader->block.len, &used) == 0)
            continue;
        bool is_damage = status == -EILSEQ || status == -EIO;
        if (status < 0 && !is_damage)
            return status;
        if (!was_read && !skip_block(reader)) {
            report_damage(report, start, fc_file_size(reader->file));
            return 0;
        }
        report_damage(report, start, (int64_t)reader->header.bytes);
        fc_keyspace_load_gap(k); /* This leaves out a large value that may have continued in the lost block. */
    }
}

/* Loads as much of a snapshot as is intact, and describes the damage in *report. Returns 0, or an error that is not
 * caused by damage. */
int fc_kv_replay_load(fc_kv_replay *replay, fc_disk *disk, const char *name, fc_kv_snapshot_report *report)
{
    snapshot_reader reader;
    int error = kvs_snapshot_reader_open(&reader, disk, name);
    snapshot_header *header = &reader.header;
    *report = (fc_kv_snapshot_report){.applied = header->applied, .keys = header->keys, .term = header->raft.term};
    /* Read the blocks even if the snapshot header is corrupt. The first block's checksum covers the header, so the
     * damage is reported there. */
    header->bytes = SNAPSHOT_HEADER_BYTES; /* This is the reader's file offset. */
    if (error == 0 || error == -EILSEQ)
        error = load_blocks(&reader, replay->sh->keyspace, report);
    /* If the damage begins at the start of the file, the header cannot be trusted. The number of applied writes is then
     * taken from the keyspace. */
    bool may_have_damaged_header = report->lost_bytes && !report->damaged_at;
    if (may_have_damaged_header)
        *header = (snapshot_header){.applied = fc_keyspace_index(replay->sh->keyspace)};
    kvs_snapshot_restore_position(replay->sh, header);
    kvs_snapshot_reader_close(&reader);
    return error;
}

int fc_kv_replay_apply(fc_kv_replay *replay, fc_slice entry) { return kvs_batch_replay(replay->sh, entry); }

fc_kv_replay_status fc_kv_replay_status_of(const fc_kv_replay *replay)
{
    return (fc_kv_replay_status){replay->sh->applied, fc_keyspace_stats_of(replay->sh->keyspace).keys,
                                 replay->sh->watch_failures};
}

fc_slice fc_kv_replay_metadata(fc_kv_replay *replay)
{
    fc_slice value = {NULL, 0};
    fc_keyspace_get(replay->sh->keyspace, 0, (fc_slice){FC_KV_METADATA_KEY, sizeof FC_KV_METADATA_KEY - 1}, 0, &value);
    return value;
}

int fc_kv_replay_save(fc_kv_replay *replay, fc_disk *disk, uint64_t position, uint64_t voter)
{
    fc_raft_snapshot_meta raft = {.index = position, .term = 1, .members = {.len = 1, .all = {{voter, FC_RAFT_VOTER}}}};
    replay->s->disk = disk;
    replay->sh->committed = position;
    replay->sh->snapshot.raft = voter ? raft : (fc_raft_snapshot_meta){0};
    return kvs_snapshot_save_blocking(replay->sh);
}
