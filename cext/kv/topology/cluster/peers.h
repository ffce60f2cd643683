/* The other nodes of the cluster, and the messages exchanged with them outside the Raft log. */
#pragma once

#include "peer_clock.h"

/* A node as it is reported to clients. */
typedef struct node_view {
    uint64_t id;
    char name[41];
    const char *host; /* Advertised host, or NULL if clients should use the address that they connected to. */
    uint16_t port;    /* Client port; 0 if not known yet. */
    bool is_self;
    bool up;                              /* See kvs_is_node_up. */
    uint32_t leader_count, replica_count; /* Numbers of data groups that the node leads and hosts. */
} node_view;

/* The leader's record of a follower's session (kv/topology/replicated/forward.h). */
typedef struct follower_session {
    uint64_t id;
    uint64_t start_index; /* No entry of an earlier session has a higher log index. */
    uint64_t sequence;    /* The last entry that was accepted. */
} follower_session;

/* A position in the relayed messages of one node. `epoch` is random, and changes when that node restarts. */
typedef struct relay_position {
    uint64_t epoch, sequence;
} relay_position;

typedef struct peer_report peer_report;

/* What a peer has announced. */
typedef struct peer_info {
    uint64_t id;
    uint16_t port;
    char host[FC_KV_HOST_MAX];
    peer_clock clock;
    peer_report *report; /* The leaders that it knows (leaders.c), or NULL. This record owns it. */
    /* In sharded mode, this node's memory use at which the peer would be full (sharded/follower_memory.c). */
    memory_ceilings memory_ceilings;
    bool has_memory_ceilings;
    /* The following fields are used only in replicated mode. */
    follower_session session;
    relay_position relayed;                           /* The last of its Pub/Sub messages that has arrived. */
    uint64_t registry_version, registry_requested_ms; /* See replicated/shared_registry.c. */
    bool has_clients;                                 /* The registries may have entries for the peer's clients. */
} peer_info;

#define PEERS_MAX 128u
#define ALL_NODES 0u /* In place of a node ID: all other nodes. */

/* Sets *all to the known nodes, this one first, and returns their number. The array is valid until the next call. */
uint32_t kvs_list_nodes(server *s, const node_view **all);
/* Returns node `id` among the `count` nodes that kvs_list_nodes last returned, or NULL. */
node_view *kvs_find_node_view(server *s, uint32_t count, uint64_t id);
/* Returns the record of node `id`, or NULL if that node has not announced its address. */
const peer_info *kvs_peers_find(const server *s, uint64_t id);
/* Returns the record of node `id`, creating it if necessary. Returns NULL if there are too many peers. */
peer_info *kvs_peers_get(server *s, uint64_t id);
/* Records the client address of node `id` as a third node reports it, if `id` is a member that is not connected. */
void kvs_peers_adopt_address(server *s, uint64_t id, fc_slice host, uint16_t port);
void kvs_peers_remove(server *s, uint64_t id);
void kvs_peers_tick(server *s);
/* Announces the leaders that this node knows to its peers at the end of the loop iteration. */
void kvs_peers_schedule_announce(server *s);
void kvs_peers_on_announce(fc_loop *loop, fc_task *task);
void kvs_peers_receive(void *owner, uint64_t from, fc_slice message);

/* The first byte of a peer message. */
typedef enum peer_message_type {
    PEER_ADDRESS = 1,
    PEER_PUBLISH,
    PEER_SPUBLISH,
    PEER_LEADERSHIP,
    PEER_AGENT,
    PEER_LEADERLESS,
    PEER_CLOCK,
    PEER_FORWARD,
    PEER_REGISTRY,
    PEER_REPLICATION_ID,
    PEER_MONITOR,
    PEER_READS,
    PEER_GROUP_IDS,
    PEER_RELAY,
    PEER_HEARSAY,
    PEER_COVERAGE,
    PEER_TOPOLOGY_SENT,
    PEER_MEMORY,
    PEER_CLIENT_ADDRESSES,
    PEER_ROLL_CALL,
    PEER_ROLL_CALL_ANSWER,
} peer_message_type;
/* Sends a message to node `to`, or to all connected nodes if `to` is 0. */
void kvs_peers_send(server *s, peer_message_type type, uint64_t to, fc_slice payload);
/* Like kvs_peers_send, for a message in two parts. */
void kvs_peers_send_parts(server *s, peer_message_type type, uint64_t to, fc_slice head, fc_slice rest);
/* Like kvs_peers_send, for a message that has `n` fields as varints, at most 8, and then `rest`. */
void kvs_peers_send_fields(server *s, peer_message_type type, uint64_t to, uint64_t *const *fields, size_t n,
                           fc_slice rest);
/* Reads the fields of such a message and returns its rest, or a NULL slice if it is truncated. */
fc_slice kvs_peers_read_fields(fc_slice payload, uint64_t *const *fields, size_t n);
/* Returns the replication ID (GROUP_ID_DIGITS hex digits, not terminated) of a group in a sharded cluster. Each leader
 * passes it on to the other nodes. It is never stored, so it survives failovers and rolling restarts, but not a restore
 * of the data directories. */
const char *kvs_group_replication_id(const server *s, uint32_t number);
/* Sends a message directly to the connected nodes, in no particular order with the log. */
void kvs_peers_send_publish(server *s, bool sharded, fc_slice channel, fc_slice text);
/* Sends the keys that were read on this node's followers to their leaders, which choose the keys to evict. */
void kvs_peers_send_reads(server *s);
