/* Wrappers and replacements for functions of Lua's standard library. Each exists for one of these reasons:
 *
 * - The original bypasses the metatable of a read-only view.
 * - The original can run for longer than the size of the heap explains, and Lua's hook cannot interrupt a C function.
 * - The original has a vulnerability that Redis has patched and distributions have not.
 * - Redis changes its behaviour.
 *
 * They are written in C, because an error names the position of the failed function's caller, which must be the script.
 */
#include <math.h>

#include "interpreter.h"

#define MOVES_PER_CHECK 1024

/* Runs the function that the current wrapper replaces, in the wrapper's own frame. It must have no upvalues. */
static int call_original(lua_State *L) { return lua_tocfunction(L, lua_upvalueindex(1))(L); }

/* --- the base library --------------------------------------------------------------------------------------------- */

/* Wraps rawget() and next(), which must look at the real table and never return it. */
static int read_through_view(lua_State *L)
{
    kvs_script_unwrap_view(L, 1);
    return call_original(L);
}

/* Wraps rawset() and setmetatable(). */
static int write_unless_view(lua_State *L)
{
    kvs_script_check_writable(L, 1);
    return call_original(L);
}

/* Replaces pairs(). Its upvalue is the wrapper of next(). */
static int base_pairs(lua_State *L)
{
    luaL_checktype(L, 1, LUA_TTABLE);
    lua_pushvalue(L, lua_upvalueindex(1));
    lua_pushvalue(L, 1);
    lua_pushnil(L);
    return 3;
}

/* Replaces unpack(), whose count of results can overflow in Lua 5.1.5 (CVE-2025-46817). */
static int base_unpack(lua_State *L)
{
    luaL_checktype(L, 1, LUA_TTABLE);
    int64_t first = luaL_optint(L, 2, 1);
    int64_t last = lua_isnoneornil(L, 3) ? (int)lua_objlen(L, 1) : luaL_checkint(L, 3);
    int64_t count = last - first + 1;
    if (count <= 0)
        return 0;
    if (count > LUAI_MAXCSTACK || !lua_checkstack(L, (int)count))
        return luaL_error(L, "too many results to unpack");
    for (int64_t i = first; i <= last; i++)
        lua_rawgeti(L, 1, (int)i);
    return (int)count;
}

/* Wraps pcall() so that, as in Redis, it returns the error of a failed redis.call as a string instead of a table. */
static int base_pcall(lua_State *L)
{
    fc_slice error;
    int results = call_original(L);
    /* The stack now holds the results of pcall: whether it succeeded and, if not, the error. */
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
    lua_insert(L, 1); /* The handler now lies below the function. */
    bool ok = lua_pcall(L, 0, LUA_MULTRET, 0) == 0;
    if (ok) {
        lua_remove(L, 1);
    } else {
        kvs_script_check(L);              /* A script that has been stopped must not run its handler. */
        if (lua_pcall(L, 1, 1, 0) != 0) { /* This calls the handler with the error. */
            lua_pop(L, 1);
            lua_pushliteral(L, "error in error handling");
        }
    }
    luaL_checkstack(L, 1, "too many results");
    lua_pushboolean(L, ok);
    lua_insert(L, 1);
    return lua_gettop(L);
}

/* Replaces loadstring(), which would accept bytecode and give the result the real globals. */
static int base_loadstring(lua_State *L)
{
    fc_slice source;
    source.p = luaL_checklstring(L, 1, &source.n);
    if (kvs_script_compile(L, source, luaL_optstring(L, 2, source.p)))
        return 1;
    /* Return nil and the error message that the compiler has pushed. */
    lua_pushnil(L);
    lua_insert(L, -2);
    return 2;
}

