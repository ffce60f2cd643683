/* Pub/Sub subscriptions and local message delivery. */
#pragma once

#include "kv/core/server.h"

/* Delivers a message to the local subscribers of `channel` (a shard channel if `sharded`), and returns their number. */
uint32_t kvs_pubsub_publish(server *s, bool sharded, fc_slice channel, fc_slice text);
/* Returns how many local subscribers would receive a message on `channel` (a shard channel if `sharded`), without
 * sending one. */
uint32_t kvs_pubsub_count_receivers(server *s, bool sharded, fc_slice channel);
void kvs_unsubscribe_all(client *c);
