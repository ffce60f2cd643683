/* The standard library that scripts see.
 *
 * Globals and library tables are read-only proxies, so a script leaves nothing behind for the next one. Nothing that
 * loads bytecode, tunes the garbage collector or reaches environments and shared metatables is exposed, which rules out
 * CVE-2022-0543, CVE-2022-24735, CVE-2024-46981 and CVE-2025-46818.
 *
 * Lua's hook cannot interrupt a C function. Each function whose running time is not bounded by the size of the heap is
 * therefore wrapped or replaced here, or in patterns.c. */
#include <lua5.1/lualib.h>
/* This header needs lua_State. */
#include <lua5.1/lua-bitop.h>

#include "interpreter.h"

#define UNPACK_MAX 8000 /* Limit on the results of unpack(); equals Lua's LUAI_MAXCSTACK. */

static const char READ_ONLY[] = "Attempt to modify a readonly table";

static const char PRELUDE[] =
    "getmetatable('').__metatable = false\n"
    "string.dump, string.gfind = nil, string.gmatch\n"
    "function table.foreach(t, f)\n"
    "    for k, v in pairs(t) do local result = f(k, v) if result ~= nil then return result end end\n"
    "end\n"
    "function table.foreachi(t, f)\n"
    "    for i = 1, #t do local result = f(i, rawget(t, i)) if result ~= nil then return result end end\n"
    "end\n"
    "function load(read, name)\n"
    "    local pieces = {}\n"
    "    while true do\n"
    "        local ok, piece = pcall(read)\n"
    "        if not ok then return nil, piece end\n"
    "        if piece == nil or piece == '' then return loadstring(table.concat(pieces), name or '=(load)') end\n"
    "        if type(piece) ~= 'string' then return nil, 'reader function must return a string' end\n"
    "        pieces[#pieces + 1] = piece\n"
    "    end\n"
    "end\n";

/* Calls the standard library function that the current wrapper replaces, which is stored in its first upvalue. */
static int call_original(lua_State *L) { return lua_tocfunction(L, lua_upvalueindex(1))(L); }

/* --- read-only tables --------------------------------------------------------------------------------------------- */

static int refuse_write(lua_State *L) { return luaL_error(L, READ_ONLY); }

static int refuse_read(lua_State *L)
{
    if (!lua_isstring(L, 2))
        return luaL_error(L, "the name of a global variable must be a string or number");
    return luaL_error(L, "Script attempted to access nonexistent global variable '%s'", lua_tostring(L, 2));
}

/* A proxy is an empty table, whose hidden metatable has the real table as __index. */
void kvs_script_make_read_only(lua_State *L, bool strict)
{
    if (strict) {
        lua_createtable(L, 0, 1);
        lua_pushcfunction(L, refuse_read);
        lua_setfield(L, -2, "__index");
        lua_setmetatable(L, -2);
    }
    lua_newtable(L);
    lua_createtable(L, 0, 3);
    lua_pushvalue(L, -3);
    lua_setfield(L, -2, "__index");
    lua_pushcfunction(L, refuse_write);
    lua_setfield(L, -2, "__newindex");
    lua_pushboolean(L, false);
    lua_setfield(L, -2, "__metatable");
    lua_setmetatable(L, -2);
    lua_remove(L, -2);
}

/* Returns whether argument 1, which must be a table, is read-only. */
static bool is_proxy(lua_State *L)
{
    luaL_checktype(L, 1, LUA_TTABLE);
    if (!luaL_getmetafield(L, 1, "__newindex"))
        return false;
    bool found = lua_tocfunction(L, -1) == refuse_write;
    lua_pop(L, 1);
    return found;
}

/* Wraps rawget() and next(), which must look at the real table and never return it. */
static int read_through_proxy(lua_State *L)
{
    if (is_proxy(L) && luaL_getmetafield(L, 1, "__index"))
        lua_replace(L, 1);
    return call_original(L);
}

/* Wraps rawset() and setmetatable(). */
static int write_unless_proxy(lua_State *L) { return is_proxy(L) ? kvs_script_raise(L, READ_ONLY) : call_original(L); }

/* Replaces pairs(). Its upvalue is the wrapper of next(). */
static int base_pairs(lua_State *L)
{
    luaL_checktype(L, 1, LUA_TTABLE);
    lua_pushvalue(L, lua_upvalueindex(1));
    lua_pushvalue(L, 1);
    lua_pushnil(L);
    return 3;
}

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

static int base_loadstring(lua_State *L)
{
    fc_slice source;
    source.p = luaL_checklstring(L, 1, &source.n);
    bool compiled = kvs_script_compile(L, source, luaL_optstring(L, 2, source.p));
    kvs_script_check(L);
    if (compiled)
        return 1;
    lua_pushnil(L);
    lua_insert(L, -2);
    return 2;
}

/* Wraps collectgarbage() without the options that would change the collector for later scripts. */
static int base_collectgarbage(lua_State *L)
{
    static const char *const OPTIONS[] = {"collect", "count", "step", NULL};
    luaL_checkoption(L, 1, "collect", OPTIONS);
    luaL_argcheck(L, luaL_optnumber(L, 2, 0) >= 0 && luaL_optnumber(L, 2, 0) <= INT_MAX, 2, "invalid step size");
    kvs_script_check(L);
    return call_original(L);
}

