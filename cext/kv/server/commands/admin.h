/* Helper functions shared by the administrative commands INFO, MEMORY, COMMAND, ACL, CLIENT PAUSE, BACKUP and
 * SLOWLOG. */
#ifndef FC_KV_SERVER_COMMANDS_ADMIN_H
#define FC_KV_SERVER_COMMANDS_ADMIN_H

#include "kv/server/server.h"

typedef struct info_buffer { /* The text of an INFO reply, truncated if it does not fit. */
    char p[65536];
    size_t n;
} info_buffer;
void kvs_info_append(info_buffer *t, const char *format, ...) __attribute__((format(printf, 2, 3)));

void kvs_info_commandstats(server *s, info_buffer *t);
void kvs_info_errorstats(server *s, info_buffer *t);

typedef struct memory_usage { /* Sizes are in bytes. */
    uint64_t used, peak, resident, system;
    double ratio; /* Fragmentation ratio: resident bytes divided by used bytes. */
} memory_usage;
memory_usage kvs_memory_usage(server *s);

/* Writes an fc_command.syntax string as the `arguments` array of COMMAND DOCS. */
void kvs_put_arguments(fc_resp_out *out, fc_slice syntax);

/* Write the replies of ACL CAT: all categories, or the commands in one. kvs_put_category returns false if the category
 * is unknown. */
void kvs_put_categories(fc_resp_out *out);
bool kvs_put_category(fc_resp_out *out, fc_slice name);

/* Returns whether a command on keys must wait because of CLIENT PAUSE. */
bool kvs_is_paused(server *s, bool writes);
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
void kvs_slowlog_add(client *c, const fc_command *command, const fc_slice *args, uint32_t argc, uint64_t took_us);
void kvs_slowlog_clear(server *s);

#endif
