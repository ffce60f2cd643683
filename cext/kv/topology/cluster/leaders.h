/* What this node knows about the leader of each Raft group, and about the nodes that it cannot reach itself. */
#pragma once

#include "kv/core/server.h"

typedef struct group_leader {
    uint64_t id; /* 0 if no leader is known. */
    uint64_t term;
} group_leader;

/* Returns the leader of group `number`. In a sharded cluster, this is a node that is up, but this node may be unable to
 * reach it. In replicated mode, a member knows only the leader that it follows, because it must forward to that one. */
group_leader kvs_find_leader(const server *s, uint32_t number);
static inline uint64_t kvs_leader_of(const server *s, uint32_t number) { return kvs_find_leader(s, number).id; }
/* Returns whether `node` has last announced that it leads the group, and this node follows no other leader. */
bool kvs_is_led_by(const server *s, uint32_t number, uint64_t node);
/* Returns whether node `id` is this node, is connected to it or, in a sharded cluster, to one of its peers. */
bool kvs_is_node_up(const server *s, uint64_t id);

/* Tells the peers which groups this node leads and, in a sharded cluster, what it has heard from the other nodes. */
void kvs_leaders_announce(server *s);
/* These take the peer messages with the same names. */
void kvs_leaders_on_leadership(server *s, uint64_t from, fc_slice payload);
void kvs_leaders_on_hearsay(server *s, uint64_t from, fc_slice payload);
