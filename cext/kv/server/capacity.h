/* Limits on the memory and work of writes. */
#ifndef FC_KV_SERVER_CAPACITY_H
#define FC_KV_SERVER_CAPACITY_H

#include "server.h"

/* Return the bytes that keys may use, given the machine's memory, the cgroup and the resource limits. */
uint64_t kvs_memory_capacity(void);
/* Return the limits for writes that this node admits to the shard now. */
fc_memory_limits kvs_shard_memory_limits(const shard *sh);
/* Return the limits for the commands within a transaction, which should rarely fail halfway. */
fc_memory_limits kvs_transaction_memory_limits(fc_memory_limits limits);

/* Account for the work of a write. False: it must wait until earlier writes have been applied. */
bool kvs_admit_cost(shard *sh, const fc_command *command, const fc_slice *args, uint32_t argc);
/* Return whether a transaction needs so much work that it would stall every replica and restart. */
bool kvs_is_transaction_too_costly(shard *sh, const batch *commands);

#endif
