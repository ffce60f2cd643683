/* The `redis` table of Lua scripts. */
#include <math.h>
#include <stdio.h>

#include "fc/base/event.h"
#include "interpreter.h"
#include "kv/core/database.h"
#include "kv/core/dispatch.h"
#include "kv/core/reply.h"
#include "kv/core/spec.h"
#include "kv/core/subcommands.h"
#include "kv/core/timing.h"

#define ARGS_ON_STACK 16
#define LOG_PER_SECOND 20u /* Low enough to leave most of the server log's own rate limit to other events. */
#define REPL_ALL 3

enum { LOG_NOTICE = 2, LOG_WARNING = 3 };

/* Returns the error for a keyspace command that the topology does not allow in this script, or NULL. */
static const char *find_placement_error(const scripts *engine, const fc_command *c, const fc_slice *args, uint32_t argc)
{
    const topology *t = engine->s->topology;
    if (!t->script_command_error)
        return NULL;
    return t->script_command_error(engine->s, engine->slot, engine->flags & SCRIPT_CROSS_SLOT, c, args, argc);
}

/* Replies to WAIT or WAITAOF. They cannot block, and no node has the script's writes before it ends. */
static void reply_to_wait(scripts *engine, const fc_command *c)
{
    if (!strcmp(c->name, "waitaof")) {
        fc_resp_put_aggregate(&engine->reply, FC_RESP_ARRAY, 2);
        fc_resp_put_integer(&engine->reply, 0);
    }
    fc_resp_put_integer(&engine->reply, 0);
}

/* Runs a server command such as PING or PUBLISH for a script. As in Redis, TIME returns the current
 * time, although key expiry uses the script's start time. */
static void run_server_command(scripts *engine, const fc_command *c, const fc_slice *args, uint32_t argc)
{
    if (!strcmp(c->name, "select")) {
        kvs_select_database(engine->s, args[1], &engine->db, &engine->reply);
        return;
    }
    if (!strcmp(c->name, "wait") || !strcmp(c->name, "waitaof")) {
        reply_to_wait(engine, c);
        return;
    }
    bool sharded = !strcmp(c->name, "spublish");
    if (sharded || !strcmp(c->name, "publish")) {
        kvs_script_publish(engine, args);
        fc_resp_put_integer(&engine->reply, engine->s->pubsub->count_receivers(engine->s, sharded, args[1]));
        return;
    }
    /* Handlers write to the server's buffer, so put the script's reply buffer in its place for the call. */
    fc_resp_out outer = engine->s->out;
    bool readonly = engine->client->readonly; /* A script's READONLY must not affect its client. */
    engine->s->out = engine->reply;
    kvs_run_handler(engine->client, as_server_command(c), args, argc);
    engine->reply = engine->s->out;
    engine->s->out = outer;
    engine->client->readonly = readonly;
}

/* As in Redis, a read-only script may not publish or call PFCOUNT either. */
static bool counts_as_write(const fc_command *c)
{
    return (c->flags & FC_COMMAND_WRITES) || strstr(c->name, "publish") || !strcmp(c->name, "pfcount");
}

static bool is_complete(const fc_command *c, const fc_command *spec, uint32_t argc)
{
    return has_arity(c, argc) && has_arity(spec, argc);
}

/* Returns the error with which a script's command is refused, or NULL. `c` and `spec` are NULL if it is unknown. */
static const char *find_refusal(scripts *engine, const fc_command *c, const fc_command *spec, const fc_slice *args,
                                uint32_t argc)
{
    if (!c || !spec)
        return "ERR Unknown Redis command called from script";
    if (!is_complete(c, spec, argc))
        return "ERR Wrong number of args calling Redis command from script";
    if (spec->flags & FC_COMMAND_NOSCRIPT)
        return "ERR This Redis command is not allowed from script";
    const char *denial = engine->s->access->authorize(engine->client, args, argc, IN_SCRIPT);
    if (denial)
        return denial;
    if ((engine->flags & SCRIPT_NO_WRITES) && counts_as_write(c))
        return "ERR Write commands are not allowed from read-only scripts.";
    return as_server_command(c) ? NULL : find_placement_error(engine, c, args, argc);
}

