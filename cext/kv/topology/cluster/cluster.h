/* The state of a node that belongs to a cluster, which replicated and sharded mode share. A standalone node has it too,
 * but empty, so that commands such as ROLE and SENTINEL can describe it as a cluster of one. */
#pragma once

#include "kv/core/server.h"
#include "peers.h"

#define GROUP_ID_DIGITS 24
#define FIRST_DATA_GROUP 1u /* Group 0 stores the cluster's metadata, and all others store keys. */

/* Routing information for one Raft group: its slots, and the nodes that host it. */
typedef struct slot_group {
    uint16_t first, last;
    uint8_t replica_count; /* 0 if the group does not exist. */
    uint64_t replicas[FC_KV_REPLICAS_MAX];
    uint64_t next_leader; /* See fc_kvserver_set_next_leader. */
    /* In a sharded cluster, the replication ID that the leader last announced; see kvs_group_replication_id. */
    char replication_id[GROUP_ID_DIGITS];
} slot_group;

/* What the modes of a cluster add to the handling of peers and replicas. */
typedef struct cluster_mode {
    /* Takes a peer message of a type that peers.c does not handle. Ignores unknown types, which newer versions send. */
    void (*receive)(server *s, uint64_t from, peer_message_type type, fc_slice payload);

    /* The rest is called only for a shard with `forwards` (replica.c). */
    void (*leader_changed)(shard *sh, bool was_leader); /* Takes the place of failing the shard's pending requests. */
    void (*became_leader)(shard *sh);                   /* This node has applied all entries of earlier terms. */
    /* On a follower: if a committed entry belongs to one of the shard's batches, sets its position and returns true. */
    bool (*claim_entry)(shard *sh, const fc_raft_committed_entry *e);
    void (*entry_applied)(shard *sh);
    void (*snapshot_installed)(shard *sh);
    void (*replica_dropped)(shard *sh);
} cluster_mode;

typedef struct cluster_state {
    const cluster_mode *mode;
    fc_raft_host *host; /* Runs this node's Raft groups; NULL on a standalone node. */
    /* Redis replication ID. It changes at every start, because the data may have been rolled back. In replicated mode
     * followers adopt the leader's, so it survives failovers and changes only after all nodes have stopped. */
    char replication_id[41];
    uint64_t registry_version; /* Number of registry updates that were sent to the other nodes. */
    slot_group *groups;        /* Routing table with FC_KV_GROUPS_MAX entries. */
    uint16_t *group_of;        /* Group number of each slot; 0 if the slot is unassigned. */
    peer_info peers[PEERS_MAX];
    node_view node_views[PEERS_MAX + 1];
    fc_grow peer_message; /* Scratch buffer for outgoing peer messages. */
    fc_task announce;
    uint64_t announced_ms;    /* When this node last announced its address. */
    uint32_t announced_peers; /* Number of peers that were connected when this node last announced its address. */
    fc_timer checksum_timer;
    char redirect[FC_KV_HOST_MAX + 64];
    uint32_t redirected_slot; /* The slot of the last MOVED. */
    uint64_t redirected_ms;   /* Loop time of the last MOVED whose slot differed from that of the one before. */
    bool wrong_cluster;       /* The data directory belongs to another cluster, so commands on keys are rejected. */
    bool is_decommissioning;  /* See fc_kvserver_set_decommissioning. */
    uint32_t refused_count;
    fc_kv_prefix *refused; /* Prefixes whose commands are rejected (fc_kvserver_set_prefixes). */
} cluster_state;

/* It owns the server's cluster_state, and each shard's replica. */
extern feature kvs_cluster_feature;

static inline cluster_state *cluster_of(const server *s) { return server_state(s, &kvs_cluster_feature); }
static inline fc_raft_host *raft_host(const server *s) { return cluster_of(s)->host; }
/* Returns the server to which a cluster_state belongs. */
static inline server *server_of(cluster_state *cluster)
{
    return (server *)(void *)((char *)cluster - kvs_cluster_feature.server_offset);
}

/* Returns whether the node follows the rules of Redis Cluster: hash slots and redirects. */
static inline bool is_sharded(const server *s) { return raft_host(s) && !s->settings.replicated; }
