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
    fc_kv_replay *r = group < FC_KV_GROUPS_MAX ? calloc(1, sizeof *r) : NULL;
    if (!r)
        return NULL;
    r->s = kvs_server_new(NULL, &(fc_kv_settings){.output_bytes = REPLY_BYTES_MAX});
    r->sh = r->s ? kvs_shard_get_or_create(r->s, group) : NULL;
    if (r->sh)
        return r;
    fc_kv_replay_free(r);
    return NULL;
}

void fc_kv_replay_free(fc_kv_replay *r)
{
    if (r->s)
        fc_kvserver_free(r->s);
    free(r);
}

/* Skips a damaged snapshot block. Block checksums are chained, so its stored checksum becomes the seed for the next
 * block. Returns false if the next block cannot be located. */
static bool skip_block(snapshot_reader *reader)
{
    char mark[BLOCK_HEADER_BYTES];
    if (fc_file_read(reader->file, mark, sizeof mark, reader->header.bytes) != 0)
        return false;
    uint64_t next = reader->header.bytes + sizeof mark + fc_get32(mark);
    if ((int64_t)next >= fc_file_size(reader->file))
        return false;
    reader->crc = fc_crc32c_unmask(fc_get32(mark + 4));
    reader->header.bytes = next;
    return true;
}

static int load_blocks(snapshot_reader *reader, fc_keyspace *k, fc_kv_snapshot_report *report)
{
    for (;;) {
        uint64_t at = reader->header.bytes;
        size_t used;
        int more = kvs_snapshot_reader_next(reader);
        if (more == 0)
            return 0;
        if (more == 1 && fc_keyspace_load(k, reader->block.p, reader->block.len, &used) == 0)
            continue;
        if (more < 0 && more != -EILSEQ && more != -EIO)
            return more;
        bool found = more == 1 || skip_block(reader);
        int64_t lost = (found ? (int64_t)reader->header.bytes : fc_file_size(reader->file)) - (int64_t)at;
        if (!report->lost_bytes)
            report->damaged_at = at > SNAPSHOT_HEADER_BYTES ? at : 0;
        report->lost_bytes += lost > 0 ? (uint64_t)lost : BLOCK_HEADER_BYTES;
        if (!found)
            return 0;
        fc_keyspace_load_gap(k);
    }
}

int fc_kv_replay_load(fc_kv_replay *r, fc_disk *disk, const char *name, fc_kv_snapshot_report *report)
{
    snapshot_reader reader;
    int error = kvs_snapshot_reader_open(&reader, disk, name);
    snapshot_header *header = &reader.header;
    *report = (fc_kv_snapshot_report){.applied = header->applied, .keys = header->keys, .term = header->raft.term};
    /* Read the blocks even if the snapshot header is corrupt. The first block's checksum covers the header, so the
     * damage is reported there. */
    header->bytes = SNAPSHOT_HEADER_BYTES;
    if (error == 0 || error == -EILSEQ)
        error = load_blocks(&reader, r->sh->keyspace, report);
    if (report->lost_bytes && !report->damaged_at)
        *header = (snapshot_header){.applied = fc_keyspace_index(r->sh->keyspace)};
    kvs_snapshot_restore_position(r->sh, header);
    kvs_snapshot_reader_close(&reader);
    return error;
}

int fc_kv_replay_apply(fc_kv_replay *r, fc_slice entry) { return kvs_batch_replay(r->sh, entry); }

fc_kv_replay_status fc_kv_replay_status_of(const fc_kv_replay *r)
{
    return (fc_kv_replay_status){r->sh->applied, fc_keyspace_stats_of(r->sh->keyspace).keys, r->sh->watch_failures};
}

fc_slice fc_kv_replay_metadata(fc_kv_replay *r)
{
    fc_slice value = {NULL, 0};
    fc_keyspace_get(r->sh->keyspace, 0, (fc_slice){FC_KV_METADATA_KEY, sizeof FC_KV_METADATA_KEY - 1}, 0, &value);
    return value;
}

int fc_kv_replay_save(fc_kv_replay *r, fc_disk *disk, uint64_t position, uint64_t voter)
{
    fc_raft_snapshot_meta raft = {.index = position, .term = 1, .members = {1, {{voter, FC_RAFT_VOTER}}}};
    r->s->disk = disk;
    r->sh->committed = position;
    r->sh->snapshot.raft = voter ? raft : (fc_raft_snapshot_meta){0};
    return kvs_snapshot_save_blocking(r->sh);
}
