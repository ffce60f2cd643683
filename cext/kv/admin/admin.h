/* Helper functions shared by the administrative commands INFO, MEMORY, COMMAND, ACL, CLIENT, BACKUP, MONITOR,
 * LATENCY and SLOWLOG. */
#pragma once

#include "kv/core/info_buffer.h"
#include "kv/core/server.h"

void kvs_info_latencystats(server *s, info_buffer *t);

static inline bool has_monitors(const server *s) { return FC_UNLIKELY(s->registries[MONITORS].count > 0); }
/* Reports a command to the monitors. REQUIRES: has_monitors. */
void kvs_monitor_feed(client *c, uint8_t db, bool from_script, const fc_slice *args, uint32_t argc);
/* Sends an encoded line to this node's monitors. */
void kvs_monitor_deliver(server *s, fc_slice line);
void kvs_monitor_end(client *c);

/* Chooses how commands are timed, after a change of a setting of SLOWLOG or LATENCY. */
void kvs_update_timing(server *s);
void kvs_latency_add(server *s, const fc_command *command, uint64_t took_us);

void kvs_backup_end(client *c);
/* Returns whether a snapshot has failed since the client requested one. If so, the client gets an error instead of
 * waiting for the next attempt. */
bool kvs_snapshot_failed_for(const client *c);

typedef struct slowlog_entry {
    uint64_t id, at_s, took_us;
    fc_grow args; /* The slow command's arguments, encoded by kvs_args_pack. */
    uint32_t count;
    fc_addr peer;
    char name[64];
} slowlog_entry;
/* Records a command for which kvs_record_timing returned true, in SLOWLOG and LATENCY. */
void kvs_slowlog_add(client *c, const fc_command *command, const fc_slice *args, uint32_t argc, uint64_t took_us);
void kvs_slowlog_clear(server *s);
/* Changes the capacity, and keeps the newest entries. */
void kvs_slowlog_resize(server *s, uint32_t max_len);
