/* Client-side caching (CLIENT TRACKING): tells clients when keys that they may have cached change.
 *
 * Each node serves its own clients as it applies the log, so a client of a follower is also told about writes that were
 * sent to other nodes. */
#pragma once

#include "kv/core/server.h"

/* The subcommands of CLIENT. */
void kvs_client_tracking(client *c, const fc_slice *args, uint32_t argc);
void kvs_client_caching(client *c, fc_slice choice);
void kvs_client_tracking_info(client *c);
/* Returns the reply to CLIENT GETREDIR. */
int64_t kvs_tracking_redirect_id(const client *c);
/* Returns the number of clients that use CLIENT TRACKING. */
uint32_t kvs_tracking_client_count(const server *s);