/* Wraps coroutine.create() and coroutine.wrap(). The latter returns a function whose upvalue is the coroutine. */
static int coroutine_new(lua_State *L)
{
    call_original(L);
    int result = lua_gettop(L);
    if (lua_isfunction(L, result))
        lua_getupvalue(L, result, 1);
    kvs_script_watch(lua_tothread(L, -1));
    lua_settop(L, result);
    return 1;
}

/* --- Lua's table library ------------------------------------------------------------------------------------------ */

/* Raises an error if argument 1 is a read-only table, and otherwise returns its length. This check is needed because
 * the table library bypasses __newindex. */
static int check_writable(lua_State *L)
{
    if (is_proxy(L))
        kvs_script_raise(L, READ_ONLY);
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
 * rest of the process. The algorithm is that of POSIX lrand48, so a seed gives the same numbers as in Redis. */
static int math_random(lua_State *L)
{
    uint64_t *state = &kvs_script_context(L)->random;
    *state = *state * 0x5DEECE66Du + 11;
    double part = (double)((*state >> 17 & INT32_MAX) % INT32_MAX) / INT32_MAX;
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
    kvs_script_context(L)->random = (uint64_t)luaL_checkinteger(L, 1) << 16 | 0x330E;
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

/* Replaces functions of the global table `name`. Each replacement has the original as its upvalue. */
static void replace_functions(lua_State *L, const char *name, const luaL_Reg *replacements)
{
    lua_getglobal(L, name);
    for (const luaL_Reg *r = replacements; r->name; r++) {
        lua_getfield(L, -1, r->name);
        lua_pushcclosure(L, r->func, 1);
        lua_setfield(L, -2, r->name);
    }
    lua_pop(L, 1);
}

static void open_libraries(lua_State *L)
{
    static const lua_CFunction OPENERS[] = {
        luaopen_base, luaopen_table,         luaopen_string,           luaopen_math,
        luaopen_bit,  kvs_script_open_cjson, kvs_script_open_cmsgpack, kvs_script_open_struct};
    static const luaL_Reg base[] = {{"unpack", base_unpack},
                                    {"pcall", base_pcall},
                                    {"xpcall", base_xpcall},
                                    {"next", read_through_proxy},
                                    {"rawget", read_through_proxy},
                                    {"rawset", write_unless_proxy},
                                    {"setmetatable", write_unless_proxy},
                                    {"loadstring", base_loadstring},
                                    {"collectgarbage", base_collectgarbage},
                                    {NULL, NULL}},
                          coroutine[] = {{"create", coroutine_new}, {"wrap", coroutine_new}, {NULL, NULL}},
                          table[] = {{"insert", table_insert},
                                     {"remove", table_remove},
                                     {"sort", table_sort},
                                     {NULL, NULL}},
                          string[] = {{"rep", string_rep}, {NULL, NULL}},
                          math[] = {{"random", math_random}, {"randomseed", math_randomseed}, {NULL, NULL}},
                          bit[] = {{"tohex", bit_tohex}, {NULL, NULL}};
    for (size_t i = 0; i < FC_ARRAY_LEN(OPENERS); i++) {
        lua_pushcfunction(L, OPENERS[i]);
        lua_call(L, 0, 0);
    }
    replace_functions(L, "_G", base);
    replace_functions(L, "coroutine", coroutine);
    replace_functions(L, "table", table);
    replace_functions(L, "string", string);
    replace_functions(L, "math", math);
    replace_functions(L, "bit", bit);
    luaL_register(L, "string", kvs_script_pattern_functions);
    lua_getglobal(L, "next");
    lua_pushcclosure(L, base_pairs, 1);
    lua_setglobal(L, "pairs");
    kvs_script_open_api(L);
    if (luaL_loadbuffer(L, PRELUDE, sizeof PRELUDE - 1, OWN_CHUNK))
        lua_error(L);
    lua_call(L, 0, 0);
}

void kvs_script_open_sandbox(lua_State *L)
{
    static const char *const EXPOSED[] = {
        "_VERSION", "assert",       "bit",      "cjson",    "cmsgpack",   "collectgarbage", "coroutine",    "error",
        "gcinfo",   "getmetatable", "ipairs",   "load",     "loadstring", "math",           "next",         "pairs",
        "pcall",    "rawequal",     "rawget",   "rawset",   "redis",      "select",         "setmetatable", "string",
        "struct",   "table",        "tonumber", "tostring", "type",       "unpack",         "xpcall"};
    open_libraries(L);
    lua_newtable(L);
    for (size_t i = 0; i < FC_ARRAY_LEN(EXPOSED); i++) {
        lua_getglobal(L, EXPOSED[i]);
        if (lua_istable(L, -1))
            kvs_script_make_read_only(L, false);
        lua_setfield(L, -2, EXPOSED[i]);
    }
    lua_pushvalue(L, -1);
    kvs_script_make_read_only(L, true);
    lua_pushvalue(L, -1);
    lua_setfield(L, LUA_REGISTRYINDEX, ENVIRONMENT);
    lua_setfield(L, -2, "_G");
    lua_setfield(L, LUA_REGISTRYINDEX, GLOBALS);
}

void kvs_script_set_arguments(lua_State *L)
{
    lua_getfield(L, LUA_REGISTRYINDEX, GLOBALS);
    lua_insert(L, -3);
    lua_setfield(L, -3, "ARGV");
    lua_setfield(L, -2, "KEYS");
    lua_pop(L, 1);
}
