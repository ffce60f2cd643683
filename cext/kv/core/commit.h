/* The completion of a shard's batches. */
#pragma once

#include "server.h"

/* Makes the proposed batches wait again, in their order, without the requests that must not be repeated. REQUIRES:
 * none of them can commit, and no script is running. */
void kvs_shard_requeue(shard *sh);
/* Rejects all commands that are not in the log yet, and cancels running scripts. See kvs_batch_reject for `reason`. */
void kvs_shard_reject_waiting(shard *sh, const char *reason);
/* Executes the batches that are committed up to `position`. */
void kvs_shard_commit(shard *sh, uint64_t position);
/* Executes the reads that were waiting for ReadIndex rounds up to `round`. */
void kvs_shard_confirm_reads(shard *sh, uint64_t round);
/* Fails all proposed batches with `reason`, because their outcome is unknown. */
void kvs_shard_fail_proposed(shard *sh, const char *reason);
