/* Delays the requests of a follower's clients until that node has caught up with its leader. */
#pragma once

#include "kv/core/server.h"

/* Returns whether a CMD_READS_STATE command must wait, after queueing a barrier that resumes it. A node without a
 * leader uses its own state. */
bool kvs_must_catch_up(client *c, const fc_command *command, const fc_slice *args, uint32_t argc);
/* Returns whether a request that may publish must wait for a subscription that has reached this node before it. If so,
 * the client is held, and resumes after that subscription. */
bool kvs_must_follow_subscriptions(client *c);
