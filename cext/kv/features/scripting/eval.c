/* EVAL and SCRIPT: the cache of compiled scripts. */
#include "fc/base/slice.h"
#include "interpreter.h"
#include "kv/core/reply.h"
#include "kv/core/subcommands.h"

static const char DISABLED[] = "ERR Scripting is disabled on this server (scripting.enabled)";
static const char NO_SCRIPT[] = "NOSCRIPT No matching script. Please use EVAL.";

/* The arguments and results of loading or running one script, passed through lua_cpcall. */
typedef struct task {
    script_call call;
    char name[SCRIPT_NAME_BYTES];
    fc_slice source; /* source.p is NULL if the client sent only the SHA1 digest. */
    bool found, is_new;
} task;

/* Sets the task's name to the digest in lower case. An invalid digest leaves it empty, which matches no script. */
static void name_from_digest(task *t, fc_slice digest)
{
    if (digest.n != SCRIPT_NAME_BYTES - 1 || memchr(digest.p, 0, digest.n))
        return;
    for (size_t i = 0; i < digest.n; i++)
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
    find_task(L); /* This pushes the cache and the script's entry in it. */
    if (!t->found) {
        void *stored = lua_newuserdata(L, t->source.n);
        memcpy(stored, t->source.p, t->source.n);
        lua_setfield(L, -3, t->name); /* cache[name] = stored */
    }
    return 0;
}

/* Pushes a script's compiled function. If there is none, compiles the source that is cached or that the client sent. */
static int load_task(lua_State *L)
{
    task *t = lua_touserdata(L, 1);
    find_task(L);
    int cache = lua_gettop(L) - 1;
    /* The cache's entry is a compiled function, a userdata that holds source text, or nil. */
    fc_slice body = lua_isuserdata(L, -1) ? (fc_slice){lua_touserdata(L, -1), lua_objlen(L, -1)} : t->source;
    if (!lua_isfunction(L, -1) && body.p) {
        lua_getfield(L, LUA_REGISTRYINDEX, "compile_script");
        lua_pushlstring(L, body.p, body.n);
        lua_call(L, 1, 2); /* It returns the function and its flags. */
        /* Turn the stack (function, flags) into (function, function, flags), so that one function stays on it. */
        lua_pushvalue(L, -2);
        lua_insert(L, -2);
        lua_rawset(L, cache); /* cache[function] = flags */
        lua_pushvalue(L, -1);
        lua_setfield(L, cache, t->name); /* cache[name] = function */
        t->is_new = !t->found;
        t->found = true;
    }
    lua_pushvalue(L, -1);
    /* Only a script with a "#!lua" line has flags in the cache. */
    lua_rawget(L, cache);
    t->call.flags = (uint32_t)luaL_optinteger(L, -1, SCRIPT_UNDECLARED);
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

/* Runs EVAL, EVALSHA or a variant, and passes FCALL and FUNCTION on. Returns whether the script started. */
bool kvs_script_run(scripts *engine, const fc_command *command, const fc_slice *args, uint32_t argc)
{
    task t = {.call = {.command = command, .args = args, .argc = argc, .name = t.name}};
    bool by_digest = command == &kvs_evalsha_command || command == &kvs_evalsha_ro_command;
    bool by_source = command == &kvs_eval_command || command == &kvs_eval_ro_command;
    const char *error;
    if (engine->s->settings.scripting_disabled)
        error = DISABLED;
    else if (!by_digest && !by_source)
        return kvs_function_run(engine, &t.call);
    else if (by_digest && args[1].n != SCRIPT_NAME_BYTES - 1) /* It does not have the length of a SHA-1 in hex. */
        error = NO_SCRIPT;
    else
        error = kvs_script_parse_keys(&t.call);
    if (error) {
        fc_resp_put_error(&engine->s->out, error, strlen(error));
        return false;
    }
    if (by_digest) {
        name_from_digest(&t, args[1]);
    } else {
        t.source = args[1];
        kvs_script_name(t.source, t.name);
    }
    kvs_script_protect(engine->s, run_task, &t);
    /* The other nodes must cache the script too, so that EVALSHA finds it there. */
    if (t.is_new)
        kvs_script_broadcast(engine, (fc_slice[]){{"script", 6}, {"load", 4}, args[1]}, 3);
    return t.call.started;
}

/* Returns whether the script cache has this digest. Without an interpreter, the cache is empty. */
static bool is_cached(scripts *engine, fc_slice digest)
{
    task t = {.found = false};
    name_from_digest(&t, digest);
    if (engine && engine->L) {
        lua_cpcall(engine->L, find_task, &t);
        lua_settop(engine->L, 0);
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

static void script_flush(server *s, const fc_slice *args, uint32_t argc)
{
    bool has_mode = argc == 3 && (arg_is(args[2], "sync") || arg_is(args[2], "async"));
    if (argc > 2 && !has_mode) {
        PUT_ERROR(&s->out, "ERR SCRIPT FLUSH only support SYNC|ASYNC option");
        return;
    }
    bool has_interpreter = existing_scripts(s) && existing_scripts(s)->L;
    if (has_interpreter && !kvs_script_protect(s, kvs_script_flush_cache, NULL))
        return;
    kvs_script_broadcast(existing_scripts(s), args, argc);
    PUT_OK(&s->out);
}

/* Returns whether the running command is part of a trial, and so has not been logged yet. */
static bool is_in_trial(const server *s) { return existing_scripts(s) && existing_scripts(s)->on_fiber; }

void kvs_script_command(client *c, const fc_slice *args, uint32_t argc)
{
    server *s = c->s;
    if (s->settings.scripting_disabled) {
        PUT_ERROR(&s->out, DISABLED);
    } else if (arg_is(args[1], "load") && argc == 3) {
        task t = {.source = args[2]};
        kvs_script_name(t.source, t.name);
        /* Applying a log entry must not run the parser: if that stalled or crashed, it would do so on every replica and
         * at every start. */
        bool is_from_log = s->topology->logs_broadcasts && !is_in_trial(s);
        if (kvs_script_protect(s, is_from_log ? store_task : load_task, &t)) {
            kvs_reply_text(&s->out, t.name);
            kvs_script_broadcast(existing_scripts(s), args, argc);
        }
    } else if (arg_is(args[1], "exists") && argc > 2) {
        fc_resp_put_aggregate(&s->out, FC_RESP_ARRAY, argc - 2);
        for (uint32_t i = 2; i < argc; i++)
            fc_resp_put_integer(&s->out, is_cached(existing_scripts(s), args[i]));
    } else if (arg_is(args[1], "flush")) {
        script_flush(s, args, argc);
    } else if (arg_is(args[1], "kill") && argc == 2) {
        kvs_script_kill(s, /*function=*/false);
    } else if (arg_is(args[1], "debug") && argc == 3) {
        script_debug(&s->out, args[2]);
    } else {
        kvs_reply_subcommand_error(c, args);
    }
}
