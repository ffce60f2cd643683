/* The Lua 5.1 interpreter: its limits on memory and time, compilation, and the execution of a script or function. */
#include <openssl/sha.h>
#include <stdarg.h>
#include <stdlib.h>

#include "interpreter.h"
#include "kv/server/dispatch.h"
#include "kv/server/reply.h"

/* Compiled code is discarded above this many bytes. Clients resend their scripts after NOSCRIPT, and libraries are
 * compiled again from the keyspace. */
#define CACHE_MAX (32u << 20)
#define SOURCE_PIECE 1024u
/* CPU time limit for compiling in SCRIPT LOAD, which blocks the event loop. Some input takes quadratic time. */
#define LOAD_CPU_NS FC_NS_PER_S
/* Dividing this by the Lua heap size gives roughly the number of instructions between checks for interrupting a script.
 * A larger heap needs more frequent checks, because one instruction can take time proportional to the heap size. */
#define HOOK_WORK_BYTES (256u << 20)
#define HOOK_HEAP_MIN (1u << 20)
/* Instructions between checks in a coroutine, whose hook the allocator cannot shorten when the heap grows. */
#define HOOK_COROUTINE 8
#define PANICKED (-1)
#define ABORT_GRACE_NS FC_NS_PER_S /* Time for which an aborted script may still allocate memory. */

static const char NO_MEMORY[] = "OOM No memory for the Lua interpreter";
static const char HEAP_FULL[] =
    "ERR not enough memory: the script exceeded scripting.memory. The script had no effect.";

/* --- interruption ------------------------------------------------------------------------------------------------- */

scripts *kvs_script_context(lua_State *L)
{
    void *x;
    lua_getallocf(L, &x);
    return x;
}

static void on_hook(lua_State *L, lua_Debug *where)
{
    (void)where;
    scripts *x = kvs_script_context(L);
    x->rehook_at = 2 * x->used + HOOK_HEAP_MIN;
    lua_sethook(L, on_hook, LUA_MASKCOUNT, L == x->L ? (int)(HOOK_WORK_BYTES / x->rehook_at) + 1 : HOOK_COROUTINE);
    kvs_script_check(L);
}

void kvs_script_watch(lua_State *thread) { lua_sethook(thread, on_hook, LUA_MASKCOUNT, 1); }

void kvs_script_check(lua_State *L)
{
    scripts *x = kvs_script_context(L);
    kvs_script_yield_if_due(x);
    if (x->slices > x->last_slice)
        kvs_script_raise(L, "FUNCTION LOAD timeout");
    if (!x->stop)
        return;
    kvs_script_watch(L); /* Raise again at the next instruction if pcall catches this. */
    lua_pushnil(L);
    lua_error(L);
}

void kvs_script_out_of_memory(lua_State *L)
{
    scripts *x = kvs_script_context(L);
    if (!x->stop)
        x->stop = HEAP_FULL;
    kvs_script_check(L);
}

static bool can_allocate(const scripts *x, uint64_t bytes)
{
    return x->used <= x->limit && bytes <= x->limit - x->used;
}

void kvs_script_require_memory(lua_State *L, uint64_t bytes)
{
    if (!can_allocate(kvs_script_context(L), bytes))
        kvs_script_out_of_memory(L);
}

/* Returns whether an aborted script has spent too long in one C function. Lua hashes only some bytes of a long string,
 * so creating many similar strings, as cjson.decode may, takes quadratic time. A memory error ends such a function. It
 * is the last resort, because lua-cjson then leaks a buffer. */
static bool is_abort_overdue(scripts *x)
{
    if (!x->abort_at_ns)
        x->abort_at_ns = kvs_coarse_ns() + ABORT_GRACE_NS;
    return kvs_coarse_ns() > x->abort_at_ns;
}

/* Lua's allocator, which enforces the script memory limit. It also yields to the event loop, so that garbage collection
 * and C functions that build large values cannot block the server. */
static void *allocate(void *ctx, void *p, size_t before, size_t n)
{
    scripts *x = ctx;
    if (n >= 4096 || ++x->allocations % 64 == 0)
        kvs_script_yield_if_due(x);
    if (!n) {
        free(p);
        x->used -= before;
        return NULL;
    }
    if (n > before && (!can_allocate(x, n - before) || (x->stop && is_abort_overdue(x)))) {
        if (x->on_fiber && !x->stop) /* Abort the script even if it catches the error. */
            x->stop = HEAP_FULL;
        return NULL;
    }
    void *resized = realloc(p, n);
    if (resized)
        x->used += n - before;
    if (FC_UNLIKELY(x->used > x->rehook_at))
        kvs_script_watch(x->L);
    return resized;
}

/* --- the interpreter ---------------------------------------------------------------------------------------------- */

static int open_libraries(lua_State *L)
{
    kvs_script_open_sandbox(L);
    lua_newtable(L);
    lua_setfield(L, LUA_REGISTRYINDEX, SCRIPT_CACHE);
    lua_newtable(L);
    lua_setfield(L, LUA_REGISTRYINDEX, LIBRARY_CACHE);
    return 0;
}

