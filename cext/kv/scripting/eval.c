/* EVAL and SCRIPT: the cache of compiled scripts, and the command table of scripting. */
#include <stdlib.h>

#include "fc/base/slice.h"
#include "interpreter.h"
#include "kv/commands/rows.h"
#include "kv/server/dispatch.h"
#include "kv/server/reply.h"
#include "scripting.h"

static const char DISABLED[] = "ERR Scripting is disabled on this server (scripting.enabled)";
static const char NO_SCRIPT[] = "NOSCRIPT No matching script. Please use EVAL.";

/* The arguments and results of loading or running one script, passed through lua_cpcall. */
typedef struct task {
    script_call call;
    char name[SCRIPT_NAME_BYTES];
    fc_slice source; /* source.p is NULL if the client sent only the SHA1 digest. */
    bool found, is_new;
} task;

static void name_from_digest(task *t, fc_slice digest)
{
    bool valid = digest.n == SCRIPT_NAME_BYTES - 1 && !memchr(digest.p, 0, digest.n);
    for (size_t i = 0; valid && i < digest.n; i++)
        t->name[i] = fc_ascii_lower(digest.p[i]);
}

/* Pushes the cache and the script's entry in it, or nil. The cache maps a digest to a compiled function or to source
 * text in a userdata, and a function to its flags. */
static int find_task(lua_State *L)
{
    task *t = lua_touserdata(L, 1);
    lua_getfield(L, LUA_REGISTRYINDEX, SCRIPT_CACHE);
    lua_getfield(L, -1, t->name);
    t->found = !lua_isnil(L, -1);
    return 0;
}

/* Caches a script's source without parsing it. */
static int store_task(lua_State *L)
{
    task *t = lua_touserdata(L, 1);
    find_task(L);
    if (!t->found) {
        memcpy(lua_newuserdata(L, t->source.n), t->source.p, t->source.n);
        lua_setfield(L, -3, t->name);
    }
    return 0;
}

/* Pushes a script's compiled function. If there is none, compiles the source that is cached or that the client sent. */
static int load_task(lua_State *L)
{
    task *t = lua_touserdata(L, 1);
    find_task(L);
    int cache = lua_gettop(L) - 1;
    fc_slice body = lua_isuserdata(L, -1) ? (fc_slice){lua_touserdata(L, -1), lua_objlen(L, -1)} : t->source;
    if (!lua_isfunction(L, -1) && body.p) {
        uint32_t flags = kvs_script_parse_header(L, &body);
        if (!kvs_script_compile(L, body, "@user_script"))
            kvs_script_raise(L, "Error compiling script (new function): %s", lua_tostring(L, -1));
        lua_pushvalue(L, -1);
        lua_pushinteger(L, flags);
        lua_rawset(L, cache);
        lua_pushvalue(L, -1);
        lua_setfield(L, cache, t->name);
        t->is_new = !t->found;
        t->found = true;
    }
    lua_pushvalue(L, -1);
    lua_rawget(L, cache);
    t->call.flags = (uint32_t)lua_tointeger(L, -1);
    lua_pop(L, 1);
    return 0;
}

static int run_task(lua_State *L)
{
    task *t = lua_touserdata(L, 1);
    load_task(L);
    if (t->found)
        kvs_script_invoke(L, &t->call);
    else
        PUT_ERROR(&kvs_script_context(L)->s->out, NO_SCRIPT);
    return 0;
}

/* --- commands ----------------------------------------------------------------------------------------------------- */

bool kvs_script_run(scripts *x, const fc_command *command, const fc_slice *args, uint32_t argc)
{
    task t = {.call = {.command = command, .args = args, .argc = argc, .name = t.name}};
    bool by_digest = command == &kvs_evalsha_command || command == &kvs_evalsha_ro_command;
    const char *error = x->s->settings.scripting_disabled ? DISABLED : NULL;
    if (!error && !by_digest && command != &kvs_eval_command && command != &kvs_eval_ro_command)
        return kvs_function_run(x, &t.call);
    if (!error)
        error = by_digest && args[1].n != SCRIPT_NAME_BYTES - 1 ? NO_SCRIPT : kvs_script_parse_keys(&t.call);
    if (error) {
        fc_resp_put_error(&x->s->out, error, strlen(error));
        return false;
    }
    if (by_digest)
        name_from_digest(&t, args[1]);
    else
        kvs_script_name(t.source = args[1], t.name);
    kvs_script_protect(x->s, run_task, &t);
    if (t.is_new)
        kvs_script_broadcast(x, (fc_slice[]){{"script", 6}, {"load", 4}, args[1]}, 3);
    return t.call.started;
}

static bool is_cached(scripts *x, fc_slice digest)
{
    task t = {.found = false};
    name_from_digest(&t, digest);
    if (x && x->L) {
        lua_cpcall(x->L, find_task, &t);
        lua_settop(x->L, 0);
    }
    return t.found;
}

