/* Redis Functions: the stored libraries, and the commands FUNCTION and FCALL.
 *
 * Libraries are strings in the system database, so they are replicated, snapshotted and backed up like keys:
 *     library:<name>               the lower-case names of its functions, each followed by a space, then its source
 *     function:<lower-case name>   "<SHA1 of the source> <flags> <library> <name>", and " <description>" if it has one
 *
 * FUNCTION runs in a trial like a script (effects.c), so the log receives only SET and DEL commands, and applying it
 * runs no library code. A node compiles a library when it first calls one of its functions. */
#include <stdlib.h>

#include "fc/base/glob.h"
#include "interpreter.h"
#include "kv/cluster/routing.h"
#include "kv/rdb/format.h"
#include "kv/server/dispatch.h"
#include "kv/server/reply.h"

#define LIBRARY_PREFIX "library:"
#define FUNCTION_PREFIX "function:"

/* Indexes of the Lua table that holds a compiled library in LIBRARY_CACHE. Only a new library has a source. */
enum { LIBRARY_DIGEST = 1, LIBRARY_FUNCTIONS, LIBRARY_SOURCE };

typedef enum policy { APPEND, REPLACE, FLUSH } policy;

typedef struct task {
    script_call *call;
    fc_grow buffer; /* Memory from malloc, which is freed after the task, because a Lua error can end it anywhere. */
    rdb_writer dump;
} task;

static fc_slice slice_at(lua_State *L, int index)
{
    fc_slice text;
    text.p = lua_tolstring(L, index, &text.n);
    return text;
}

/* --- the store. Values are copied to the Lua stack, because writes invalidate them. ------------------------------- */

static fc_slice push_key(lua_State *L, const char *prefix, fc_slice name)
{
    lua_pushstring(L, prefix);
    lua_pushlstring(L, name.p, name.n);
    lua_concat(L, 2);
    return slice_at(L, -1);
}

/* Pushes and returns a stored value. If it is missing, pushes nil and returns a slice whose `p` is NULL. */
static fc_slice push_stored(lua_State *L, const char *prefix, fc_slice name)
{
    scripts *x = kvs_script_context(L);
    fc_slice value = {NULL, 0}, key = push_key(L, prefix, name);
    fc_keyspace_get(x->s->scripting->keyspace, FC_SYSTEM_DB, key, batch_time(x->output), &value);
    lua_pop(L, 1);
    if (value.p)
        lua_pushlstring(L, value.p, value.n);
    else
        lua_pushnil(L);
    return slice_at(L, -1);
}

/* Stores `value`, or deletes the key if value.p is NULL. A failure aborts the request, which undoes its writes. */
static void store(lua_State *L, const char *prefix, fc_slice name, fc_slice value)
{
    scripts *x = kvs_script_context(L);
    const fc_slice args[] = {{value.p ? "set" : "del", 3}, push_key(L, prefix, name), value};
    x->db = FC_SYSTEM_DB;
    x->flags = SCRIPT_ALLOW_OOM;
    x->reply.n = 0;
    kvs_script_execute(x, fc_command_find(args[0]), args, value.p ? 3 : 2, &x->reply);
    if (!x->stop && is_oom_error(&x->reply))
        x->stop = FC_KEYSPACE_FULL;
    kvs_script_check(L);
    lua_pop(L, 1);
}

/* Removes the first word and the space after it from `text`, and returns the word. */
static fc_slice take_word(fc_slice *text)
{
    const char *space = memchr(text->p, ' ', text->n);
    fc_slice word = {text->p, space ? (size_t)(space - text->p) : text->n};
    *text = space ? (fc_slice){space + 1, text->n - word.n - 1} : (fc_slice){NULL, 0};
    return word;
}

typedef struct stored_function {
    fc_slice digest, library, name, description;
    uint32_t flags;
} stored_function;

