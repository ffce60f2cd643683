/* The command table of scripting. */
#include <stdlib.h>

#include "effects.h"
#include "kv/commands/rows.h"
#include "kv/core/reply.h"
#include "kv/core/subcommands.h"

#ifdef FC_WITHOUT_LUA
static bool refuse(server *s)
{
    PUT_ERROR(&s->out, "ERR Scripting is not available, because this server was built without Lua");
    return false;
}

#pragma GCC diagnostic ignored "-Wunused-parameter"
bool kvs_script_run(scripts *engine, const fc_command *command, const fc_slice *args, uint32_t argc)
{
    return refuse(engine->s);
}
void kvs_script_command(client *c, const fc_slice *args, uint32_t argc) { refuse(c->s); }
void kvs_function_stats(server *s) { refuse(s); }
void kvs_script_close_interpreter(scripts *engine) {}
void kvs_scripts_collect_garbage(server *s) {}
#endif

static bool is_not_kill(const fc_slice *args) { return !arg_is(args[1], "kill"); }

/* Placeholder for fc_command.run of EVAL and its variants. It is never called, because effects.c runs each script and
 * replaces it with its write commands. */
static int eval(fc_keyspace *k, const fc_slice *args, uint32_t argc, const fc_call *call, fc_resp_out *out) { abort(); }

/* Redis does not report that a script may write, because that depends on the script. */
#define EVAL(words, command_flags, first, text, version)                                                    \
    {.name = words,                                                                                         \
     .arity = -3,                                                                                           \
     .flags = (command_flags) | NOSCRIPT | STALE | FC_COMMAND_SKIP_MONITOR | FC_COMMAND_NO_MANDATORY_KEYS | \
              FC_COMMAND_SCRIPT,                                                                            \
     .unreported = GROWS,                                                                                   \
     .categories = CAT_SCRIPTING,                                                                           \
     .keys = {COUNTED_KEYS(2, (command_flags) & WRITE ? UPDATES | KEY_ACCESS : READS)},                     \
     .run = eval,                                                                                           \
     .summary = text,                                                                                       \
     .syntax = first " numkeys [key...] [arg...]",                                                          \
     .group = "scripting",                                                                                  \
     .since = version}

const fc_command kvs_eval_command = EVAL("eval", GROWS, "script", "Runs a Lua script.", "2.6.0");
const fc_command kvs_evalsha_command = EVAL("evalsha", GROWS, "sha1", "Runs a Lua script by its SHA1.", "2.6.0");
const fc_command kvs_eval_ro_command =
    EVAL("eval_ro", READONLY, "script", "Runs a Lua script that only reads.", "7.0.0");
const fc_command kvs_evalsha_ro_command =
    EVAL("evalsha_ro", READONLY, "sha1", "Runs a Lua script that only reads, by its SHA1.", "7.0.0");
const fc_command kvs_fcall_command = EVAL("fcall", GROWS, "function", "Calls a function of a library.", "7.0.0");
const fc_command kvs_fcall_ro_command =
    EVAL("fcall_ro", READONLY, "function", "Calls a function that only reads.", "7.0.0");

/* Returns the command that runs a FUNCTION subcommand on the stored libraries, or NULL for any other subcommand. These
 * run like scripts, so that the log receives only their writes. In a sharded cluster, every group stores its own copy
 * of the libraries, so a write goes to all of them. */
static const fc_command *delegate_function(const fc_slice *args, uint32_t argc)
{
    static const fc_command read = {
        .name = "function", .arity = -2, .flags = FC_COMMAND_SCRIPT | FC_COMMAND_READS, .run = eval};
    static const fc_command write = {
        .name = "function", .arity = -2, .flags = FC_COMMAND_SCRIPT | FC_COMMAND_WRITES | FC_COMMAND_ALL, .run = eval};
    if (arg_is(args[1], "list") || (arg_is(args[1], "dump") && argc == 2))
        return &read;
    bool loads = (arg_is(args[1], "load") || arg_is(args[1], "restore")) && argc > 2;
    bool deletes = arg_is(args[1], "flush") || (arg_is(args[1], "delete") && argc == 3);
    return loads || deletes ? &write : NULL;
}

static void function_command(client *c, const fc_slice *args, uint32_t argc)
{
    if (arg_is(args[1], "stats") && argc == 2)
        kvs_function_stats(c->s);
    else if (arg_is(args[1], "kill") && argc == 2)
        kvs_script_kill(c->s, /*function=*/true);
    else
        kvs_reply_subcommand_error(c, args);
}

static void modules(client *c, const fc_slice *args, uint32_t argc)
{
    if (arg_is(args[1], "list") && argc == 2)
        fc_resp_put_aggregate(&c->s->out, FC_RESP_ARRAY, 0);
    else if (arg_is(args[1], "load") || arg_is(args[1], "loadex") || arg_is(args[1], "unload"))
        PUT_ERROR(&c->s->out, "ERR Redis modules are not supported");
    else
        kvs_reply_subcommand_error(c, args);
}

