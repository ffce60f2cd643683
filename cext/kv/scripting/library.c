/* Runs the code of a function library, which calls redis.register_function.
 *
 * As in Redis, that code sees only a small `redis` table while it loads. It cannot read keys, the time or random
 * numbers, so it registers the same functions on every node. */
#include "fc/base/slice.h"
#include "interpreter.h"

static bool is_word(const char *text, const char *word)
{
    return fc_slice_is_nocase((fc_slice){text, strlen(text)}, word);
}

/* The time limit, in slices of 10 ms. Unlike a clock, it does not run out while the process is not scheduled. */
#define RUN_SLICES 50u

const char *kvs_library_push_lower(lua_State *L, fc_slice text)
{
    luaL_Buffer lower;
    luaL_buffinit(L, &lower);
    for (size_t i = 0; i < text.n; i++)
        luaL_addchar(&lower, fc_ascii_lower(text.p[i]));
    luaL_pushresult(&lower);
    return lua_tostring(L, -1);
}

/* Replaces the array of flag names on top of the stack with their bits. */
static void convert_flags(lua_State *L)
{
    int flags = 0;
    for (int at = 1; lua_rawgeti(L, -1, at), !lua_isnil(L, -1); at++, lua_pop(L, 1)) {
        const char *name = lua_isstring(L, -1) ? lua_tostring(L, -1) : "";
        int i = 0;
        while (kvs_script_flag_names[i] && !is_word(name, kvs_script_flag_names[i]))
            i++;
        if (!kvs_script_flag_names[i])
            kvs_script_raise(L, "unknown flag given");
        flags |= 1 << i;
    }
    lua_pop(L, 2);
    lua_pushinteger(L, flags);
}

/* Replaces the table of named arguments with its values, each at the stack index of its FUNCTION_* constant. */
static void read_named_arguments(lua_State *L)
{
    static const char *const NAMES[] = {NULL, "function_name", "callback", "description", "flags"};
    if (!lua_istable(L, 1))
        kvs_script_raise(L, "calling redis.register_function with a single argument is only applicable to Lua table "
                            "(representing named arguments).");
    lua_settop(L, FUNCTION_FLAGS + 1);
    for (lua_pushnil(L); lua_next(L, 1);) {
        int i = FUNCTION_NAME;
        if (lua_type(L, -2) != LUA_TSTRING)
            kvs_script_raise(L, "named argument key given to redis.register_function is not a string");
        while (i <= FUNCTION_FLAGS && !is_word(lua_tostring(L, -2), NAMES[i]))
            i++;
        if (i > FUNCTION_FLAGS)
            kvs_script_raise(L, "unknown argument given to redis.register_function");
        if (i == FUNCTION_FLAGS && !lua_istable(L, -1))
            kvs_script_raise(L,
                             "flags argument to redis.register_function must be a table representing function flags");
        if (i == FUNCTION_FLAGS)
            convert_flags(L);
        else if (i == FUNCTION_CALLBACK ? !lua_isfunction(L, -1) : !lua_isstring(L, -1))
            kvs_script_raise(L, "%s argument given to redis.register_function must be a %s", NAMES[i],
                             i == FUNCTION_CALLBACK ? "function" : "string");
        lua_replace(L, i + 1);
    }
    lua_remove(L, 1);
    if (lua_isnil(L, FUNCTION_NAME) || lua_isnil(L, FUNCTION_CALLBACK))
        kvs_script_raise(L, "redis.register_function must get a %s argument",
                         lua_isnil(L, FUNCTION_NAME) ? "function name" : "callback");
}

/* Implements redis.register_function. Its upvalues are the table of functions and the loading library's environment. */
static int register_function(lua_State *L)
{
    int argc = lua_gettop(L);
    luaL_getmetafield(L, lua_upvalueindex(2), "__index");
    lua_getfield(L, LUA_REGISTRYINDEX, GLOBALS);
    if (lua_rawequal(L, -1, -2))
        return kvs_script_raise(L, "redis.register_function can only be called on FUNCTION LOAD command");
    lua_settop(L, argc);
    if (argc == 1)
        read_named_arguments(L);
    else if (argc != 2)
        return kvs_script_raise(L, "wrong number of arguments to redis.register_function");
    else if (!lua_isstring(L, FUNCTION_NAME))
        return kvs_script_raise(L, "first argument to redis.register_function must be a string");
    else if (!lua_isfunction(L, FUNCTION_CALLBACK))
        return kvs_script_raise(L, "second argument to redis.register_function must be a function");
    fc_slice name;
    name.p = lua_tolstring(L, FUNCTION_NAME, &name.n);
    lua_settop(L, FUNCTION_FLAGS);
    lua_pushvalue(L, FUNCTION_NAME);
    kvs_library_check_name(L);
    const char *key = kvs_library_push_lower(L, name);
    lua_getfield(L, lua_upvalueindex(1), key);
    if (!lua_isnil(L, -1))
        return kvs_script_raise(L, "Function already exists in the library");
    lua_createtable(L, FUNCTION_FLAGS, 0);
    for (int i = FUNCTION_NAME; i <= FUNCTION_FLAGS; i++) {
        lua_pushvalue(L, i);
        lua_rawseti(L, -2, i);
    }
    lua_setfield(L, lua_upvalueindex(1), key);
    return 0;
}

/* Pushes the read-only globals of a library that registers its functions in the table on top of the stack. */
static void push_loading_environment(lua_State *L)
{
    int functions = lua_gettop(L), globals = functions + 1, environment = functions + 2;
    lua_newtable(L);
    lua_pushvalue(L, globals);
    kvs_script_make_read_only(L, true);
    lua_newtable(L);
    kvs_script_add_log_api(L);
    lua_pushvalue(L, functions);
    lua_pushvalue(L, environment);
    lua_pushcclosure(L, register_function, 2);
    lua_setfield(L, -2, "register_function");
    kvs_script_make_read_only(L, true);
    lua_setfield(L, globals, "redis");
    lua_remove(L, globals);
}

void kvs_library_load(lua_State *L, fc_slice body, bool timed)
{
    scripts *x = kvs_script_context(L);
    lua_newtable(L);
    int functions = lua_gettop(L), environment = functions + 1;
    push_loading_environment(L);
    if (!kvs_script_compile(L, body, "@user_function"))
        kvs_script_raise(L, "Error compiling function: %s", lua_tostring(L, -1));
    lua_pushvalue(L, environment);
    lua_setfenv(L, -2);
    x->last_slice = timed ? x->slices + RUN_SLICES : UINT64_MAX;
    int status = lua_pcall(L, 0, 1, 0);
    x->last_slice = UINT64_MAX;
    if (status)
        kvs_script_raise(L, "Error registering functions: %s", kvs_script_error_text(L));
    lua_pushnil(L);
    if (!lua_next(L, functions))
        kvs_script_raise(L, "No functions registered");
    /* The functions have inherited the environment. From now on, it shows the same globals as that of scripts. */
    lua_getfield(L, LUA_REGISTRYINDEX, ENVIRONMENT);
    lua_getmetatable(L, -1);
    lua_setmetatable(L, environment);
    lua_settop(L, functions);
}