/* Pushes a value that keeps the slices of `f` alive. Returns false if there is no such function. */
static bool push_function(lua_State *L, fc_slice lower_name, stored_function *f)
{
    fc_slice words[4], rest = push_stored(L, FUNCTION_PREFIX, lower_name);
    for (size_t i = 0; i < FC_ARRAY_LEN(words); i++) {
        if (!rest.p)
            return false;
        words[i] = take_word(&rest);
    }
    *f = (stored_function){words[0], words[2], words[3], rest, (uint32_t)strtoul(words[1].p, NULL, 10)};
    return true;
}

typedef struct stored_library {
    fc_slice functions, source;
} stored_library;

/* Pushes a value that keeps the slices of `library` alive. Returns false if there is no such library. */
static bool push_library(lua_State *L, fc_slice name, stored_library *library)
{
    fc_slice value = push_stored(L, LIBRARY_PREFIX, name);
    const char *source = value.p ? memchr(value.p, '#', value.n) : NULL;
    size_t n = source ? (size_t)(source - value.p) : 0;
    *library = (stored_library){{value.p, n}, {source, value.n - n}};
    return source != NULL;
}

typedef struct inventory {
    uint32_t libraries, functions;
    size_t bytes;    /* Total size of the libraries' names. */
    fc_slice *names; /* If not NULL, receives the names, which are copied to `text`. */
    char *text;
} inventory;

static bool count_key(void *ctx, fc_slice key)
{
    inventory *v = ctx;
    v->functions += fc_arg_starts_with(key, FUNCTION_PREFIX);
    if (!fc_arg_starts_with(key, LIBRARY_PREFIX))
        return true;
    size_t n = key.n - strlen(LIBRARY_PREFIX);
    if (v->names)
        v->names[v->libraries] = (fc_slice){memcpy(v->text + v->bytes, key.p + key.n - n, n), n};
    v->libraries++;
    v->bytes += n;
    return true;
}

static inventory take_inventory(shard *sh, inventory v)
{
    if (sh)
        fc_keyspace_each_key(sh->keyspace, FC_SYSTEM_DB, sh->written_ms, count_key, &v);
    return v;
}

static int compare_names(const void *a, const void *b)
{
    return fc_slice_compare(*(const fc_slice *)a, *(const fc_slice *)b);
}

/* Returns the sorted names of all libraries, and pushes a value that keeps them alive. */
static inventory push_names(lua_State *L)
{
    shard *sh = kvs_script_context(L)->s->scripting;
    inventory v = take_inventory(sh, (inventory){0});
    fc_slice *names = lua_newuserdata(L, v.libraries * sizeof *names + v.bytes);
    v = take_inventory(sh, (inventory){.names = names, .text = (char *)(names + v.libraries)});
    qsort(names, v.libraries, sizeof *names, compare_names);
    return v;
}

/* Pops a compiled library or nil, and puts it into the cache. */
static void set_cached(lua_State *L, fc_slice name)
{
    lua_getfield(L, LUA_REGISTRYINDEX, LIBRARY_CACHE);
    lua_pushlstring(L, name.p, name.n);
    lua_pushvalue(L, -3);
    lua_rawset(L, -3);
    lua_pop(L, 2);
}

static bool delete_library(lua_State *L, fc_slice name)
{
    stored_library library;
    bool found = push_library(L, name, &library);
    while (library.functions.n)
        store(L, FUNCTION_PREFIX, take_word(&library.functions), (fc_slice){NULL, 0});
    store(L, LIBRARY_PREFIX, name, (fc_slice){NULL, 0});
    lua_pop(L, 1);
    lua_pushnil(L);
    set_cached(L, name);
    return found;
}

static void delete_all(lua_State *L)
{
    inventory v = push_names(L);
    for (uint32_t i = 0; i < v.libraries; i++)
        delete_library(L, v.names[i]);
    lua_pop(L, 1);
}

