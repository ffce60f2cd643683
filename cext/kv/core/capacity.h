/* Limits on how much memory write commands may allocate. */
#pragma once

#include "server.h"

/* Derive server.memory from the machine's memory, the cgroup and the resource limits, and fit limits.output to it. */
void kvs_memory_init(server *s);
/* Recompute server.memory.limit, after limits.memory or the eviction policy has changed. */
void kvs_memory_update_limit(server *s);
/* Return this node's ceilings while its keys use `used` bytes. */
memory_ceilings kvs_own_ceilings(const server *s, uint64_t used);
static inline memory_ceilings lower_ceilings(memory_ceilings a, memory_ceilings b)
{
    return (memory_ceilings){a.soft < b.soft ? a.soft : b.soft, a.hard < b.hard ? a.hard : b.hard};
}
/* Return the memory limits to record in the shard's next log entry, given what the other shards use. */
fc_memory_limits kvs_shard_memory_limits(const shard *sh);
/* Return the limits inside a transaction or script that has been admitted. As in Redis, it may exceed limits.memory. */
static inline fc_memory_limits admitted_limits(fc_memory_limits m) { return (fc_memory_limits){m.hard, m.hard}; }
/* Return whether the machine has the memory to log and apply a command or transaction of this size. */
bool kvs_has_memory_for(server *s, uint64_t bytes, uint64_t arguments);
/* Return the bytes that a snapshot may use for the old values of keys that change while it runs. */
uint64_t kvs_memory_for_snapshot(server *s);
/* Return whether that many FC_COMMAND_AMPLIFIES commands could reach the hard limit, if each creates the largest string
 * or copies all data. */
bool kvs_may_exhaust_memory(server *s, uint64_t commands);
