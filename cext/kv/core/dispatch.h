/* Command tables, command lookup and dispatch. */
#pragma once

#include "kv/admin/config/overrides.h"
#include "server.h"

/* A command that the server implements instead of the keyspace. `run` appends its reply, if any, to server.out. */
typedef struct server_command {
    fc_command c;
    void (*run)(client *c, const fc_slice *args, uint32_t argc);
    /* Optional callback that delays the command for as long as it returns true. */
    bool (*must_wait)(client *c, const fc_slice *args);
    /* Optional. Returns whether the request changes replicated settings, and then fills `ch`, which is logged instead
     * of the request. */
    bool (*prepare)(client *c, const fc_slice *args, uint32_t argc, change *ch);
    /* Optional. Returns the command that is routed and queued in place of this one for these arguments, or NULL. */
    const fc_command *(*delegate)(const fc_slice *args, uint32_t argc);
    /* Optional. Limits CMD_BATCHABLE to the requests for which it returns true. */
    bool (*is_batchable)(const fc_slice *args);
    uint16_t flags;
} server_command;

/* Initializes the main fields of server_command.c; see kv/commands/rows.h. */
#define COMMAND(name_, arity_, group_, since_, summary_, flags_, categories_)                               \
    .c = {name_,           arity_,         .flags = flags_, .categories = categories_, .summary = summary_, \
          .group = group_, .since = since_}

/* Bits of server_command.flags. */
enum {
    CMD_NOT_QUEUED = 2, /* Runs immediately inside MULTI. */
    CMD_PUBSUB_OK = 4,  /* Allowed for RESP2 subscribers. */
    /* Runs at once while earlier requests are pending, because it affects only later ones. Its reply keeps its place.
     */
    CMD_OVERTAKES = 8,
    /* The command may be queued behind the client's uncommitted writes, in the same batch, instead of pausing the
     * client's pipeline until they commit. */
    CMD_BATCHABLE = 16,
    /* In replicated mode, the command affects every node, and they can replay it from the log. It must not change the
     * keyspace. */
    CMD_BROADCAST = 64,
    /* In replicated mode, a follower first applies all committed entries, because they affect the command's result. */
    CMD_READS_STATE = 128,
    CMD_SHARDED_ONLY = 256, /* Refused in the other modes, as by a Redis without cluster support. */
};

extern const server_command kvs_connection_commands[], kvs_transaction_commands[], kvs_pubsub_commands[],
    kvs_introspection_commands[], kvs_config_commands[], kvs_admin_commands[], kvs_slowlog_commands[],
    kvs_cluster_commands[], kvs_script_commands[], kvs_consistency_commands[], kvs_acl_commands[],
    kvs_backup_commands[], kvs_monitor_commands[], kvs_latency_commands[], kvs_save_commands[],
    kvs_unsupported_commands[], kvs_database_commands[], kvs_sentinel_commands[];
/* Handlers for those subcommands of keyspace commands that take no key, such as MEMORY STATS. These rows also
 * declare all subcommands, and COMMAND INFO reports them in place of the keyspace's rows. */
extern const server_command kvs_keyless_commands[];
/* Returns the handler for those subcommands of `c` that take no key (such as MEMORY STATS), or NULL if there is
 * none. */
const server_command *kvs_find_keyless(const fc_command *c);

