/* EVAL and SCRIPT: the Lua 5.1 interpreter and its cache of compiled scripts. */
#include <openssl/sha.h>
#include <stdlib.h>

#include "fc/base/slice.h"
#include "interpreter.h"
#include "kv/server/dispatch.h"
#include "kv/server/reply.h"
#include "scripting.h"

/* The script cache is flushed above this many bytes. Clients resend their scripts after NOSCRIPT. */
#define CACHE_MAX (32u << 20)
#define ENVIRONMENT "environment" /* Lua registry key of the scripts' environment table. */
#define CHUNK_NAME "@user_script"
#define SOURCE_PIECE 1024u
/* CPU time limit for compiling in SCRIPT LOAD, which blocks the event loop. Some input takes quadratic time. */
#define LOAD_CPU_NS FC_NS_PER_S
/* Dividing this by the Lua heap size gives roughly the number of instructions between checks for interrupting a script.
 * A larger heap needs more frequent checks, because one instruction can take time proportional to the heap size. */
#define HOOK_WORK_BYTES (256u << 20)
#define HOOK_HEAP_MIN (1u << 20)

static const char DISABLED[] = "ERR Scripting is disabled on this server (scripting.enabled)";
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
    lua_sethook(L, on_hook, LUA_MASKCOUNT, (int)(HOOK_WORK_BYTES / x->rehook_at) + 1);
    kvs_script_check(L);
}

