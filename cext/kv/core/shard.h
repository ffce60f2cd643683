/* A shard is a keyspace together with its log and its snapshots. The server owns it.
 *
 * A standalone node has one shard. A cluster node has one for each Raft group that it is a member of: group 0 stores
 * the cluster metadata, and every other group stores a range of hash slots.
 *
 * A pending batch is on exactly one of the shard's lists, and moves from left to right:
 *
 *     open_batch --> queued --> proposed --> executed and recycled
 *                    reads ----------------> executed and recycled
 *
 * It skips `queued` if nothing delays it, and `proposed` if it need not wait for a commit.
 *
 * `proposed`, `queued` and `open_batch`, in this order, hold the requests in the order in which they will take effect.
 * Only a change of leader, or a refusal by the log, moves a batch back to `queued`. */
#pragma once

#include "batch.h"
#include "fc/kv/kvserver.h"
#include "fc/raft/raft_host.h"
#include "fc/storage/wal.h"
#include "kv/snapshot/format.h"
#include "log.h"

/* The expected effect on memory use of the log entries up to `position` that no earlier record covers. */
typedef struct memory_change {
    uint64_t position, added, freed;
} memory_change;

/* See eviction.c. */
typedef struct shard_eviction {
    memory_change changes[64]; /* Entries that are proposed but not applied yet, oldest first. */
    uint32_t count;
    bool exhausted; /* The last search found no key to evict. */
} shard_eviction;

/* The memory use of a node's keys, in bytes, at which commands fail (`soft`), and at which even those of an admitted
 * transaction or script do (`hard`). */
typedef struct memory_ceilings {
    uint64_t soft, hard;
} memory_ceilings;

#define NO_CEILINGS ((memory_ceilings){UINT64_MAX, UINT64_MAX})

/* See read_queue.h. */
typedef struct read_queue {
    batch *first, *last;
} read_queue;

struct shard {
    server *s;
    uint32_t number;       /* Group number; 0 on a standalone node. */
    fc_keyspace *keyspace; /* Never NULL. A snapshot from another node replaces it, so keep no copy of the pointer. */
    /* NULL if a leader keeps its data only in memory, and applies writes immediately; or if a replica has not joined
     * its group yet, and takes no requests. */
    kv_log *log;

    /* --- the role, which only the topology changes --- */
    bool is_metadata; /* The shard stores the cluster's metadata instead of users' keys. */
    bool is_leader;   /* This node orders the shard's writes, and has applied all entries of earlier leaders. */
    bool forwards;    /* While another node leads, this one still serves clients, by forwarding their batches. */
    /* With `forwards`: this node knows the outcome of every batch that it has sent to an earlier leader. */
    bool is_synced;
    bool is_cut_off; /* With `forwards`: requests are no longer held, because no leader was found in time. */
    int error;       /* The fatal error that stopped this replica, or 0. */
    memory_ceilings follower_ceilings; /* This node's use at which one of the other replicas would be full. */

    /* --- pending batches, which the shard owns --- */
    batch *open_batch; /* The only batch that takes new writes, or NULL. It may be empty. */
    /* Batches that are closed to new commands, oldest first. They wait for a script, for room in the log or for a
     * leader. Only the first one can have running scripts. */
    batch *queued;
    /* Batches that the log has accepted, or that a follower has sent to its leader, oldest first. They are executed
     * strictly in this order, so one that is ready waits for those before it. `proposed_end` points to the NULL that
     * ends the list. */
    batch *proposed, **proposed_end;
    read_queue reads;
    /* The position of the newest submitted batch. A read that is queued behind it runs once that is committed. */
    uint64_t last_proposed;
    uint64_t confirmed_round; /* The last completed ReadIndex round. Rounds complete in order. */
    uint64_t progress_ms;     /* Loop time at which a batch last completed, or at which none was waiting. */
    /* Submits the waiting batches at the end of the loop iteration. Whatever lets one of them proceed schedules it. */
    fc_task propose;
    uint64_t effects_proposed_ns; /* Monotonic time at which script writes were last proposed to the log. */
    /* Scripts are delayed by the `linger` timer so that more of them share one commit. The delay ends early once this
     * many commands are queued. */
    uint32_t awaited;
    fc_timer linger;

