/* Confirms that the other leaders still respond, before this node runs its part of a command on the whole keyspace.
 *
 * A node that freezes or is cut off counts as a leader until its election timeout. A client could collect the other
 * nodes' parts meanwhile, fail on that node, and find it gone from the next list. redis-py then returns what it has.
 *
 *     PEER_ROLL_CALL          a number, which grows with each call of the sender
 *     PEER_ROLL_CALL_ANSWER   the same number */
#pragma once

#include "kv/topology/cluster/cluster.h"

/* Returns whether each connected leader has responded since the client's current request has first asked. Otherwise,
 * the caller must hold the client (HELD_RETRY). The wait ends when the silent node loses its groups. */
bool kvs_roll_call_is_answered(client *c);
/* Returns whether the client has waited too long. A node can keep its groups without answering: one that runs a long
 * command, or one of release 0.1.0, which does not know the call. */
bool kvs_roll_call_is_overdue(client *c);
/* Makes the client's next request begin a new roll call. */
void kvs_roll_call_end(client *c);
/* Take the two messages from node `from`. */
void kvs_roll_call_receive(server *s, uint64_t from, fc_slice payload);
void kvs_roll_call_receive_answer(server *s, uint64_t from, fc_slice payload);
