/* Sets up the interpreter's libraries, and provides the C functions of sandbox.lua. The libraries `jit`, `ffi`,
 * `package`, `debug`, `io` and `os` are never opened. */
#include <lualib.h>

#include "interpreter.h"

/* Defines the string kvs_<name>_lua, which holds the text of <name>.lua. */
#define EMBED(name)                                                                                                   \
    __asm__(".pushsection .rodata\nkvs_" #name "_lua: .incbin \"kv/scripting/" #name ".lua\"\n.byte 0\n.popsection"); \
    extern const char kvs_##name##_lua[] __attribute__((visibility("hidden")))

EMBED(sandbox);
EMBED(functions);

static int on_json_setting(lua_State *L)
{
    kvs_script_context(L)->json_configured = true;
    return 0;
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

static void run_file(lua_State *L, const char *text, const luaL_Reg *natives)
{
    if (luaL_loadbuffer(L, text, strlen(text), OWN_CHUNK))
        lua_error(L);
    lua_pushvalue(L, LUA_REGISTRYINDEX);
    luaL_register(L, NULL, natives);
    lua_call(L, 1, 0);
}

void kvs_script_open_sandbox(lua_State *L)
{
    static const lua_CFunction OPENERS[] = {
        luaopen_base, luaopen_table,       luaopen_string,           luaopen_math,
        luaopen_bit,  kvs_script_open_api, kvs_script_open_cmsgpack, kvs_script_open_struct};
    static const luaL_Reg NATIVES[] = {{"compile", base_loadstring},
                                       {"random", math_random},
                                       {"randomseed", math_randomseed},
                                       {"is_c_function", is_c_function},
                                       {"decode_json", kvs_script_decode_json},
                                       {"encode_json", kvs_script_encode_json},
                                       {"on_json_setting", on_json_setting},
                                       {NULL, NULL}};
    for (size_t i = 0; i < FC_ARRAY_LEN(OPENERS); i++) {
        lua_pushcfunction(L, OPENERS[i]);
        lua_call(L, 0, 0);
    }
    run_file(L, kvs_sandbox_lua, NATIVES);
    run_file(L, kvs_functions_lua, kvs_function_natives);
}

void kvs_script_set_arguments(lua_State *L)
{
    lua_getfield(L, LUA_REGISTRYINDEX, GLOBALS);
    lua_insert(L, -3);
    lua_setfield(L, -3, "ARGV");
    lua_setfield(L, -2, "KEYS");
    lua_pop(L, 1);
}
