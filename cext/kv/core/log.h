/* The interface between a shard and its log, which is either a local write-ahead log or a Raft group. */
#pragma once

#include "batch.h"
#include "fc/raft/raft_host.h"
#include "fc/storage/wal.h"

/* Orders and persists writes. Entries are committed in the order in which they were proposed. */
typedef struct kv_log kv_log;
enum {
    /* Accept the entry even if the disk is full. Used for entries that add no data, such as deletions. */
    PROPOSE_URGENT = FC_RAFT_URGENT,
    PROPOSE_UNFLUSHED = FC_RAFT_UNSYNCED /* The entry may be committed before it is synced. */
};
static inline uint32_t batch_propose_flags(const batch *b)
{
    return (b->grows ? 0 : PROPOSE_URGENT) | (b->write != FC_KV_FLUSHED ? PROPOSE_UNFLUSHED : 0);
}

typedef struct kv_log_ops {
    /* Appends an entry of any size with PROPOSE_* flags. On success, returns 0 and sets *position; kvs_shard_commit or
     * kvs_shard_fail_proposed is called later, never from within this call.
     *
     * -ENOSPC rejects only this entry, -EAGAIN means retry later, and -EREMOTE means that this node is not
     * the leader. Any other error is permanent. */
    int (*propose)(kv_log *l, fc_slice entry, uint32_t flags, uint64_t *position);
    /* Starts a ReadIndex round, whose completion is reported to kvs_shard_confirm_reads. Returns 0, -EREMOTE or
     * -ENOMEM. NULL for a log whose local state is always current. */
    int (*read_index)(kv_log *l, uint64_t *round);
    void (*request_commit)(kv_log *l, uint64_t position); /* Asks for `position` to be committed soon. */
    /* Blocks at shutdown until all entries are committed. Returns 0 or an error. This pointer is NULL for a Raft log,
     * which is shut down through fc_raft_host instead. */
    int (*finish)(kv_log *l);
    /* Stops or resumes the application of committed entries. NULL if only this node's own entries can arrive. */
    void (*pause)(kv_log *l, bool paused);
    void (*free)(kv_log *l);
} kv_log_ops;
struct kv_log {
    const kv_log_ops *ops;
};