    /* --- what the keyspace holds --- */
    /* Number of applied writes, which is the last write's fc_call.index. Replicas agree on it at each position. */
    uint64_t applied;
    /* Position of the last entry that is both committed and applied. Applying an entry never lowers it. */
    uint64_t committed;
    /* Position of the last entry that was applied before its commit, which only a shard without replicas does. While it
     * exceeds `committed`, a crash could lose part of the keyspace, so no snapshot starts. */
    uint64_t speculative;
    uint64_t applied_bytes; /* Total size of the applied entries. */
    uint64_t written_ms;    /* Timestamp of the last applied entry. TTLs are checked against it (expiry.c). */

    fc_kv_entry_id *skipped; /* Log entries that are not applied on any replica (see fc_kvserver_skip_entry). */
    uint32_t skipped_count;
    uint64_t watch_failures; /* Replayed transactions that were aborted by WATCH. */
    shard_eviction eviction;

    /* --- snapshots --- */
    bool snapshot_requested;  /* It stays set until a snapshot starts, and is set again if that fails. */
    snapshot_header snapshot; /* Header of the latest complete snapshot. The log has all entries after it. */
    uint64_t applied_bytes_at_snapshot;
    uint64_t logical_bytes_at_snapshot;    /* Logical size of the keys in it. */
    uint64_t snapshot_ms;                  /* Monotonic time at which this process wrote it, or 0. */
    uint64_t logical_bytes_at_measurement; /* See kvs_disk_space_measure. */
};

/* Returns shard `number`, creating an empty one if necessary. Returns NULL if memory is exhausted. */
shard *kvs_shard_get_or_create(server *s, uint32_t number);
/* Frees a shard, which must have no pending batches. A large keyspace is freed on a background thread. */
void kvs_shard_free(shard *sh);
/* Creates an empty keyspace. Returns NULL on failure. */
fc_keyspace *kvs_keyspace_new(server *s);
/* Tells the keyspaces of all shards which events the server needs. */
void kvs_update_observed_events(server *s);
/* Runs the `key_missed` hooks. `owner` is the shard. */
void kvs_report_missed_key(void *owner, uint8_t db, fc_slice key);
/* Replaces the shard's keyspace and frees the old one. */
void kvs_shard_set_keyspace(shard *sh, fc_keyspace *k);

bool kvs_shard_skips(const shard *sh, uint64_t index, uint64_t term);
/* Returns whether the shard has pending batches. */
static inline bool shard_is_busy(const shard *sh)
{
    return sh->proposed || sh->queued || batch_has_work(sh->open_batch);
}
/* Returns the batch whose scripts the leader is running for this follower, or NULL. */
static inline batch *forwarded_scripts(const shard *sh)
{
    return sh->queued && sh->queued->state == BATCH_FORWARDED ? sh->queued : NULL;
}
/* Returns whether every applied entry is committed. */
static inline bool shard_is_committed(const shard *sh) { return sh->speculative <= sh->committed; }
/* Returns the log index of the last applied entry. That entry may be uncommitted; see `speculative`. */
static inline uint64_t shard_visible_index(const shard *sh)
{
    return shard_is_committed(sh) ? sh->committed : sh->speculative;
}
/* Returns the shard's bit in a mask. Shards whose numbers are equal modulo 64 share it. */
static inline uint64_t shard_bit(const shard *sh) { return UINT64_C(1) << sh->number % 64; }
/* Returns whether this node has joined the shard's log, if it needs one. */
static inline bool shard_is_open(const shard *sh) { return sh->log || sh->is_leader; }
/* Returns whether clients may use the shard on this node, other than for stale reads. */
static inline bool shard_serves_clients(const shard *sh) { return sh->is_leader || sh->forwards; }
/* Returns whether other nodes may have newer data, so that a linearizable read needs a ReadIndex round. */
static inline bool shard_may_be_stale(const shard *sh) { return sh->log && sh->log->ops->read_index; }