const fc_command *kvs_command_find(fc_slice name);
/* Returns whether the command is XREAD or XREADGROUP. */
static inline bool reads_streams(const fc_command *c) { return c->keys[0].search == FC_SEARCH_KEYWORD; }
static inline bool has_arity(const fc_command *c, uint32_t argc)
{
    return c->arity >= 0 ? argc == (uint32_t)c->arity : argc >= (uint32_t)-c->arity;
}
/* Returns whether the request names an unknown subcommand, or gives a subcommand the wrong number of arguments. */
bool kvs_has_invalid_subcommand(const fc_slice *args, uint32_t argc);
/* Fills `to` with all commands, keyspace commands first, and returns their number. */
uint32_t kvs_list_commands(const fc_command **to, uint32_t capacity);
static inline const server_command *as_server_command(const fc_command *c)
{
    return !c || c->run ? NULL : FC_CONTAINER_OF(c, server_command, c);
}
/* Returns whether the command is PUBLISH or SPUBLISH in replicated mode. SCRIPT runs like a script instead. */
static inline bool is_replicated_publish(const server *s, const fc_command *c)
{
    return !c->run && s->settings.replicated && (as_server_command(c)->flags & CMD_BROADCAST) &&
           !(c->flags & FC_COMMAND_SCRIPT);
}
/* Returns whether a command goes into the log. A message does only as part of a transaction, or to keep its order. */
static inline bool is_logged_for(const client *c, const fc_command *command)
{
    return is_logged(command) ||
           (is_replicated_publish(c->s, command) && (c->multi.commands || c->pipeline.logs_messages));
}
/* Returns whether later requests may be admitted before this server command has run. */
static inline bool is_batchable(const server_command *handler, const fc_slice *args)
{
    return (handler->flags & CMD_BATCHABLE) && (!handler->is_batchable || handler->is_batchable(args));
}
void kvs_reply_unknown(fc_resp_out *out, const fc_slice *args, uint32_t argc);
bool kvs_is_help(const server_command *handler, const fc_slice *args, uint32_t argc);
/* Replies with the error `reason` or, if it is NULL, with that for an unknown command or a wrong number of arguments.
 * Returns false if the client's pending commands must run first, because they may remove the cause. */
bool kvs_reject(client *c, const fc_command *command, const char *reason, const fc_slice *args, uint32_t argc);
/* Runs or queues a keyspace command. `mode` is EXEC_LOCAL or EXEC_VIA_LOG. Returns false if it must wait. */
bool kvs_run_in_shard(client *c, shard *sh, exec_mode mode, fc_kv_write write, const fc_command *command,
                      fc_slice *args, uint32_t argc);
/* Runs a server command in order with the client's pending commands. Returns false if it must wait. */
bool kvs_run_server_command(client *c, const server_command *handler, const fc_slice *args, uint32_t argc);
/* Runs a server command now. Replies to HELP itself, and to a subcommand that is unknown or has the wrong arity. */
void kvs_run_handler(client *c, const server_command *handler, const fc_slice *args, uint32_t argc);
/* Handles the request that was parsed last. Returns false if it must wait, in which case it is not consumed. */
bool kvs_handle_request(client *c);
/* Adds a command to the shard's open batch, or replies with an OOM error. Returns false if the command must be retried
 * because too much work is pending. */
bool kvs_enqueue_command(client *c, shard *sh, const fc_command *command, item_kind kind, const fc_slice *args,
                         uint32_t argc, fc_kv_write write);
/* A monotonic clock that is cheap to read and advances in steps of a few milliseconds. */
uint64_t kvs_coarse_ns(void);
/* Returns the time of server.timing.clock. */
uint64_t kvs_timing_ns(const server *s);
/* Starts timing the next command. */
void kvs_start_timing(server *s);
/* Charges the elapsed time to `command`, and returns whether SLOWLOG or LATENCY must record it. */
bool kvs_record_timing(server *s, const fc_command *command, uint64_t *took_us);
/* Records that requests which were read at the monotonic time `since_ns` have been replied to. */
void kvs_record_latency(server *s, uint64_t since_ns, uint32_t requests);
/* Returns server.args with capacity for `argc` arguments, or NULL if memory is exhausted. */
fc_slice *kvs_reserve_args(server *s, uint32_t argc);

/* Runs a command as fc_keyspace_run does, but also supports ONCE, the wrapper that makes a command idempotent. Appends
 * the reply to server.out. */
int kvs_run_command(shard *sh, const fc_command *command, const fc_slice *args, uint32_t argc, const fc_call *call);
