/* Saving and loading the snapshots of shards. */
#pragma once

#include "shard.h"

typedef struct snapshot_writer snapshot_writer;

/* Creates a shard for each group that has snapshots, and loads the latest one. It counts as damaged unless it has Raft
 * metadata exactly if `has_raft`. Returns 0 or a negative error code. */
int kvs_snapshot_load_all(server *s, bool has_raft, fc_kv_diagnostic *diagnostic);
/* Loads a snapshot file into an empty keyspace. May be called on any thread. */
int kvs_snapshot_load_file(fc_disk *disk, const char *name, fc_keyspace *k, snapshot_header *head);
#define SNAPSHOT_NAME_MAX 40u
/* Identifies a snapshot by shard number and log position. */
typedef struct snapshot_id {
    uint32_t number;
    uint64_t position;
} snapshot_id;
void kvs_snapshot_name(char name[SNAPSHOT_NAME_MAX], snapshot_id id);
/* Parses a snapshot's file name into *id. Returns false for any other file name. */
bool kvs_snapshot_parse_name(const char *name, snapshot_id *id);
/* Removes all snapshots of a shard except `id`. The position SNAPSHOT_NONE removes all of them. */
void kvs_snapshot_remove_others(fc_disk *disk, snapshot_id id);
#define SNAPSHOT_NONE UINT64_MAX
/* Sets the shard's log position and time to those of the snapshot that it has loaded. */
void kvs_snapshot_restore_position(shard *sh, const snapshot_header *head);
/* Starts a background snapshot. If that is not possible now, sets sh->snapshot_requested so that it is tried again
 * later. */
void kvs_snapshot_start(shard *sh);
/* Starts the next snapshot that is due or requested, if none is being written. Called periodically. */
void kvs_snapshot_start_next(server *s);
/* Returns the bytes that the running background snapshot has written, or 0 if there is none. */
uint64_t kvs_snapshot_written_bytes(const server *s);
/* Cancels the shard's background snapshot, and returns whether there was one. */
bool kvs_snapshot_cancel(shard *sh);
/* Writes a complete snapshot on the calling thread. Returns 0 or -errno. */
int kvs_snapshot_save_blocking(shard *sh);
/* Returns whether a snapshot has failed since the client requested one. If so, the client gets an error instead of
 * waiting for the next attempt. */
bool kvs_snapshot_failed_for(const client *c);
