/* The `cmsgpack` library: MessagePack (https://msgpack.org) without the binary and extension types, as in Redis. */
#include <float.h>
#include <math.h>

#include "interpreter.h"

#define PACK_DEPTH_MAX 16 /* As in Redis, more deeply nested tables are packed as nil, which also ends cycles. */

enum { /* The first byte of an encoded value. Wider variants of a type follow it, each twice as wide. */
       FIXMAP = 0x80,
       FIXARRAY = 0x90,
       FIXSTR = 0xa0,
       NIL = 0xc0,
       BOOLEAN = 0xc2,
       FLOAT32 = 0xca,
       FLOAT64 = 0xcb,
       UINT8 = 0xcc,
       INT8 = 0xd0,
       STR8 = 0xd9,
       ARRAY16 = 0xdc,
       MAP16 = 0xde,
       NEGATIVE_FIXINT = 0xe0,
};

typedef union float_bits {
    float single;
    uint32_t bits32;
    double full;
    uint64_t bits64;
} float_bits;

/* --- packing ------------------------------------------------------------------------------------------------------ */

/* Appends bytes to the output. A larger buffer is a Lua userdata in stack slot w->slot, so that a Lua error cannot leak
 * it. */
void kvs_pack_bytes(packer *w, const void *p, size_t n)
{
    if (n > w->capacity - w->n) {
        w->capacity = 2 * w->capacity + n;
        char *larger = lua_newuserdata(w->L, w->capacity);
        memcpy(larger, w->p, w->n);
        w->p = larger;
        lua_replace(w->L, w->slot);
    }
    memcpy(w->p + w->n, p, n);
    w->n += n;
}

/* Writes a type byte, followed by `value` as a big-endian integer of `width` bytes. */
static void put_head(packer *w, unsigned type, uint64_t value, unsigned width)
{
    uint8_t bytes[9] = {(uint8_t)type};
    for (unsigned i = width; i > 0; i--) {
        bytes[i] = (uint8_t)value;
        value >>= 8;
    }
    kvs_pack_bytes(w, bytes, 1 + width);
}

/* Writes `value` in the narrowest variant of `type`, starting at `width` bytes, that can hold `magnitude`. */
static void put_narrowest(packer *w, unsigned type, unsigned width, uint64_t value, uint64_t magnitude)
{
    while (width < 8 && magnitude >> (8 * width) != 0) {
        width *= 2;
        type++; /* In MessagePack, the variant of twice the width has the next type byte. */
    }
    put_head(w, type, value, width);
}

/* Writes a size. One below `fixed_end` is part of the type byte `fixed`. */
static void put_size(packer *w, uint64_t n, unsigned fixed, unsigned fixed_end, unsigned type, unsigned width)
{
    if (n < fixed_end)
        put_head(w, fixed | (unsigned)n, 0, /*width=*/0);
    else
        put_narrowest(w, type, width, n, n);
}

/* Packs a number as an integer if it is one, and otherwise as the narrowest float that holds it exactly. */
static void pack_number(packer *w, double v)
{
    if (v >= -0x1p63 && v < 0x1p63 && v == floor(v)) {
        uint64_t bits = (uint64_t)(int64_t)v;
        /* A fixint is its own type byte. */
        if (v >= -32 && v < 128)
            put_head(w, (uint8_t)bits, /*value=*/0, /*width=*/0);
        else if (v < 0)
            /* The complement has the significant bits of a negative number. The shift adds one for the sign. */
            put_narrowest(w, INT8, /*width=*/1, bits, ~bits << 1);
        else
            put_narrowest(w, UINT8, /*width=*/1, bits, bits);
    } else if (isinf(v) || (fabs(v) <= FLT_MAX && (double)(float)v == v)) {
        put_head(w, FLOAT32, (float_bits){.single = (float)v}.bits32, /*width=*/4);
    } else {
        put_head(w, FLOAT64, (float_bits){.full = v}.bits64, /*width=*/8);
    }
}

static void pack_value(packer *w, int depth);

