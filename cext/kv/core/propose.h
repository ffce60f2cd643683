/* The way of a shard's batches into its log. */
#pragma once

#include "server.h"

/* Returns the batch that takes this loop iteration's commands, or NULL if memory is exhausted. */
batch *kvs_shard_open_batch(shard *sh);
/* Returns the batch for a request of the client: the open batch, or that of the read queue. Returns NULL if memory is
 * exhausted. REQUIRES: `is_read`, if client.pipeline.only_reads is set. */
batch *kvs_shard_batch_for(shard *sh, const client *c, bool is_read);
/* Counts the request that was just added to `b` as pending, and has `b` submitted at the end of the loop iteration. */
void kvs_shard_on_enqueued(shard *sh, batch *b, client *c);
/* Proposes the waiting batches now. If the shard has no log, executes them. */
void kvs_shard_propose(shard *sh);
void kvs_shard_on_propose(fc_loop *loop, fc_task *task); /* The function of shard.propose. */
/* Appends a batch's writes to the log. For a read-only batch, starts a Raft ReadIndex round instead, if the log needs
 * one. Returns 0 or the log's error code (see log.h). */
int kvs_shard_submit(shard *sh, batch *b);
/* Closes the oldest waiting batch, whose scripts are about to run, and returns it. */
batch *kvs_shard_close_scripts(shard *sh);
/* Runs the scripts of the oldest waiting batch on this node. */
void kvs_shard_start_scripts(shard *sh);
/* Proposes the eviction of keys if memory use exceeds the limit. See kvs_eviction_fill for `background`. */
void kvs_shard_evict(shard *sh, bool background);
/* Called when the scripts in the oldest queued batch have run. Replaces that batch's items before index `next_item`
 * with `output`, which holds the scripts' writes and replies, and proposes `output` to the log. */
void kvs_shard_scripts_done(shard *sh, batch *output, uint32_t next_item);
/* Like kvs_shard_scripts_done, for scripts that the leader has run. `output` must have its position. */
void kvs_shard_add_results(shard *sh, batch *output, uint32_t next_item);
/* Queues the batch of a follower. */
void kvs_shard_add_forwarded(shard *sh, batch *b);
/* Discards the queued batches of follower `origin`, or of all followers if it is 0. */
void kvs_shard_drop_forwarded(shard *sh, uint64_t origin);
