/* The `redis` table of Lua scripts. */
#include <math.h>
#include <stdio.h>

#include "interpreter.h"
#include "kv/cluster/leaderless.h"
#include "kv/cluster/routing.h"
#include "kv/server/acl/acl.h"
#include "kv/server/commands/admin.h"
#include "kv/server/commands/database.h"
#include "kv/server/commands/once.h"
#include "kv/server/commands/pubsub.h"
#include "kv/server/dispatch.h"
#include "kv/server/reply.h"

#define ARGS_ON_STACK 16

static const char NOT_ALLOWED[] = "ERR This Redis command is not allowed from script";

/* Returns whether a script on a cluster node may run the command. Its keys must be in the script's hash slot.
 * Whole-keyspace commands may only read, and see only the script's shard. */
static bool is_within_slot(const scripts *x, const fc_command *c, const fc_slice *args, uint32_t argc)
{
    uint32_t slot;
    if (c->flags & FC_COMMAND_ALL)
        return !(c->flags & FC_COMMAND_WRITES);
    return kvs_slot_of_keys(c, args, argc, &slot) && (slot == NO_SLOT || slot == x->slot);
}

/* Runs a server command such as PING or PUBLISH for a script, or rejects it. As in Redis, TIME returns the current
 * time, although key expiry uses the script's start time. */
static void run_server_command(scripts *x, const fc_command *c, const fc_slice *args, uint32_t argc)
{
    static const char *const HARMLESS[] = {"echo", "info", "ping", "pubsub", "time"};
    if (!strcmp(c->name, "select")) {
        kvs_select_database(x->s, args[1], &x->db, &x->reply);
        return;
    }
    bool sharded = !strcmp(c->name, "spublish");
    if (sharded || !strcmp(c->name, "publish")) {
        kvs_script_publish(x, args);
        fc_resp_put_integer(&x->reply, kvs_pubsub_count_receivers(x->s, sharded, args[1]));
        return;
    }
    /* Scripts may call only INFO REPLICATION, where a changed replication ID tells them that writes may have been lost.
     * A cluster rejects that too, because its ID stays the same after a restore from a backup. */
    if (!strcmp(c->name, "info") && (is_sharded(x->s) || argc != 2 || !arg_is(args[1], "replication"))) {
        PUT_ERROR(&x->reply,
                  "ERR The only form of INFO that scripts can call is INFO REPLICATION, and only on a standalone node");
        return;
    }
    for (size_t i = 0; i < FC_ARRAY_LEN(HARMLESS); i++)
        if (!strcmp(c->name, HARMLESS[i])) {
            fc_resp_out outer = x->s->out;
            x->s->out = x->reply;
            as_server_command(c)->run(x->client, args, argc);
            x->reply = x->s->out;
            x->s->out = outer;
            return;
        }
    PUT_ERROR(&x->reply, NOT_ALLOWED);
}

static void run(scripts *x, const fc_slice *args, uint32_t argc)
{
    fc_resp_out *out = &x->reply;
    const fc_command *c = kvs_command_find(args[0]);
    const char *refusal;
    if (!c) {
        PUT_ERROR(out, "ERR Unknown Redis command called from script");
    } else if (!has_arity(c, argc)) {
        PUT_ERROR(out, "ERR Wrong number of args calling Redis command from script");
    } else if ((refusal = kvs_acl_error(x->client, args, argc, IN_SCRIPT))) {
        fc_resp_put_error(out, refusal, strlen(refusal));
    } else if (as_server_command(c) || c == &kvs_once_command || (c->flags & FC_COMMAND_SCRIPT)) {
        if (has_monitors(x->s))
            kvs_monitor_feed(x->client, x->db, true, args, argc);
        run_server_command(x, c, args, argc);
    } else if ((c->flags & FC_COMMAND_BLOCKS) && !c->keys_keyword) {
        PUT_ERROR(out, NOT_ALLOWED);
    } else if (x->read_only && (c->flags & FC_COMMAND_WRITES)) {
        PUT_ERROR(out, "ERR Write commands are not allowed from read-only scripts.");
    } else if ((refusal = kvs_find_database_error(x->s, c, args, argc))) {
        fc_resp_put_error(out, refusal, strlen(refusal));
    } else if (x->s->refused_count && (refusal = kvs_find_prefix_error(x->s, c, args, argc))) {
        fc_resp_put_error(out, refusal, strlen(refusal));
    } else if (x->s->leaderless && kvs_has_leaderless_key(x->s, c, args, argc)) {
        PUT_ERROR(out, "ERR Leaderless keys cannot be used in scripts");
    } else if (is_sharded(x->s) && !is_within_slot(x, c, args, argc)) {
        PUT_ERROR(out, "ERR Script attempted to access a key outside the slot of its declared keys");
    } else {
        if (has_monitors(x->s))
            kvs_monitor_feed(x->client, x->db, true, args, argc);
        kvs_script_execute(x, c, args, argc, out);
    }
}

