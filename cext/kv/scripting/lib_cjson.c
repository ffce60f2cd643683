/* The `cjson` library: the system's lua-cjson, with bounds.
 *
 * lua-cjson allocates its buffers with malloc, outside the script's memory limit. It exits the process if that fails,
 * overflows at 2 GB (CVE-2022-24834), leaks a buffer if Lua raises a memory error, and cannot be interrupted. encode
 * and decode therefore measure their input first, and call the library only if the work is known to fit. */
#include <lua5.1/lauxlib.h>
/* This header needs lua_State. */
#include <lua5.1/lua-cjson.h>
#include <stdlib.h>

#include "interpreter.h"

#define SHARED "cjson"        /* Lua registry key of the lua-cjson instance behind the global `cjson`. */
#define BUFFER_MAX (1u << 30) /* lua-cjson doubles its buffer, whose size is an int. */
#define SMALL_BYTES 4096u     /* A buffer of this size needs no allocation test, and may be kept for the next call. */
#define NUMBER_BYTES 24u
/* Limit on the time slices for measuring a value. Encoding takes a similar time, and blocks the event loop. */
#define MEASURE_SLICES 100u

/* The wrappers' first upvalue is the table of the lua-cjson instance. */
#define INSTANCE lua_upvalueindex(1)

/* Raises a memory error unless lua-cjson can allocate a buffer of `bytes` bytes. */
static void require_buffer(lua_State *L, uint64_t bytes)
{
    if (bytes <= SMALL_BYTES)
        return;
    void *volatile probe = bytes < BUFFER_MAX ? malloc(2 * bytes) : NULL;
    if (!probe)
        kvs_script_out_of_memory(L);
    free(probe);
}

/* Calls the instance's function `name` on Lua argument 1, and returns the status of lua_pcall. */
static int call_instance(lua_State *L, const char *name)
{
    lua_getfield(L, INSTANCE, name);
    lua_pushvalue(L, 1);
    return lua_pcall(L, 1, 1, 0);
}

/* Returns the result of call_instance to the script, or raises its error with the script's position. */
static int finish_call(lua_State *L, int status)
{
    kvs_script_check(L);
    if (status == LUA_ERRMEM)
        kvs_script_out_of_memory(L);
    return status ? luaL_error(L, "%s", lua_tostring(L, -1)) : 1;
}

/* --- encoding ----------------------------------------------------------------------------------------------------- */

typedef struct measurement {
    uint64_t bytes; /* Upper bound on the length of the JSON text. */
    size_t longest_string;
    uint64_t last_slice;
    lua_Integer max_depth, sparse_ratio, sparse_safe;
} measurement;

static void measure_scalar(lua_State *L, measurement *m, int index)
{
    size_t n;
    if (lua_type(L, index) != LUA_TSTRING) {
        m->bytes += NUMBER_BYTES;
        return;
    }
    const unsigned char *p = (const unsigned char *)lua_tolstring(L, index, &n);
    m->bytes += n + 3;
    m->longest_string = n > m->longest_string ? n : m->longest_string;
    for (size_t i = 0; i < n; i++)
        m->bytes += p[i] < ' ' || p[i] == 0x7f ? 5 : p[i] == '"' || p[i] == '\\' || p[i] == '/';
}

/* Adds the value on top of the stack to the measurement. */
static void measure(lua_State *L, measurement *m, int depth)
{
    if (m->bytes > SMALL_BYTES)
        kvs_script_require_memory(L, m->bytes);
    if (!lua_istable(L, -1)) {
        measure_scalar(L, m, -1);
        return;
    }
    kvs_script_check(L);
    if (kvs_script_context(L)->slices > m->last_slice)
        luaL_error(L, "Cannot serialise table: it is too large to encode without blocking the server");
    if (depth > m->max_depth || !lua_checkstack(L, 3))
        luaL_error(L, "Cannot serialise, excessive nesting (%d)", depth);
    lua_Number highest = 0, items = 0;
    for (lua_pushnil(L); lua_next(L, -2); lua_pop(L, 1), items++) {
        lua_Number key = lua_type(L, -2) == LUA_TNUMBER ? lua_tonumber(L, -2) : 0;
        if (key > highest && key <= INT_MAX)
            highest = key;
        measure_scalar(L, m, -2);
        measure(L, m, depth + 1);
    }
    /* The holes of a sparse array become "null,", up to the length at which the array counts as excessively sparse. */
    lua_Number dense = items * (lua_Number)m->sparse_ratio + (lua_Number)m->sparse_safe;
    m->bytes += 3 + 5 * (uint64_t)(m->sparse_ratio && highest > dense ? dense : highest);
}

/* Sets encode_keep_buffer, and returns its previous value. Turning it off frees the buffer. */
static bool keep_buffer(lua_State *L, bool keep)
{
    lua_getfield(L, INSTANCE, "encode_keep_buffer");
    lua_pushvalue(L, -1);
    lua_call(L, 0, 1);
    bool before = lua_toboolean(L, -1);
    lua_pop(L, 1);
    lua_pushboolean(L, keep);
    lua_call(L, 1, 0);
    return before;
}

