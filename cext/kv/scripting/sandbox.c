/* The standard library that scripts see.
 *
 * Globals and library tables are read-only proxies, so a script leaves nothing behind for the next one. Nothing that
 * loads code, controls the garbage collector or reaches environments and shared metatables is exposed, which rules out
 * CVE-2022-0543, CVE-2022-24735, CVE-2024-46981 and CVE-2025-46818.
 *
 * Lua's hook cannot interrupt a C function. Each function whose running time is not bounded by the size of the heap is
 * therefore wrapped or replaced here, or in patterns.c. */
#include <lua5.1/lualib.h>
/* This header needs lua_State. */
#include <lua5.1/lua-bitop.h>

#include "interpreter.h"

#define PROXIES "proxies" /* Lua registry key of the set of read-only tables. */
#define UNPACK_MAX 8000   /* Limit on the results of unpack(); equals Lua's LUAI_MAXCSTACK. */

static const char PRELUDE[] =
    "local proxies = ...\n"
    "local function refuse() error('Attempt to modify a readonly table', 2) end\n"
    "local function read_only(t)\n"
    "    local proxy = setmetatable({}, {__index = t, __newindex = refuse, __metatable = false})\n"
    "    proxies[proxy] = true\n"
    "    return proxy\n"
    "end\n"
    "getmetatable('').__metatable = false\n"
    "string.dump, string.gfind = nil, string.gmatch\n"
    "function table.foreach(t, f)\n"
    "    for k, v in pairs(t) do local result = f(k, v) if result ~= nil then return result end end\n"
    "end\n"
    "function table.foreachi(t, f)\n"
    "    for i = 1, #t do local result = f(i, rawget(t, i)) if result ~= nil then return result end end\n"
    "end\n"
    "local globals = {assert = assert, error = error, getmetatable = getmetatable, ipairs = ipairs, next = next,\n"
    "    pairs = pairs, pcall = pcall, rawequal = rawequal, select = select, setmetatable = setmetatable,\n"
    "    tonumber = tonumber, tostring = tostring, type = type, unpack = unpack, xpcall = xpcall,\n"
    "    math = read_only(math), redis = read_only(redis), string = read_only(string), table = read_only(table),\n"
    "    bit = read_only(bit), cjson = read_only(cjson), cmsgpack = read_only(cmsgpack), struct = read_only(struct)}\n"
    "setmetatable(globals, {__index = function(_, name)\n"
    "    error('Script attempted to access nonexistent global variable \\'' .. tostring(name) .. '\\'', 2)\n"
    "end})\n"
    "return read_only(globals)\n";

/* Calls the standard library function that the current wrapper replaces, which is stored in its first upvalue. */
static int call_original(lua_State *L) { return lua_tocfunction(L, lua_upvalueindex(1))(L); }

/* --- Lua's base library ------------------------------------------------------------------------------------------- */

/* Replaces unpack(), whose result count can overflow in Lua 5.1.5 (CVE-2025-46817). */
static int base_unpack(lua_State *L)
{
    luaL_checktype(L, 1, LUA_TTABLE);
    int64_t first = luaL_optint(L, 2, 1), last = lua_isnoneornil(L, 3) ? (int)lua_objlen(L, 1) : luaL_checkint(L, 3);
    if (first > last)
        return 0;
    if (last - first >= UNPACK_MAX || !lua_checkstack(L, (int)(last - first) + 1))
        return luaL_error(L, "too many results to unpack");
    for (int64_t i = first; i <= last; i++)
        lua_rawgeti(L, 1, (int)i);
    return (int)(last - first) + 1;
}

/* Wraps pcall() so that, as in Redis, it returns the error of a failed redis.call as a string instead of a table. */
static int base_pcall(lua_State *L)
{
    fc_slice error;
    int results = call_original(L);
    if (!lua_toboolean(L, 1) && lua_istable(L, -1) && kvs_script_string_field(L, "err", &error)) {
        lua_pushlstring(L, error.p, error.n);
        lua_replace(L, -2);
    }
    return results;
}

