/* A shard is a keyspace together with its log and its snapshots.
 *
 * A standalone node has one shard. A cluster node has one for each Raft group that it is a member of: group 0 stores
 * the cluster metadata, and every other group stores a range of hash slots. */
#ifndef FC_KV_SERVER_SHARD_H
#define FC_KV_SERVER_SHARD_H

#include "batch.h"
#include "fc/kv/kvserver.h"
#include "fc/raft/raft_host.h"
#include "fc/storage/wal.h"
#include "kv/snapshot/format.h"

#define KV_RECORD 1 /* The record type of log entries in fc/storage/wal.h. */

/* --- the log interface */

/* Orders and persists writes. Entries are committed in the order in which they were proposed. */
typedef struct kv_log kv_log;
enum {
    PROPOSE_URGENT = FC_RAFT_URGENT,     /* The entry only frees space, so it is accepted on a full disk. */
    PROPOSE_UNFLUSHED = FC_RAFT_UNSYNCED /* The entry may be committed before it is synced. */
};
typedef struct kv_log_ops {
    /* Appends an entry with PROPOSE_* flags. On success, returns 0 and sets *position; kvs_shard_commit or
     * kvs_shard_fail_proposed is called later, never from within this call.
     *
     * -ENOSPC and -EMSGSIZE reject only this entry, -EAGAIN means retry later, and -EREMOTE means that this node is not
     * the leader. Any other error is permanent. */
    int (*propose)(kv_log *l, fc_slice entry, uint32_t flags, uint64_t *position);
    /* Starts a ReadIndex round, whose completion is reported to kvs_shard_confirm_reads. Returns 0, -EREMOTE or
     * -ENOMEM. NULL for a log whose local state is always current. */
    int (*read_index)(kv_log *l, uint64_t *round);
    void (*request_commit)(kv_log *l, uint64_t position); /* Asks for `position` to be committed soon. */
    void (*compact)(kv_log *l, uint64_t position);        /* Discards the entries that a snapshot covers. */
    int (*finish)(kv_log *l); /* Blocks until all entries are committed. Returns 0 or an error. */
    void (*free)(kv_log *l);
} kv_log_ops;
struct kv_log {
    const kv_log_ops *ops;
};

/* Creates a log whose entries are committed once `wal` has synced them. Returns NULL on failure. */
kv_log *kvs_standalone_log_new(shard *sh, fc_wal *wal);

/* --- copy.c, copy_load.c ------------------------------------------------------------------------------------------ */

typedef struct snapshot_writer snapshot_writer;

/* Creates a shard for each group that has snapshots, and loads the latest one. Returns 0 or a negative error code. */
int kvs_snapshot_load_all(server *s, fc_kv_trouble *diagnostic);
/* Loads a snapshot file into an empty keyspace. May be called on any thread. */
int kvs_snapshot_load_file(fc_disk *disk, const char *name, fc_keyspace *k, snapshot_header *head);
#define SNAPSHOT_NAME_MAX 40u
/* Identifies a snapshot by shard number and log position. */
typedef struct snapshot_id {
    uint32_t number;
    uint64_t position;
} snapshot_id;
void kvs_snapshot_name(char name[SNAPSHOT_NAME_MAX], snapshot_id id);
/* Returns false if `name` is not that of a snapshot. */
bool kvs_snapshot_parse_name(const char *name, snapshot_id *id);
/* Removes all snapshots of a shard except `id`. The position SNAPSHOT_NONE removes all of them. */
void kvs_snapshot_remove_others(fc_disk *disk, snapshot_id id);
#define SNAPSHOT_NONE UINT64_MAX
/* Sets the shard's log position and time to those of the snapshot that it has loaded. */
void kvs_snapshot_restore_position(shard *sh, const snapshot_header *head);
/* Starts a background snapshot, or leaves it requested if it cannot start now. */
void kvs_snapshot_start(shard *sh);
/* Cancels the shard's background snapshot, if there is one. */
void kvs_snapshot_cancel(shard *sh);
/* Writes a complete snapshot on the calling thread. Returns 0 or -errno. */
int kvs_snapshot_save_blocking(shard *sh);

/* --- replica.c ---------------------------------------------------------------------------------------------------- */

/* This node's replica of a Raft group. */
typedef struct replica {
    kv_log log;
    fc_raft_group *group;               /* NULL until the group is opened. */
    uint64_t leader;                    /* 0 if unknown. */
    uint64_t leader_lost_ms;            /* Loop time since which no leader has been known. */
    bool is_leader;                     /* This node is the leader and has applied all entries of earlier terms. */
    uint64_t rounds;                    /* ReadIndex rounds started so far. */
    uint64_t first_round;               /* The round whose completion lets a new leader serve clients. */
    struct snapshot_receiver *receiver; /* The snapshot being received from the leader, or NULL. */
} replica;

/* Opens the Raft host that all groups share. */
int kvs_open_raft_host(server *s, fc_kv_trouble *diagnostic);
/* Opens the shard's Raft group. Returns 0 or an error of fc_raft_group_open. */
int kvs_replica_open(shard *sh, const fc_raft_members *initial_members);
/* Retries proposing the waiting batches. Called periodically. */
void kvs_replica_tick(shard *sh);
/* Fails all pending commands after the Raft host has stopped. */
void kvs_replica_stop(shard *sh);
/* Discards the group's Raft state after this node has been removed from the group. */
void kvs_replica_drop(shard *sh);
bool kvs_replica_is_electing(const shard *sh);

