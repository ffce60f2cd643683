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
/* Return how much a command counts towards the limit on the writes of a batch that is logged without being timed. */
uint8_t kvs_write_weight(const server *s, const fc_command *command, const fc_slice *args, uint32_t argc);
/* Return whether the next batch to be proposed might stall every replica, and must therefore run tentatively first. */
bool kvs_must_time_batch(shard *sh, const batch *b);

/* Return whether the client may add a read to a batch. If not, it must wait until it has no pending commands. */
bool kvs_admit_read(client *c);
/* Choose the size of the next window, once the client has no pending commands. */
void kvs_end_read_window(read_window *w);
/* Record that the reply to a read in a batch exceeded limits.output. May close the client. */
void kvs_on_oversized_read(client *c);

#endif
