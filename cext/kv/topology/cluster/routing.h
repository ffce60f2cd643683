/* Routing of commands to one shard or node (routing.c), or to all local shards (cross_shard.c). */
#pragma once

#include "kv/core/server.h"

#define GROUP_ID_DIGITS 24
#define WRONG_CLUSTER "CLUSTERDOWN This node's data directory belongs to a different cluster than its peers"

/* Routing information for one Raft group: the nodes that host it, and its leader. */
typedef struct slot_group {
    uint16_t first, last;
    uint8_t replica_count; /* 0 if the group does not exist. */
    uint64_t replicas[FC_KV_REPLICAS_MAX];
    uint64_t leader, term; /* The group's leader and Raft term, as last announced; 0 if unknown. */
    /* In a sharded cluster, the replication ID that the leader last announced; see kvs_group_replication_id. */
    char replication_id[GROUP_ID_DIGITS];
} slot_group;

/* Sets *slot to the hash slot of a command's keys, or to NO_SLOT if it has no keys or invalid arguments. Returns false
 * if the keys are in different slots. */
bool kvs_slot_of_keys(const fc_command *command, const fc_slice *args, uint32_t argc, uint32_t *slot);
/* Returns the local shard of a slot, or NULL if this node has no replica of it. */
shard *kvs_shard_of_slot(const server *s, uint32_t slot);
/* Returns any shard that this node leads, or NULL. Used for commands without keys. */
shard *kvs_shard_any(const server *s);
/* Returns the hash slot of the queued command or transaction `it` in batch `b`, or NO_SLOT if it has no keys. */
uint32_t kvs_slot_of_batch(server *s, const batch *b, const item *it);

/* Returns whether the node started so recently that it may not know yet which nodes serve which slots. */
bool kvs_is_starting(const server *s);
/* Implements topology.exec_mode for a shard that this node leads. */
exec_mode kvs_leader_exec_mode(const shard *sh, bool writes, fc_kv_read read);
/* Runs a command in the shard of `slot`, or redirects its client. Returns false if it must wait. */
bool kvs_run_in_slot(client *c, shard *sh, uint32_t slot, const fc_command *command, fc_slice *args, uint32_t argc);
/* Returns the error with which a cluster node rejects a command on keys, wherever they are, or NULL. */
const char *kvs_find_cluster_error(const server *s, const fc_command *command, const fc_slice *args, uint32_t argc);
/* The periodic work of any cluster node. */
void kvs_cluster_tick(server *s);
static inline const char *kvs_redirect_error(server *s, uint32_t slot) { return s->topology->redirect_error(s, slot); }
void kvs_reply_redirect(server *s, uint32_t slot);
/* Returns the last known leader of a group, or 0. */
uint64_t kvs_leader_of(const server *s, uint32_t number);

static inline exec_mode exec_mode_of(client *c, const shard *sh, bool writes, fc_kv_read read)
{
    return c->s->topology->exec_mode(c->s, sh, writes, read);
}

/* Runs a whole-keyspace command, such as DBSIZE, on all shards that this node serves. Returns false if the command must
 * be retried later, because the client has unfinished commands or too many writes are queued. */
bool kvs_run_cross_shard(client *c, const fc_command *command, const fc_slice *args, uint32_t argc);
/* Handles one shard's reply to a write that runs on several shards, such as FLUSHALL. The reply starts at offset `from`
 * of server.out. While other shards have yet to reply, discards it and returns false. Otherwise returns true, and
 * leaves the reply to the whole command in server.out. */
bool kvs_cross_shard_part_done(client *c, size_t from);