/* Replaces xpcall(). When a hook raises an error, Lua runs the error handler with hooks disabled, so a looping handler
 * could not be killed. This version calls the handler after the stack has been unwound, which scripts cannot detect
 * without the debug library. */
static int base_xpcall(lua_State *L)
{
    luaL_checkany(L, 2);
    lua_settop(L, 2);
    lua_insert(L, 1);
    bool ok = lua_pcall(L, 0, LUA_MULTRET, 0) == 0;
    if (ok) {
        lua_remove(L, 1);
    } else {
        kvs_script_check(L);
        if (lua_pcall(L, 1, 1, 0)) {
            lua_pop(L, 1);
            lua_pushliteral(L, "error in error handling");
        }
    }
    luaL_checkstack(L, 1, "too many results");
    lua_pushboolean(L, ok);
    lua_insert(L, 1);
    return lua_gettop(L);
}

/* --- Lua's table library ------------------------------------------------------------------------------------------ */

/* Raises an error if argument 1 is a read-only table, and otherwise returns its length. This check is needed because
 * the table library bypasses __newindex. */
static int check_writable(lua_State *L)
{
    luaL_checktype(L, 1, LUA_TTABLE);
    if (lua_getmetatable(L, 1)) {
        lua_getfield(L, LUA_REGISTRYINDEX, PROXIES);
        lua_pushvalue(L, 1);
        lua_rawget(L, -2);
        if (lua_toboolean(L, -1))
            luaL_error(L, "Attempt to modify a readonly table");
        lua_pop(L, 3);
    }
    size_t length = lua_objlen(L, 1);
    luaL_argcheck(L, length < INT_MAX, 1, "table is too long");
    return (int)length;
}

/* Sets t[to] = t[from], where t is Lua argument 1, and periodically lets the script yield or abort. The caller's loop
 * can be very long despite the memory limit: Lua can report a length of 2**30 for a sparse table of 31 elements. */
static void move_element(lua_State *L, int from, int to)
{
    if (from % 1024 == 0)
        kvs_script_check(L);
    lua_rawgeti(L, 1, from);
    lua_rawseti(L, 1, to);
}

static int table_insert(lua_State *L)
{
    int end = check_writable(L) + 1, argc = lua_gettop(L);
    if (argc != 2 && argc != 3)
        return luaL_error(L, "wrong number of arguments to 'insert'");
    int position = argc == 3 ? luaL_checkint(L, 2) : end;
    for (; end > position; end--)
        move_element(L, end - 1, end);
    lua_rawseti(L, 1, position);
    return 0;
}

static int table_remove(lua_State *L)
{
    int length = check_writable(L), position = luaL_optint(L, 2, length);
    if (position < 1 || position > length)
        return 0;
    lua_rawgeti(L, 1, position);
    for (; position < length; position++)
        move_element(L, position + 1, position);
    lua_pushnil(L);
    lua_rawseti(L, 1, length);
    return 1;
}

/* Interruptible comparator for table.sort. Its upvalue is the script's comparison function, or nil. */
static int compare(lua_State *L)
{
    kvs_script_check(L);
    if (lua_isnil(L, lua_upvalueindex(1))) {
        lua_pushboolean(L, lua_lessthan(L, 1, 2));
    } else {
        lua_pushvalue(L, lua_upvalueindex(1));
        lua_insert(L, 1);
        lua_call(L, 2, 1);
    }
    return 1;
}

static int table_sort(lua_State *L)
{
    luaL_argcheck(L, check_writable(L) < INT_MAX / 2, 1, "table is too long");
    lua_settop(L, 2);
    if (lua_isnil(L, 2) || lua_iscfunction(L, 2))
        lua_pushcclosure(L, compare, 1);
    return call_original(L);
}

