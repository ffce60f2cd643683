/* Estimates whether a client's list of nodes names all primaries. A node cannot see that list, and most clients do not
 * refresh it after an error. So when another node has become a primary, each older connection is distrusted until there
 * is evidence of a refresh. */
#pragma once

#include "kv/topology/cluster/cluster.h"

/* Returns whether the client's list may lack a primary. The caller must then refuse its request. */
bool kvs_may_lack_primary(client *c);
/* Records that the client has been sent the current list of nodes. */
void kvs_node_lists_note_sent(client *c);
/* Takes another node's report of that, PEER_TOPOLOGY_SENT. */
void kvs_node_lists_receive(server *s, fc_slice payload);
/* Takes PEER_CLIENT_ADDRESSES, which tells a new primary the addresses that have ever been sent a list. */
void kvs_node_lists_receive_addresses(server *s, fc_slice payload);
/* Records that the client has sent a command on keys of this hash slot. */
void kvs_node_lists_note_slot(client *c, uint32_t slot);
void kvs_node_lists_tick(server *s);
