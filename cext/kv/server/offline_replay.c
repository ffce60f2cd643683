/* Offline replay (fc/kv/kv_replay.h): a server with one shard, which is never started. */
#include <errno.h>
#include <stdlib.h>

#include "fc/base/crc32c.h"
#include "fc/kv/kv_replay.h"
#include "internal.h"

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
    r->s = server_new(NULL, &(fc_kv_settings){.output_bytes = REPLY_BYTES_MAX});
    r->sh = r->s ? shard_new(r->s, group) : NULL;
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

/* Moves past a damaged block. Its stored checksum continues the chain. False: the next block cannot be found. */
static bool skip_block(copy_reader *reader)
{
    char mark[COPY_MARK_BYTES];
    if (fc_file_read(reader->file, mark, sizeof mark, reader->head.bytes) != 0)
        return false;
    uint64_t next = reader->head.bytes + sizeof mark + fc_get32(mark);
    if ((int64_t)next >= fc_file_size(reader->file))
        return false;
    reader->crc = fc_crc32c_unmask(fc_get32(mark + 4));
    reader->head.bytes = next;
    return true;
}

static int load_blocks(copy_reader *reader, fc_keyspace *k, fc_kv_snapshot_report *report)
{
    for (;;) {
        uint64_t at = reader->head.bytes;
        size_t used;
        int more = copy_reader_next(reader);
        if (more == 0)
            return 0;
        if (more == 1 && fc_keyspace_load(k, reader->piece.p, reader->piece.len, &used) == 0)
            continue;
        if (more < 0 && more != -EILSEQ && more != -EIO)
            return more;
        bool found = more == 1 || skip_block(reader);
        int64_t lost = (found ? (int64_t)reader->head.bytes : fc_file_size(reader->file)) - (int64_t)at;
        if (!report->lost_bytes)
            report->damaged_at = at > COPY_HEAD_BYTES ? at : 0;
        report->lost_bytes += lost > 0 ? (uint64_t)lost : COPY_MARK_BYTES;
        if (!found)
            return 0;
        fc_keyspace_load_gap(k);
    }
}

int fc_kv_replay_load(fc_kv_replay *r, fc_disk *disk, const char *name, fc_kv_snapshot_report *report)
{
    copy_reader reader;
    int error = copy_reader_open(&reader, disk, name);
    copy_head *head = &reader.head;
    *report = (fc_kv_snapshot_report){.applied = head->applied, .keys = head->keys, .term = head->place.term};
    head->bytes = COPY_HEAD_BYTES; /* A damaged header shows as a damaged first block. */
    if (error == 0 || error == -EILSEQ)
        error = load_blocks(&reader, r->sh->keyspace, report);
    if (report->lost_bytes && !report->damaged_at)
        *head = (copy_head){.applied = fc_keyspace_index(r->sh->keyspace)};
    copies_follow(r->sh, head);
    copy_reader_close(&reader);
    return error;
}

int fc_kv_replay_apply(fc_kv_replay *r, fc_slice entry) { return batch_replay(r->sh, entry); }

fc_kv_replay_status fc_kv_replay_status_of(const fc_kv_replay *r)
{
    return (fc_kv_replay_status){r->sh->applied, fc_keyspace_stats_of(r->sh->keyspace).keys, r->sh->watch_failures};
}

fc_slice fc_kv_replay_metadata(fc_kv_replay *r)
{
    fc_slice value = {NULL, 0};
    fc_keyspace_get(r->sh->keyspace, (fc_slice){FC_KV_DOCUMENT, sizeof FC_KV_DOCUMENT - 1}, 0, &value);
    return value;
}

int fc_kv_replay_save(fc_kv_replay *r, fc_disk *disk, uint64_t position, uint64_t voter)
{
    fc_raft_copy place = {.index = position, .term = 1, .members = {1, {{voter, FC_RAFT_VOTER}}}};
    r->s->disk = disk;
    r->sh->decided = position;
    r->sh->copied.place = voter ? place : (fc_raft_copy){0};
    return copies_now(r->sh);
}