/* Wraps collectgarbage() without the options that would change the collector for later scripts (CVE-2024-46981). */
static int base_collectgarbage(lua_State *L)
{
    static const char *const OPTIONS[] = {"collect", "count", "step", NULL};
    luaL_checkoption(L, 1, "collect", OPTIONS);
    lua_Number step = luaL_optnumber(L, 2, 0);
    luaL_argcheck(L, step >= 0 && step <= INT_MAX, 2, "invalid step size");
    kvs_script_check(L);
    return call_original(L);
}

/* --- the table library -------------------------------------------------------------------------------------------- */

/* Returns the length of argument 1, which must be a table that the script may change. A sparse table of 31 elements can
 * have a length of 2**30, at which the arithmetic of table.sort would overflow. */
static int check_writable_array(lua_State *L)
{
    kvs_script_check_writable(L, 1);
    size_t length = lua_objlen(L, 1);
    luaL_argcheck(L, length < INT_MAX / 2, 1, "table is too long");
    return (int)length;
}

/* Sets t[to] = t[from], where t is argument 1. */
static void move_element(lua_State *L, int from, int to)
{
    if (from % MOVES_PER_CHECK == 0)
        kvs_script_check(L);
    lua_rawgeti(L, 1, from);
    lua_rawseti(L, 1, to);
}

/* Replaces table.insert, so that it refuses read-only views and can be interrupted while it shifts elements. */
static int table_insert(lua_State *L)
{
    int end = check_writable_array(L) + 1;
    int argc = lua_gettop(L);
    if (argc != 2 && argc != 3)
        return luaL_error(L, "wrong number of arguments to 'insert'");
    int position = argc == 3 ? luaL_checkint(L, 2) : end;
    for (; end > position; end--)
        move_element(L, end - 1, end);
    lua_rawseti(L, 1, position);
    return 0;
}

/* Replaces table.remove, so that it refuses read-only views and can be interrupted while it shifts elements. */
static int table_remove(lua_State *L)
{
    int length = check_writable_array(L);
    int position = luaL_optint(L, 2, length);
    if (position < 1 || position > length)
        return 0;
    lua_rawgeti(L, 1, position);
    for (; position < length; position++)
        move_element(L, position + 1, position);
    lua_pushnil(L);
    lua_rawseti(L, 1, length);
    return 1;
}

/* Calls its upvalue with two arguments, or compares them if the upvalue is nil. */
static int run_callback(lua_State *L)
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

/* Wraps table.foreach and table.foreachi. With a callback in C, they would run no instruction that the hook counts. */
static int table_foreach(lua_State *L)
{
    kvs_script_unwrap_view(L, 1);
    if (lua_iscfunction(L, 2)) {
        lua_settop(L, 2);
        /* The callback becomes the upvalue of run_callback, which takes its place and checks whether to stop. */
        lua_pushcclosure(L, run_callback, 1);
    }
    return call_original(L);
}

/* Wraps table.sort. Without a comparison written in Lua the hook would never run, so run_callback checks instead. */
static int table_sort(lua_State *L)
{
    check_writable_array(L);
    lua_settop(L, 2);
    if (lua_isnil(L, 2) || lua_iscfunction(L, 2))
        /* The comparison on top of the stack becomes the upvalue of run_callback, which takes its place. */
        lua_pushcclosure(L, run_callback, 1);
    return call_original(L);
}

/* --- string, math and bit ----------------------------------------------------------------------------------------- */

/* Replaces string.rep, which takes seconds to repeat an empty string, and finds out late that a result does not fit. */
static int string_rep(lua_State *L)
{
    size_t length;
    const char *text = luaL_checklstring(L, 1, &length);
    int count = luaL_checkint(L, 2);
    size_t total = 0;
    if (count > 0 && __builtin_mul_overflow(length, (size_t)count, &total))
        return luaL_error(L, "resulting string too large");
    char *p = lua_newuserdata(L, total);
    if (total)
        memcpy(p, text, length);
    /* Each copy doubles the part that is filled. */
    for (size_t filled = length; filled < total; filled *= 2) {
        size_t missing = total - filled;
        memcpy(p + filled, p, filled < missing ? filled : missing);
    }
    lua_pushlstring(L, p, total);
    return 1;
}