/* Lua calls this for an error in a coroutine that is not running, and exits the process if it returns. That happens
 * when there is no memory for the arguments of coroutine.resume. */
static int on_panic(lua_State *L) { longjmp(kvs_script_context(L)->panic, 1); }

/* Works like lua_cpcall, but returns PANICKED if an error bypassed Lua's handlers. The interpreter is then unusable. */
static int call_protected(scripts *x, lua_CFunction function, void *arg)
{
    if (setjmp(x->panic))
        return PANICKED;
    lua_atpanic(x->L, on_panic);
    return lua_cpcall(x->L, function, arg);
}

static bool open_interpreter(scripts *x)
{
    if (x->L)
        return true;
    x->limit = x->rehook_at = SIZE_MAX;
    x->last_slice = UINT64_MAX;
    x->L = lua_newstate(allocate, x);
    if (x->L && lua_cpcall(x->L, open_libraries, NULL))
        kvs_script_close_interpreter(x);
    return x->L != NULL;
}

void kvs_script_close_interpreter(scripts *x)
{
    if (x->L)
        lua_close(x->L);
    x->L = NULL;
}

void kvs_script_name(fc_slice text, char name[SCRIPT_NAME_BYTES])
{
    uint8_t digest[SHA_DIGEST_LENGTH];
    SHA1((const uint8_t *)text.p, text.n, digest);
    for (int i = 0; i < 2 * SHA_DIGEST_LENGTH; i++)
        name[i] = "0123456789abcdef"[i % 2 ? digest[i / 2] & 15 : digest[i / 2] >> 4];
    name[SCRIPT_NAME_BYTES - 1] = 0;
}

/* Runs a full garbage collection, without the last script's KEYS and ARGV. */
static int collect_garbage(lua_State *L)
{
    lua_settop(L, 0);
    lua_settop(L, 2);
    kvs_script_set_arguments(L);
    lua_gc(L, LUA_GCCOLLECT, 0);
    return 0;
}

int kvs_script_flush_cache(lua_State *L)
{
    lua_newtable(L);
    lua_setfield(L, LUA_REGISTRYINDEX, SCRIPT_CACHE);
    return collect_garbage(L);
}

static void trim_caches(scripts *x)
{
    if (x->used > CACHE_MAX)
        lua_cpcall(x->L, collect_garbage, NULL);
    if (x->used > CACHE_MAX)
        lua_cpcall(x->L, kvs_script_flush_cache, NULL);
    lua_settop(x->L, 0);
    if (x->used > CACHE_MAX)
        kvs_script_close_interpreter(x);
}

