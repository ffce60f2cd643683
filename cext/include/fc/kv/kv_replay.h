/* Rebuilds the keys of one group from a snapshot and log entries, without a running server.
 *
 * `fastcore kv repair` uses this. Entries are applied by the same code as in a server, so an entry that crashes a
 * server crashes the caller too. Only fc_kv_replay_save writes to disk.
 *
 * Thread safety: an instance must be used by one thread at a time. */
#pragma once

#include "fc/kv/kvserver.h"

typedef struct fc_kv_replay fc_kv_replay;

typedef struct fc_kv_snapshot_report {
    /* From the snapshot's header: the number of writes applied before the snapshot, the number of keys, and the Raft
     * term. They are unreliable if the file's first block is damaged. */
    uint64_t applied, keys, term;
    uint64_t damaged_at; /* Offset of the first damaged block. The header belongs to the block at 0. */
    uint64_t lost_bytes; /* Bytes skipped because of damage; 0 if the snapshot is intact. */
} fc_kv_snapshot_report;

typedef struct fc_kv_replay_status {
    uint64_t applied, keys;  /* Numbers of applied write commands and of keys. */
    uint64_t watch_failures; /* Transactions that were not applied because a watched key had another version. */
} fc_kv_replay_status;

/* Creates a replay with an empty keyspace. Returns NULL if `group` is out of range or memory is exhausted. */
fc_kv_replay *fc_kv_replay_new(uint32_t group);
void fc_kv_replay_free(fc_kv_replay *r);
/* Loads a snapshot, or the intact blocks of a damaged one. Returns 0 or -errno. */
int fc_kv_replay_load(fc_kv_replay *r, fc_disk *disk, const char *name, fc_kv_snapshot_report *report);
/* Applies a log entry. Returns 0, or -1 if it is malformed or has an unknown command; it may then be partly applied. */
int fc_kv_replay_apply(fc_kv_replay *r, fc_slice entry);
/* Returns the counters of the replay so far. */
fc_kv_replay_status fc_kv_replay_status_of(const fc_kv_replay *r);
/* Returns the cluster metadata, which only group 0 stores. p is NULL if there is none. */
fc_slice fc_kv_replay_metadata(fc_kv_replay *r);
/* Writes the replayed keys as a snapshot that covers the log up to `position`. Pass a `voter` of 0 for a standalone
 * node. Otherwise, the snapshot is for a Raft group whose only member is node `voter`, and `position` is a Raft log
 * index. Returns 0 or -errno. */
int fc_kv_replay_save(fc_kv_replay *r, fc_disk *disk, uint64_t position, uint64_t voter);
