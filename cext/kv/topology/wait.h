/* Tracking of replicated writes for WAIT. */
#pragma once

#include "kv/core/server.h"

/* Returns whether all writes of the client are acknowledged only after a sync, which WAITAOF relies on. */
bool kvs_writes_are_flushed(const client *c);
/* Replies with the number of other nodes that have the client's writes, or with an error if that is unknown. With
 * `synced`, the reply is that of WAITAOF, which first tells whether this node has synced them. */
void kvs_put_wait_reply(client *c, bool synced);
/* Whether WAIT or WAITAOF with these arguments must block. */
bool kvs_wait_must_block(client *c, const fc_slice *args);
void kvs_wait_end(client *c);
static inline uint64_t group_bit(const shard *sh) { return UINT64_C(1) << sh->number % 64; }
/* Called when this node stops leading the shard. The next WAIT of each client that wrote to the shard fails, because
 * only a leader knows which replicas have those writes. */
void kvs_wait_leadership_lost(const shard *sh);
