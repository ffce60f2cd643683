/* Tracking of replicated writes for WAIT. */
#ifndef FC_KV_SERVER_COMMANDS_WAIT_H
#define FC_KV_SERVER_COMMANDS_WAIT_H

#include "kv/server/server.h"

/* Replies with the number of other nodes that have the client's writes, or with an error if that is unknown. */
void kvs_put_wait_reply(client *c);
/* Whether WAIT with these arguments must block. */
bool kvs_wait_must_block(client *c, const fc_slice *args);
void kvs_wait_end(client *c);
static inline uint64_t group_bit(const shard *sh) { return UINT64_C(1) << sh->number % 64; }
/* Makes the next WAIT fail for each client that wrote to this group, because only a leader can count replicas. */
void kvs_wait_leadership_lost(const shard *sh);

#endif
