/* The `cjson` library. Decoding and the settings are those of the system's lua-cjson. Its encoder is replaced, because
 * it allocates outside the memory limit, overflows at 2 GB (CVE-2022-24834), and would write keys in a random order. */
#include <luajit-2.1/lauxlib.h>
/* This header needs lua_State. */
#include <lua5.1/lua-cjson.h>
#include <math.h>
#include <stdio.h>

#include "interpreter.h"

#define SHARED "cjson" /* Lua registry key of the lua-cjson instance behind the global `cjson`. */

/* --- encoding ----------------------------------------------------------------------------------------------------- */

/* The stack indexes at which json_encode keeps the instance's settings and its output. */
enum { SPARSE_CONVERT = 2, SPARSE_RATIO, SPARSE_SAFE, MAX_DEPTH, PRECISION, INVALID_NUMBERS, OUTPUT };

static void put_text(packer *w, const char *text) { kvs_pack_bytes(w, text, strlen(text)); }

static void refuse(lua_State *L, int index, const char *reason)
{
    luaL_error(L, "Cannot serialise %s: %s", luaL_typename(L, index), reason);
}

static void encode_string(packer *w, int index)
{
    static const char SPECIAL[] = "\"\\/\b\f\n\r\t", LETTERS[] = "\"\\/bfnrt";
    size_t n, plain = 0;
    const unsigned char *p = (const unsigned char *)lua_tolstring(w->L, index, &n);
    put_text(w, "\"");
    for (size_t i = 0; i < n; i++) {
        if (p[i] >= ' ' && p[i] != 0x7f && p[i] != '"' && p[i] != '\\' && p[i] != '/')
            continue;
        const char *special = memchr(SPECIAL, p[i], sizeof SPECIAL - 1);
        char escape[8] = {'\\', special ? LETTERS[special - SPECIAL] : 0};
        if (!special)
            snprintf(escape, sizeof escape, "\\u%04x", p[i]);
        kvs_pack_bytes(w, p + plain, i - plain);
        put_text(w, escape);
        plain = i + 1;
    }
    kvs_pack_bytes(w, p + plain, n - plain);
    put_text(w, "\"");
}

static void encode_number(packer *w, int index)
{
    char text[40];
    double v = lua_tonumber(w->L, index);
    if (!isfinite(v) && !lua_toboolean(w->L, INVALID_NUMBERS))
        refuse(w->L, index, "must not be NaN or Inf");
    snprintf(text, sizeof text, "%.*g", (int)lua_tointeger(w->L, PRECISION), isnan(v) ? NAN : v);
    put_text(w, !isfinite(v) && lua_isstring(w->L, INVALID_NUMBERS) ? "null" : text);
}

static void encode_value(packer *w, int depth);

static void encode_pair(packer *w, int depth)
{
    if (lua_type(w->L, -2) == LUA_TSTRING) {
        encode_string(w, -2);
    } else if (lua_type(w->L, -2) == LUA_TNUMBER) {
        put_text(w, "\"");
        encode_number(w, -2);
        put_text(w, "\"");
    } else {
        refuse(w->L, -2, "table key must be a number or string");
    }
    put_text(w, ":");
    encode_value(w, depth);
}

/* A table is an array if it has keys, all of them are positive integers, and it is not too sparse. */
static void encode_table(packer *w, int depth)
{
    lua_State *L = w->L;
    lua_Number highest = 0, count = 0, ratio = lua_tonumber(L, SPARSE_RATIO);
    kvs_script_check(L);
    if (depth > lua_tointeger(L, MAX_DEPTH) || !lua_checkstack(L, 6))
        luaL_error(L, "Cannot serialise, excessive nesting (%d)", depth);
    for (lua_pushnil(L); lua_next(L, -2); lua_pop(L, 1), count++) {
        lua_Number key = lua_type(L, -2) == LUA_TNUMBER ? lua_tonumber(L, -2) : 0;
        highest = fmax(highest, key >= 1 && key <= INT_MAX && key == floor(key) ? key : HUGE_VAL);
    }
    bool is_array = count && highest <= INT_MAX;
    if (is_array && ratio && highest > count * ratio && highest > lua_tonumber(L, SPARSE_SAFE)) {
        if (!lua_toboolean(L, SPARSE_CONVERT))
            refuse(L, -1, "excessively sparse array");
        is_array = false;
    }
    put_text(w, is_array ? "[" : "{");
    for (int i = 0; is_array && i < highest; i++) {
        lua_rawgeti(L, -1, i + 1);
        encode_value(w, depth);
    }
    if (!is_array)
        kvs_pack_pairs(w, (size_t)count, encode_pair, depth);
    w->n -= w->p[w->n - 1] == ',';
    put_text(w, is_array ? "]" : "}");
}

/* Pops a value, and writes it followed by a comma. */
static void encode_value(packer *w, int depth)
{
    int type = lua_type(w->L, -1);
    if (type == LUA_TSTRING)
        encode_string(w, -1);
    else if (type == LUA_TNUMBER)
        encode_number(w, -1);
    else if (type == LUA_TTABLE)
        encode_table(w, depth + 1);
    else if (type == LUA_TBOOLEAN)
        put_text(w, lua_toboolean(w->L, -1) ? "true" : "false");
    else if (type == LUA_TNIL || type == LUA_TLIGHTUSERDATA) /* The only light userdata is cjson.null. */
        put_text(w, "null");
    else
        refuse(w->L, -1, "type not supported");
    put_text(w, ",");
    lua_pop(w->L, 1);
}

/* Its upvalue is the lua-cjson instance. */
static int json_encode(lua_State *L)
{
    static const char *const SETTINGS[] = {"encode_sparse_array", "encode_max_depth", "encode_number_precision",
                                           "encode_invalid_numbers"};
    char first[512];
    packer w = {.L = L, .slot = OUTPUT, .p = first, .capacity = sizeof first};
    luaL_argcheck(L, lua_gettop(L) == 1, 1, "expected 1 argument");
    for (size_t i = 0; i < FC_ARRAY_LEN(SETTINGS); i++) {
        lua_getfield(L, lua_upvalueindex(1), SETTINGS[i]);
        lua_call(L, 0, i ? 1 : 3);
    }
    lua_pushnil(L);
    lua_pushvalue(L, 1);
    encode_value(&w, 0);
    lua_pushlstring(L, w.p, w.n - 1);
    return 1;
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

/* Replaces encode_keep_buffer, because json_encode never keeps one. */
static int json_keep_buffer(lua_State *L)
{
    lua_pushboolean(L, false);
    return 1;
}

/* Pushes a new lua-cjson instance, and then the table through which scripts use it. */
static int json_new(lua_State *L)
{
    lua_pushcfunction(L, luaopen_cjson);
    lua_call(L, 0, 1);
    int instance = lua_gettop(L);
    lua_getfield(L, instance, "encode_keep_buffer"); /* Free the buffer of its unused encoder. */
    lua_pushboolean(L, false);
    lua_call(L, 1, 0);
    lua_newtable(L);
    wrap_settings(L, instance, instance + 1);
    static const luaL_Reg own[] = {
        {"encode", json_encode}, {"encode_keep_buffer", json_keep_buffer}, {"new", json_new}};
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
