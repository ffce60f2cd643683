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

/* Consumes the decimal number at the format's cursor. Returns `otherwise` if there is none. */
static int read_count(format *f, int otherwise)
{
    if (*f->p < '0' || *f->p > '9')
        return otherwise;
    int64_t count = 0;
    for (; *f->p >= '0' && *f->p <= '9'; f->p++) {
        count = count * 10 + (*f->p - '0');
        if (count > INT_MAX)
            luaL_error(f->L, "integral size overflow");
    }
    return (int)count;
}

/* Applies a character of the format that is not a field. */
static void apply_option(format *f, char option)
{
    if (option == '<' || option == '>') {
        f->big_endian = option == '>';
    } else if (option == '!') {
        f->alignment = (size_t)read_count(f, NATIVE_ALIGNMENT);
        if (!f->alignment || (f->alignment & (f->alignment - 1)))
            luaL_error(f->L, "alignment %d is not a power of 2", (int)f->alignment);
    } else if (option != ' ') {
        luaL_argerror(f->L, 1, lua_pushfstring(f->L, "invalid format option '%c'", option));
    }
}

/* Advances to the next field, and applies the options before it. Returns false at the end of the format. */
static bool next_field(format *f)
{
    static const char TYPES[] = "sxbBhHfdlLT";
    static const uint8_t SIZES[] = {0, 1, 1, 1, 2, 2, 4, 8, 8, 8, 8};
    while (*f->p) {
        f->type = *f->p++;
        f->options++;
        if (f->options % CHECK_OPTIONS == 0) /* A very long format must not keep the script from yielding. */
            kvs_script_check(f->L);
        const char *fixed = strchr(TYPES, f->type);
        if (fixed) {
            f->size = SIZES[fixed - TYPES];
            return true;
        }
        if (f->type == 'c') {
            f->size = (size_t)read_count(f, /*otherwise=*/1);
            return true;
        }
        if (f->type == 'i' || f->type == 'I') {
            f->size = (size_t)read_count(f, /*otherwise=*/4);
            if (f->size > INTEGER_BYTES_MAX)
                luaL_error(f->L, "integral size %d is larger than limit of %d", (int)f->size, INTEGER_BYTES_MAX);
            return true;
        }
        apply_option(f, f->type);
    }
    return false;
}

/* Returns the number of padding bytes before the field, if it would otherwise start at `offset`. */
static size_t padding_at(const format *f, size_t offset)
{
    size_t unit = f->size < f->alignment ? f->size : f->alignment;
    if (unit == 0 || f->type == 'c') /* Strings are not aligned. */
        return 0;
    /* The distance to the next multiple of `unit`, computed with a mask as in Lua's struct library. */
    size_t mask = unit - 1;
    return (unit - (offset & mask)) & mask;
}

/* Returns the significance of the number field's byte `i`: 0 for the least significant one. */
static size_t significance(const format *f, size_t i) { return f->big_endian ? f->size - 1 - i : i; }

typedef union number_bits {
    float single;
    uint32_t bits32;
    double full;
    uint64_t bits64;
} number_bits;

/* Returns the bits that represent `v` in the current field's type. */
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

/* Reads the current field as a number. Of an integer with more than 8 bytes, only the lowest 8 count. */
static double decode_number(const format *f, const char *p)
{
    uint64_t bits = 0;
    for (size_t i = 0; i < f->size; i++)
        if (significance(f, i) < 8)
            bits |= (uint64_t)(uint8_t)p[i] << (8 * significance(f, i));
    if (f->type == 'f')
        return (number_bits){.bits32 = (uint32_t)bits}.single;
    if (f->type == 'd')
        return (number_bits){.bits64 = bits}.full;
    bool is_signed = f->type >= 'a'; /* The unsigned types are capital letters. */
    if (!is_signed)
        return (double)bits;
    size_t unused_bits = f->size && f->size < 8 ? 64 - 8 * f->size : 0;
    return (double)((int64_t)(bits << unused_bits) >> unused_bits); /* The shifts extend the sign. */
}

