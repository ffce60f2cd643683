/* The `cjson` table and its settings, with the interface of lua-cjson 2.1.0. We do not link that library: it allocates
 * outside the memory limit, cannot be interrupted, and overflows at 2 GB (CVE-2022-24834).
 *
 * Each instance keeps its settings in a userdata, which is the first upvalue of its functions. */
#include "interpreter.h"

#define GLOBAL_SETTINGS "json_settings" /* The registry's key for the settings of the global instance. */

static const json_settings DEFAULTS = {.sparse_ratio = 2,
                                       .sparse_safe = 10,
                                       .encode_max_depth = 1000,
                                       .precision = 14,
                                       .keep_buffer = JSON_ON,
                                       .decode_max_depth = 1000,
                                       .decode_invalid_numbers = JSON_ON};

/* These are in the order of JSON_OFF, JSON_ON and JSON_NULL. */
static const char *const SWITCH[] = {"off", "on", NULL};
static const char *const SWITCH_OR_NULL[] = {"off", "on", "null", NULL};

/* Returns the settings for a function that takes `count` optional arguments. */
static json_settings *begin_change(lua_State *L, int count)
{
    luaL_argcheck(L, lua_gettop(L) <= count, count + 1, "found too many arguments");
    lua_settop(L, count);
    kvs_script_context(L)->json_configured = true;
    return json_settings_of(L);
}

/* Stores the argument at `index` unless it is nil, and pushes the setting's value. */
static int update_integer(lua_State *L, int index, int *setting, int min, int max)
{
    if (!lua_isnil(L, index)) {
        lua_Integer value = luaL_checkinteger(L, index);
        if (value < min || value > max)
            luaL_argerror(L, index, lua_pushfstring(L, "expected integer between %d and %d", min, max));
        *setting = (int)value;
    }
    lua_pushinteger(L, *setting);
    return 1;
}

/* Works like update_integer, for an argument that is a boolean or one of `choices`. */
static int update_choice(lua_State *L, int index, int *setting, const char *const *choices)
{
    if (lua_isboolean(L, index))
        *setting = lua_toboolean(L, index) ? JSON_ON : JSON_OFF;
    else if (!lua_isnil(L, index))
        *setting = luaL_checkoption(L, index, NULL, choices);
    if (*setting == JSON_NULL)
        lua_pushstring(L, choices[JSON_NULL]);
    else
        lua_pushboolean(L, *setting == JSON_ON);
    return 1;
}

static int encode_sparse_array(lua_State *L)
{
    json_settings *settings = begin_change(L, 3);
    update_choice(L, 1, &settings->sparse_convert, SWITCH);
    update_integer(L, 2, &settings->sparse_ratio, /*min=*/0, INT_MAX);
    update_integer(L, 3, &settings->sparse_safe, /*min=*/0, INT_MAX);
    return 3;
}

static int encode_max_depth(lua_State *L)
{
    json_settings *settings = begin_change(L, 1);
    return update_integer(L, 1, &settings->encode_max_depth, /*min=*/1, INT_MAX);
}

static int encode_number_precision(lua_State *L)
{
    json_settings *settings = begin_change(L, 1);
    return update_integer(L, 1, &settings->precision, /*min=*/1, 14);
}

static int encode_keep_buffer(lua_State *L)
{
    json_settings *settings = begin_change(L, 1);
    return update_choice(L, 1, &settings->keep_buffer, SWITCH);
}

static int encode_invalid_numbers(lua_State *L)
{
    json_settings *settings = begin_change(L, 1);
    return update_choice(L, 1, &settings->encode_invalid_numbers, SWITCH_OR_NULL);
}

static int decode_max_depth(lua_State *L)
{
    json_settings *settings = begin_change(L, 1);
    return update_integer(L, 1, &settings->decode_max_depth, /*min=*/1, INT_MAX);
}

static int decode_invalid_numbers(lua_State *L)
{
    json_settings *settings = begin_change(L, 1);
    return update_choice(L, 1, &settings->decode_invalid_numbers, SWITCH);
}

/* Pushes the settings of a new instance, and then the instance. */
static int new_instance(lua_State *L)
{
    static const luaL_Reg FUNCTIONS[] = {
        {"encode", kvs_script_encode_json},
        {"decode", kvs_script_decode_json},
        {"encode_sparse_array", encode_sparse_array},
        {"encode_max_depth", encode_max_depth},
        {"decode_max_depth", decode_max_depth},
        {"encode_number_precision", encode_number_precision},
        {"encode_keep_buffer", encode_keep_buffer},
        {"encode_invalid_numbers", encode_invalid_numbers},
        {"decode_invalid_numbers", decode_invalid_numbers},
        {"new", new_instance},
    };
    json_settings *settings = lua_newuserdata(L, sizeof *settings);
    *settings = DEFAULTS;
    lua_newtable(L);
    for (size_t i = 0; i < FC_ARRAY_LEN(FUNCTIONS); i++) {
        /* Each function gets the instance's settings as its upvalue. */
        lua_pushvalue(L, -2);
        lua_pushcclosure(L, FUNCTIONS[i].func, 1);
        lua_setfield(L, -2, FUNCTIONS[i].name);
    }
    lua_pushlightuserdata(L, NULL);
    lua_setfield(L, -2, "null");
    lua_pushliteral(L, "cjson");
    lua_setfield(L, -2, "_NAME");
    lua_pushliteral(L, "2.1.0");
    lua_setfield(L, -2, "_VERSION");
    return 1;
}

int kvs_script_open_cjson(lua_State *L)
{
    new_instance(L);
    lua_setglobal(L, "cjson");
    lua_setfield(L, LUA_REGISTRYINDEX, GLOBAL_SETTINGS);
    return 0;
}

void kvs_script_reset_cjson(lua_State *L)
{
    lua_getfield(L, LUA_REGISTRYINDEX, GLOBAL_SETTINGS);
    json_settings *settings = lua_touserdata(L, -1);
    *settings = DEFAULTS;
    lua_pop(L, 1);
    kvs_script_context(L)->json_configured = false;
}