/* Packs the table on top of the stack: as an array if its keys are 1 to n, and otherwise as a map. */
static void pack_table(packer *w, int depth)
{
    lua_State *L = w->L;
    int count = 0;
    lua_Number highest = 0;
    kvs_script_check(L);
    luaL_checkstack(L, 6, "too many arguments");
    lua_pushnil(L);
    while (lua_next(L, -2)) {
        lua_Number key = lua_type(L, -2) == LUA_TNUMBER ? lua_tonumber(L, -2) : 0;
        bool is_index = key >= 1 && key == floor(key);
        /* A key that is not an index makes `highest` infinite, which rules out an array. */
        highest = fmax(highest, is_index ? key : HUGE_VAL);
        count++;
        lua_pop(L, 1);
    }
    if (highest == count) {
        put_size(w, (uint64_t)count, FIXARRAY, /*fixed_end=*/16, ARRAY16, /*width=*/2);
        for (int i = 1; i <= count; i++) {
            lua_rawgeti(L, -1, i);
            pack_value(w, depth + 1);
        }
        return;
    }
    put_size(w, (uint64_t)count, FIXMAP, /*fixed_end=*/16, MAP16, /*width=*/2);
    lua_pushnil(L);
    while (lua_next(L, -2)) {
        lua_pushvalue(L, -2);
        pack_value(w, depth + 1); /* The copy of the key. */
        pack_value(w, depth + 1); /* The value. */
    }
}

/* Pops a value and packs it. */
static void pack_value(packer *w, int depth)
{
    lua_State *L = w->L;
    int type = lua_type(L, -1);
    if (type == LUA_TSTRING) {
        size_t n;
        const char *p = lua_tolstring(L, -1, &n);
        put_size(w, n, FIXSTR, /*fixed_end=*/32, STR8, /*width=*/1);
        kvs_pack_bytes(w, p, n);
    } else if (type == LUA_TNUMBER) {
        pack_number(w, lua_tonumber(L, -1));
    } else if (type == LUA_TTABLE && depth < PACK_DEPTH_MAX) {
        pack_table(w, depth);
    } else if (type == LUA_TBOOLEAN) {
        /* The type byte of true follows that of false. */
        put_head(w, BOOLEAN + (unsigned)lua_toboolean(L, -1), /*value=*/0, /*width=*/0);
    } else {
        /* As in Redis, any other type, and a table that is nested too deeply, becomes nil. */
        put_head(w, NIL, /*value=*/0, /*width=*/0);
    }
    lua_pop(L, 1);
}

static int msgpack_pack(lua_State *L)
{
    char initial_buffer[256];
    int argc = lua_gettop(L);
    packer w = {.L = L, .slot = argc + 1, .p = initial_buffer, .capacity = sizeof initial_buffer};
    luaL_argcheck(L, argc > 0, 0, "MessagePack pack needs input.");
    lua_pushnil(L); /* This reserves the packer's slot. */
    for (int i = 1; i <= argc; i++) {
        lua_pushvalue(L, i);
        pack_value(&w, /*depth=*/0);
    }
    lua_pushlstring(L, w.p, w.n);
    return 1;
}

/* --- unpacking ---------------------------------------------------------------------------------------------------- */

typedef struct unpacker {
    lua_State *L;
    const char *p, *end;
} unpacker;

static const char *take(unpacker *r, uint64_t n)
{
    if (n > (uint64_t)(r->end - r->p))
        luaL_error(r->L, "Missing bytes in input.");
    const char *taken = r->p;
    r->p += n;
    return taken;
}

static uint64_t take_integer(unpacker *r, unsigned width)
{
    const char *bytes = take(r, width);
    uint64_t value = 0;
    for (unsigned i = 0; i < width; i++)
        value = value << 8 | (uint8_t)bytes[i];
    return value;
}

static void unpack_value(unpacker *r);

/* Pushes a table of the next `count` pairs if `is_map` is set, and otherwise of the next `count` values. The table is
 * not presized, because `count` is untrusted. */
static void unpack_table(unpacker *r, uint64_t count, bool is_map)
{
    lua_newtable(r->L);
    for (uint64_t i = 1; i <= count; i++) {
        if (is_map)
            unpack_value(r);
        else
            lua_pushnumber(r->L, (lua_Number)i);
        unpack_value(r);
        lua_rawset(r->L, -3);
    }
}

static void unpack_string(unpacker *r, uint64_t n) { lua_pushlstring(r->L, take(r, n), n); }

/* Pushes an integer whose type is one of the four variants of UINT8 or INT8. As in Redis, an unsigned integer wraps at
 * 2^63. */
static void unpack_integer(unpacker *r, unsigned type)
{
    bool is_signed = type >= INT8;
    unsigned width = 1u << (type - (is_signed ? INT8 : UINT8));
    uint64_t bits = take_integer(r, width);
    unsigned unused_bits = is_signed ? 64 - 8 * width : 0;
    int64_t value = (int64_t)(bits << unused_bits) >> unused_bits; /* The shifts extend the sign. */
    lua_pushnumber(r->L, (lua_Number)value);
}