static const fc_command script_subcommands[] = {
    {SUBCOMMAND("script|debug", 3, "NO", NOSCRIPT, CAT_SCRIPTING)},
    {SUBCOMMAND("script|exists", -3, "sha1...", NOSCRIPT, CAT_SCRIPTING),
     .tips = REQUEST("all_shards") RESPONSE("agg_logical_and")},
    {SUBCOMMAND("script|flush", -2, "[ASYNC|SYNC]", NOSCRIPT, CAT_SCRIPTING),
     .tips = REQUEST("all_nodes") RESPONSE("all_succeeded")},
    {SUBCOMMAND("script|help", 2, "", ANY_STATE, CAT_SCRIPTING)},
    {SUBCOMMAND("script|kill", 2, "", NOSCRIPT | FC_COMMAND_ALLOW_BUSY, CAT_SCRIPTING),
     .tips = REQUEST("all_shards") RESPONSE("one_succeeded")},
    {SUBCOMMAND("script|load", 3, "script", NOSCRIPT | STALE, CAT_SCRIPTING),
     .tips = REQUEST("all_nodes") RESPONSE("all_succeeded")},
    {0},
};

static const fc_command function_subcommands[] = {
    {SUBCOMMAND("function|delete", 3, "library-name", WRITE | NOSCRIPT, CAT_SCRIPTING),
     .tips = REQUEST("all_shards") RESPONSE("all_succeeded")},
    {SUBCOMMAND("function|dump", 2, "", NOSCRIPT, CAT_SCRIPTING)},
    {SUBCOMMAND("function|flush", -2, "[ASYNC|SYNC]", WRITE | NOSCRIPT, CAT_SCRIPTING),
     .tips = REQUEST("all_shards") RESPONSE("all_succeeded")},
    {SUBCOMMAND("function|help", 2, "", ANY_STATE, CAT_SCRIPTING)},
    {SUBCOMMAND("function|kill", 2, "", NOSCRIPT | FC_COMMAND_ALLOW_BUSY, CAT_SCRIPTING),
     .tips = REQUEST("all_shards") RESPONSE("one_succeeded")},
    {SUBCOMMAND("function|list", -2, "[LIBRARYNAME pattern] [WITHCODE]", NOSCRIPT, CAT_SCRIPTING), .tips = UNORDERED},
    {SUBCOMMAND("function|load", -3, "[REPLACE] function-code", GROWS | NOSCRIPT, CAT_SCRIPTING),
     .tips = REQUEST("all_shards") RESPONSE("all_succeeded")},
    {SUBCOMMAND("function|restore", -3, "serialized-value [FLUSH|APPEND|REPLACE]", GROWS | NOSCRIPT, CAT_SCRIPTING),
     .tips = REQUEST("all_shards") RESPONSE("all_succeeded")},
    {SUBCOMMAND("function|stats", 2, "", NOSCRIPT | FC_COMMAND_ALLOW_BUSY, CAT_SCRIPTING),
     .tips = VARIES REQUEST("all_shards") RESPONSE("special")},
    {0},
};

static const fc_command module_subcommands[] = {
    {SUBCOMMAND("module|help", 2, "", ANY_STATE, 0)},
    {SUBCOMMAND("module|list", 2, "", ADMIN | NOSCRIPT, 0), .tips = UNORDERED},
    {SUBCOMMAND("module|load", -3, NULL, ADMIN | NOSCRIPT | FC_COMMAND_NO_ASYNC_LOADING, 0)},
    {SUBCOMMAND("module|loadex", -3, NULL, ADMIN | NOSCRIPT | FC_COMMAND_NO_ASYNC_LOADING, 0)},
    {SUBCOMMAND("module|unload", 3, NULL, ADMIN | NOSCRIPT | FC_COMMAND_NO_ASYNC_LOADING, 0)},
    {0},
};

static const server_command commands[] = {
    {COMMAND("script", -2, "scripting", "2.6.0", "Manages Lua scripts.", FC_COMMAND_SCRIPT, 0),
     .run = kvs_script_command, .flags = CMD_BROADCAST | CMD_BATCHABLE, .is_batchable = is_not_kill,
     .c.subcommands = script_subcommands},
    {COMMAND("function", -2, "scripting", "7.0.0", "Manages libraries of Lua functions.", 0, 0),
     .run = function_command, .delegate = delegate_function, .c.subcommands = function_subcommands},
    {COMMAND("module", -2, "server", "4.0.0", "Returns an empty list, because modules are not supported.", 0, 0),
     .run = modules, .c.subcommands = module_subcommands},
    {.c = {0}},
};

static const fc_command *const keyed_commands[] = {&kvs_eval_command,
                                                   &kvs_evalsha_command,
                                                   &kvs_eval_ro_command,
                                                   &kvs_evalsha_ro_command,
                                                   &kvs_fcall_command,
                                                   &kvs_fcall_ro_command,
                                                   NULL};

static void init(server *s) { s->interpreter = &kvs_script_role; }

feature kvs_scripting_feature = {
    .keyed_commands = keyed_commands,
    .commands = commands,
    .server_bytes = sizeof(scripts *),
    .init = init,
    .free = kvs_scripts_free,
    .key_missed = kvs_script_defer_miss,
};
