/* Converts RESP replies to Lua values and script results to replies, as specified in the Redis Lua API reference. */
#include <math.h>
#include <stdlib.h>

#include "interpreter.h"

#define ELEMENTS_PER_CHECK 64
#define DEPTH_MAX 1000 /* Maximum nesting of tables in a script's result. */

static void push_table_of(lua_State *L, const char *name, const char *p, size_t n)
{
    lua_createtable(L, 0, 1);
    lua_pushlstring(L, p, n);
    lua_setfield(L, -2, name);
}

/* Replaces the value on top of the stack with a table that holds it in the field `name`. */
static void wrap_in_table(lua_State *L, const char *name)
{
    lua_createtable(L, 0, 1);
    lua_insert(L, -2);
    lua_setfield(L, -2, name);
}

/* Converts the `count` elements at `next` to a Lua array, or to {map = ...} or {set = ...}, and pushes it. Returns the
 * end of the elements. */
static const char *push_aggregate(lua_State *L, char type, int count, const char *next)
{
    bool is_array = type != FC_RESP_MAP && type != FC_RESP_SET;
    /* A map is not presized, because the order of its keys would then differ from that in Redis. */
    lua_createtable(L, is_array ? count : 0, 0);
    for (int i = 1; i <= count; i++) {
        /* Let the script yield or be killed. Lua hashes only some bytes of a long string, so pushing many similar
         * strings takes quadratic time. */
        if (i % ELEMENTS_PER_CHECK == 0)
            kvs_script_check(L);
        next = kvs_script_push_reply(L, next);
        if (type == FC_RESP_MAP)
            next = kvs_script_push_reply(L, next);
        else if (type == FC_RESP_SET)
            lua_pushboolean(L, true);
        if (is_array)
            lua_rawseti(L, -2, i);
        else
            lua_rawset(L, -3);
    }
    if (!is_array)
        wrap_in_table(L, type == FC_RESP_MAP ? "map" : "set");
    return next;
}

/* Pushes the RESP reply at `p` as a Lua value, and returns its end. The reply is not validated, because this server
 * produced it. No command replies with a boolean or a big number. */
const char *kvs_script_push_reply(lua_State *L, const char *p)
{
    const char *line_end = rawmemchr(p, '\r');
    const char *next = line_end + 2;
    long long number = strtoll(p + 1, NULL, 10); /* The value of an integer, or the size of another type. */
    luaL_checkstack(L, 4, "the reply is too deeply nested");
    switch (*p) {
    case FC_RESP_INTEGER:
        lua_pushnumber(L, (lua_Number)number);
        return next;
    case FC_RESP_SIMPLE:
    case FC_RESP_ERROR:
        push_table_of(L, *p == FC_RESP_ERROR ? "err" : "ok", p + 1, (size_t)(line_end - p - 1));
        return next;
    case FC_RESP_NULL:
        lua_pushnil(L);
        return next;
    case FC_RESP_DOUBLE:
        lua_pushnumber(L, strtod(p + 1, NULL));
        wrap_in_table(L, "double");
        return next;
    case FC_RESP_VERBATIM: /* Three letters and a colon precede the text. */
        push_table_of(L, "format", next, 3);
        lua_pushlstring(L, next + 4, (size_t)number - 4);
        lua_setfield(L, -2, "string");
        wrap_in_table(L, "verbatim_string");
        return next + number + 2;
    }
    /* In RESP2, a negative size means null, which scripts see as false. */
    if (number < 0) {
        lua_pushboolean(L, false);
        return next;
    }
    if (*p != FC_RESP_BLOB)
        return push_aggregate(L, *p, (int)number, next);
    lua_pushlstring(L, next, (size_t)number);
    return next + number + 2;
}

bool kvs_script_string_field(lua_State *L, const char *name, fc_slice *value)
{
    lua_pushstring(L, name);
    lua_rawget(L, -2);
    value->p = lua_type(L, -1) == LUA_TSTRING ? lua_tolstring(L, -1, &value->n) : NULL;
    lua_pop(L, 1); /* The table keeps the string alive. */
    return value->p != NULL;
}

/* Pushes the field `name` of the Lua table on top of the stack. Returns false, pushing nothing, unless the field's Lua
 * type is `type`. */
static bool push_field(lua_State *L, const char *name, int type)
{
    lua_pushstring(L, name);
    lua_rawget(L, -2);
    if (lua_type(L, -1) == type)
        return true;
    lua_pop(L, 1);
    return false;
}

