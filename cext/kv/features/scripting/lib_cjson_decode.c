/* The decoder of `cjson`. It accepts the same texts as that of Redis, and raises the same messages. A NUL byte ends the
 * text, and Lua ends every string with one, so no read needs another bounds check. */
#include <stdlib.h>

#include "interpreter.h"

/* The stack indexes of the decoder's argument and of its buffer. */
enum { TEXT = 1, BUFFER };

/* A token is one of these characters. The last five stand for the end, a string, a number, a boolean and null. */
static const char TOKENS[] = "{}[]:,$snb0";
#define VALUE_TOKENS "{[snb0" /* The tokens with which a value can start. */
#define ESCAPE_BYTES 6        /* The length of an escape of the form \uXXXX. */
static const char *const TOKEN_NAMES[] = {"T_OBJ_BEGIN", "T_OBJ_END", "T_ARR_BEGIN", "T_ARR_END", "T_COLON", "T_COMMA",
                                          "T_END",       "T_STRING",  "T_NUMBER",    "T_BOOLEAN", "T_NULL"};

typedef struct decoder {
    packer string; /* The current string, if it has escapes. */
    const char *text, *p, *expected;
} decoder;

static void fail(decoder *d, const char *at, const char *found)
{
    luaL_error(d->string.L, "Expected %s but found %s at character %d", d->expected, found, (int)(at - d->text) + 1);
}

/* Returns the UTF-16 code unit of the escape \uXXXX at `p`, or -1. */
static int parse_code_unit(const char *p)
{
    if (p[0] != '\\' || p[1] != 'u')
        return -1;
    int unit = 0;
    for (int i = 2; i < ESCAPE_BYTES; i++) {
        int digit = fc_hex_value(p[i]);
        if (digit < 0)
            return -1;
        unit = unit << 4 | digit;
    }
    return unit;
}

static bool is_high_surrogate(int unit) { return unit >= 0xd800 && unit < 0xdc00; }
static bool is_low_surrogate(int unit) { return unit >= 0xdc00 && unit < 0xe000; }

/* Appends a code point in UTF-8: a lead byte, and up to three continuation bytes (10xxxxxx) with six bits each. */
static void append_utf8(packer *w, int code_point)
{
    static const uint8_t LEAD_BITS[] = {0x00, 0xc0, 0xe0, 0xf0};
    int continuations = (code_point >= 0x80) + (code_point >= 0x800) + (code_point >= 0x10000);
    uint8_t bytes[4];
    for (int i = continuations; i > 0; i--) {
        bytes[i] = (uint8_t)(0x80 | (code_point & 0x3f));
        code_point >>= 6;
    }
    bytes[0] = (uint8_t)(LEAD_BITS[continuations] | code_point);
    kvs_pack_bytes(w, bytes, (size_t)continuations + 1);
}

/* Appends the character that the escape at `p` stands for, in UTF-8. Returns the end of the escape. */
static const char *decode_escape(decoder *d, const char *p)
{
    static const char LETTERS[] = "\"\\/bfnrt";
    static const char SPECIAL[] = "\"\\/\b\f\n\r\t";
    const char *letter = memchr(LETTERS, p[1], sizeof LETTERS - 1);
    if (letter) {
        kvs_pack_bytes(&d->string, &SPECIAL[letter - LETTERS], 1);
        return p + 2;
    }
    int code = parse_code_unit(p);
    size_t length = ESCAPE_BYTES;
    if (is_high_surrogate(code)) {
        int low = parse_code_unit(p + ESCAPE_BYTES);
        if (is_low_surrogate(low)) {
            /* A UTF-16 surrogate pair holds 10 bits in each half (RFC 2781). */
            code = 0x10000 + ((code & 0x3ff) << 10 | (low & 0x3ff));
            length += ESCAPE_BYTES;
        }
    }
    if (code < 0 || is_high_surrogate(code) || is_low_surrogate(code))
        fail(d, p, p[1] == 'u' ? "invalid unicode escape code" : "invalid escape code");
    append_utf8(&d->string, code);
    return p + length;
}

/* Pushes the string that starts after the quote at `p`, and returns its end. */
static const char *push_string(decoder *d, const char *p)
{
    p++;
    d->string.n = 0;
    size_t plain_length = strcspn(p, "\"\\");
    while (p[plain_length] == '\\') {
        kvs_pack_bytes(&d->string, p, plain_length);
        p = decode_escape(d, p + plain_length);
        plain_length = strcspn(p, "\"\\");
    }
    if (!p[plain_length])
        fail(d, p + plain_length, "unexpected end of string");
    bool has_escapes = d->string.n > 0;
    if (has_escapes) {
        kvs_pack_bytes(&d->string, p, plain_length);
        lua_pushlstring(d->string.L, d->string.p, d->string.n);
    } else {
        lua_pushlstring(d->string.L, p, plain_length);
    }
    return p + plain_length + 1;
}