static void script_debug(fc_resp_out *out, fc_slice mode)
{
    if (arg_is(mode, "no"))
        PUT_OK(out);
    else if (arg_is(mode, "yes") || arg_is(mode, "sync"))
        PUT_ERROR(out, "ERR The Lua debugger is not supported. Use redis.log to trace a script");
    else
        PUT_ERROR(out, "ERR Use SCRIPT DEBUG YES/SYNC/NO");
}

static bool is_not_kill(const fc_slice *args) { return !arg_is(args[1], "kill"); }

static void script_command(client *c, const fc_slice *args, uint32_t argc)
{
    server *s = c->s;
    if (s->settings.scripting_disabled) {
        PUT_ERROR(&s->out, DISABLED);
    } else if (arg_is(args[1], "load") && argc == 3) {
        task t = {.source = args[2]};
        kvs_script_name(t.source, t.name);
        /* Applying a log entry must not run the parser: if that stalled or crashed, it would do so on every replica and
         * at every start. */
        bool is_from_log = s->settings.replicated && !(s->scripts && s->scripts->on_fiber);
        if (kvs_script_protect(s, is_from_log ? store_task : load_task, &t)) {
            kvs_reply_text(&s->out, t.name);
            kvs_script_broadcast(s->scripts, args, argc);
        }
    } else if (arg_is(args[1], "exists") && argc > 2) {
        fc_resp_put_aggregate(&s->out, FC_RESP_ARRAY, argc - 2);
        for (uint32_t i = 2; i < argc; i++)
            fc_resp_put_integer(&s->out, is_cached(s->scripts, args[i]));
    } else if (arg_is(args[1], "flush")) {
        if (argc > 3 || (argc == 3 && !arg_is(args[2], "sync") && !arg_is(args[2], "async"))) {
            PUT_ERROR(&s->out, "ERR SCRIPT FLUSH only support SYNC|ASYNC option");
            return;
        }
        if (s->scripts && s->scripts->L && !kvs_script_protect(s, kvs_script_flush_cache, NULL))
            return;
        kvs_script_broadcast(s->scripts, args, argc);
        PUT_OK(&s->out);
    } else if (arg_is(args[1], "kill") && argc == 2) {
        kvs_script_kill(s, false);
    } else if (arg_is(args[1], "debug") && argc == 3) {
        script_debug(&s->out, args[2]);
    } else {
        kvs_reply_subcommand_error(c, args);
    }
}

/* Placeholder for fc_command.run of EVAL and its variants. It is never called, because effects.c runs each script and
 * replaces it with its write commands. */
static int eval(fc_keyspace *k, const fc_slice *args, uint32_t argc, const fc_call *call, fc_resp_out *out)
{
    (void)k, (void)args, (void)argc, (void)call, (void)out;
    abort();
}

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

/* The FUNCTION subcommands that use the stored libraries run like scripts, so that the log receives only their writes.
 * In a sharded cluster, every group stores its own copy of the libraries. */
static const fc_command *delegate_function(const fc_slice *args, uint32_t argc)
{
    static const fc_command read = {.name = "function",
                                    .arity = -2,
                                    .flags = FC_COMMAND_SCRIPT | FC_COMMAND_READS,
                                    .run = eval},
                            write = {.name = "function",
                                     .arity = -2,
                                     .flags = FC_COMMAND_SCRIPT | FC_COMMAND_WRITES | FC_COMMAND_ALL,
                                     .run = eval};
    if (arg_is(args[1], "list") || (arg_is(args[1], "dump") && argc == 2))
        return &read;
    bool loads = (arg_is(args[1], "load") || arg_is(args[1], "restore")) && argc > 2;
    return loads || arg_is(args[1], "flush") || (arg_is(args[1], "delete") && argc == 3) ? &write : NULL;
}

static void function_command(client *c, const fc_slice *args, uint32_t argc)
{
    if (arg_is(args[1], "stats") && argc == 2)
        kvs_function_stats(c->s);
    else if (arg_is(args[1], "kill") && argc == 2)
        kvs_script_kill(c->s, true);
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

const server_command kvs_script_commands[] = {
    {COMMAND("script", -2, "scripting", "2.6.0", "Manages Lua scripts.", FC_COMMAND_SCRIPT, 0), .run = script_command,
     .flags = CMD_BROADCAST | CMD_BATCHABLE, .is_batchable = is_not_kill, .c.subcommands = script_subcommands},
    {COMMAND("function", -2, "scripting", "7.0.0", "Manages libraries of Lua functions.", 0, 0),
     .run = function_command, .delegate = delegate_function, .c.subcommands = function_subcommands},
    {COMMAND("module", -2, "server", "4.0.0", "Returns an empty list, because modules are not supported.", 0, 0),
     .run = modules, .c.subcommands = module_subcommands},
    {.c = {0}},
};