void kvs_script_check(lua_State *L)
{
    scripts *x = kvs_script_context(L);
    kvs_script_yield_if_due(x);
    if (!x->stop)
        return;
    lua_sethook(L, on_hook, LUA_MASKCOUNT, 1); /* Raise again at the next instruction if pcall catches this. */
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

static bool can_allocate(const scripts *x, uint64_t bytes) { return x->used <= x->limit && bytes <= x->limit - x->used; }

void kvs_script_require_memory(lua_State *L, uint64_t bytes)
{
    if (!can_allocate(kvs_script_context(L), bytes))
        kvs_script_out_of_memory(L);
}

/* Lua's allocator, which enforces the script memory limit. It also yields to the event loop, so that garbage collection
 * and C functions that build large values cannot block the server. */
static void *allocate(void *ctx, void *p, size_t before, size_t n)
{
    scripts *x = ctx;
    if (n >= 4096 || ++x->allocations % 1024 == 0)
        kvs_script_yield_if_due(x);
    if (!n) {
        free(p);
        x->used -= before;
        return NULL;
    }
    if (n > before && !can_allocate(x, n - before))
        return NULL;
    void *resized = realloc(p, n);
    if (resized)
        x->used += n - before;
    if (FC_UNLIKELY(x->used > x->rehook_at))
        lua_sethook(x->L, on_hook, LUA_MASKCOUNT, 1);
    return resized;
}

/* --- the interpreter ---------------------------------------------------------------------------------------------- */

static int open_libraries(lua_State *L)
{
    kvs_script_open_sandbox(L);
    lua_setfield(L, LUA_REGISTRYINDEX, ENVIRONMENT);
    return 0;
}

static bool open_interpreter(scripts *x)
{
    if (x->L)
        return true;
    x->limit = x->rehook_at = SIZE_MAX;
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

/* The arguments and results of loading or running one script, passed through lua_cpcall. */
typedef struct task {
    char name[SCRIPT_NAME_BYTES];
    /* Script source that has not been passed to the compiler yet. source.p is NULL if the client sent only the SHA1
     * digest. */
    fc_slice source;
    uint64_t compile_until_ns;
    const fc_slice *args; /* The script's KEYS, followed by its ARGV. */
    uint32_t keys, argc;
    bool found, started;
} task;

static void name_from_digest(task *t, fc_slice digest)
{
    bool valid = digest.n == SCRIPT_NAME_BYTES - 1 && !memchr(digest.p, 0, digest.n);
    for (size_t i = 0; valid && i < digest.n; i++)
        t->name[i] = fc_ascii_lower(digest.p[i]);
}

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
    task *t = ctx;
    const char *piece = t->source.p;
    kvs_script_yield_if_due(x);
    if (x->on_fiber ? x->stop != NULL : thread_cpu_ns() > t->compile_until_ns)
        return NULL;
    *n = t->source.n < SOURCE_PIECE ? t->source.n : SOURCE_PIECE;
    t->source = (fc_slice){piece + *n, t->source.n - *n};
    return piece;
}

/* Compiles a script and leaves its function on the Lua stack. Bytecode is rejected because Lua does not verify it. The
 * source has at most limits.request bytes, too few to overflow the lexer's counters (CVE-2025-46819). */
static void compile(lua_State *L, task *t)
{
    if (t->source.n && t->source.p[0] == LUA_SIGNATURE[0])
        luaL_error(L, "Error compiling script (new function): the script must be source text, not Lua bytecode");
    /* Keep the chunk name on the stack, because the parser does not protect it from the garbage collector
     * (CVE-2025-49844). Lua interns strings, so this is the same object that the parser uses. */
    lua_pushliteral(L, CHUNK_NAME);
    t->compile_until_ns = thread_cpu_ns() + LOAD_CPU_NS;
    int error = lua_load(L, read_source, t, CHUNK_NAME);
    if (error != LUA_ERRMEM && t->source.n && (kvs_script_context(L)->stop || thread_cpu_ns() > t->compile_until_ns))
        luaL_error(L, "Error compiling script (new function): compilation timed out or was stopped");
    if (error || t->source.n)
        luaL_error(L, "Error compiling script (new function): %s", lua_tostring(L, -1));
    lua_getfield(L, LUA_REGISTRYINDEX, ENVIRONMENT);
    lua_setfenv(L, -2);
    lua_pushvalue(L, -1);
    lua_setfield(L, LUA_REGISTRYINDEX, t->name);
}

/* Pushes a script's compiled function onto the Lua stack. If the script is not cached, compiles the source that the
 * client sent, if any. Sets task.found to whether a function was obtained. */
static int load_task(lua_State *L)
{
    task *t = lua_touserdata(L, 1);
    lua_getfield(L, LUA_REGISTRYINDEX, t->name);
    if (!lua_isfunction(L, -1) && t->source.p)
        compile(L, t);
    t->found = lua_isfunction(L, -1);
    return 0;
}

/* Sets a field of the table on top of the stack to an array of strings. */
static void set_strings(lua_State *L, const char *name, const fc_slice *strings, uint32_t count)
{
    lua_pushstring(L, name);
    lua_createtable(L, (int)count, 0);
    for (uint32_t i = 0; i < count; i++) {
        lua_pushlstring(L, strings[i].p, strings[i].n);
        lua_rawseti(L, -2, (int)i + 1);
    }
    lua_rawset(L, -3);
}

static int run_task(lua_State *L)
{
    task *t = lua_touserdata(L, 1);
    fc_resp_out *out = &kvs_script_context(L)->s->out;
    fc_slice error;
    load_task(L);
    if (!t->found) {
        PUT_ERROR(out, "NOSCRIPT No matching script. Please use EVAL.");
        return 0;
    }
    lua_getfenv(L, -1);
    set_strings(L, "KEYS", t->args, t->keys);
    set_strings(L, "ARGV", t->args + t->keys, t->argc - t->keys);
    lua_pop(L, 1);
    if (kvs_script_context(L)->json_configured)
        kvs_script_reset_cjson(L);
    on_hook(L, NULL);
    t->started = true;
    int status = lua_pcall(L, 0, 1, 0);
    if (status == LUA_ERRMEM && !kvs_script_context(L)->stop)
        kvs_script_context(L)->stop = HEAP_FULL;
    if (!status)
        kvs_script_put_value(L, out, 0);
    else if (lua_istable(L, -1) && kvs_script_string_field(L, "err", &error))
        fc_resp_put_error(out, error.p, error.n);
    else if (lua_isstring(L, -1) && lua_tostring(L, -1))
        /* Re-raise the script's error. If it is a number, lua_tostring first converts it to a string on the stack. */
        lua_error(L);
    else
        luaL_error(L, "unknown error: the script raised a value that is neither a string nor an error reply");
    return 0;
}

/* Clears the last script's KEYS and ARGV, then runs a full garbage collection. */
static int collect_garbage(lua_State *L)
{
    lua_getfield(L, LUA_REGISTRYINDEX, ENVIRONMENT);
    set_strings(L, "KEYS", NULL, 0);
    set_strings(L, "ARGV", NULL, 0);
    lua_gc(L, LUA_GCCOLLECT, 0);
    return 0;
}

/* Calls `function` in Lua's protected mode, and limits how much more memory it may allocate. Returns false after
 * replying with an error. Nothing catches Lua errors outside lua_cpcall, so the rest of this function must not raise
 * any. */
static bool run_protected(server *s, lua_CFunction function, task *t)
{
    scripts *x = kvs_scripts_of(s);
    size_t from = s->out.n;
    if (!x || !open_interpreter(x)) {
        PUT_ERROR(&s->out, NO_MEMORY);
        return false;
    }
    if (s->settings.script_memory_bytes)
        x->limit = x->used + s->settings.script_memory_bytes;
    bool ok = !lua_cpcall(x->L, function, t);
    x->limit = x->rehook_at = SIZE_MAX;
    lua_sethook(x->L, NULL, 0, 0);
    if (!ok) {
        const char *message = lua_type(x->L, -1) == LUA_TSTRING ? lua_tostring(x->L, -1) : "unknown error";
        s->out.n = from;
        s->out.failed = false;
        kvs_reply_error(&s->out, "ERR %s script: %s", message, t->name);
    }
    lua_settop(x->L, 0);
    if (x->used > CACHE_MAX && (lua_cpcall(x->L, collect_garbage, NULL) || x->used > CACHE_MAX))
        kvs_script_close_interpreter(x);
    return ok;
}

/* --- commands ----------------------------------------------------------------------------------------------------- */

bool kvs_script_run(scripts *x, const fc_command *command, const fc_slice *args, uint32_t argc)
{
    fc_resp_out *out = &x->s->out;
    task t = {.args = args + 3, .argc = argc - 3};
    int64_t keys;
    if (x->s->settings.scripting_disabled) {
        PUT_ERROR(out, DISABLED);
    } else if (!arg_number(args[2], &keys)) {
        PUT_ERROR(out, "ERR value is not an integer or out of range");
    } else if (keys > (int64_t)argc - 3) {
        PUT_ERROR(out, "ERR Number of keys can't be greater than number of args");
    } else if (keys < 0) {
        PUT_ERROR(out, "ERR Number of keys can't be negative");
    } else {
        t.keys = (uint32_t)keys;
        if (command == &kvs_evalsha_command || command == &kvs_evalsha_ro_command)
            name_from_digest(&t, args[1]);
        else
            kvs_script_name(t.source = args[1], t.name);
        x->read_only = !(command->flags & FC_COMMAND_WRITES);
        x->random = fc_hash_next(&x->s->rng);
        run_protected(x->s, run_task, &t);
        if (t.compile_until_ns && t.found && !is_disk_full(x->s)) /* The script was not cached before. */
            kvs_script_broadcast(x, (fc_slice[]){{"script", 6}, {"load", 4}, args[1]}, 3);
    }
    return t.started;
}

static bool is_cached(scripts *x, fc_slice digest)
{
    task t = {.found = false};
    name_from_digest(&t, digest);
    if (x && x->L) {
        lua_cpcall(x->L, load_task, &t);
        lua_settop(x->L, 0);
    }
    return t.found;
}

static void script_command(client *c, const fc_slice *args, uint32_t argc)
{
    server *s = c->s;
    if (s->settings.scripting_disabled) {
        PUT_ERROR(&s->out, DISABLED);
    } else if (arg_is(args[1], "load") && argc == 3) {
        task t = {.source = args[2]};
        kvs_script_name(t.source, t.name);
        if (run_protected(s, load_task, &t)) {
            kvs_reply_text(&s->out, t.name);
            kvs_script_broadcast(s->scripts, args, argc);
        }
    } else if (arg_is(args[1], "exists") && argc > 2) {
        fc_resp_put_aggregate(&s->out, FC_RESP_ARRAY, argc - 2);
        for (uint32_t i = 2; i < argc; i++)
            fc_resp_put_integer(&s->out, is_cached(s->scripts, args[i]));
    } else if (arg_is(args[1], "flush") && argc <= 3) {
        if (argc == 3 && !arg_is(args[2], "sync") && !arg_is(args[2], "async")) {
            PUT_ERROR(&s->out, "ERR SCRIPT FLUSH only support SYNC|ASYNC option");
            return;
        }
        if (s->scripts)
            kvs_script_close_interpreter(s->scripts);
        kvs_script_broadcast(s->scripts, args, argc);
        PUT_OK(&s->out);
    } else if (arg_is(args[1], "kill") && argc == 2) {
        kvs_script_kill(s);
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

#define EVAL(words, command_flags, first, text, version) \
    {.name = words,                                      \
     .arity = -3,                                        \
     .flags = command_flags | FC_COMMAND_SCRIPT,         \
     .run = eval,                                        \
     .summary = text,                                    \
     .syntax = first " numkeys [key...] [arg...]",       \
     .group = "scripting",                               \
     .since = version,                                   \
     .count_at = 2}

const fc_command kvs_eval_command =
    EVAL("eval", FC_COMMAND_WRITES | FC_COMMAND_GROWS, "script", "Runs a Lua script.", "2.6.0");
const fc_command kvs_evalsha_command =
    EVAL("evalsha", FC_COMMAND_WRITES | FC_COMMAND_GROWS, "sha1", "Runs a Lua script by its SHA1.", "2.6.0");
const fc_command kvs_eval_ro_command =
    EVAL("eval_ro", FC_COMMAND_READS, "script", "Runs a Lua script that only reads.", "7.0.0");
const fc_command kvs_evalsha_ro_command =
    EVAL("evalsha_ro", FC_COMMAND_READS, "sha1", "Runs a Lua script that only reads, by its SHA1.", "7.0.0");

/* Redis Functions are not supported, so FUNCTION reports an empty list. */
static void functions(client *c, const fc_slice *args, uint32_t argc)
{
    fc_resp_out *out = &c->s->out;
    if (arg_is(args[1], "list"))
        fc_resp_put_aggregate(out, FC_RESP_ARRAY, 0);
    else if (arg_is(args[1], "flush") && argc <= 3)
        PUT_OK(out);
    else if (arg_is(args[1], "load"))
        PUT_ERROR(out, "ERR Redis Functions are not supported: use EVAL, or SCRIPT LOAD and EVALSHA");
    else
        kvs_reply_subcommand_error(c, args);
}

static void modules(client *c, const fc_slice *args, uint32_t argc)
{
    if (arg_is(args[1], "list") && argc == 2)
        fc_resp_put_aggregate(&c->s->out, FC_RESP_ARRAY, 0);
    else if (arg_is(args[1], "load") || arg_is(args[1], "loadex"))
        PUT_ERROR(&c->s->out, "ERR Redis modules are not supported");
    else
        kvs_reply_subcommand_error(c, args);
}

const server_command kvs_script_commands[] = {
    {.c = {.name = "script",
           .arity = -2,
           .flags = FC_COMMAND_SCRIPT,
           .summary = "Manages Lua scripts.",
           .group = "scripting",
           .since = "2.6.0"},
     .run = script_command,
     .flags = CMD_BROADCAST,
     .subcommands = "EXISTS sha1...\nFLUSH [ASYNC|SYNC]\nKILL\nLOAD script"},
    {.c = {.name = "function",
           .arity = -2,
           .summary = "Returns an empty list, because Redis Functions are not supported.",
           .group = "scripting",
           .since = "7.0.0"},
     .run = functions,
     .subcommands = "FLUSH [ASYNC|SYNC]\nLIST"},
    {.c = {.name = "module",
           .arity = -2,
           .summary = "Returns an empty list, because modules are not supported.",
           .group = "server",
           .since = "4.0.0"},
     .run = modules,
     .subcommands = "LIST"},
    {.c = {0}},
};