/* Executes one command of a script, and leaves its reply or its refusal in engine->reply. */
static void run(scripts *engine, const fc_slice *args, uint32_t argc)
{
    const fc_command *c = kvs_command_find(args[0]);
    /* A request without a key, such as MEMORY STATS, goes to the server's handler of the same name. */
    if (c && fc_command_first_key(c) >= argc && kvs_find_keyless(c))
        c = &kvs_find_keyless(c)->c;
    const char *refusal = find_refusal(engine, c, kvs_spec_of(args, argc), args, argc);
    if (refusal) {
        fc_resp_put_error(&engine->reply, refusal, strlen(refusal));
        return;
    }
    RUN_REQUEST_HOOK(engine->s, nested_command, engine->client, engine->db, true, args, argc);
    if (as_server_command(c))
        run_server_command(engine, c, args, argc);
    else
        kvs_script_execute(engine, c, args, argc, &engine->reply);
}

/* Raises the table {err = message} as a failed redis.call does, or returns it as redis.pcall does. */
static int fail(lua_State *L, const char *message, bool raise)
{
    lua_createtable(L, 0, 1);
    lua_pushstring(L, message);
    lua_setfield(L, -2, "err");
    return raise ? lua_error(L) : 1;
}

/* Converts the number at stack `index` to a string as Redis 7.2 does. Lua's own conversion keeps only 14 digits. */
static void replace_number_with_text(lua_State *L, int index)
{
    char text[FC_RESP_DOUBLE_MAX];
    double number = lua_tonumber(L, index) + 0.0; /* The sum turns -0 into 0. */
    lua_pushlstring(L, text, fc_resp_format_double(text, number));
    lua_replace(L, index);
}

/* Returns the Lua arguments as the words of a command, or NULL after setting *error. More than ARGS_ON_STACK arguments
 * go into Lua userdata instead of `stack_args`, which does not leak if a Lua error unwinds the caller. */
static const fc_slice *read_arguments(lua_State *L, fc_slice *stack_args, const char **error)
{
    int argc = lua_gettop(L);
    fc_slice *args = argc <= ARGS_ON_STACK ? stack_args : lua_newuserdata(L, (size_t)argc * sizeof *args);
    *error = argc ? NULL : "ERR Please specify at least one argument for this redis lib call";
    for (int i = 0; i < argc; i++) {
        if (lua_type(L, i + 1) == LUA_TNUMBER)
            replace_number_with_text(L, i + 1);
        args[i].p = lua_tolstring(L, i + 1, &args[i].n);
        if (!args[i].p)
            *error = "ERR Lua redis lib command arguments must be strings or integers";
        else if (args[i].n > FC_STRING_MAX)
            *error = "ERR The arguments of a script's command must not exceed 512 MB each";
    }
    return *error ? NULL : args;
}

/* Implements redis.call, which raises an error reply (`raise`), and redis.pcall, which returns it. */
static int call(lua_State *L, bool raise)
{
    scripts *engine = kvs_script_context(L);
    fc_slice stack_args[ARGS_ON_STACK];
    uint32_t argc = (uint32_t)lua_gettop(L);
    const char *error;
    const fc_slice *args = read_arguments(L, stack_args, &error);
    if (!args)
        return fail(L, error, raise);
    engine->reply.n = 0;
    engine->reply.failed = false;
    engine->reply.protocol = engine->protocol;
    run(engine, args, argc);
    kvs_script_check(L);
    if (engine->reply.failed) /* Even redis.pcall raises this error. */
        return fail(L, "ERR The reply to a script's command must not exceed limits.output", /*raise=*/true);
    lua_settop(L, 0); /* The arguments may have filled the stack. */
    kvs_script_push_reply(L, engine->reply.p);
    if (raise && engine->reply.p[0] == FC_RESP_ERROR)
        return lua_error(L);
    return 1;
}

static int redis_call(lua_State *L) { return call(L, /*raise=*/true); }
static int redis_pcall(lua_State *L) { return call(L, /*raise=*/false); }

/* Implements redis.acl_check_cmd. The keys of an incomplete command cannot be checked, so only an unrestricted user
 * passes then. */
static int redis_acl_check_cmd(lua_State *L)
{
    fc_slice stack_args[ARGS_ON_STACK];
    uint32_t argc = (uint32_t)lua_gettop(L);
    const char *error;
    const fc_slice *args = read_arguments(L, stack_args, &error);
    if (!args)
        return fail(L, error, /*raise=*/true);
    const fc_command *c = kvs_command_find(args[0]);
    const fc_command *spec = kvs_spec_of(args, argc);
    if (!c || !spec)
        return fail(L, "ERR Invalid command passed to redis.acl_check_cmd()", /*raise=*/true);
    const client *caller = kvs_script_context(L)->client;
    if (is_complete(c, spec, argc))
        lua_pushboolean(L, caller->s->access->permits(caller, args, argc));
    else
        lua_pushboolean(L, !caller->user->restricted);
    return 1;
}