/* Pops a new compiled library, and stores it. */
static void store_library(lua_State *L, fc_slice name)
{
    int library = lua_gettop(L), digest = library + 1, functions = library + 2, source = library + 3;
    luaL_Buffer value;
    for (int i = LIBRARY_DIGEST; i <= LIBRARY_SOURCE; i++)
        lua_rawgeti(L, library, i);
    lua_newtable(L);
    int names = lua_gettop(L), key = names + 1, function = names + 2, count = 0;
    for (lua_pushnil(L); lua_next(L, functions); lua_settop(L, key)) {
        for (int i = FUNCTION_NAME; i <= FUNCTION_FLAGS; i++)
            lua_rawgeti(L, function, i);
        const char *description = lua_tostring(L, function + FUNCTION_DESCRIPTION);
        lua_pushfstring(L, "%s %d %s %s%s%s", lua_tostring(L, digest), (int)lua_tointeger(L, function + FUNCTION_FLAGS),
                        name.p, lua_tostring(L, function + FUNCTION_NAME), description ? " " : "",
                        description ? description : "");
        store(L, FUNCTION_PREFIX, slice_at(L, key), slice_at(L, -1));
        lua_pushfstring(L, "%s ", lua_tostring(L, key));
        lua_rawseti(L, names, ++count);
    }
    luaL_buffinit(L, &value);
    for (int i = 1; i <= count; i++) {
        lua_rawgeti(L, names, i);
        luaL_addvalue(&value);
    }
    lua_pushvalue(L, source);
    luaL_addvalue(&value);
    luaL_pushresult(&value);
    store(L, LIBRARY_PREFIX, name, slice_at(L, -1));
    lua_pushnil(L);
    lua_rawseti(L, library, LIBRARY_SOURCE);
    lua_settop(L, library);
    set_cached(L, name);
}

/* --- FUNCTION LOAD and RESTORE. They check all new libraries before the first write. ------------------------------ */

static void push_compiled(lua_State *L, fc_slice source, fc_slice body, bool is_new)
{
    char digest[SCRIPT_NAME_BYTES];
    kvs_script_name(source, digest);
    lua_createtable(L, LIBRARY_SOURCE, 0);
    lua_pushstring(L, digest);
    lua_rawseti(L, -2, LIBRARY_DIGEST);
    kvs_library_load(L, body, is_new);
    lua_rawseti(L, -2, LIBRARY_FUNCTIONS);
    if (is_new) {
        lua_pushlstring(L, source.p, source.n);
        lua_rawseti(L, -2, LIBRARY_SOURCE);
    }
}

/* Compiles a library into the table at stack index `staged`, and pushes its name. `exists` formats the error for a
 * name that is taken. */
static void stage(lua_State *L, int staged, fc_slice source, policy p, const char *exists)
{
    fc_slice body = source;
    stored_library old;
    const char *name = kvs_library_parse_header(L, &body);
    bool is_stored = push_library(L, slice_at(L, -1), &old);
    lua_getfield(L, staged, name);
    if (!lua_isnil(L, -1) || (is_stored && p == APPEND))
        kvs_script_raise(L, exists, name);
    lua_pop(L, 2);
    push_compiled(L, source, body, true);
    lua_setfield(L, staged, name);
}

/* Raises an error if a staged function has the name of another one, or of a stored function that will remain. */
static void check_function_names(lua_State *L, int staged, policy p)
{
    lua_newtable(L);
    int seen = lua_gettop(L), functions = seen + 3, key = seen + 4;
    for (lua_pushnil(L); lua_next(L, staged); lua_settop(L, seen + 1)) {
        lua_rawgeti(L, -1, LIBRARY_FUNCTIONS);
        for (lua_pushnil(L); lua_next(L, functions); lua_settop(L, key)) {
            stored_function old;
            lua_getfield(L, seen, lua_tostring(L, key));
            bool taken = !lua_isnil(L, -1);
            if (!taken && p != FLUSH && push_function(L, slice_at(L, key), &old)) {
                lua_pushlstring(L, old.library.p, old.library.n);
                lua_rawget(L, staged);
                taken = lua_isnil(L, -1);
            }
            lua_rawgeti(L, key + 1, FUNCTION_NAME);
            if (taken)
                kvs_script_raise(L, "Function %s already exists", lua_tostring(L, -1));
            lua_setfield(L, seen, lua_tostring(L, key));
        }
    }
    lua_pop(L, 1);
}

