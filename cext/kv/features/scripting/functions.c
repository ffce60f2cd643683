/* The commands FUNCTION and FCALL, and the access to the server that functions.lua needs to implement them. */
#include <stdlib.h>

#include "fc/base/glob.h"
#include "interpreter.h"
#include "kv/core/reply.h"
#include "kv/core/routing.h"
#include "kv/core/timing.h"
#include "kv/rdb/format.h"

/* The time limit of a library's code, in slices of 10 ms. Unlike a clock, it stands while the process is not running.
 */
#define RUN_SLICES 50u

typedef struct task {
    script_call call;
    fc_grow buffer; /* Memory from malloc, which is freed after the task, because a Lua error can end it anywhere. */
    rdb_writer dump;
} task;

static task *task_of(lua_State *L) { return FC_CONTAINER_OF(kvs_script_context(L)->function, task, call); }

static fc_slice slice_at(lua_State *L, int index)
{
    fc_slice text;
    text.p = lua_tolstring(L, index, &text.n);
    return text;
}

/* --- functions for Lua -------------------------------------------------------------------------------------------- */

/* get(key) returns a value of the system database, or nil. */
static int get(lua_State *L)
{
    scripts *engine = kvs_script_context(L);
    fc_slice value = {NULL, 0};
    fc_keyspace_get(engine->s->scripting->keyspace, FC_SYSTEM_DB, slice_at(L, 1), batch_time(engine->output), &value);
    if (value.p)
        lua_pushlstring(L, value.p, value.n);
    else
        lua_pushnil(L);
    return 1;
}

/* store(key, value) deletes the key if there is no value. A failure aborts the request, which undoes its writes. */
static int store(lua_State *L)
{
    scripts *engine = kvs_script_context(L);
    int argc = lua_gettop(L);
    const char *name = argc == 2 ? "set" : "del"; /* Both have three letters. */
    const fc_slice args[] = {{name, 3}, slice_at(L, 1), slice_at(L, 2)};
    engine->db = FC_SYSTEM_DB;
    engine->flags = SCRIPT_ALLOW_OOM; /* run_subcommand has checked the memory limit where it applies. */
    engine->reply.n = 0;
    kvs_script_execute(engine, fc_command_find(args[0]), args, 1 + (uint32_t)argc, &engine->reply);
    if (!engine->stop && is_oom_error(&engine->reply))
        engine->stop = engine->s->memory.errors[OOM_FULL];
    kvs_script_check(L);
    return 0;
}

static bool append_string(void *L, fc_slice key)
{
    lua_pushlstring(L, key.p, key.n);
    lua_rawseti(L, -2, (int)lua_objlen(L, -2) + 1);
    return true;
}

/* keys() returns the keys of the system database. */
static int keys(lua_State *L)
{
    shard *sh = kvs_script_context(L)->s->scripting;
    lua_newtable(L);
    fc_keyspace_each_key(sh->keyspace, FC_SYSTEM_DB, sh->written_ms, append_string, L);
    return 1;
}

/* glob(pattern, text) ignores case. */
static int glob(lua_State *L)
{
    lua_pushboolean(L, fc_glob(slice_at(L, 1), slice_at(L, 2), /*ignore_case=*/true));
    return 1;
}

/* run_library(code, is_timed) returns the error, if there is one. */
static int run_library(lua_State *L)
{
    scripts *engine = kvs_script_context(L);
    /* With `is_timed`, kvs_script_check stops the code after RUN_SLICES more time slices. */
    engine->last_slice = lua_toboolean(L, 2) ? engine->slices + RUN_SLICES : UINT64_MAX;
    lua_settop(L, 1);
    int status = lua_pcall(L, 0, 0, 0);
    engine->last_slice = UINT64_MAX;
    lua_pushstring(L, status ? kvs_script_error_text(L) : NULL); /* NULL pushes nil. */
    return 1;
}

/* put(...) adds values to the reply. */
static int put(lua_State *L)
{
    for (int i = 1; i <= lua_gettop(L); i++) {
        lua_pushvalue(L, i);
        kvs_script_put_value(L, &kvs_script_context(L)->s->out, /*depth=*/0);
    }
    return 0;
}

/* put_header(type, count) starts an aggregate, given its RESP3 type. */
static int put_header(lua_State *L)
{
    fc_resp_put_aggregate(&kvs_script_context(L)->s->out, *lua_tostring(L, 1), (uint64_t)lua_tointeger(L, 2));
    return 0;
}

/* put_dump(sources) replies with the payload of FUNCTION DUMP. */
static int put_dump(lua_State *L)
{
    rdb_writer *w = &task_of(L)->dump;
    fc_resp_out *out = &kvs_script_context(L)->s->out;
    for (int i = 1;; i++) {
        lua_rawgeti(L, 1, i);
        if (lua_isnil(L, -1))
            break;
        rdb_write_byte(w, RDB_OPCODE_FUNCTION);
        rdb_write_string(w, slice_at(L, -1));
        lua_pop(L, 1);
    }
    rdb_write_footer(w);
    fc_resp_put_blob(out, w->out.p, w->out.len);
    out->failed |= w->failed;
    return 0;
}

static bool fits_request(void *owner, uint64_t bytes) { return bytes <= ((server *)owner)->settings.request_bytes; }

