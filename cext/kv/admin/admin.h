/* Helper functions shared by the administrative commands INFO, MEMORY, COMMAND, ACL, CLIENT, BACKUP, MONITOR,
 * LATENCY and SLOWLOG. */
#pragma once

#include "kv/core/info_buffer.h"
#include "kv/core/server.h"

static inline bool has_monitors(const server *s) { return FC_UNLIKELY(s->registries[MONITORS].count > 0); }
/* Reports a command to the monitors. REQUIRES: has_monitors. */
void kvs_monitor_feed(client *c, uint8_t db, bool from_script, const fc_slice *args, uint32_t argc);
/* Sends an encoded line to this node's monitors. */
void kvs_monitor_deliver(server *s, fc_slice line);
void kvs_monitor_end(client *c);

void kvs_backup_end(client *c);
/* Returns whether a snapshot has failed since the client requested one. If so, the client gets an error instead of
 * waiting for the next attempt. */
bool kvs_snapshot_failed_for(const client *c);