static void install(lua_State *L, int staged, policy p)
{
    check_function_names(L, staged, p);
    if (p == FLUSH)
        delete_all(L);
    for (lua_pushnil(L); lua_next(L, staged); lua_pop(L, 1))
        delete_library(L, slice_at(L, -2));
    for (lua_pushnil(L); lua_next(L, staged);)
        store_library(L, slice_at(L, -2));
}

static const char *push_argument(lua_State *L, fc_slice arg)
{
    lua_pushlstring(L, arg.p, arg.n < 128 ? arg.n : 128);
    return lua_tostring(L, -1);
}

static void load(lua_State *L, const script_call *call, fc_resp_out *out)
{
    for (uint32_t i = 2; i + 1 < call->argc; i++)
        if (!arg_is(call->args[i], "replace"))
            kvs_script_raise(L, "Unknown option given: %s", push_argument(L, call->args[i]));
    policy p = call->argc > 3 ? REPLACE : APPEND;
    lua_newtable(L);
    int staged = lua_gettop(L);
    stage(L, staged, call->args[call->argc - 1], p, "Library '%s' already exists");
    install(L, staged, p);
    kvs_reply_text(out, lua_tostring(L, staged + 1));
}

static void check_at_most(lua_State *L, const script_call *call, uint32_t argc)
{
    if (call->argc > argc)
        kvs_script_raise(L, "unknown subcommand or wrong number of arguments for '%s'. Try FUNCTION HELP.",
                         push_argument(L, call->args[1]));
}

static bool fits_request(void *owner, uint64_t bytes) { return bytes <= ((server *)owner)->settings.request_bytes; }

static void restore(lua_State *L, task *t, fc_resp_out *out)
{
    static const char *const POLICIES[] = {"append", "replace", "flush"};
    const script_call *call = t->call;
    policy p = APPEND;
    check_at_most(L, call, 4);
    while (call->argc == 4 && !arg_is(call->args[3], POLICIES[p]))
        if (p++ == FLUSH)
            kvs_script_raise(L, "Wrong restore policy given, value should be either FLUSH, APPEND or REPLACE.");
    rdb_reader r = rdb_open_payload(call->args[2]);
    if (r.error)
        kvs_script_raise(L, "DUMP payload version or checksum are wrong");
    r.fits = fits_request;
    r.owner = kvs_script_context(L)->s;
    lua_newtable(L);
    int staged = lua_gettop(L);
    for (; r.p < r.end; lua_pop(L, 1)) {
        if (rdb_read_byte(&r) != RDB_OPCODE_FUNCTION)
            kvs_script_raise(L, "given type is not a function");
        fc_slice source = rdb_read_string(&r, &t->buffer);
        if (r.error)
            kvs_script_raise(L, "Bad data format at offset %d: %s", (int)r.error_at, r.error);
        stage(L, staged, source, p, "Library %s already exists");
    }
    install(L, staged, p);
    PUT_OK(out);
}

/* --- other subcommands -------------------------------------------------------------------------------------------- */

static void flush(lua_State *L, const script_call *call, fc_resp_out *out)
{
    check_at_most(L, call, 3);
    if (call->argc == 3 && !arg_is(call->args[2], "sync") && !arg_is(call->args[2], "async"))
        kvs_script_raise(L, "FUNCTION FLUSH only supports SYNC|ASYNC option");
    delete_all(L);
    PUT_OK(out);
}

static void dump(lua_State *L, rdb_writer *w, fc_resp_out *out)
{
    inventory v = push_names(L);
    stored_library library;
    for (uint32_t i = 0; i < v.libraries; i++, lua_pop(L, 1)) {
        push_library(L, v.names[i], &library);
        rdb_write_byte(w, RDB_OPCODE_FUNCTION);
        rdb_write_string(w, library.source);
    }
    rdb_write_footer(w);
    fc_resp_put_blob(out, w->out.p, w->out.len);
    out->failed |= w->failed;
}

