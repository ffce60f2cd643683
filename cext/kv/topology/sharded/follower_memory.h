/* Keeps a leader from growing a group beyond the memory of its followers. Each node holds another set of groups, so a
 * follower can be full while the leaders of all its groups have room. */
#pragma once

#include "kv/topology/cluster/cluster.h"

/* Reports this node's free memory to its peers if that is due, and updates shard.follower_ceilings. */
void kvs_follower_memory_tick(server *s);
/* Takes that report, PEER_MEMORY, from node `from`. */
void kvs_follower_memory_receive(server *s, uint64_t from, fc_slice payload);
