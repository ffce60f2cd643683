/* The standard library that scripts see.
 *
 * Globals and library tables are read-only proxies, so a script leaves nothing behind for the next one. Nothing that
 * loads bytecode, tunes the garbage collector or reaches environments and shared metatables is exposed, which rules out
 * CVE-2022-0543, CVE-2022-24735, CVE-2024-46981 and CVE-2025-46818.
 * The libraries `jit`, `ffi`, `package`, `debug`, `io` and `os` are never opened. */
#include <luajit-2.1/lualib.h>

#include "interpreter.h"

/* Returns the exposed globals and their read-only view. A wrapper calls its original in a tail call, so that errors
 * show the script's position.
 *
 * xpcall calls its handler after unwinding, because hooks are off while the error of a hook is handled, so a looping
 * handler could not be killed. Coroutines need a Lua function, so that the hook sees the depth of their nesting. As in
 * Redis, pcall returns the error of redis.call as a string. */
static const char PRELUDE[] =
    "local read_only, compile, random, randomseed, is_c_function = ...\n"
    "local G, real, insert, tohex = {}, {}, table.insert, bit.tohex\n"
    "local function pick(from, to, names) for n in names:gmatch('%S+') do to[n] = from[n] end return to end\n"
    "local function refuse() error('Attempt to modify a readonly table', 0) end\n"
    "pick(_G, G, [[_VERSION assert bit cjson cmsgpack coroutine error gcinfo getmetatable ipairs math rawequal\n"
    "              redis select string struct tonumber tostring type unpack]])\n"
    "G.table = pick(table, {}, 'concat foreach foreachi getn maxn remove sort')\n"
    "getmetatable('').__metatable = false\n"
    "string.dump, string.gfind, math.mod = nil, string.gmatch, math.fmod\n"
    "G.loadstring, math.random, math.randomseed = compile, random, randomseed\n"
    "function G.rawget(t, ...) return rawget(real[t] or t, ...) end\n"
    "function G.next(t, key) return next(real[t] or t, key) end\n"
    "function G.pairs(t) if real[t] then return G.next, t, nil end return pairs(t) end\n"
    "function G.rawset(t, ...) return (real[t] and refuse or rawset)(t, ...) end\n"
    "function G.setmetatable(t, ...) return (real[t] and refuse or setmetatable)(t, ...) end\n"
    "function G.table.insert(t, ...) return (real[t] and refuse or insert)(t, ...) end\n"
    "function bit.tohex(x, n) return tohex(x, math.max(-8, math.min(8, n or 8))) end\n"
    "for name, new in pairs{create = coroutine.create, wrap = coroutine.wrap} do\n"
    "    coroutine[name] = function(f) return new(not is_c_function(f) and f) end\n"
    "end\n"
    "local function unwrap(ok, ...)\n"
    "    local text = not ok and type(...) == 'table' and rawget(..., 'err')\n"
    "    if type(text) == 'string' then return ok, text end\n"
    "    return ok, ...\n"
    "end\n"
    "function G.pcall(...) return unwrap(pcall(...)) end\n"
    "local function handle(handler, ok, ...)\n"
    "    if ok then return ok, ... end\n"
    "    local handled, result = pcall(handler, ...)\n"
    "    return ok, not handled and 'error in error handling' or result\n"
    "end\n"
    "function G.xpcall(f, handler) return handle(handler, pcall(f)) end\n"
    "function G.collectgarbage(option)\n"
    "    if option == nil or option == 'collect' or option == 'count' or option == 'step' then\n"
    "        return collectgarbage(option)\n"
    "    end\n"
    "    error(\"collectgarbage accepts only 'collect', 'count' and 'step'\", 2)\n"
    "end\n"
    "function G.load(read, name)\n"
    "    local pieces = {}\n"
    "    while true do\n"
    "        local ok, piece = G.pcall(read)\n"
    "        if not ok then return nil, piece end\n"
    "        if piece == nil or piece == '' then return compile(table.concat(pieces), name or '=(load)') end\n"
    "        if type(piece) ~= 'string' then return nil, 'reader function must return a string' end\n"
    "        pieces[#pieces + 1] = piece\n"
    "    end\n"
    "end\n"
    "for name, value in pairs(G) do\n"
    "    if type(value) == 'table' then G[name] = read_only(value, false) real[G[name]] = value end\n"
    "end\n"
    "G._G = read_only(G, true)\n"
    "real[G._G] = G\n"
    "return G, G._G\n";

/* --- read-only tables --------------------------------------------------------------------------------------------- */

static int refuse_write(lua_State *L) { return luaL_error(L, "Attempt to modify a readonly table"); }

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

/* --- the arguments of PRELUDE ------------------------------------------------------------------------------------- */

static int read_only(lua_State *L)
{
    lua_pushvalue(L, 1);
    kvs_script_make_read_only(L, lua_toboolean(L, 2));
    return 1;
}

static int is_c_function(lua_State *L)
{
    lua_pushboolean(L, lua_iscfunction(L, 1));
    return 1;
}

static int base_loadstring(lua_State *L)
{
    fc_slice source;
    source.p = luaL_checklstring(L, 1, &source.n);
    if (kvs_script_compile(L, source, luaL_optstring(L, 2, source.p)))
        return 1;
    lua_pushnil(L);
    lua_insert(L, -2);
    return 2;
}

/* Replaces math.random with a per-script generator. LuaJIT's would share its state with other scripts.
 * The algorithm is that of POSIX lrand48, so a seed gives the same numbers as in Redis. */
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

/* --- the environment ---------------------------------------------------------------------------------------------- */

void kvs_script_open_sandbox(lua_State *L)
{
    static const lua_CFunction OPENERS[] = {
        luaopen_base, luaopen_table,         luaopen_string,           luaopen_math,
        luaopen_bit,  kvs_script_open_cjson, kvs_script_open_cmsgpack, kvs_script_open_struct};
    static const lua_CFunction ARGUMENTS[] = {read_only, base_loadstring, math_random, math_randomseed, is_c_function};
    for (size_t i = 0; i < FC_ARRAY_LEN(OPENERS); i++) {
        lua_pushcfunction(L, OPENERS[i]);
        lua_call(L, 0, 0);
    }
    kvs_script_open_api(L);
    if (luaL_loadbuffer(L, PRELUDE, sizeof PRELUDE - 1, OWN_CHUNK))
        lua_error(L);
    for (size_t i = 0; i < FC_ARRAY_LEN(ARGUMENTS); i++)
        lua_pushcfunction(L, ARGUMENTS[i]);
    lua_call(L, FC_ARRAY_LEN(ARGUMENTS), 2);
    lua_setfield(L, LUA_REGISTRYINDEX, ENVIRONMENT);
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