static void put_slice_field(fc_resp_out *out, const char *name, fc_slice value)
{
    kvs_reply_text(out, name);
    if (value.p)
        fc_resp_put_blob(out, value.p, value.n);
    else
        fc_resp_put_null(out);
}

static void put_function(lua_State *L, fc_slice lower_name, fc_resp_out *out)
{
    stored_function f = {.name = lower_name};
    push_function(L, lower_name, &f);
    fc_resp_put_aggregate(out, FC_RESP_MAP, 3);
    put_slice_field(out, "name", f.name);
    put_slice_field(out, "description", f.description);
    PUT_TEXT(out, "flags");
    fc_resp_put_aggregate(out, FC_RESP_SET, (uint64_t)__builtin_popcount(f.flags % SCRIPT_UNDECLARED));
    for (uint32_t i = 0; kvs_script_flag_names[i]; i++)
        if (f.flags & 1u << i)
            fc_resp_put_simple(out, kvs_script_flag_names[i], strlen(kvs_script_flag_names[i]));
    lua_pop(L, 1);
}

static void put_library(lua_State *L, fc_slice name, bool with_code, fc_resp_out *out)
{
    stored_library library;
    uint64_t count = 0;
    push_library(L, name, &library);
    for (fc_slice rest = library.functions; rest.n; take_word(&rest))
        count++;
    fc_resp_put_aggregate(out, FC_RESP_MAP, 3 + with_code);
    put_slice_field(out, "library_name", name);
    put_text_field(out, "engine", "LUA");
    PUT_TEXT(out, "functions");
    fc_resp_put_aggregate(out, FC_RESP_ARRAY, count);
    while (library.functions.n)
        put_function(L, take_word(&library.functions), out);
    if (with_code)
        put_slice_field(out, "library_code", library.source);
    lua_pop(L, 1);
}

static void list(lua_State *L, const script_call *call, fc_resp_out *out)
{
    fc_slice pattern = {NULL, 0};
    bool with_code = false;
    for (uint32_t i = 2; i < call->argc; i++) {
        if (!with_code && arg_is(call->args[i], "withcode"))
            with_code = true;
        else if (pattern.p || !arg_is(call->args[i], "libraryname"))
            kvs_script_raise(L, "Unknown argument %s", push_argument(L, call->args[i]));
        else if (++i == call->argc)
            kvs_script_raise(L, "library name argument was not given");
        else
            pattern = call->args[i];
    }
    inventory v = push_names(L);
    uint32_t count = 0;
    for (uint32_t i = 0; i < v.libraries; i++)
        if (!pattern.p || fc_glob(pattern, v.names[i], true))
            v.names[count++] = v.names[i];
    fc_resp_put_aggregate(out, FC_RESP_ARRAY, count);
    for (uint32_t i = 0; i < count; i++)
        put_library(L, v.names[i], with_code, out);
}

static int run_subcommand(lua_State *L)
{
    task *t = lua_touserdata(L, 1);
    scripts *x = kvs_script_context(L);
    fc_resp_out *out = &x->s->out;
    fc_slice word = t->call->args[1];
    if (arg_is(word, "list"))
        list(L, t->call, out);
    else if (arg_is(word, "dump"))
        dump(L, &t->dump, out);
    else if (arg_is(word, "flush"))
        flush(L, t->call, out);
    else if (arg_is(word, "delete") && delete_library(L, t->call->args[2]))
        PUT_OK(out);
    else if (arg_is(word, "delete"))
        PUT_ERROR(out, "ERR Library not found");
    else if (kvs_script_is_over_memory(x))
        PUT_ERROR(out, FC_KEYSPACE_FULL);
    else if (arg_is(word, "load"))
        load(L, t->call, out);
    else
        restore(L, t, out);
    return 0;
}

