/* The `redis` table of Lua scripts. */
#include <math.h>
#include <stdio.h>

#include "scripts.h"

#define ARGS_ON_STACK 16

/* In a cluster, a script sees one group. It may read all of that group's key names, but use only the keys of its slot. */
static bool is_within_slot(const scripts *x, const fc_command *c, const fc_slice *args, uint32_t argc)
{
    uint32_t slot;
    if (c->flags & FC_COMMAND_ALL)
        return !(c->flags & FC_COMMAND_WRITES);
    return slot_of_keys(c, args, argc, &slot) && (slot == NO_SLOT || slot == x->slot);
}

/* As in Redis, TIME advances, while keys expire by the time at which the script started. */
static void put_time(fc_resp_out *out)
{
    char digits[FC_RESP_INTEGER_MAX];
    uint64_t now_us = fc_wall_ns() / FC_NS_PER_US;
    fc_resp_put_aggregate(out, FC_RESP_ARRAY, 2);
    fc_resp_put_blob(out, digits, fc_resp_format_integer(digits, (int64_t)(now_us / 1000000)));
    fc_resp_put_blob(out, digits, fc_resp_format_integer(digits, (int64_t)(now_us % 1000000)));
}

static void run(scripts *x, const fc_slice *args, uint32_t argc)
{
    fc_resp_out *out = &x->reply;
    const fc_command *c = fc_command_find(args[0]);
    bool time = !c && arg_is(args[0], "time"), publish = !c && arg_is(args[0], "publish");
    if (!c && !time && !publish) {
        PUT_ERROR(out, "ERR Unknown Redis command called from script");
    } else if (c ? fc_command_check(c, argc) != NULL : argc != (time ? 1 : 3)) {
        PUT_ERROR(out, "ERR Wrong number of args calling Redis command from script");
    } else if (time) {
        put_time(out);
    } else if (publish) {
        script_publish(x, args);
        fc_resp_put_integer(out, pubsub_count_receivers(x->s, args[1]));
    } else if ((c->flags & FC_COMMAND_BLOCKS) && (c->flags & FC_COMMAND_WRITES)) {
        PUT_ERROR(out, "ERR This Redis command is not allowed from script");
    } else if (x->read_only && (c->flags & FC_COMMAND_WRITES)) {
        PUT_ERROR(out, "ERR Write commands are not allowed from read-only scripts.");
    } else if (x->s->available && is_available(x->s, c, args, argc)) {
        PUT_ERROR(out, "ERR Available keys cannot be used in scripts");
    } else if (x->s->host && !is_within_slot(x, c, args, argc)) {
        PUT_ERROR(out, "ERR Script attempted to access a key of another slot than those it was given");
    } else {
        script_execute(x, c, args, argc, out);
    }
}

/* Raises an error table, as a failed command does. */
static int fail(lua_State *L, const char *message)
{
    lua_createtable(L, 0, 1);
    lua_pushstring(L, message);
    lua_setfield(L, -2, "err");
    return lua_error(L);
}

/* Lua would keep only 14 digits. Redis formats arguments with %.17g. */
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
    scripts *x = script_context(L);
    int argc = lua_gettop(L);
    if (argc == 0)
        return fail(L, "ERR Please specify at least one argument for this redis lib call");
    fc_slice few[ARGS_ON_STACK]; /* A longer list belongs to Lua, because an error skips the rest of this function. */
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
    script_check(L);
    if (x->reply.failed || !fc_resp_reserve(&x->reply, 1))
        return fail(L, "ERR The reply to a script's command must not exceed limits.output");
    x->reply.p[x->reply.n] = 0;
    script_push_reply(L, x->reply.p);
    return raise && x->reply.p[0] == FC_RESP_ERROR ? lua_error(L) : 1;
}

static int redis_call(lua_State *L) { return call(L, true); }
static int redis_pcall(lua_State *L) { return call(L, false); }

static int redis_sha1hex(lua_State *L)
{
    char name[SCRIPT_NAME_BYTES];
    fc_slice text;
    text.p = luaL_checklstring(L, 1, &text.n);
    script_name(text, name);
    lua_pushstring(L, name);
    return 1;
}

void script_open_api(lua_State *L)
{
    static const luaL_Reg functions[] = {
        {"call", redis_call}, {"pcall", redis_pcall}, {"sha1hex", redis_sha1hex}, {NULL, NULL}};
    static const char source[] = "function redis.error_reply(text) return {err = text} end\n"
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
