/* Opens the interpreter's libraries, and runs the server's own Lua files. The libraries `package`, `debug`, `io` and
 * `os` are never opened. */
#include <lualib.h>
#include <time.h>

#include "interpreter.h"

/* This header does not declare lua_State itself. */
#include <lua-bitop.h>

/* Defines the string kvs_<name>_lua, which holds the text of <name>.lua. */
#define EMBED(name)                                                                           \
    __asm__(".pushsection .rodata\nkvs_" #name "_lua: .incbin \"kv/features/scripting/" #name \
            ".lua\"\n.byte 0\n.popsection");                                                  \
    extern const char kvs_##name##_lua[] __attribute__((visibility("hidden")))

EMBED(sandbox);
EMBED(functions);

/* Implements os.clock, which is the only function of `os` in Redis. */
static int read_cpu_clock(lua_State *L)
{
    lua_pushnumber(L, (lua_Number)clock() / CLOCKS_PER_SEC);
    return 1;
}

/* Runs one of the server's Lua files. Its argument is the registry, to which the C functions `natives` are added
 * first. */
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
        luaopen_base,           luaopen_table,         luaopen_string,
        luaopen_math,           luaopen_bit,           kvs_script_install_wrappers,
        kvs_script_open_api,    kvs_script_open_cjson, kvs_script_open_cmsgpack,
        kvs_script_open_struct,
    };
    static const luaL_Reg NATIVES[] = {{"read_only", kvs_script_new_view}, {"clock", read_cpu_clock}, {NULL, NULL}};
    for (size_t i = 0; i < FC_ARRAY_LEN(OPENERS); i++) {
        lua_pushcfunction(L, OPENERS[i]);
        lua_call(L, 0, 0);
    }
    run_file(L, kvs_sandbox_lua, NATIVES);
    run_file(L, kvs_functions_lua, kvs_function_natives);
}

/* Pops two values, and stores them as KEYS and ARGV in the real table behind the read-only globals. */
void kvs_script_set_arguments(lua_State *L)
{
    lua_getfield(L, LUA_REGISTRYINDEX, GLOBALS);
    lua_insert(L, -3);
    lua_setfield(L, -3, "ARGV");
    lua_setfield(L, -2, "KEYS");
    lua_pop(L, 1);
}
