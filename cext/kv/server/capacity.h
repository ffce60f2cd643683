/* Limits on how much memory write commands may allocate and how much data they may process. */
#ifndef FC_KV_SERVER_CAPACITY_H
#define FC_KV_SERVER_CAPACITY_H

#include "server.h"

#define TRANSACTION_SLACK (64u << 20) /* Bytes by which a transaction may exceed the memory limit. */

/* Return the bytes that keys may use, given the machine's memory, the cgroup and the resource limits. */
uint64_t kvs_memory_capacity(void);
/* Return the memory limits to record in the shard's next log entry, given what the other shards use. */
fc_memory_limits kvs_shard_memory_limits(const shard *sh);
/* Return `limits` with a higher soft limit, so that a transaction rarely runs out of memory halfway through. */
fc_memory_limits kvs_transaction_memory_limits(fc_memory_limits limits);

/* Charge a write's estimated work to the shard's budget. Returns false if the budget is used up, in which case the
 * write must wait until earlier ones have been applied. */
bool kvs_admit_cost(shard *sh, uint8_t db, const fc_command *command, const fc_slice *args, uint32_t argc);
/* Return whether a transaction would scan or copy so much data that it would stall every replica, and stall log replay
 * after a restart. */
bool kvs_is_transaction_too_costly(shard *sh, const batch *commands);
/* Return whether the next batch to be proposed might stall every replica, and must therefore run tentatively first. */
bool kvs_must_time_batch(shard *sh, const batch *b);

#endif
