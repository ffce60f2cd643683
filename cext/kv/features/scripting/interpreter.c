/* The Lua 5.1 interpreter: its limits on memory and time, and the execution of a script or function. */
#define OPENSSL_SUPPRESS_DEPRECATED /* See kvs_script_name. */
#include <openssl/sha.h>
#include <stdarg.h>
#include <stdlib.h>

#include "interpreter.h"
#include "kv/core/eviction.h"
#include "kv/core/reply.h"

/* Compiled code is discarded above this many bytes. Clients resend their scripts after NOSCRIPT, and libraries are
 * compiled again from the keyspace. */
#define CACHE_MAX (32u << 20)
#define HOOK_INSTRUCTIONS 1000 /* Between two checks whether the script must yield or stop. */
#define ALLOCATIONS_PER_YIELD 64
#define LARGE_ALLOCATION_BYTES 4096
#define PANICKED (-1) /* A status beside those of lua_cpcall. */

static const char NO_MEMORY[] = "OOM No memory for the Lua interpreter";

/* --- interruption ------------------------------------------------------------------------------------------------- */

scripts *kvs_script_context(lua_State *L)
{
    void *context;
    lua_getallocf(L, &context);
    return context;
}

/* Each coroutine has a hook of its own, which it inherits from its creator. */
static void on_hook(lua_State *L, lua_Debug *where) { kvs_script_check(L); }

bool kvs_script_must_stop(const scripts *engine) { return engine->stop || engine->slices > engine->last_slice; }

/* Yields to the event loop if the time slice is used up, and raises a Lua error if the script must stop. An aborted
 * script raises nil, because engine->stop is its reply. */
void kvs_script_check(lua_State *L)
{
    scripts *engine = kvs_script_context(L);
    kvs_script_yield_if_due(engine);
    if (!kvs_script_must_stop(engine))
        return;
    lua_sethook(L, on_hook, LUA_MASKCOUNT, 1); /* Raise again at the next instruction if pcall catches this. */
    /* Without engine->stop, the only reason to stop is that loading a library has timed out. NULL pushes nil. */
    lua_pushstring(L, engine->stop ? NULL : "FUNCTION LOAD timeout");
    lua_error(L);
}

/* An aborted script gets no more memory. That ends work which never reaches the hook, such as a tree of coroutines that
 * each run only a few instructions. */
static bool may_grow(const scripts *engine, size_t bytes)
{
    if (engine->limit == SIZE_MAX)
        return true;
    return !engine->stop && bytes <= engine->limit - engine->used;
}

/* Implements lua_Alloc, and enforces the memory limit. It also yields to the event loop, so that garbage collection and
 * C functions that build large values do not block the server. */
static void *allocate(void *ctx, void *p, size_t old_size, size_t new_size)
{
    scripts *engine = ctx;
    engine->allocations++;
    if (new_size >= LARGE_ALLOCATION_BYTES || engine->allocations % ALLOCATIONS_PER_YIELD == 0)
        kvs_script_yield_if_due(engine);
    if (!new_size) {
        kvs_block_free(&engine->blocks, p, old_size);
        engine->used -= old_size;
        return NULL;
    }
    void *resized = NULL;
    if (new_size <= old_size || may_grow(engine, new_size - old_size))
        resized = kvs_block_resize(&engine->blocks, p, new_size);
    if (resized)
        engine->used += new_size - old_size;
    else if (engine->on_fiber && !engine->stop) /* Abort the script even if it catches the error. */
        engine->stop = engine->s->memory.errors[OOM_SCRIPT_VALUES];
    return resized;
}

/* --- the interpreter ---------------------------------------------------------------------------------------------- */

static int open_libraries(lua_State *L)
{
    kvs_script_open_sandbox(L);
    return kvs_script_flush_cache(L);
}

/* Lua calls this for an error in a coroutine that is not running, and exits the process if it returns. That happens
 * when there is no memory for the arguments of coroutine.resume. */
static int on_panic(lua_State *L) { longjmp(kvs_script_context(L)->panic, 1); }

/* Works like lua_cpcall, but returns PANICKED if an error bypassed Lua's handlers. The interpreter is then unusable. */
static int call_protected(scripts *engine, lua_CFunction function, void *arg)
{
    if (setjmp(engine->panic))
        return PANICKED;
    return lua_cpcall(engine->L, function, arg);
}

/* Creates the interpreter and its sandbox at first use. Returns false if memory is exhausted. */
static bool open_interpreter(scripts *engine)
{
    if (engine->L)
        return true;
    /* No limit on memory or time applies while the sandbox is set up. */
    engine->limit = SIZE_MAX;
    engine->last_slice = UINT64_MAX;
    engine->L = lua_newstate(allocate, engine);
    if (!engine->L)
        return false;
    lua_atpanic(engine->L, on_panic);
    if (call_protected(engine, open_libraries, NULL) != 0)
        kvs_script_close_interpreter(engine);
    return engine->L != NULL;
}