/* Snapshot transfer callbacks for fc_raft_group_ops. */
void *kvs_snapshot_send_open(void *owner, fc_raft_snapshot_meta *copy);
int64_t kvs_snapshot_send_read(void *owner, void *reading, uint64_t offset, char *p, size_t n);
void kvs_snapshot_send_close(void *owner, void *reading);
int kvs_snapshot_receive_begin(void *owner, const fc_raft_snapshot_meta *copy);
int kvs_snapshot_receive_chunk(void *owner, uint64_t offset, const char *p, size_t n, bool last);
void kvs_snapshot_receive_cancel(shard *sh);

/* --- checksum.c --------------------------------------------------------------------------------------------------- */

typedef struct replica_checksum {
    /* Index of this leader's last checksum request. No later write may be applied before it. */
    uint64_t proposed_index;
    uint64_t running_index; /* Index of the checksum being computed, or 0. */
    uint64_t index, value;  /* The latest result. */
} replica_checksum;

/* Starts a checksum if the entry that was just applied requests one. */
void kvs_checksum_if_requested(shard *sh, const fc_raft_committed_entry *e);
void kvs_checksum_cancel(shard *sh);

/* --- shard.c ------------------------------------------------------------------------------------------------------ */

struct shard {
    server *s;
    uint32_t number; /* Group number; 0 on a standalone node. */
    fc_keyspace *keyspace;
    kv_log *log; /* NULL if there is no log, in which case writes are applied immediately. */
    replica replica;
    replica_checksum checksum;
    int error; /* The fatal error that stopped this replica, or 0. */

    batch *open_batch;               /* The batch that takes new commands, or NULL. */
    batch *queued;                   /* Older batches that take no more commands and wait for scripts to run. */
    batch *proposed, **proposed_end; /* Batches that are in the log but not committed yet. */
    uint64_t last_proposed;
    uint64_t confirmed_round; /* The last completed ReadIndex round. */
    fc_task propose;
    uint64_t effects_proposed_ns; /* when the last batch of script effects went to the log */
    uint32_t awaited;             /* While `linger` is armed, scripts wait until their batch has this many items. */
    fc_timer linger;

    uint64_t applied;   /* Number of applied writes, which is the last write's fc_call.index. */
    uint64_t committed; /* Position of the last entry that is both committed and applied. */
    /* Position of the last entry applied before its commit. It can be lost while it exceeds `committed`. */
    uint64_t speculative;
    bool diverged;          /* A speculatively applied entry may be lost, so the keyspace is being replaced. */
    uint64_t applied_bytes; /* Total size of the applied entries. */
    uint64_t written_ms;    /* Timestamp of the last applied entry. */

    fc_kv_entry_id *skipped; /* Entries that all replicas have agreed to ignore. */
    uint32_t skipped_count;
    uint64_t watch_failures; /* Replayed transactions that were aborted by WATCH. */
    uint64_t admitted_cost;  /* Cost of the FC_COMMAND_COSTLY commands admitted since the last entry was applied. */

    bool snapshot_requested;
    snapshot_header snapshot; /* Header of the latest snapshot. */
    uint64_t applied_bytes_at_snapshot;
};

/* Creates a shard with an empty keyspace. Returns NULL if memory is exhausted. */
shard *kvs_shard_new(server *s, uint32_t number);
/* Frees a shard, which must have no pending batches. A large keyspace is freed on a background thread. */
void kvs_shard_free(shard *sh);
/* Creates an empty keyspace. Returns NULL on failure. */
fc_keyspace *kvs_keyspace_new(server *s);
/* Replaces the shard's keyspace and frees the old one. */
void kvs_shard_set_keyspace(shard *sh, fc_keyspace *k);

/* Returns the batch that takes this loop iteration's commands, or NULL if memory is exhausted. */
batch *kvs_shard_open_batch(shard *sh);
/* Schedules the open batch to be proposed at the end of the loop iteration. A full batch is proposed immediately. */
void kvs_shard_propose_soon(shard *sh);
/* Proposes the waiting batches now. If the shard has no log, executes them. */
void kvs_shard_propose(shard *sh);
/* The scripts of the first queued batch have run up to `next_item`, and `output` takes the place of those items. */
void kvs_shard_scripts_done(shard *sh, batch *output, uint32_t next_item);
/* Rejects all commands that are not in the log yet, and cancels running scripts. See kvs_batch_reject for `reason`. */
void kvs_shard_reject_waiting(shard *sh, const char *reason);
/* Executes the batches that are committed up to `position`. */
void kvs_shard_commit(shard *sh, uint64_t position);
/* Executes the reads that were waiting for ReadIndex rounds up to `round`. */
void kvs_shard_confirm_reads(shard *sh, uint64_t round);
/* Fails all proposed batches with `reason`, because their outcome is unknown. */
void kvs_shard_fail_proposed(shard *sh, const char *reason);
bool kvs_shard_skips(const shard *sh, uint64_t index, uint64_t term);
/* Calls kvs_batch_replay, and names the entry in settings.progress meanwhile. */
int kvs_shard_replay(shard *sh, uint64_t position, uint64_t term, fc_slice entry);
/* Returns whether the shard has pending batches. */
static inline bool shard_is_busy(const shard *sh)
{
    return sh->proposed || sh->queued || batch_has_work(sh->open_batch);
}
/* Returns whether every applied entry is committed. */
static inline bool shard_is_committed(const shard *sh) { return sh->speculative <= sh->committed; }
/* The index of the last applied entry. A write at the level `local` is applied before it is committed. */
static inline uint64_t shard_visible_index(const shard *sh)
{
    return shard_is_committed(sh) ? sh->committed : sh->speculative;
}

#endif
