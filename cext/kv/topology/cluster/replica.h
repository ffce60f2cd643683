/* The Raft replica of a shard (replica.c), and replica checksums (checksum.c). */
#pragma once

#include "kv/core/log.h"
#include "kv/topology/replicated/forward.h"
#include "kv/topology/replicated/relay.h"

/* This node's replica of a Raft group. */
typedef struct replica {
    kv_log log;
    fc_raft_group *group;    /* NULL until the group is opened. */
    uint64_t leader;         /* Node ID of the group's leader, or 0 if it is unknown. */
    uint64_t leader_lost_ms; /* Loop time since which no leader has been known. */
    bool is_leader;          /* This node is the leader and has applied all entries of earlier terms. */
    uint64_t rounds;         /* ReadIndex rounds started so far. */
    /* The ReadIndex round that a new leader must complete before it serves clients. */
    uint64_t first_round;
    struct snapshot_receiver *receiver; /* The snapshot being received from the leader, or NULL. */
    relay relay;                        /* Used only in replicated mode. */
    forwarder forwarder;                /* Used only in replicated mode. */
} replica;

/* Opens the Raft host that all groups share. */
int kvs_open_raft_host(server *s, fc_kv_diagnostic *diagnostic);
/* Opens the shard's Raft group. Returns 0 or an error of fc_raft_group_open. */
int kvs_replica_open(shard *sh, const fc_raft_members *initial_members);
/* Tries again to propose the shard's queued commands to Raft. Called periodically. */
void kvs_replica_tick(shard *sh);
/* Fails all pending commands after the Raft host has stopped. */
void kvs_replica_stop(shard *sh);
/* Discards the group's Raft state after this node has been removed from the group. */
void kvs_replica_drop(shard *sh);
bool kvs_replica_is_electing(const shard *sh);

typedef struct replica_checksum {
    /* Log index of this leader's last checksum request. Later writes are not applied until that entry commits. */
    uint64_t proposed_index;
    uint64_t running_index; /* Log index at which the running checksum was started, or 0 if none is running. */
    uint64_t index, value;  /* Log index and value of the last completed checksum. */
} replica_checksum;

/* Starts a checksum if the entry that was just applied requests one. */
void kvs_checksum_if_requested(shard *sh, const fc_raft_committed_entry *e);