static int json_encode(lua_State *L)
{
    luaL_argcheck(L, lua_gettop(L) == 1, 1, "expected 1 argument");
    lua_getfield(L, INSTANCE, "encode_max_depth");
    lua_call(L, 0, 1);
    lua_getfield(L, INSTANCE, "encode_sparse_array");
    lua_call(L, 0, 3);
    measurement m = {.last_slice = kvs_script_context(L)->slices + MEASURE_SLICES,
                     .max_depth = lua_tointeger(L, 2),
                     .sparse_ratio = lua_tointeger(L, 4),
                     .sparse_safe = lua_tointeger(L, 5)};
    lua_settop(L, 1);
    measure(L, &m, 1);
    kvs_script_require_memory(L, m.bytes);
    uint64_t buffer = m.bytes + 6 * (uint64_t)m.longest_string; /* It reserves space to escape a whole string. */
    require_buffer(L, buffer);
    /* A kept buffer belongs to the instance, so it does not leak after an error. */
    bool kept = keep_buffer(L, true);
    int status = call_instance(L, "encode");
    if (!kept || buffer > SMALL_BYTES) {
        keep_buffer(L, false);
        keep_buffer(L, kept);
    }
    return finish_call(L, status);
}

/* --- decoding ----------------------------------------------------------------------------------------------------- */

/* Estimates the heap that the decoded form of a JSON text takes, to within a small factor. */
static uint64_t decoded_bytes(const char *p, size_t n)
{
    uint64_t bytes = n;
    bool quoted = false;
    for (size_t i = 0; i < n; i++) {
        quoted ^= p[i] == '"';
        if (quoted)
            i += p[i] == '\\';
        else if (p[i] == '[' || p[i] == '{')
            bytes += 80;
        else if (p[i] == ',' || p[i] == ':' || p[i] == '"')
            bytes += 16;
    }
    return bytes;
}

static int json_decode(lua_State *L)
{
    scripts *x = kvs_script_context(L);
    size_t n, limit = x->limit;
    luaL_argcheck(L, lua_gettop(L) == 1, 1, "expected 1 argument");
    const char *text = luaL_checklstring(L, 1, &n);
    kvs_script_require_memory(L, decoded_bytes(text, n));
    require_buffer(L, n);
    x->limit = SIZE_MAX; /* A memory error in the middle of the call would leak the buffer. */
    int status = call_instance(L, "decode");
    x->limit = limit;
    return finish_call(L, status);
}

/* --- settings ----------------------------------------------------------------------------------------------------- */

/* Wraps a function that reads or changes a setting. The upvalues are lua-cjson's own, followed by the function. */
static int json_setting(lua_State *L)
{
    kvs_script_context(L)->json_configured = true;
    return lua_tocfunction(L, lua_upvalueindex(2))(L);
}

/* Copies the fields of `instance` to `wrapper`, and wraps the settings, whose names contain an underscore. */
static void wrap_settings(lua_State *L, int instance, int wrapper)
{
    for (lua_pushnil(L); lua_next(L, instance);) {
        if (lua_isfunction(L, -1) && strchr(lua_tostring(L, -2), '_') && lua_getupvalue(L, -1, 1)) {
            lua_insert(L, -2);
            lua_pushcclosure(L, json_setting, 2);
        }
        lua_setfield(L, wrapper, lua_tostring(L, -2));
    }
}

/* Pushes a new lua-cjson instance, and then the table through which scripts use it. */
static int json_new(lua_State *L)
{
    lua_pushcfunction(L, luaopen_cjson);
    lua_call(L, 0, 1);
    int instance = lua_gettop(L);
    lua_newtable(L);
    wrap_settings(L, instance, instance + 1);
    static const luaL_Reg own[] = {{"encode", json_encode}, {"decode", json_decode}, {"new", json_new}};
    for (size_t i = 0; i < FC_ARRAY_LEN(own); i++) {
        lua_pushvalue(L, instance);
        lua_pushcclosure(L, own[i].func, 1);
        lua_setfield(L, -2, own[i].name);
    }
    return 1;
}

void kvs_script_reset_cjson(lua_State *L)
{
    static const char DEFAULTS[] = "local json = ...\n"
                                   "json.encode_sparse_array(false, 2, 10)\n"
                                   "json.encode_max_depth(1000)\n"
                                   "json.decode_max_depth(1000)\n"
                                   "json.encode_number_precision(14)\n"
                                   "json.encode_keep_buffer(true)\n"
                                   "json.encode_invalid_numbers(false)\n"
                                   "json.decode_invalid_numbers(true)\n";
    if (luaL_loadbuffer(L, DEFAULTS, sizeof DEFAULTS - 1, OWN_CHUNK))
        lua_error(L);
    lua_getfield(L, LUA_REGISTRYINDEX, SHARED);
    lua_call(L, 1, 0);
    kvs_script_context(L)->json_configured = false;
}

int kvs_script_open_cjson(lua_State *L)
{
    json_new(L);
    lua_pushvalue(L, -2);
    lua_setfield(L, LUA_REGISTRYINDEX, SHARED);
    lua_setglobal(L, "cjson");
    return 0;
}