/* parse_dump(payload) returns the sources. */
static int parse_dump(lua_State *L)
{
    rdb_reader r = rdb_open_payload(slice_at(L, 1));
    if (r.error)
        kvs_script_raise(L, "DUMP payload version or checksum are wrong");
    r.fits = fits_request;
    r.owner = kvs_script_context(L)->s;
    lua_newtable(L);
    while (r.p < r.end) {
        if (rdb_read_byte(&r) != RDB_OPCODE_FUNCTION)
            kvs_script_raise(L, "given type is not a function");
        fc_slice source = rdb_read_string(&r, &task_of(L)->buffer);
        if (r.error)
            kvs_script_raise(L, "Bad data format at offset %d: %s", (int)r.error_at, r.error);
        append_string(L, source);
    }
    return 1;
}

const luaL_Reg kvs_function_natives[] = {{"get", get},
                                         {"store", store},
                                         {"keys", keys},
                                         {"glob", glob},
                                         {"run_library", run_library},
                                         {"put", put},
                                         {"put_header", put_header},
                                         {"put_dump", put_dump},
                                         {"parse_dump", parse_dump},
                                         {NULL, NULL}};

/* --- commands ----------------------------------------------------------------------------------------------------- */

typedef struct inventory {
    uint32_t libraries, functions;
} inventory;

static bool count_key(void *ctx, fc_slice key)
{
    inventory *counts = ctx;
    if (fc_arg_starts_with(key, "function:"))
        counts->functions++;
    else if (fc_arg_starts_with(key, "library:"))
        counts->libraries++;
    return true;
}

/* Replies to FUNCTION STATS with the running function, if any, and the numbers of libraries and functions. Every shard
 * stores the same libraries, so any one is counted. */
void kvs_function_stats(server *s)
{
    fc_resp_out *out = &s->out;
    const script_call *running = s->scripting ? existing_scripts(s)->function : NULL;
    shard *sh = any_shard(s);
    if (!sh) /* Fall back to the first shard that this node has. */
        sh = shard_next(s, 1);
    inventory counts = {0};
    if (sh)
        fc_keyspace_each_key(sh->keyspace, FC_SYSTEM_DB, sh->written_ms, count_key, &counts);
    fc_resp_put_aggregate(out, FC_RESP_MAP, 2);
    PUT_TEXT(out, "running_script");
    if (running && running->started) {
        fc_resp_put_aggregate(out, FC_RESP_MAP, 3);
        PUT_TEXT(out, "name");
        fc_resp_put_blob(out, running->args[1].p, running->args[1].n);
        PUT_TEXT(out, "command");
        fc_resp_put_aggregate(out, FC_RESP_ARRAY, running->argc);
        for (uint32_t i = 0; i < running->argc; i++)
            fc_resp_put_blob(out, running->args[i].p, running->args[i].n);
        uint64_t duration_ns = kvs_coarse_ns() - existing_scripts(s)->started_ns;
        put_integer_field(out, "duration_ms", (int64_t)(duration_ns / FC_NS_PER_MS));
    } else {
        fc_resp_put_null(out);
    }
    PUT_TEXT(out, "engines");
    fc_resp_put_aggregate(out, FC_RESP_MAP, 1);
    PUT_TEXT(out, "LUA");
    fc_resp_put_aggregate(out, FC_RESP_MAP, 2);
    put_integer_field(out, "libraries_count", counts.libraries);
    put_integer_field(out, "functions_count", counts.functions);
}

/* Runs a FUNCTION subcommand in functions.lua. Lua argument 1 points to the script_call. */
static int run_subcommand(lua_State *L)
{
    const script_call *call = lua_touserdata(L, 1);
    scripts *engine = kvs_script_context(L);
    bool adds_library = arg_is(call->args[1], "load") || arg_is(call->args[1], "restore");
    if (adds_library && kvs_script_is_over_memory(engine)) {
        kvs_reply_error(&engine->s->out, "%s", engine->s->memory.errors[OOM_FULL]);
        return 0;
    }
    lua_getfield(L, LUA_REGISTRYINDEX, "run_subcommand");
    kvs_script_push_strings(L, call->args, call->argc);
    lua_call(L, 1, 0);
    return 0;
}

/* Runs FCALL: looks the function up in functions.lua, and invokes it. Lua argument 1 points to the script_call. */
static int call_function(lua_State *L)
{
    script_call *call = lua_touserdata(L, 1);
    lua_getfield(L, LUA_REGISTRYINDEX, "find_function");
    lua_pushlstring(L, call->args[1].p, call->args[1].n);
    lua_call(L, 1, 3); /* It returns the function's name, its flags and the function. */
    call->name = lua_tostring(L, -3);
    call->flags = (uint32_t)lua_tointeger(L, -2);
    const char *error = kvs_script_parse_keys(call);
    if (error)
        fc_resp_put_error(&kvs_script_context(L)->s->out, error, strlen(error));
    else
        kvs_script_invoke(L, call);
    return 0;
}

/* Runs FCALL or a FUNCTION subcommand in Lua's protected mode. Returns whether a function started. */
bool kvs_function_run(scripts *engine, const script_call *call)
{
    task t = {.call = *call, .buffer.max = FC_STRING_MAX, .dump = rdb_writer_of(engine->s->settings.output_bytes)};
    t.call.is_function = call->command == &kvs_fcall_command || call->command == &kvs_fcall_ro_command;
    engine->function = &t.call;
    kvs_script_protect(engine->s, t.call.is_function ? call_function : run_subcommand, &t.call);
    engine->function = NULL;
    free(t.buffer.p);
    free(t.dump.out.p);
    return t.call.started;
}