static void add_number(const format *f, luaL_Buffer *out, double number)
{
    uint64_t bits = encode_number(f, number);
    for (size_t i = 0; i < f->size; i++) {
        size_t byte = significance(f, i);
        luaL_addchar(out, byte < 8 ? bits >> (8 * byte) : 0); /* A field wider than 64 bits is padded with zeros. */
    }
}

/* Implements struct.pack(format, ...). "x" is a padding byte, "c" and "s" are strings, and all other fields are
 * numbers. */
static int struct_pack(lua_State *L)
{
    format f = open_format(L);
    luaL_Buffer out;
    int arg = 2;
    lua_pushnil(L); /* Separates the arguments from the buffer's values, so that a missing argument is an error. */
    luaL_buffinit(L, &out);
    for (size_t offset = 0; next_field(&f); offset += f.size) {
        size_t padding = padding_at(&f, offset);
        for (size_t i = 0; i < padding; i++)
            luaL_addchar(&out, 0);
        offset += padding;
        if (f.type == 'x') {
            luaL_addchar(&out, 0);
        } else if (f.type == 'c' || f.type == 's') {
            size_t length;
            const char *text = luaL_checklstring(L, arg, &length);
            arg++;
            luaL_argcheck(L, length >= f.size, arg, "string too short");
            if (f.size == 0) /* "s" and "c0" take the whole string, and "s" also the NUL that ends every Lua string. */
                f.size = f.type == 's' ? length + 1 : length;
            luaL_addlstring(&out, text, f.size);
        } else {
            add_number(&f, &out, luaL_checknumber(L, arg));
            arg++;
        }
    }
    luaL_pushresult(&out);
    return 1;
}

/* Pops the value that was unpacked before a "c0" field, and returns it as that field's size. */
static size_t pop_size(lua_State *L, size_t available)
{
    bool has_previous_value = lua_gettop(L) != 2; /* The format and the data are always on the stack. */
    if (!has_previous_value || !lua_isnumber(L, -1))
        luaL_error(L, "format 'c0' needs a previous size");
    lua_Number size = lua_tonumber(L, -1);
    /* The size is truncated towards 0, so the bounds admit fractions just outside [0, available]. */
    luaL_argcheck(L, size > -1 && size < (lua_Number)available + 1, 2, "data string too short");
    lua_pop(L, 1);
    return (size_t)size;
}

/* Implements struct.unpack(format, data [, position]), which returns the values followed by the position after them.
 * Positions start at 1. */
static int struct_unpack(lua_State *L)
{
    format f = open_format(L);
    size_t length;
    const char *data = luaL_checklstring(L, 2, &length);
    size_t position = (size_t)luaL_optinteger(L, 3, 1);
    luaL_argcheck(L, position > 0, 3, "offset must be 1 or greater");
    size_t offset = position - 1;
    lua_settop(L, 2);
    for (; next_field(&f); offset += f.size) {
        if (offset <= length) /* Otherwise the check below fails anyway, and padding could overflow the offset. */
            offset += padding_at(&f, offset);
        luaL_argcheck(L, f.size <= length && offset <= length - f.size, 2, "data string too short");
        luaL_checkstack(L, 2, "too many results");
        if (f.type == 'c') {
            if (f.size == 0) /* "c0" takes its size from the previous value. */
                f.size = pop_size(L, length - offset);
            lua_pushlstring(L, data + offset, f.size);
        } else if (f.type == 's') {
            f.size = strlen(data + offset) + 1;
            if (f.size > length - offset)
                luaL_error(L, "unfinished string in data");
            lua_pushstring(L, data + offset);
        } else if (f.type != 'x') { /* "x" is a padding byte, which has no value. */
            lua_pushnumber(L, decode_number(&f, data + offset));
        }
    }
    lua_pushinteger(L, (lua_Integer)(offset + 1));
    return lua_gettop(L) - 2; /* All but the format and the data. */
}

static int struct_size(lua_State *L)
{
    size_t offset = 0;
    format f = open_format(L);
    while (next_field(&f)) {
        luaL_argcheck(L, f.type != 's', 1, "option 's' has no fixed size");
        luaL_argcheck(L, f.type != 'c' || f.size, 1, "option 'c0' has no fixed size");
        offset += padding_at(&f, offset) + f.size;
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
