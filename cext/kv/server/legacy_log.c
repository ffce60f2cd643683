/* Detects log entries from earlier versions that contain Lua source, which this version cannot apply. The check runs
 * before the log is opened, because opening it modifies the directory. Cluster nodes need no check: their old
 * directories lack a cluster ID and are rejected for that reason. */
#include <errno.h>
#include <stdio.h>

#include "data_dir.h"
#include "dispatch.h"
#include "fc/storage/wal_scan.h"
#include "kv/server/commands/once.h"
#include "kv/snapshot/snapshot.h"
#include "log.h"

static const char *skip_transaction_header(const char *p, const char *end)
{
    uint32_t count = 0;
    fc_slice key;
    for (p = fc_get_varint32(p, end, &count); p && count > 0; count--) {
        p = fc_get_slice(p, end, &key);
        p = p && end - p >= 8 ? p + 8 : NULL;
    }
    return p ? fc_get_varint32(p, end, &count) : NULL;
}

static int find_script(void *ctx, const fc_wal_record *record)
{
    (void)ctx;
    if (record->type != KV_RECORD || record->payload.n < ENTRY_HEADER_BYTES)
        return 0;
    const char *p = record->payload.p + ENTRY_HEADER_BYTES, *end = record->payload.p + record->payload.n;
    for (uint32_t argc; p && p < end && (p = fc_get_varint32(p, end, &argc));) {
        fc_slice first[ONCE_INNER + 1] = {{"", 0}, {"", 0}, {"", 0}, {"", 0}}, later;
        if (argc == 0)
            p = skip_transaction_header(p, end);
        for (uint32_t i = 0; p && i < (argc & ~ENTRY_WAITED); i++)
            p = fc_get_slice(p, end, i <= ONCE_INNER ? &first[i] : &later);
        if (p && needs_interpreter(kvs_command_find(first[0]), first))
            return -EILSEQ;
    }
    return 0;
}

static int note_snapshot(void *ctx, const char *name)
{
    uint64_t *position = ctx;
    snapshot_id id;
    if (kvs_snapshot_parse_name(name, &id) && id.position > *position)
        *position = id.position;
    return 0;
}

/* Ignores corruption found by the scan. Opening the log reports it later. */
static void ignore_damage(void *ctx, const char *name, uint64_t offset, const char *what)
{
    (void)ctx, (void)name, (void)offset, (void)what;
}

int kvs_legacy_log_check(fc_disk *disk, fc_kv_diagnostic *diagnostic)
{
    fc_wal_scan *scan;
    uint64_t snapshot = 0;
    bool is_old = kvs_data_dir_has(disk, "node") && !kvs_data_dir_has(disk, "wal.state");
    if (!is_old || fc_disk_list(disk, "", note_snapshot, &snapshot) != 0 || fc_wal_scan_open(disk, &scan) != 0)
        return 0;
    int result;
    while ((result = fc_wal_scan_step(scan, ignore_damage, NULL)) == 1)
        ;
    for (size_t i = 0; result == 0 && i < fc_wal_scan_get_report(scan)->segments; i++)
        result = fc_wal_scan_records(scan, i, snapshot, find_script, NULL);
    fc_wal_scan_close(scan);
    if (result != -EILSEQ)
        return 0;
    snprintf(diagnostic->text, sizeof diagnostic->text,
             "the write-ahead log has an older format that contains Lua scripts. Start the version that wrote it, "
             "disconnect all applications, send SAVE, and stop it. This version can then open the directory");
    return result;
}
