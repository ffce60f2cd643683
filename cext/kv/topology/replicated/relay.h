/* Replicated mode: the delivery of plain PUBLISH messages to the other nodes, outside the log.
 *
 * The messages of scripts and transactions are in the log. A plain message keeps its order with them: it travels
 * through the leader, on the same connections as later entries, and a node holds it until it has applied the entries
 * that the publisher's node had applied.
 *
 * Each node numbers its messages, and keeps them until the leader confirms that it has passed them on. After a failover
 * or a broken connection, it sends them again, and the receivers ignore duplicates. A node that finds a gap in the
 * numbers closes its subscribers, which is how clients of Redis learn that they may have missed messages. */
#pragma once

#include "kv/topology/cluster/peers.h"

typedef struct relay {
    relay_position sent;
    uint64_t confirmed;    /* The number of the last message that has left the outbox. */
    fc_grow outbox;        /* Messages that await confirmation. */
    fc_grow inbox;         /* Messages that await log entries. */
    size_t unprobed_bytes; /* Sent since the last probe. */
    uint64_t congested_ms; /* Loop time since which a peer's send queue has been long, or 0. */
} relay;

extern feature kvs_relay_feature;

static inline relay *relay_of(const shard *sh) { return shard_state(sh, &kvs_relay_feature); }

/* Sends a message to the subscribers of the other nodes. */
void kvs_relay_publish(shard *sh, bool sharded, fc_slice channel, fc_slice text);
/* Returns whether publishers must wait for the other nodes. */
bool kvs_relay_is_congested(shard *sh);
/* Sends the unconfirmed messages to the current leader. */
void kvs_relay_resend(shard *sh);
/* Delivers the messages whose preceding log entries have been applied. */
void kvs_relay_deliver(shard *sh);
void kvs_relay_receive(server *s, fc_slice encoded);
void kvs_relay_tick(shard *sh);