void kvs_script_close_interpreter(scripts *engine)
{
    if (engine->L)
        lua_close(engine->L);
    engine->L = NULL;
    kvs_block_cache_clear(&engine->blocks);
}

void kvs_script_name(fc_slice text, char name[SCRIPT_NAME_BYTES])
{
    uint8_t digest[SHA_DIGEST_LENGTH];
    /* OpenSSL 3 looks the algorithm up for each call of SHA1, which takes far longer than hashing a short script. */
    SHA_CTX context;
    SHA1_Init(&context);
    SHA1_Update(&context, text.p, text.n);
    SHA1_Final(digest, &context);
    static const char DIGITS[] = "0123456789abcdef";
    for (int i = 0; i < SHA_DIGEST_LENGTH; i++) {
        name[2 * i] = DIGITS[digest[i] >> 4];
        name[2 * i + 1] = DIGITS[digest[i] & 0x0F];
    }
    name[SCRIPT_NAME_BYTES - 1] = 0;
}

/* Runs a full garbage collection, without the last script's KEYS and ARGV. */
static int collect_garbage(lua_State *L)
{
    lua_settop(L, 0);
    lua_settop(L, 2); /* This pushes nil for KEYS and for ARGV. */
    kvs_script_set_arguments(L);
    lua_gc(L, LUA_GCCOLLECT, 0);
    return 0;
}

static void run_collector(scripts *engine)
{
    lua_cpcall(engine->L, collect_garbage, NULL);
    lua_settop(engine->L, 0);
    kvs_block_cache_clear(&engine->blocks);
}

void kvs_scripts_collect_garbage(server *s)
{
    if (existing_scripts(s) && existing_scripts(s)->L && !s->scripting)
        run_collector(existing_scripts(s));
}

int kvs_script_flush_cache(lua_State *L)
{
    lua_newtable(L);
    lua_setfield(L, LUA_REGISTRYINDEX, SCRIPT_CACHE);
    return 0;
}

/* Collects garbage while the heap exceeds CACHE_MAX and still shrinks. If that is not enough, discards the interpreter
 * with its compiled code. */
static void trim_caches(scripts *engine)
{
    /* One collection may not be enough, because each only halves Lua's buffer for building strings. */
    for (size_t used_before = SIZE_MAX; engine->used > CACHE_MAX && engine->used < used_before;) {
        used_before = engine->used;
        run_collector(engine);
    }
    if (engine->used > CACHE_MAX)
        kvs_script_close_interpreter(engine);
}

/* Calls `function` in Lua's protected mode, under a memory limit. If it raises an error, replaces its partial reply
 * with that error and returns false. Nothing catches Lua errors outside lua_cpcall, so the rest of this function must
 * not raise any. */
bool kvs_script_protect(server *s, lua_CFunction function, void *arg)
{
    scripts *engine = kvs_scripts_of(s);
    size_t reply_start = s->out.n;
    if (!engine || !open_interpreter(engine)) {
        PUT_ERROR(&s->out, NO_MEMORY);
        return false;
    }
    /* Lua gets half of the room. The other half is for the replies that the values are made from, and for the script's
     * writes. */
    engine->limit = engine->used + (size_t)(engine->on_fiber ? engine->room : kvs_script_room(s)) / 2;
    lua_sethook(engine->L, on_hook, LUA_MASKCOUNT, HOOK_INSTRUCTIONS);
    int status = call_protected(engine, function, arg);
    /* Between requests, no limit on memory or time applies. */
    engine->limit = SIZE_MAX;
    engine->last_slice = UINT64_MAX;
    if (status) {
        bool has_text = status != PANICKED && lua_type(engine->L, -1) == LUA_TSTRING;
        s->out.n = reply_start;
        s->out.failed = false;
        kvs_reply_error(&s->out, "ERR %s", has_text ? lua_tostring(engine->L, -1) : "unknown error");
    }
    if (status == PANICKED) { /* After a panic, the interpreter's state is unusable. */
        kvs_script_close_interpreter(engine);
        return false;
    }
    lua_settop(engine->L, 0);
    trim_caches(engine);
    return !status;
}

int kvs_script_raise(lua_State *L, const char *format, ...)
{
    va_list values;
    va_start(values, format);
    lua_pushvfstring(L, format, values);
    va_end(values);
    return lua_error(L);
}

/* --- execution ---------------------------------------------------------------------------------------------------- */

/* Lua error handler that records where the error occurred, and leaves the error as it is. */
static int record_position(lua_State *L)
{
    enum { FRAMES_MAX = 6 };
    lua_Debug frame;
    /* Walk up a few frames to the innermost one with a line of the script, past C functions and our own Lua code. */
    for (int level = 1; level <= FRAMES_MAX && lua_getstack(L, level, &frame); level++) {
        lua_getinfo(L, "Sl", &frame);
        bool is_in_script = frame.currentline > 0 && strcmp(frame.source, OWN_CHUNK) != 0;
        if (is_in_script) {
            lua_pushfstring(L, ", on %s:%d.", frame.source, frame.currentline);
            lua_replace(L, lua_upvalueindex(1));
            break;
        }
    }
    return 1;
}

