/* The transfer of snapshots between the replicas of a shard. */
#pragma once

#include "kv/core/server.h"

/* Snapshot transfer callbacks for fc_raft_group_ops. */
void *kvs_snapshot_send_open(void *owner, fc_raft_snapshot_meta *meta);
int64_t kvs_snapshot_send_read(void *owner, void *file, uint64_t offset, char *p, size_t n);
void kvs_snapshot_send_close(void *owner, void *file);
int kvs_snapshot_receive_begin(void *owner, const fc_raft_snapshot_meta *meta);
int kvs_snapshot_receive_chunk(void *owner, uint64_t offset, const char *p, size_t n, bool last);
void kvs_snapshot_receive_cancel(shard *sh);
/* Returns whether a thread is syncing, loading and renaming a snapshot that the shard has received. */
bool kvs_snapshot_is_installing(const shard *sh);
