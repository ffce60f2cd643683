/* The Raft replica of a shard (replica.c), and replica checksums (checksum.c). */
#pragma once

#include "cluster.h"

/* Number of election timeouts for which requests wait for a leader before they fail with CLUSTERDOWN. */
#define ELECTIONS_TO_WAIT 2u

typedef struct replica_checksum {
    /* Log index of this leader's last checksum request. Later writes are not applied until that entry commits. */
    uint64_t proposed_index;
    uint64_t running_index; /* Log index at which the running checksum was started, or 0 if none is running. */
    uint64_t index, value;  /* Log index and value of the last completed checksum. */
} replica_checksum;

/* This node's replica of a Raft group. */
typedef struct replica {
    kv_log log;
    shard *sh;
    fc_raft_group *group;    /* NULL until the group is opened. */
    uint64_t leader;         /* Node ID of the group's leader, or 0 if it is unknown. */
    uint64_t leader_lost_ms; /* Loop time since which no leader has been known. */
    uint64_t available_ms;   /* With shard.forwards: loop time at which the node was last able to serve requests. */
    uint64_t rounds;         /* ReadIndex rounds started so far. */
    /* The ReadIndex round that a new leader must complete before it serves clients. */
    uint64_t first_round;
    /* This node has stopped leading a shard that does not forward, and no other leader is known yet. The shard's
     * pending requests and blocked clients only wait to be redirected: none of them reaches the log or runs a script.
     */
    bool awaits_successor;
    struct snapshot_receiver *receiver; /* The snapshot being received from the leader, or NULL. */
    replica_checksum checksum;
} replica;

static inline replica *replica_of(const shard *sh) { return shard_state(sh, &kvs_cluster_feature); }

/* Opens the Raft host that all groups share. */
int kvs_open_raft_host(server *s, fc_kv_diagnostic *diagnostic);
/* Opens the shard's Raft group. Returns 0 or an error of fc_raft_group_open. */
int kvs_replica_open(shard *sh, const fc_raft_members *initial_members);
/* Tries again to propose the shard's queued commands to Raft, or ends their wait for a leader. Called periodically. */
void kvs_replica_tick(shard *sh);
/* Fails all pending commands after the Raft host has stopped. */
void kvs_replica_stop(shard *sh);
/* Discards the group's Raft state after this node has been removed from the group. */
void kvs_replica_drop(shard *sh);
/* Returns whether requests should wait for a new leader, because the last one has not been gone for long. */
bool kvs_replica_is_electing(const shard *sh);

/* These implement the members of `topology` with the same names. */
void kvs_replica_init_shard(shard *sh);
bool kvs_replica_locate_snapshot(const shard *sh, snapshot_header *header);
void kvs_replica_compact_log(shard *sh);

/* Starts a checksum if the entry that was just applied requests one. */
void kvs_checksum_if_requested(shard *sh, const fc_raft_committed_entry *e);
