/* The output of clients: replies in the order of their requests, and pushes. */
#pragma once

#include "server.h"

/* Sends the bytes of server.out from offset `begin` to the client, and removes them from that buffer. */
void kvs_client_deliver(client *c, size_t begin);
/* Sends queued output. Returns false if the client was closed. */
bool kvs_client_flush(client *c);
/* Sends out-of-band data, such as a Pub/Sub message, after the replies that have been produced so far. CLIENT REPLY
 * does not affect it. Never closes the client at once, so the caller may be iterating over a registry. */
void kvs_client_push(client *c, const char *p, size_t n);
/* Appends the waiting pushes to `out`, unless earlier replies are still held back. */
static inline void client_release_pushes(client *c, fc_resp_out *out)
{
    if (FC_LIKELY(!c->replies.pushes.len) || c->replies.reorder_data_count)
        return;
    fc_resp_put_raw(out, c->replies.pushes.p, c->replies.pushes.len);
    fc_grow_reset(&c->replies.pushes, 0);
}
/* Finalizes the reply at offset `from` of server.out: replaces it with an error if it exceeded the output buffer limit,
 * and drops it if CLIENT REPLY has disabled replies. */
void kvs_client_finish_reply(client *c, size_t from);
/* Keeps replies in request order, although shards commit independently. If the reply at offset `from` of server.out is
 * not the next one, it is buffered until its predecessors are complete. */
void kvs_client_order_reply(client *c, uint32_t seq, size_t from);
/* Holds back the reply at offset `from` of server.out until the pending commands have been replied to. */
void kvs_client_delay_reply(client *c, size_t from);
