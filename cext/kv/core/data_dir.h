/* The small files of the data directory, and its checks at startup. */
#pragma once

#include "fc/kv/kvserver.h"

/* Suffix of error messages about a damaged data directory. The Python service looks for this exact text, and adds the
 * `fastcore kv repair` command line to such messages. */
#define REPAIR_ADVICE "put the original file back if you have it"

bool kvs_data_dir_has(fc_disk *disk, const char *name);
/* Atomically and durably replace the file `name` with `content`, through the file `temporary`. Returns 0 or -errno. */
int kvs_data_dir_replace(fc_disk *disk, const char *name, const char *temporary, fc_slice content);
/* Report the result of fc_wal_open: describe `error` in `diagnostic` or, on success, log any incomplete records that
 * were truncated from the end of the log. */
void kvs_data_dir_report_log(int error, const fc_wal_report *report, fc_kv_diagnostic *diagnostic);
void kvs_data_dir_report_torn_tail(const char *directory, const fc_wal_report *report);
/* Create a marker file, so that startup notices if the snapshot of group `number` goes missing. REQUIRES: the
 * snapshot's directory entry is synced. */
void kvs_data_dir_expect_snapshot(fc_disk *disk, uint32_t number);
bool kvs_data_dir_expects_snapshot(fc_disk *disk, uint32_t number);
void kvs_data_dir_remove_snapshots(fc_disk *disk, uint32_t number);
/* Fail if Raft group `number` is known to have saved a snapshot, but `found` says that its file is missing. */
int kvs_data_dir_check_snapshot(fc_disk *disk, uint32_t number, bool found, fc_kv_diagnostic *diagnostic);
/* Creates an empty marker file. Errors are ignored, because the next startup or snapshot creates it again. */
void kvs_data_dir_create_marker(fc_disk *disk, const char *name);
