/* The hash slots of a sharded cluster, as in Redis Cluster. */
#pragma once

#include "kv/topology/cluster/cluster.h"

uint32_t kvs_slot_of_key(fc_slice key);
/* Sets *slot to the hash slot of a command's keys, or to NO_SLOT if it has no keys or invalid arguments. Returns false
 * if the keys are in different slots. */
bool kvs_slot_of_keys(const fc_command *command, const fc_slice *args, uint32_t argc, uint32_t *slot);
/* Returns the hash slot of the queued command or transaction `it` in batch `b`, or NO_SLOT if it has no keys. */
uint32_t kvs_slot_of_batch(server *s, const batch *b, const item *it);
/* Implements topology.shard_of_slot. */
shard *kvs_shard_of_slot(const server *s, uint32_t slot);
/* Returns the hash slot of all keys that match a glob pattern, or NO_SLOT if they may be in different slots. */
uint32_t kvs_slot_of_pattern(fc_slice pattern);
/* Returns the node to which clients are sent for the slots of group `number`, or 0 if there is none with a known
 * address. This is its leader. Without one it is a replica, which holds their commands during the election, if possible
 * one that is up. */
uint64_t kvs_primary_of(const server *s, uint32_t number);