/* --- string, math and bit ----------------------------------------------------------------------------------------- */

static int string_rep(lua_State *L)
{
    size_t n;
    const char *text = luaL_checklstring(L, 1, &n);
    int count = luaL_checkint(L, 2);
    size_t total = count > 0 ? n * (size_t)count : 0;
    char *p = lua_newuserdata(L, total);
    if (total)
        memcpy(p, text, n);
    for (; n < total; n *= 2)
        memcpy(p + n, p, n < total - n ? n : total - n);
    lua_pushlstring(L, p, total);
    return 1;
}

/* Replaces math.random with a per-script generator. The C library's would share its state with other scripts and the
 * rest of the process. */
static int math_random(lua_State *L)
{
    double part = (double)(fc_hash_next(&kvs_script_context(L)->random) >> 11) / (double)(1ull << 53);
    int argc = lua_gettop(L);
    if (argc > 2)
        return luaL_error(L, "wrong number of arguments");
    double low = argc == 2 ? luaL_checkint(L, 1) : 1, high = argc ? luaL_checkint(L, argc) : 1;
    luaL_argcheck(L, low <= high, argc, "interval is empty");
    lua_pushnumber(L, argc ? low + (double)(uint64_t)(part * (high - low + 1)) : part);
    return 1;
}

static int math_randomseed(lua_State *L)
{
    kvs_script_context(L)->random = (uint64_t)luaL_checkinteger(L, 1);
    return 0;
}

/* Wraps bit.tohex, which overflows a buffer if the number of digits is -2^31 (CVE-2024-31449). */
static int bit_tohex(lua_State *L)
{
    if (lua_gettop(L) >= 2) {
        lua_Number digits = luaL_checknumber(L, 2);
        lua_pushnumber(L, digits < -8 ? -8 : digits < 8 ? digits : 8);
        lua_replace(L, 2);
    }
    return call_original(L);
}

/* --- the environment ---------------------------------------------------------------------------------------------- */

static void open_library(lua_State *L, lua_CFunction open, const char *name, const luaL_Reg *replacements)
{
    lua_pushcfunction(L, open);
    lua_call(L, 0, 0);
    lua_getglobal(L, name);
    for (const luaL_Reg *r = replacements; r->name; r++) {
        lua_getfield(L, -1, r->name);
        lua_pushcclosure(L, r->func, 1);
        lua_setfield(L, -2, r->name);
    }
    if (open == luaopen_string)
        luaL_register(L, NULL, kvs_script_pattern_functions);
    lua_pop(L, 1);
}

void kvs_script_open_sandbox(lua_State *L)
{
    static const luaL_Reg
        base[] = {{"unpack", base_unpack}, {"pcall", base_pcall}, {"xpcall", base_xpcall}, {NULL, NULL}},
        table[] = {{"insert", table_insert}, {"remove", table_remove}, {"sort", table_sort}, {NULL, NULL}},
        string[] = {{"rep", string_rep}, {NULL, NULL}},
        math[] = {{"random", math_random}, {"randomseed", math_randomseed}, {NULL, NULL}},
        bit[] = {{"tohex", bit_tohex}, {NULL, NULL}};
    open_library(L, luaopen_base, "_G", base);
    open_library(L, luaopen_table, "table", table);
    open_library(L, luaopen_string, "string", string);
    open_library(L, luaopen_math, "math", math);
    open_library(L, luaopen_bit, "bit", bit);
    kvs_script_open_cjson(L);
    kvs_script_open_cmsgpack(L);
    kvs_script_open_struct(L);
    kvs_script_open_api(L);
    if (luaL_loadbuffer(L, PRELUDE, sizeof PRELUDE - 1, "=sandbox"))
        lua_error(L);
    lua_newtable(L);
    lua_pushvalue(L, -1);
    lua_setfield(L, LUA_REGISTRYINDEX, PROXIES);
    lua_call(L, 1, 1);
}
