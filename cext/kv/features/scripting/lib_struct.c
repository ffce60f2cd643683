/* The `struct` library, which converts between Lua values and C structures (see the Redis Lua API reference). */

#include "interpreter.h"

#define INTEGER_BYTES_MAX 32
#define NATIVE_ALIGNMENT 8
#define CHECK_OPTIONS 1024u

/* A cursor over a format string, and the field at which it stands. */
typedef struct format {
    lua_State *L;
    const char *p;
    uint32_t options;
    bool big_endian;
    size_t alignment;
    char type;
    size_t size; /* 0 for the strings of variable size, "s" and "c0". */
} format;

static format open_format(lua_State *L)
{
    return (format){
        .L = L, .p = luaL_checkstring(L, 1), .big_endian = __BYTE_ORDER__ == __ORDER_BIG_ENDIAN__, .alignment = 1};
}

static int read_count(format *f, int otherwise)
{
    if (*f->p < '0' || *f->p > '9')
        return otherwise;
    int64_t count = 0;
    while (*f->p >= '0' && *f->p <= '9')
        if ((count = count * 10 + (*f->p++ - '0')) > INT_MAX)
            luaL_error(f->L, "integral size overflow");
    return (int)count;
}

/* Advances to the next field, and applies the options before it. Returns false at the end of the format. */
static bool next_field(format *f)
{
    static const char TYPES[] = "sxbBhHfdlLT";
    static const uint8_t SIZES[] = {0, 1, 1, 1, 2, 2, 4, 8, 8, 8, 8};
    while ((f->type = *f->p++)) {
        const char *fixed = strchr(TYPES, f->type);
        if (++f->options % CHECK_OPTIONS == 0)
            kvs_script_check(f->L);
        if (fixed || strchr("ciI", f->type)) {
            f->size = fixed ? SIZES[fixed - TYPES] : (size_t)read_count(f, f->type == 'c' ? 1 : 4);
            if (f->type != 'c' && f->size > INTEGER_BYTES_MAX)
                luaL_error(f->L, "integral size %d is larger than limit of %d", (int)f->size, INTEGER_BYTES_MAX);
            return true;
        }
        if (f->type == '<' || f->type == '>') {
            f->big_endian = f->type == '>';
        } else if (f->type == '!') {
            f->alignment = (size_t)read_count(f, NATIVE_ALIGNMENT);
            if (!f->alignment || (f->alignment & (f->alignment - 1)))
                luaL_error(f->L, "alignment %d is not a power of 2", (int)f->alignment);
        } else if (f->type != ' ') {
            luaL_argerror(f->L, 1, lua_pushfstring(f->L, "invalid format option '%c'", f->type));
        }
    }
    return false;
}

/* Returns the number of padding bytes before the field, if it would otherwise start at `offset`. */
static size_t padding_at(const format *f, size_t offset)
{
    size_t unit = f->size < f->alignment ? f->size : f->alignment;
    return !unit || f->type == 'c' ? 0 : (unit - (offset & (unit - 1))) & (unit - 1);
}

/* Returns the significance of the number field's byte `i`: 0 for the least significant one. */
static size_t significance(const format *f, size_t i) { return f->big_endian ? f->size - 1 - i : i; }

typedef union number_bits {
    float single;
    uint32_t bits32;
    double full;
    uint64_t bits64;
} number_bits;

static uint64_t encode_number(const format *f, double v)
{
    if (f->type == 'f')
        return (number_bits){.single = (float)v}.bits32;
    if (f->type == 'd')
        return (number_bits){.full = v}.bits64;
    /* Casting an out-of-range double is undefined in C, so these are the results that Redis has on x86-64. */
    if (v >= 0)
        return v < 0x1p64 ? (uint64_t)v : 0;
    return v >= -0x1p63 ? (uint64_t)(int64_t)v : 1ull << 63;
}