/* Nothing catches Lua errors outside lua_cpcall, so the rest of this function must not raise any. */
bool kvs_script_protect(server *s, lua_CFunction function, void *arg)
{
    scripts *x = kvs_scripts_of(s);
    size_t from = s->out.n;
    if (!x || !open_interpreter(x)) {
        PUT_ERROR(&s->out, NO_MEMORY);
        return false;
    }
    if (s->settings.script_memory_bytes)
        x->limit = x->used + s->settings.script_memory_bytes;
    x->abort_at_ns = 0;
    int status = call_protected(x, function, arg);
    x->limit = x->rehook_at = SIZE_MAX;
    x->last_slice = UINT64_MAX;
    x->abort_at_ns = UINT64_MAX;
    lua_sethook(x->L, NULL, 0, 0);
    if ((status == LUA_ERRMEM || status == PANICKED) && x->on_fiber && !x->stop)
        x->stop = HEAP_FULL;
    if (status) {
        bool has_text = status != PANICKED && lua_type(x->L, -1) == LUA_TSTRING;
        s->out.n = from;
        s->out.failed = false;
        kvs_reply_error(&s->out, "ERR %s", has_text ? lua_tostring(x->L, -1) : "unknown error");
    }
    if (status == PANICKED) {
        kvs_script_close_interpreter(x);
        return false;
    }
    lua_settop(x->L, 0);
    trim_caches(x);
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

/* --- compilation -------------------------------------------------------------------------------------------------- */

typedef struct source_reader {
    fc_slice rest;
    uint64_t until_ns;
    bool stopped;
} source_reader;

static uint64_t thread_cpu_ns(void)
{
    struct timespec t;
    clock_gettime(CLOCK_THREAD_CPUTIME_ID, &t);
    return (uint64_t)t.tv_sec * FC_NS_PER_S + (uint64_t)t.tv_nsec;
}

/* Implements lua_Reader: returns the next piece of the script's source. Returns NULL early if the script was aborted or
 * compilation takes too long. */
static const char *read_source(lua_State *L, void *ctx, size_t *n)
{
    scripts *x = kvs_script_context(L);
    source_reader *r = ctx;
    const char *piece = r->rest.p;
    kvs_script_yield_if_due(x);
    r->stopped |= x->on_fiber ? x->stop || x->slices > x->last_slice : thread_cpu_ns() > r->until_ns;
    if (r->stopped)
        return NULL;
    *n = r->rest.n < SOURCE_PIECE ? r->rest.n : SOURCE_PIECE;
    r->rest = (fc_slice){piece + *n, r->rest.n - *n};
    return piece;
}

/* Bytecode is rejected because Lua does not verify it. The limit on the size keeps the lexer's counters from
 * overflowing (CVE-2025-46819). */
bool kvs_script_compile(lua_State *L, fc_slice source, const char *chunk_name)
{
    source_reader r = {.rest = source, .until_ns = thread_cpu_ns() + LOAD_CPU_NS};
    if ((source.n && source.p[0] == LUA_SIGNATURE[0]) || source.n > FC_STRING_MAX) {
        lua_pushliteral(L, "the script must be source text of at most 512 MB, not Lua bytecode");
        return false;
    }
    /* Keep the chunk name on the stack, because the parser does not protect it from the garbage collector
     * (CVE-2025-49844). Lua interns strings, so this is the same object that the parser uses. */
    lua_pushstring(L, chunk_name);
    int error = lua_load(L, read_source, &r, chunk_name);
    lua_remove(L, -2);
    if (r.stopped) {
        lua_pop(L, 1);
        lua_pushliteral(L, "compilation timed out or was stopped");
    }
    if (error || r.stopped)
        return false;
    lua_getfield(L, LUA_REGISTRYINDEX, ENVIRONMENT);
    lua_setfenv(L, -2);
    return true;
}

/* --- execution ---------------------------------------------------------------------------------------------------- */

/* Lua error handler that records where the error occurred, and leaves the error as it is. */
static int record_position(lua_State *L)
{
    lua_Debug frame;
    for (int level = 1; level <= 4 && lua_getstack(L, level, &frame); level++) {
        lua_getinfo(L, "Sl", &frame);
        if (frame.currentline > 0 && strcmp(frame.source, OWN_CHUNK)) {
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

int kvs_script_pcall(lua_State *L, int argc, int handler)
{
    on_hook(L, NULL);
    int status = lua_pcall(L, argc, 1, handler);
    if (status == LUA_ERRMEM)
        kvs_script_out_of_memory(L);
    return status;
}

const char *kvs_script_parse_keys(script_call *call)
{
    int64_t keys;
    if (!arg_number(call->args[2], &keys))
        return call->is_function ? "ERR Bad number of keys provided" : "ERR value is not an integer or out of range";
    if (keys > (int64_t)call->argc - 3)
        return "ERR Number of keys can't be greater than number of args";
    call->keys = (uint32_t)keys;
    return keys < 0 ? "ERR Number of keys can't be negative" : NULL;
}

bool kvs_script_is_over_memory(const scripts *x)
{
    uint64_t limit = x->s->settings.memory_bytes;
    return limit && kvs_measure_memory(x->s) > limit && !kvs_can_evict(x->s);
}

/* Returns the error with which a script's declared flags forbid the call, or NULL. */
static const char *check_flags(const scripts *x, const script_call *call)
{
    if (call->flags & SCRIPT_UNDECLARED)
        return NULL;
    if ((call->flags & SCRIPT_NO_CLUSTER) && is_sharded(x->s))
        return "ERR Can not run script on cluster, 'no-cluster' flag is set.";
    if (call->flags & SCRIPT_NO_WRITES)
        return NULL;
    if (!(call->command->flags & FC_COMMAND_WRITES))
        return "ERR Can not execute a script with write flag using *_ro command.";
    return !(call->flags & SCRIPT_ALLOW_OOM) && kvs_script_is_over_memory(x) ? FC_KEYSPACE_FULL : NULL;
}

static void push_strings(lua_State *L, const fc_slice *strings, uint32_t count)
{
    lua_createtable(L, (int)count, 0);
    for (uint32_t i = 0; i < count; i++) {
        lua_pushlstring(L, strings[i].p, strings[i].n);
        lua_rawseti(L, -2, (int)i + 1);
    }
}

void kvs_script_invoke(lua_State *L, script_call *call)
{
    scripts *x = kvs_script_context(L);
    const char *error = check_flags(x, call);
    if (error) {
        fc_resp_put_error(&x->s->out, error, strlen(error));
        return;
    }
    if (x->json_configured)
        kvs_script_reset_cjson(L);
    int handler = lua_gettop(L);
    lua_pushliteral(L, "");
    lua_pushcclosure(L, record_position, 1);
    lua_insert(L, handler);
    push_strings(L, call->args + 3, call->keys);
    push_strings(L, call->args + 3 + call->keys, call->argc - 3 - call->keys);
    if (call->is_function)
        lua_settop(L, lua_gettop(L) + 2);
    kvs_script_set_arguments(L);
    x->flags = call->flags | (call->command->flags & FC_COMMAND_WRITES ? 0 : SCRIPT_NO_WRITES);
    x->protocol = 2;
    x->random = fc_hash_next(&x->s->rng);
    call->started = true;
    if (!kvs_script_pcall(L, call->is_function ? 2 : 0, handler)) {
        kvs_script_put_value(L, &x->s->out, 0);
        return;
    }
    error = kvs_script_error_text(L);
    lua_getupvalue(L, handler, 1);
    error = lua_pushfstring(L, "%s script: %s%s", error, call->name, lua_tostring(L, -1));
    fc_resp_put_error(&x->s->out, error, strlen(error));
}
