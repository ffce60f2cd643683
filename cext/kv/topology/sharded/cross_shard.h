/* Commands on all shards that a node serves. */
#pragma once

#include "kv/core/server.h"

/* Runs a whole-keyspace command, such as DBSIZE, on all shards that this node serves. Returns false if the command must
 * be retried later, because the client has unfinished commands or too many writes are queued. */
bool kvs_run_cross_shard(client *c, const fc_command *command, const fc_slice *args, uint32_t argc);
/* Implements topology.finish_part, for a write such as FLUSHALL. */
bool kvs_cross_shard_part_done(client *c, size_t from);
