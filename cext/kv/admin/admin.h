/* Helper functions shared by the administrative commands INFO, MEMORY, COMMAND, ACL, CLIENT, BACKUP, MONITOR,
 * LATENCY and SLOWLOG. */
#pragma once

#include "kv/core/info_buffer.h"
#include "kv/core/server.h"

void kvs_backup_end(client *c);
/* Returns whether a snapshot has failed since the client requested one. If so, the client gets an error instead of
 * waiting for the next attempt. */
bool kvs_snapshot_failed_for(const client *c);