void kvs_function_stats(server *s)
{
    fc_resp_out *out = &s->out;
    const script_call *running = s->scripting ? s->scripts->function : NULL;
    shard *sh = kvs_shard_any(s);
    inventory v = take_inventory(sh ? sh : shard_next(s, 1), (inventory){0});
    fc_resp_put_aggregate(out, FC_RESP_MAP, 2);
    PUT_TEXT(out, "running_script");
    if (running && running->started) {
        fc_resp_put_aggregate(out, FC_RESP_MAP, 3);
        put_slice_field(out, "name", running->args[1]);
        PUT_TEXT(out, "command");
        fc_resp_put_aggregate(out, FC_RESP_ARRAY, running->argc);
        for (uint32_t i = 0; i < running->argc; i++)
            fc_resp_put_blob(out, running->args[i].p, running->args[i].n);
        put_integer_field(out, "duration_ms", (int64_t)((kvs_coarse_ns() - s->scripts->started_ns) / FC_NS_PER_MS));
    } else {
        fc_resp_put_null(out);
    }
    PUT_TEXT(out, "engines");
    fc_resp_put_aggregate(out, FC_RESP_MAP, 1);
    PUT_TEXT(out, "LUA");
    fc_resp_put_aggregate(out, FC_RESP_MAP, 2);
    put_integer_field(out, "libraries_count", v.libraries);
    put_integer_field(out, "functions_count", v.functions);
}

/* --- FCALL -------------------------------------------------------------------------------------------------------- */

/* Pushes the compiled library of a stored function. The cache is validated by digest, because a key's version differs
 * between shards, and is reused after a rollback. */
static void push_cached(lua_State *L, const stored_function *f)
{
    lua_getfield(L, LUA_REGISTRYINDEX, LIBRARY_CACHE);
    lua_pushlstring(L, f->library.p, f->library.n);
    lua_rawget(L, -2);
    if (lua_istable(L, -1)) {
        lua_rawgeti(L, -1, LIBRARY_DIGEST);
        bool is_current = fc_slice_equal(slice_at(L, -1), f->digest);
        lua_pop(L, 1);
        if (is_current)
            return;
    }
    stored_library library;
    if (!push_library(L, f->library, &library))
        kvs_script_raise(L, "Library not found");
    fc_slice body = library.source;
    kvs_library_parse_header(L, &body);
    push_compiled(L, library.source, body, false);
    lua_pushvalue(L, -1);
    set_cached(L, f->library);
}

static int call_function(lua_State *L)
{
    script_call *call = ((task *)lua_touserdata(L, 1))->call;
    stored_function f;
    const char *key = kvs_library_push_lower(L, call->args[1]);
    if (!push_function(L, slice_at(L, -1), &f))
        return kvs_script_raise(L, "Function not found");
    const char *error = kvs_script_parse_keys(call);
    if (error) {
        fc_resp_put_error(&kvs_script_context(L)->s->out, error, strlen(error));
        return 0;
    }
    push_cached(L, &f);
    lua_rawgeti(L, -1, LIBRARY_FUNCTIONS);
    lua_getfield(L, -1, key);
    if (!lua_istable(L, -1))
        return kvs_script_raise(L, "Function not found");
    call->name = push_argument(L, f.name);
    call->flags = f.flags;
    lua_rawgeti(L, -2, FUNCTION_CALLBACK);
    kvs_script_invoke(L, call);
    return 0;
}

bool kvs_function_run(scripts *x, script_call *call)
{
    task t = {.call = call, .buffer.max = FC_STRING_MAX, .dump = rdb_writer_of(x->s->settings.output_bytes)};
    call->is_function = call->command == &kvs_fcall_command || call->command == &kvs_fcall_ro_command;
    x->function = call;
    kvs_script_protect(x->s, call->is_function ? call_function : run_subcommand, &t);
    x->function = NULL;
    free(t.buffer.p);
    free(t.dump.out.p);
    return call->started;
}