/* Pops a table, and writes its pairs as a map or its keys as a set. */
static void put_pairs(lua_State *L, fc_resp_out *out, bool is_map, int depth)
{
    uint64_t count = 0;
    lua_pushnil(L);
    while (lua_next(L, -2)) {
        count++;
        lua_pop(L, 1);
    }
    fc_resp_put_aggregate(out, is_map ? FC_RESP_MAP : FC_RESP_SET, count);
    kvs_script_check(L);
    int table = lua_gettop(L);
    lua_pushnil(L);
    while (!out->failed && lua_next(L, table)) {
        lua_pushvalue(L, -2);
        kvs_script_put_value(L, out, depth + 1); /* The copy of the key. */
        if (is_map)
            kvs_script_put_value(L, out, depth + 1);
        lua_settop(L, table + 1); /* Only the key stays, for lua_next. */
        count--;
    }
    /* Pad the reply with nulls to its declared length, because the garbage collector may have removed entries from a
     * weak table after they were counted. */
    for (uint64_t missing = is_map ? 2 * count : count; missing > 0; missing--)
        fc_resp_put_null(out);
    lua_settop(L, table - 1);
}

/* Pops a Lua table. If it has `format` and `string` fields, writes it to `out` as a RESP verbatim string and returns
 * true. */
static bool put_verbatim(lua_State *L, fc_resp_out *out)
{
    fc_slice format, text;
    bool valid = kvs_script_string_field(L, "format", &format) && kvs_script_string_field(L, "string", &text);
    if (valid) {
        char padded[3] = {' ', ' ', ' '}; /* In RESP, the format has exactly three characters. */
        memcpy(padded, format.p, format.n < sizeof padded ? format.n : sizeof padded);
        fc_resp_put_verbatim(out, padded, text.p, text.n);
    }
    lua_pop(L, 1);
    return valid;
}

/* Returns the length of the array on top of the stack. As in Redis, it ends at the first nil. */
static int array_length(lua_State *L)
{
    for (int count = 0;; count++) {
        lua_rawgeti(L, -1, count + 1);
        bool is_end = lua_isnil(L, -1);
        lua_pop(L, 1);
        if (is_end)
            return count;
    }
}

/* Writes the table on top of the stack. A field such as `err` or `map` selects the reply's type; the default is an
 * array. */
static void put_table(lua_State *L, fc_resp_out *out, int depth)
{
    fc_slice text;
    if (kvs_script_string_field(L, "err", &text)) {
        fc_resp_put_error(out, text.p, strlen(text.p));
        return;
    }
    if (kvs_script_string_field(L, "ok", &text)) {
        fc_resp_put_simple(out, text.p, strlen(text.p));
        return;
    }
    if (push_field(L, "double", LUA_TNUMBER)) {
        fc_resp_put_double(out, lua_tonumber(L, -1));
        lua_pop(L, 1);
        return;
    }
    if (kvs_script_string_field(L, "big_number", &text)) {
        fc_resp_put_big_number(out, text.p, text.n);
        return;
    }
    if (push_field(L, "verbatim_string", LUA_TTABLE) && put_verbatim(L, out))
        return;
    bool is_map = push_field(L, "map", LUA_TTABLE);
    if (is_map || push_field(L, "set", LUA_TTABLE)) {
        put_pairs(L, out, is_map, depth);
        return;
    }
    int count = array_length(L);
    fc_resp_put_aggregate(out, FC_RESP_ARRAY, (uint64_t)count);
    /* Let the script yield or abort: nested references to the same table can expand to an exponentially long reply. */
    kvs_script_check(L);
    for (int i = 1; i <= count && !out->failed; i++) {
        lua_rawgeti(L, -1, i);
        kvs_script_put_value(L, out, depth + 1);
    }
}

/* Casting an out-of-range double is undefined in C, so this returns INT64_MIN for one, as Redis does on x86-64. */
static int64_t truncate_number(lua_Number number) { return fabs(number) < 0x1p63 ? (int64_t)number : INT64_MIN; }

/* Pops a Lua value and writes it as a RESP reply, by the conversion rules of Redis. `depth` is its nesting level. */
void kvs_script_put_value(lua_State *L, fc_resp_out *out, int depth)
{
    size_t n;
    const char *p;
    if (depth > DEPTH_MAX)
        luaL_error(L, "the script's result must not nest more than %d tables inside one another", DEPTH_MAX);
    luaL_checkstack(L, 6, "the result is too deeply nested");
    switch (lua_type(L, -1)) {
    case LUA_TNUMBER:
        fc_resp_put_integer(out, truncate_number(lua_tonumber(L, -1)));
        break;
    case LUA_TSTRING:
        p = lua_tolstring(L, -1, &n);
        fc_resp_put_blob(out, p, n);
        break;
    case LUA_TTABLE:
        put_table(L, out, depth);
        break;
    case LUA_TBOOLEAN: /* RESP2 has no booleans, so true becomes 1 and false becomes null. */
        if (kvs_script_context(L)->protocol == 3)
            fc_resp_put_boolean(out, lua_toboolean(L, -1));
        else if (lua_toboolean(L, -1))
            fc_resp_put_integer(out, 1);
        else
            fc_resp_put_null(out);
        break;
    default:
        fc_resp_put_null(out);
    }
    lua_pop(L, 1);
}