/* Raises the Lua error {err = message}, as a failed redis.call does. */
static int fail(lua_State *L, const char *message)
{
    lua_createtable(L, 0, 1);
    lua_pushstring(L, message);
    lua_setfield(L, -2, "err");
    return lua_error(L);
}

/* Converts the number at stack `index` to a string with %.17g, as Redis does. Lua's own conversion keeps only 14
 * digits. */
static void replace_number_with_text(lua_State *L, int index)
{
    char text[32];
    double v = lua_tonumber(L, index);
    bool whole = fabs(v) < 1e17 && v != 0 && v == (double)(int64_t)v;
    size_t n = whole ? fc_resp_format_integer(text, (int64_t)v) : (size_t)snprintf(text, sizeof text, "%.17g", v);
    lua_pushlstring(L, text, n);
    lua_replace(L, index);
}

static int call(lua_State *L, bool raise)
{
    scripts *x = kvs_script_context(L);
    int argc = lua_gettop(L);
    if (argc == 0)
        return fail(L, "ERR Please specify at least one argument for this redis lib call");
    /* More than ARGS_ON_STACK arguments go into Lua userdata, which does not leak if a Lua error unwinds this
     * function. */
    fc_slice few[ARGS_ON_STACK];
    fc_slice *args = argc <= ARGS_ON_STACK ? few : lua_newuserdata(L, (size_t)argc * sizeof *args);
    for (int i = 0; i < argc; i++) {
        if (lua_type(L, i + 1) == LUA_TNUMBER)
            replace_number_with_text(L, i + 1);
        args[i].p = lua_tolstring(L, i + 1, &args[i].n);
        if (!args[i].p)
            return fail(L, "ERR Lua redis lib command arguments must be strings or integers");
    }
    x->reply.n = 0;
    x->reply.failed = false;
    run(x, args, (uint32_t)argc);
    kvs_script_check(L);
    if (x->reply.failed || !fc_resp_reserve(&x->reply, 1))
        return fail(L, "ERR The reply to a script's command must not exceed limits.output");
    x->reply.p[x->reply.n] = 0;
    kvs_script_push_reply(L, x->reply.p);
    return raise && x->reply.p[0] == FC_RESP_ERROR ? lua_error(L) : 1;
}

static int redis_call(lua_State *L) { return call(L, true); }
static int redis_pcall(lua_State *L) { return call(L, false); }

static int redis_sha1hex(lua_State *L)
{
    char name[SCRIPT_NAME_BYTES];
    fc_slice text;
    text.p = luaL_checklstring(L, 1, &text.n);
    kvs_script_name(text, name);
    lua_pushstring(L, name);
    return 1;
}

void kvs_script_open_api(lua_State *L)
{
    static const luaL_Reg functions[] = {
        {"call", redis_call}, {"pcall", redis_pcall}, {"sha1hex", redis_sha1hex}, {NULL, NULL}};
    static const char source[] =
        "function redis.error_reply(text)\n"
        "    if type(text) ~= 'string' then return {err = 'ERR wrong number or type of arguments'} end\n"
        "    text = text:gsub('^%-', '')\n"
        "    return {err = text:find(' ', 1, true) and text or 'ERR ' .. text}\n"
        "end\n"
        "function redis.status_reply(text) return {ok = text} end\n"
        "function redis.replicate_commands() return true end\n"
        "function redis.log() end\n"
        "redis.LOG_DEBUG, redis.LOG_VERBOSE, redis.LOG_NOTICE, redis.LOG_WARNING = 0, 1, 2, 3\n";
    luaL_register(L, "redis", functions);
    lua_pop(L, 1);
    if (luaL_loadbuffer(L, source, sizeof source - 1, "=redis"))
        lua_error(L);
    lua_call(L, 0, 0);
}
