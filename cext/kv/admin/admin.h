/* Helper functions shared by the administrative commands INFO, MEMORY, COMMAND, ACL, CLIENT, BACKUP, MONITOR,
 * LATENCY and SLOWLOG. */
#pragma once

#include "kv/core/server.h"

typedef struct info_buffer { /* The text of an INFO reply, truncated if it does not fit. */
    char p[65536];
    size_t n;
} info_buffer;
void kvs_info_append(info_buffer *t, const char *format, ...) __attribute__((format(printf, 2, 3)));

void kvs_info_commandstats(server *s, info_buffer *t);
void kvs_info_errorstats(server *s, info_buffer *t);
void kvs_info_latencystats(server *s, info_buffer *t);

typedef struct memory_usage { /* Sizes are in bytes. */
    uint64_t used, peak, resident, system;
    double ratio; /* Fragmentation ratio: resident bytes divided by used bytes. */
} memory_usage;
memory_usage kvs_memory_usage(server *s);

/* Writes an fc_command.syntax string as the `arguments` array of COMMAND DOCS. */
void kvs_put_arguments(fc_resp_out *out, fc_slice syntax);

/* Writes the names of the commands and subcommands that are in one of the ACL `categories` and match `pattern`. */
void kvs_put_command_names(fc_resp_out *out, uint32_t categories, fc_slice pattern);

#define CLIENT_LINE_MAX 4096u
#define CLIENT_ADDRESS_MAX (FC_ADDR_TEXT_MAX + 16u)
/* Writes the client's line of CLIENT LIST, with its line feed, and returns the length. */
size_t kvs_client_describe(const client *c, char to[CLIENT_LINE_MAX]);
void kvs_client_address(const client *c, char to[CLIENT_ADDRESS_MAX]);

#define REDACTED ((fc_slice){"(redacted)", 10})
/* Returns whether args[i] may be a password, which MONITOR and SLOWLOG must not show. */
bool kvs_is_secret(const fc_slice *args, uint32_t i);
static inline bool is_monitor(const client *c) { return c->memberships[MONITORS].count > 0; }
static inline bool has_monitors(const server *s) { return FC_UNLIKELY(s->registries[MONITORS].count > 0); }
/* Reports a command to the monitors. REQUIRES: has_monitors. */
void kvs_monitor_feed(client *c, uint8_t db, bool from_script, const fc_slice *args, uint32_t argc);
/* Sends an encoded line to this node's monitors. */
void kvs_monitor_deliver(server *s, fc_slice line);
void kvs_monitor_end(client *c);

/* Chooses how commands are timed, after a change of a setting of SLOWLOG or LATENCY. */
void kvs_update_timing(server *s);
void kvs_latency_add(server *s, const fc_command *command, uint64_t took_us);

/* Returns whether a command on keys must wait because of CLIENT PAUSE or fc_kvserver_hold_writes. */
bool kvs_is_paused(server *s, bool writes);
/* Delays writes, or `all` commands on keys, for `ms`. Overlapping pauses use the later end and the stricter mode. */
void kvs_pause(server *s, uint64_t ms, bool all);
void kvs_client_pause(client *c, const fc_slice *args, uint32_t argc);
void kvs_client_unpause(client *c);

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