/* Pushes the next value. Each level of nesting takes space on the Lua stack, whose limit bounds the recursion. */
static void unpack_value(unpacker *r)
{
    lua_State *L = r->L;
    kvs_script_check(L);
    unsigned type = (unsigned)take_integer(r, /*width=*/1);
    luaL_checkstack(L, 2, "too many return values at once; use unpack_one or unpack_limit instead.");
    /* The "fix" types hold a small integer, or their size, in the type byte itself. */
    /* Types with several widths have consecutive type bytes, and each doubles the width. */
    if (type < FIXMAP || type >= NEGATIVE_FIXINT) {
        lua_pushnumber(L, (int8_t)type);
    } else if (type < FIXARRAY) {
        unpack_table(r, type - FIXMAP, /*is_map=*/true);
    } else if (type < FIXSTR) {
        unpack_table(r, type - FIXARRAY, /*is_map=*/false);
    } else if (type < NIL) {
        unpack_string(r, type - FIXSTR);
    } else if (type == NIL) {
        lua_pushnil(L);
    } else if (type == BOOLEAN || type == BOOLEAN + 1) {
        lua_pushboolean(L, type != BOOLEAN);
    } else if (type == FLOAT32) {
        lua_pushnumber(L, (float_bits){.bits32 = (uint32_t)take_integer(r, /*width=*/4)}.single);
    } else if (type == FLOAT64) {
        lua_pushnumber(L, (float_bits){.bits64 = take_integer(r, /*width=*/8)}.full);
    } else if (type >= UINT8 && type < INT8 + 4) {
        unpack_integer(r, type);
    } else if (type >= MAP16) {
        unpack_table(r, take_integer(r, 2u << (type - MAP16)), /*is_map=*/true);
    } else if (type >= ARRAY16) {
        unpack_table(r, take_integer(r, 2u << (type - ARRAY16)), /*is_map=*/false);
    } else if (type >= STR8) {
        unpack_string(r, take_integer(r, 1u << (type - STR8)));
    } else {
        luaL_error(L, "Bad data format in input.");
    }
}

/* Returns the offset at which to continue (-1 at the end), followed by up to `limit` values of Lua argument 1. If
 * `limit` and `offset` are both 0, returns all values and no offset. */
static int unpack_values(lua_State *L, int limit, int offset)
{
    size_t n;
    const char *text = luaL_checklstring(L, 1, &n);
    bool all = !limit && !offset;
    if (offset < 0 || limit < 0) /* Redis reports the input's length as the limit. */
        return luaL_error(L, "Invalid request to unpack with offset of %d and limit of %d.", offset, (int)n);
    if ((size_t)offset > n)
        return luaL_error(L, "Start offset %d greater than input length %d.", offset, (int)n);
    unpacker r = {.L = L, .p = text + offset, .end = text + n};
    int count = 0;
    lua_settop(L, 2); /* Slot 2 is for the offset. */
    for (; r.p < r.end && (all || count < limit); count++)
        unpack_value(&r);
    lua_pushinteger(L, r.p < r.end ? r.p - text : -1);
    lua_replace(L, 2);
    return all ? count : count + 1;
}

static int msgpack_unpack(lua_State *L) { return unpack_values(L, 0, 0); }
static int msgpack_unpack_one(lua_State *L) { return unpack_values(L, 1, luaL_optint(L, 2, 0)); }
static int msgpack_unpack_limit(lua_State *L)
{
    int limit = luaL_checkint(L, 2);
    return unpack_values(L, limit, luaL_optint(L, 3, 0));
}

int kvs_script_open_cmsgpack(lua_State *L)
{
    static const luaL_Reg functions[] = {{"pack", msgpack_pack},
                                         {"unpack", msgpack_unpack},
                                         {"unpack_one", msgpack_unpack_one},
                                         {"unpack_limit", msgpack_unpack_limit},
                                         {NULL, NULL}};
    luaL_register(L, "cmsgpack", functions);
    lua_pushliteral(L, "cmsgpack");
    lua_setfield(L, -2, "_NAME");
    lua_pushliteral(L, "lua-cmsgpack 0.4.0");
    lua_setfield(L, -2, "_VERSION");
    return 0;
}
