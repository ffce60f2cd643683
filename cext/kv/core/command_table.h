/* The commands of the server: their declaration, their lookup, and what can be told from a request alone. */
#pragma once

#include "batch.h"
#include "change.h"
#include "fc/base/slice.h"
#include "fc/kv/args.h"

#define SPECS_MAX 512u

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
    /* Optional. Returns the error with which this server refuses the command and its HELP, or NULL. */
    const char *(*refusal)(const server *s);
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
    /* The command affects every node, and they can replay it from the log (topology.logs_broadcasts). It must not
     * change the keyspace. */
    CMD_BROADCAST = 64,
    /* A forwarding follower first applies all committed entries, because they affect the command's result. */
    CMD_READS_STATE = 128,
};

/* Returns the handler for those subcommands of `c` that take no key (such as MEMORY STATS), or NULL if there is
 * none. */
const server_command *kvs_find_keyless(const fc_command *c);

/* Collects the commands of all registered features. */
void kvs_index_commands(void);
/* Returns the command with this case-insensitive name, or NULL. */
const fc_command *kvs_command_find(fc_slice name);
/* A wrapper is a write whose arguments from WRAPPED_AT on are another write, as in `ONCE token milliseconds command
 * ...`. Its fc_command.run is kvs_wrapper_placeholder, which is never called: see idempotency_role. */
#define WRAPPED_AT 3u
int kvs_wrapper_placeholder(fc_keyspace *k, const fc_slice *args, uint32_t argc, const fc_call *call, fc_resp_out *out);
static inline bool is_wrapper(const fc_command *c) { return c->run == kvs_wrapper_placeholder; }
/* Finds a command's keys as fc_command_keys does, and also looks inside a wrapper. */
int kvs_command_keys(const fc_command *c, const fc_slice *args, uint32_t argc, uint32_t *at, uint32_t capacity);

/* Returns whether the command has at most one key, always at the position fc_command_first_key. */
static inline bool has_fixed_key(const fc_command *c)
{
    return c->keys[0].search == FC_SEARCH_RANGE && c->keys[0].last == 0 && !c->keys[1].flags;
}

/* Returns whether the command is a script, which runs before it is logged so that its effects are logged instead. */
static inline bool needs_interpreter(const fc_command *c, const fc_slice *args)
{
    if (FC_UNLIKELY(is_wrapper(c)))
        c = kvs_command_find(args[WRAPPED_AT]);
    return c && (c->flags & FC_COMMAND_SCRIPT);
}
/* Returns whether the command is XREAD or XREADGROUP. */
static inline bool reads_streams(const fc_command *c) { return c->keys[0].search == FC_SEARCH_KEYWORD; }
static inline bool has_arity(const fc_command *c, uint32_t argc)
{
    return c->arity >= 0 ? argc == (uint32_t)c->arity : argc >= (uint32_t)-c->arity;
}
/* Fills `to` with all commands, keyspace commands first, and returns their number. */
uint32_t kvs_list_commands(const fc_command **to, uint32_t capacity);
static inline const server_command *as_server_command(const fc_command *c)
{
    return !c || c->run ? NULL : FC_CONTAINER_OF(c, server_command, c);
}

/* Returns whether `c`, which may be NULL, is SUBSCRIBE, PSUBSCRIBE or SSUBSCRIBE. */
static inline bool is_subscription(const fc_command *c)
{
    const server_command *handler = as_server_command(c);
    return handler && (handler->flags & CMD_PUBSUB_OK) && (handler->flags & CMD_READS_STATE);
}

/* Returns whether later requests may be admitted before this server command has run. */
static inline bool is_batchable(const server_command *handler, const fc_slice *args)
{
    return (handler->flags & CMD_BATCHABLE) && (!handler->is_batchable || handler->is_batchable(args));
}

#define REDACTED ((fc_slice){"(redacted)", 10})
/* Returns whether args[i] may be a password, which MONITOR and SLOWLOG must not show. */
bool kvs_is_secret(const fc_slice *args, uint32_t i);

/* Returns whether a command's name is the start of a line of an HTTP request, for which the client is closed. */
static inline bool is_http_word(fc_slice name)
{
    return fc_arg_is(name, "post") || fc_slice_starts_with_nocase(name, "host:");
}

/* Returns whether the command blocks if it finds no data. XREAD and XREADGROUP do so only with BLOCK. */
bool kvs_may_block(const fc_command *command, const fc_slice *args, uint32_t argc);
/* Returns whether the command is a blocking write, such as BLPOP. */
static inline bool is_blocking_write(const fc_command *c)
{
    return (c->flags & (FC_COMMAND_WRITES | FC_COMMAND_BLOCKS)) == (FC_COMMAND_WRITES | FC_COMMAND_BLOCKS);
}
/* Return whether a command, or a request of a batch, may wait for data and then consume it. */
bool kvs_is_blocking_pop(const fc_command *command, const fc_slice *args, uint32_t argc);
bool kvs_request_is_blocking_pop(server *s, const batch *b, const item *request);
/* Returns whether the command must wait while a script is running. Only a few, such as AUTH and SCRIPT KILL, need not.
 */
bool kvs_script_blocks(const fc_command *command, const fc_slice *args, uint32_t argc);