/* Pushes the number at `p`, and returns its end. JSON forbids a plus sign, leading zeros, hex, infinity and NaN. */
static const char *push_number(decoder *d, const char *p)
{
    char *end;
    const char *digits = p + (*p == '-');
    bool starts_like_json = *p == '-' || (*p >= '0' && *p <= '9');
    lua_Number number = strtod(p, &end);
    bool is_inf_or_nan = end > p && *digits > '9'; /* strtod has accepted text that starts with a letter. */
    bool is_padded_or_hex = *digits == '0' && digits[1] && strchr("0123456789xX", digits[1]);
    bool is_invalid = *p == '+' || is_inf_or_nan || is_padded_or_hex;
    bool allows_invalid = json_settings_of(d->string.L)->decode_invalid_numbers == JSON_ON;
    /* The two errors are those of lua-cjson: the first character cannot start a number, or the rest is invalid. */
    if (!starts_like_json && !(is_invalid && allows_invalid))
        fail(d, p, "invalid token");
    if (end == p || (is_invalid && !allows_invalid))
        fail(d, p, "invalid number");
    lua_pushnumber(d->string.L, number);
    return end;
}

/* Reads and returns a token, which must be one of `allowed`. Pushes its value if it has one. The tokens are
 * punctuation, 's' (string), 'n' (number), 'b' (boolean), '0' (null) and '$' (end). `expected` describes them for an
 * error. */
static char read_token(decoder *d, const char *allowed, const char *expected)
{
    const char *p = d->p + strspn(d->p, " \t\r\n");
    char token;
    d->expected = expected;
    if (*p == '\0') {
        token = '$';
        d->p = p;
    } else if (strchr("{}[]:,", *p)) {
        token = *p;
        d->p = p + 1;
    } else if (*p == '"') {
        token = 's';
        d->p = push_string(d, p);
    } else if (!strncmp(p, "true", 4) || !strncmp(p, "false", 5)) {
        token = 'b';
        d->p = p + (*p == 't' ? 4 : 5);
        lua_pushboolean(d->string.L, *p == 't');
    } else if (!strncmp(p, "null", 4)) {
        token = '0';
        d->p = p + 4;
        lua_pushlightuserdata(d->string.L, NULL);
    } else {
        token = 'n';
        d->p = push_number(d, p);
    }
    if (!strchr(allowed, token))
        fail(d, p, TOKEN_NAMES[strchr(TOKENS, token) - TOKENS]);
    return token;
}

static bool push_value(decoder *d, const char *allowed, int depth);

/* Reads the rest of an array into the table on top of the stack. */
static void fill_array(decoder *d, int depth)
{
    for (int i = 1;; i++) {
        const char *allowed = i == 1 ? "]" VALUE_TOKENS : VALUE_TOKENS; /* "]" must not follow a comma. */
        if (!push_value(d, allowed, depth + 1))
            return;
        lua_rawseti(d->string.L, -2, i);
        if (read_token(d, ",]", "comma or array end") == ']')
            return;
    }
}

/* Reads the rest of an object into the table on top of the stack. */
static void fill_object(decoder *d, int depth)
{
    /* The second argument lists the allowed tokens, where 's' is a string. Reading a string pushes it as the key. */
    if (read_token(d, "s}", "object key string") == '}')
        return;
    for (;;) {
        read_token(d, ":", "colon");
        push_value(d, VALUE_TOKENS, depth + 1);
        lua_rawset(d->string.L, -3);
        if (read_token(d, ",}", "comma or object end") == '}')
            return;
        read_token(d, "s", "object key string");
    }
}

/* Pushes the next value and returns true. Returns false for a closing bracket, if `allowed` includes that. */
static bool push_value(decoder *d, const char *allowed, int depth)
{
    lua_State *L = d->string.L;
    kvs_script_check(L);
    char token = read_token(d, allowed, "value");
    if (token != '{' && token != '[')
        return token != ']';
    /* Each level of nesting keeps a few values on the Lua stack, such as its table and the current key. */
    if (depth > json_settings_of(L)->decode_max_depth || !lua_checkstack(L, 4))
        luaL_error(L, "Found too many nested data structures (%d) at character %d", depth, (int)(d->p - d->text));
    lua_newtable(L);
    if (token == '[')
        fill_array(d, depth);
    else
        fill_object(d, depth);
    return true;
}

/* Implements cjson.decode. A NUL among the first two bytes reveals UTF-16 or UTF-32. */
int kvs_script_decode_json(lua_State *L)
{
    char initial_buffer[512];
    size_t n;
    luaL_argcheck(L, lua_gettop(L) == TEXT, 1, "expected 1 argument");
    const char *text = luaL_checklstring(L, TEXT, &n);
    if (n >= 2 && (!text[0] || !text[1]))
        luaL_error(L, "JSON parser does not support UTF-16 or UTF-32");
    decoder d = {.string = {.L = L, .slot = BUFFER, .p = initial_buffer, .capacity = sizeof initial_buffer},
                 .text = text,
                 .p = text};
    lua_pushnil(L); /* This reserves the slot BUFFER. */
    push_value(&d, VALUE_TOKENS, /*depth=*/1);
    read_token(&d, "$", "the end"); /* Only the end of the input may follow the value. */
    return 1;
}