static double decode_number(const format *f, const char *p)
{
    uint64_t bits = 0;
    for (size_t i = 0; i < f->size; i++)
        if (significance(f, i) < 8)
            bits |= (uint64_t)(uint8_t)p[i] << 8 * significance(f, i);
    if (f->type == 'f')
        return (number_bits){.bits32 = (uint32_t)bits}.single;
    if (f->type == 'd')
        return (number_bits){.bits64 = bits}.full;
    size_t unused = f->size && f->size < 8 ? 64 - 8 * f->size : 0;
    return f->type >= 'a' ? (double)((int64_t)(bits << unused) >> unused) : (double)bits;
}

static int struct_pack(lua_State *L)
{
    format f = open_format(L);
    luaL_Buffer out;
    int arg = 2;
    lua_pushnil(L); /* Separates the arguments from the buffer's values, so that a missing argument is an error. */
    luaL_buffinit(L, &out);
    for (size_t offset = 0; next_field(&f); offset += f.size) {
        size_t n = padding_at(&f, offset);
        for (offset += n; n > 0; n--)
            luaL_addchar(&out, 0);
        if (f.type == 'x') {
            luaL_addchar(&out, 0);
        } else if (f.type == 'c' || f.type == 's') {
            const char *text = luaL_checklstring(L, arg++, &n);
            luaL_argcheck(L, n >= f.size, arg, "string too short");
            f.size = f.size ? f.size : n + (f.type == 's'); /* Lua strings end with a NUL. */
            luaL_addlstring(&out, text, f.size);
        } else {
            uint64_t bits = encode_number(&f, luaL_checknumber(L, arg++));
            for (size_t i = 0; i < f.size; i++)
                luaL_addchar(&out, significance(&f, i) < 8 ? bits >> 8 * significance(&f, i) : 0);
        }
    }
    luaL_pushresult(&out);
    return 1;
}

/* Pops the value that was unpacked before a "c0" field, and returns it as that field's size. */
static size_t pop_size(lua_State *L, size_t available)
{
    if (lua_gettop(L) == 2 || !lua_isnumber(L, -1))
        luaL_error(L, "format 'c0' needs a previous size");
    lua_Number size = lua_tonumber(L, -1);
    luaL_argcheck(L, size > -1 && size < (lua_Number)available + 1, 2, "data string too short");
    lua_pop(L, 1);
    return (size_t)size;
}

static int struct_unpack(lua_State *L)
{
    format f = open_format(L);
    size_t n;
    const char *data = luaL_checklstring(L, 2, &n);
    size_t offset = (size_t)luaL_optinteger(L, 3, 1);
    luaL_argcheck(L, offset-- > 0, 3, "offset must be 1 or greater");
    for (lua_settop(L, 2); next_field(&f); offset += f.size) {
        offset += offset <= n ? padding_at(&f, offset) : 0;
        luaL_argcheck(L, f.size <= n && offset <= n - f.size, 2, "data string too short");
        luaL_checkstack(L, 2, "too many results");
        if (f.type == 'c') {
            f.size = f.size ? f.size : pop_size(L, n - offset);
            lua_pushlstring(L, data + offset, f.size);
        } else if (f.type == 's') {
            f.size = strlen(data + offset) + 1;
            if (f.size > n - offset)
                luaL_error(L, "unfinished string in data");
            lua_pushstring(L, data + offset);
        } else if (f.type != 'x') {
            lua_pushnumber(L, decode_number(&f, data + offset));
        }
    }
    lua_pushinteger(L, (lua_Integer)(offset + 1));
    return lua_gettop(L) - 2;
}

static int struct_size(lua_State *L)
{
    size_t offset = 0;
    for (format f = open_format(L); next_field(&f); offset += padding_at(&f, offset) + f.size) {
        luaL_argcheck(L, f.type != 's', 1, "option 's' has no fixed size");
        luaL_argcheck(L, f.type != 'c' || f.size, 1, "option 'c0' has no fixed size");
    }
    lua_pushnumber(L, (lua_Number)offset);
    return 1;
}

int kvs_script_open_struct(lua_State *L)
{
    static const luaL_Reg functions[] = {
        {"pack", struct_pack}, {"unpack", struct_unpack}, {"size", struct_size}, {NULL, NULL}};
    luaL_register(L, "struct", functions);
    return 0;
}
