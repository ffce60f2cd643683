/* The linearizable reads of a cluster node's clients that have no pending writes.
 *
 * Such a read needs only the entries that were committed when it arrived (Raft thesis, section 6.4). It therefore has
 * a queue of its own, in which it waits for a ReadIndex round but never for a disk. A read that follows a write of its
 * own connection stays in that write's queue instead. */
#pragma once

#include "server.h"

/* Returns the batch that takes this loop iteration's reads, or NULL if memory is exhausted. */
batch *kvs_reads_open_batch(shard *sh);
/* Starts ReadIndex rounds for the batches that have none. */
void kvs_reads_submit(shard *sh);
/* Executes the confirmed batches. The log is applied up to `position`. */
void kvs_reads_run(shard *sh, uint64_t position);
/* Forgets the ReadIndex rounds, because they will not complete. */
void kvs_reads_restart(shard *sh);
/* Fails all reads. See kvs_batch_reject for `reason`. */
void kvs_reads_reject(shard *sh, const char *reason);