/* Replaces math.random with a per-script generator. The C library's would share its state with other scripts and the
 * rest of the process. The algorithm is that of POSIX lrand48, so a seed gives the same numbers as in Redis. */
static int math_random(lua_State *L)
{
    uint64_t *state = &kvs_script_context(L)->random;
    /* These are the constants of lrand48, whose result is bits 17 to 47 of the state. */
    *state = *state * 0x5DEECE66Du + 11;
    uint64_t drawn = (*state >> 17) & INT32_MAX;
    /* The modulo keeps the fraction below 1. */
    double fraction = (double)(drawn % INT32_MAX) / INT32_MAX;
    int argc = lua_gettop(L);
    if (argc > 2)
        return luaL_error(L, "wrong number of arguments");
    if (argc == 0) {
        lua_pushnumber(L, fraction);
        return 1;
    }
    double low = argc == 2 ? luaL_checkint(L, 1) : 1;
    double high = luaL_checkint(L, argc);
    luaL_argcheck(L, low <= high, argc, "interval is empty");
    uint64_t offset = (uint64_t)(fraction * (high - low + 1));
    lua_pushnumber(L, low + (double)offset);
    return 1;
}

/* Replaces math.randomseed, and sets the state as POSIX srand48 does. */
static int math_randomseed(lua_State *L)
{
    kvs_script_context(L)->random = (uint64_t)luaL_checkinteger(L, 1) << 16 | 0x330E;
    return 0;
}

/* Wraps bit.tohex, which overflows a buffer if the number of digits is -2^31 (CVE-2024-31449). */
static int bit_tohex(lua_State *L)
{
    if (lua_gettop(L) >= 2) {
        /* A 32-bit number has at most 8 hex digits. A negative count selects upper case. */
        lua_pushnumber(L, fmax(-8, fmin(8, luaL_checknumber(L, 2))));
        lua_replace(L, 2);
    }
    return call_original(L);
}

/* --- installation ------------------------------------------------------------------------------------------------- */

static const struct {
    const char *library;
    const char *name;
    lua_CFunction function;
} WRAPPERS[] = {
    {"_G", "collectgarbage", base_collectgarbage},
    {"_G", "loadstring", base_loadstring},
    {"_G", "next", read_through_view},
    {"_G", "pcall", base_pcall},
    {"_G", "rawget", read_through_view},
    {"_G", "rawset", write_unless_view},
    {"_G", "setmetatable", write_unless_view},
    {"_G", "unpack", base_unpack},
    {"_G", "xpcall", base_xpcall},
    {"bit", "tohex", bit_tohex},
    {"math", "random", math_random},
    {"math", "randomseed", math_randomseed},
    {"string", "rep", string_rep},
    {"table", "foreach", table_foreach},
    {"table", "foreachi", table_foreach},
    {"table", "insert", table_insert},
    {"table", "remove", table_remove},
    {"table", "sort", table_sort},
};

int kvs_script_install_wrappers(lua_State *L)
{
    for (size_t i = 0; i < FC_ARRAY_LEN(WRAPPERS); i++) {
        /* Replace the library's function with its wrapper, which keeps the original as its upvalue. */
        lua_getglobal(L, WRAPPERS[i].library);
        lua_getfield(L, -1, WRAPPERS[i].name);
        lua_pushcclosure(L, WRAPPERS[i].function, 1);
        lua_setfield(L, -2, WRAPPERS[i].name);
        lua_pop(L, 1);
    }
    /* pairs() must return the wrapper of next() that was just installed, so it gets that as its upvalue. */
    lua_getglobal(L, "next");
    lua_pushcclosure(L, base_pairs, 1);
    lua_setglobal(L, "pairs");
    luaL_register(L, "string", kvs_script_pattern_functions);
    return 0;
}
