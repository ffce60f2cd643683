/* Routing of commands to the node that serves their shard. */
#pragma once

#include "cluster.h"

#define WRONG_CLUSTER "CLUSTERDOWN This node's data directory belongs to a different cluster than its peers"

/* Returns whether the node started so recently that it may not know yet which nodes serve which slots. */
bool kvs_is_starting(const server *s);
/* Implements topology.exec_mode for a shard that this node leads. */
exec_mode kvs_leader_exec_mode(const shard *sh, bool writes, fc_kv_read read);
/* Runs a command in the shard of `slot`, or redirects its client. Returns false if it must wait. */
bool kvs_run_in_slot(client *c, shard *sh, uint32_t slot, const fc_command *command, fc_slice *args, uint32_t argc);