static int redis_sha1hex(lua_State *L)
{
    char name[SCRIPT_NAME_BYTES];
    fc_slice text;
    if (lua_gettop(L) != 1)
        return fail(L, "ERR wrong number of arguments", /*raise=*/true);
    text.p = lua_tolstring(L, 1, &text.n);
    /* A script's name is its SHA-1 in hex. As in Redis, a value that is not a string or number is hashed as "". */
    kvs_script_name(text.p ? text : (fc_slice){"", 0}, name);
    lua_pushstring(L, name);
    return 1;
}

static int redis_setresp(lua_State *L)
{
    if (lua_gettop(L) != 1)
        return fail(L, "ERR redis.setresp() requires one argument.", /*raise=*/true);
    lua_Number version = floor(lua_tonumber(L, 1));
    if (version != 2 && version != 3)
        return fail(L, "ERR RESP version must be 2 or 3.", /*raise=*/true);
    kvs_script_context(L)->protocol = (uint8_t)version;
    return 0;
}

static int redis_set_repl(lua_State *L)
{
    if (lua_gettop(L) != 1)
        return fail(L, "ERR redis.set_repl() requires one argument.", /*raise=*/true);
    lua_Number flags = lua_tonumber(L, 1);
    if (!(flags >= 0 && flags <= REPL_ALL)) /* This form also rejects NaN. */
        return fail(L, "ERR Invalid replication flags. Use REPL_AOF, REPL_REPLICA, REPL_ALL or REPL_NONE.",
                    /*raise=*/true);
    if (flags != REPL_ALL)
        return fail(L, "ERR redis.set_repl() must be given REPL_ALL, because every write is logged and replicated",
                    /*raise=*/true);
    return 0;
}

/* Returns whether the rate limit allows another message, and warns once per second if it does not. */
static bool may_log(scripts *engine)
{
    if (kvs_coarse_ns() - engine->log_since_ns >= FC_NS_PER_S) {
        engine->log_since_ns = kvs_coarse_ns();
        engine->log_count = 0;
    }
    engine->log_count++;
    if (engine->log_count == LOG_PER_SECOND + 1)
        fc_event_log(FC_EVENT_WARNING, FC_EVENT_NO_GROUP,
                     "scripts called redis.log more than %u times in a second; further messages are dropped",
                     LOG_PER_SECOND);
    return engine->log_count <= LOG_PER_SECOND;
}

/* Implements redis.log(level, ...). Messages below LOG_NOTICE are dropped, as are those beyond the rate limit. */
static int redis_log(lua_State *L)
{
    if (lua_gettop(L) < 2)
        return fail(L, "ERR redis.log() requires two arguments or more.", /*raise=*/true);
    if (!lua_isnumber(L, 1))
        return fail(L, "ERR First argument must be a number (log level).", /*raise=*/true);
    lua_Number level = trunc(lua_tonumber(L, 1));
    if (!(level >= 0 && level <= LOG_WARNING)) /* This form also rejects NaN. */
        return fail(L, "ERR Invalid log level.", /*raise=*/true);
    if (level < LOG_NOTICE || !may_log(kvs_script_context(L)))
        return 0;
    char text[FC_EVENT_TEXT_MAX] = "";
    size_t n = 0;
    for (int i = 2; i <= lua_gettop(L); i++)
        if (lua_isstring(L, i) && n < sizeof text)
            n += (size_t)snprintf(text + n, sizeof text - n, " %.*s", (int)sizeof text, lua_tostring(L, i));
    /* Keep a script from forging log lines, and from writing invalid UTF-8. */
    for (char *p = text; *p; p++)
        if (*p < ' ' || *p > '~')
            *p = '?';
    fc_event_log(level == LOG_WARNING ? FC_EVENT_WARNING : FC_EVENT_INFO, FC_EVENT_NO_GROUP, "script:%s", text);
    return 0;
}

int kvs_script_open_api(lua_State *L)
{
    static const luaL_Reg functions[] = {{"call", redis_call},
                                         {"pcall", redis_pcall},
                                         {"log", redis_log},
                                         {"sha1hex", redis_sha1hex},
                                         {"setresp", redis_setresp},
                                         {"set_repl", redis_set_repl},
                                         {"acl_check_cmd", redis_acl_check_cmd},
                                         {NULL, NULL}};
    luaL_register(L, "redis", functions);
    lua_pushliteral(L, REDIS_VERSION);
    lua_setfield(L, -2, "REDIS_VERSION");
    return 0;
}
