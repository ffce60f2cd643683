/* The encoder of `cjson`. */
#include <math.h>
#include <stdio.h>

#include "interpreter.h"

/* The stack indexes of the encoder's argument and of its output. */
enum { VALUE = 1, OUTPUT };

static void put_text(packer *w, const char *text) { kvs_pack_bytes(w, text, strlen(text)); }

static void refuse(lua_State *L, int index, const char *reason)
{
    luaL_error(L, "Cannot serialise %s: %s", luaL_typename(L, index), reason);
}

/* Writes the string at stack `index` in quotes, with JSON escapes. */
static void encode_string(packer *w, int index)
{
    static const char SPECIAL[] = "\"\\/\b\f\n\r\t";
    static const char LETTERS[] = "\"\\/bfnrt";
    size_t n;
    size_t unwritten_from = 0; /* The start of the bytes that need no escape and have not been written yet. */
    const unsigned char *p = (const unsigned char *)lua_tolstring(w->L, index, &n);
    put_text(w, "\"");
    for (size_t i = 0; i < n; i++) {
        if (p[i] >= ' ' && p[i] != 0x7f && p[i] != '"' && p[i] != '\\' && p[i] != '/')
            continue;
        const char *special = memchr(SPECIAL, p[i], sizeof SPECIAL - 1);
        char escape[8] = "\\";
        if (special)
            escape[1] = LETTERS[special - SPECIAL];
        else
            snprintf(escape, sizeof escape, "\\u%04x", p[i]);
        kvs_pack_bytes(w, p + unwritten_from, i - unwritten_from);
        put_text(w, escape);
        unwritten_from = i + 1;
    }
    kvs_pack_bytes(w, p + unwritten_from, n - unwritten_from);
    put_text(w, "\"");
}

static void encode_number(packer *w, int index)
{
    char text[40];
    double v = lua_tonumber(w->L, index);
    const json_settings *settings = json_settings_of(w->L);
    if (!isfinite(v) && settings->encode_invalid_numbers == JSON_OFF)
        refuse(w->L, index, "must not be NaN or Inf");
    if (!isfinite(v) && settings->encode_invalid_numbers == JSON_NULL) {
        put_text(w, "null");
        return;
    }
    snprintf(text, sizeof text, "%.*g", settings->precision, isnan(v) ? NAN : v); /* A NaN loses its sign. */
    put_text(w, text);
}

static void encode_value(packer *w, int depth);

/* Writes the key and the value on top of the stack as a member of an object. It pops the value, and leaves the key for
 * lua_next. */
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

/* Returns the length of the table on top of the stack if it is an array, and otherwise 0. A table is an array if it has
 * keys, all of them are positive integers, and it is not too sparse. */
static int array_length(lua_State *L, const json_settings *settings)
{
    lua_Number highest = 0;
    lua_Number count = 0;
    lua_pushnil(L);
    while (lua_next(L, -2)) {
        lua_Number key = lua_type(L, -2) == LUA_TNUMBER ? lua_tonumber(L, -2) : 0;
        bool is_index = key >= 1 && key <= INT_MAX && key == floor(key);
        /* A key that is not an index makes `highest` infinite, which rules out an array. */
        highest = fmax(highest, is_index ? key : HUGE_VAL);
        count++;
        lua_pop(L, 1);
    }
    if (count == 0 || highest > INT_MAX)
        return 0;
    /* As in lua-cjson, a ratio of 0 allows any gaps, and an array no longer than sparse_safe is always accepted. */
    bool is_too_sparse =
        settings->sparse_ratio && highest > count * settings->sparse_ratio && highest > settings->sparse_safe;
    if (!is_too_sparse)
        return (int)highest;
    if (settings->sparse_convert == JSON_OFF)
        refuse(L, -1, "excessively sparse array");
    return 0;
}

/* Writes the table on top of the stack as a JSON array if it is one, and otherwise as an object. */
static void encode_table(packer *w, int depth)
{
    lua_State *L = w->L;
    const json_settings *settings = json_settings_of(L);
    kvs_script_check(L);
    if (depth > settings->encode_max_depth || !lua_checkstack(L, 6))
        luaL_error(L, "Cannot serialise, excessive nesting (%d)", depth);
    int length = array_length(L, settings);
    bool is_array = length > 0;
    put_text(w, is_array ? "[" : "{");
    if (is_array) {
        for (int i = 0; i < length; i++) {
            lua_rawgeti(L, -1, i + 1);
            encode_value(w, depth);
        }
    } else {
        lua_pushnil(L);
        while (lua_next(L, -2))
            encode_pair(w, depth);
    }
    /* encode_value ends every value with a comma, so remove the last one. */
    if (w->p[w->n - 1] == ',')
        w->n--;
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

int kvs_script_encode_json(lua_State *L)
{
    char initial_buffer[512];
    packer w = {.L = L, .slot = OUTPUT, .p = initial_buffer, .capacity = sizeof initial_buffer};
    luaL_argcheck(L, lua_gettop(L) == VALUE, 1, "expected 1 argument");
    lua_pushnil(L); /* This reserves the slot OUTPUT. */
    lua_pushvalue(L, VALUE);
    encode_value(&w, /*depth=*/0);
    lua_pushlstring(L, w.p, w.n - 1); /* The last comma is left out. */
    return 1;
}