const char *kvs_script_error_text(lua_State *L)
{
    fc_slice text;
    if (lua_istable(L, -1) && kvs_script_string_field(L, "err", &text))
        return text.p;
    if (lua_isstring(L, -1))
        return lua_pushfstring(L, "ERR %s", lua_tostring(L, -1));
    if (lua_isboolean(L, -1))
        return lua_toboolean(L, -1) ? "ERR true" : "ERR false";
    return lua_isnil(L, -1) ? "ERR nil" : "ERR unknown error: the script raised neither a string nor an error reply";
}

/* Validates the numkeys argument, which the command's name and the script precede, and stores it in call->keys. Returns
 * an error reply, or NULL. */
const char *kvs_script_parse_keys(script_call *call)
{
    int64_t keys;
    if (!arg_number(call->args[2], &keys))
        return call->is_function ? "ERR Bad number of keys provided" : "ERR value is not an integer or out of range";
    int64_t args_after_numkeys = (int64_t)call->argc - 3;
    if (keys > args_after_numkeys)
        return "ERR Number of keys can't be greater than number of args";
    call->keys = (uint32_t)keys;
    return keys < 0 ? "ERR Number of keys can't be negative" : NULL;
}

bool kvs_script_is_over_memory(const scripts *engine)
{
    return kvs_measure_memory(engine->s) > engine->s->memory.limit.value && !kvs_can_evict(engine->s);
}

/* Returns the error with which a script's declared flags forbid the call, or NULL. */
static const char *check_flags(const scripts *engine, const script_call *call)
{
    if (call->flags & SCRIPT_UNDECLARED) /* A script without a "#!lua" line has no flags to check. */
        return NULL;
    if ((call->flags & SCRIPT_NO_CLUSTER) && engine->s->topology->cluster_enabled)
        return "ERR Can not run script on cluster, 'no-cluster' flag is set.";
    if (call->flags & SCRIPT_NO_WRITES) /* The remaining checks apply only to a script that may write. */
        return NULL;
    if (!(call->command->flags & FC_COMMAND_WRITES))
        return "ERR Can not execute a script with write flag using *_ro command.";
    if (!(call->flags & SCRIPT_ALLOW_OOM) && kvs_script_is_over_memory(engine))
        return engine->s->memory.errors[OOM_FULL];
    return NULL;
}

void kvs_script_push_strings(lua_State *L, const fc_slice *strings, uint32_t count)
{
    lua_createtable(L, (int)count, 0);
    for (uint32_t i = 0; i < count; i++) {
        lua_pushlstring(L, strings[i].p, strings[i].n);
        lua_rawseti(L, -2, (int)i + 1);
    }
}

/* Calls the script or function on top of the stack, if its flags allow that, and replies with its result or its
 * error. */
void kvs_script_invoke(lua_State *L, script_call *call)
{
    scripts *engine = kvs_script_context(L);
    const char *error = check_flags(engine, call);
    if (error) {
        fc_resp_put_error(&engine->s->out, error, strlen(error));
        return;
    }
    if (engine->json_configured) /* The settings of one script must not affect the next. */
        kvs_script_reset_cjson(L);
    /* Put the error handler below the function. Its upvalue receives the position of an error. */
    int handler = lua_gettop(L);
    lua_pushliteral(L, "");
    lua_pushcclosure(L, record_position, 1);
    lua_insert(L, handler);
    const fc_slice *keys = call->args + 3; /* They follow the command's name, the script and the number of keys. */
    kvs_script_push_strings(L, keys, call->keys);
    kvs_script_push_strings(L, keys + call->keys, call->argc - 3 - call->keys);
    /* kvs_script_set_arguments pops two values into KEYS and ARGV. A function takes the two tables as arguments
     * instead, so push two nils for it to pop. */
    if (call->is_function)
        lua_settop(L, lua_gettop(L) + 2);
    kvs_script_set_arguments(L);
    engine->flags = call->flags;
    if (!(call->command->flags & FC_COMMAND_WRITES))
        engine->flags |= SCRIPT_NO_WRITES;
    engine->protocol = 2; /* redis.call uses RESP2 until the script calls redis.setresp. */
    engine->random = fc_hash_next(&engine->s->rng);
    call->started = true;
    int status = lua_pcall(L, call->is_function ? 2 : 0, 1, handler);
    if (status == 0) {
        kvs_script_put_value(L, &engine->s->out, /*depth=*/0);
        return;
    }
    error = kvs_script_error_text(L);
    lua_getupvalue(L, handler, 1); /* This is the text that record_position() stored. */
    error = lua_pushfstring(L, "%s script: %s%s", error, call->name, lua_tostring(L, -1));
    fc_resp_put_error(&engine->s->out, error, strlen(error));
}
