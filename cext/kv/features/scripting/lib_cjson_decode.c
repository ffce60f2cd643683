/* The decoder of `cjson`. It accepts the same texts as that of Redis, and raises the same messages. A NUL byte ends the
 * text, and Lua ends every string with one, so no read needs another bounds check. */
#include <stdlib.h>

#include "interpreter.h"

/* The stack indexes of the decoder's argument and of its buffer. */
enum { TEXT = 1, BUFFER };

/* A token is one of these characters. The last five stand for the end, a string, a number, a boolean and null. */
static const char TOKENS[] = "{}[]:,$snb0";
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
    int unit = p[0] == '\\' && p[1] == 'u' ? 0 : -1;
    for (int i = 2; i < 6 && unit >= 0; i++)
        unit = fc_hex_value(p[i]) < 0 ? -1 : unit << 4 | fc_hex_value(p[i]);
    return unit;
}

/* Appends the character that the escape at `p` stands for, in UTF-8. Returns the end of the escape. */
static const char *decode_escape(decoder *d, const char *p)
{
    static const char LETTERS[] = "\"\\/bfnrt", SPECIAL[] = "\"\\/\b\f\n\r\t";
    const char *letter = memchr(LETTERS, p[1], sizeof LETTERS - 1);
    int code = letter ? SPECIAL[letter - LETTERS] : parse_code_unit(p);
    if (code >> 10 == 0xd800 >> 10 && parse_code_unit(p + 6) >> 10 == 0xdc00 >> 10)
        code = 0x10000 + ((code & 0x3ff) << 10 | (parse_code_unit(p + 6) & 0x3ff));
    if (code < 0 || (code >= 0xd800 && code < 0xe000))
        fail(d, p, p[1] == 'u' ? "invalid unicode escape code" : "invalid escape code");
    int more = (code >= 0x80) + (code >= 0x800) + (code >= 0x10000);
    uint8_t bytes[4] = {(uint8_t)((more ? 0xff80 >> more : 0) | code >> 6 * more)};
    for (int i = 1; i <= more; i++)
        bytes[i] = (uint8_t)(0x80 | (code >> 6 * (more - i) & 0x3f));
    kvs_pack_bytes(&d->string, bytes, (size_t)more + 1);
    return p + (letter ? 2 : more == 3 ? 12 : 6);
}

/* Pushes the string that starts after the quote at `p`, and returns its end. */
static const char *push_string(decoder *d, const char *p)
{
    size_t n = strcspn(++p, "\"\\");
    for (d->string.n = 0; p[n] == '\\'; n = strcspn(p, "\"\\")) {
        kvs_pack_bytes(&d->string, p, n);
        p = decode_escape(d, p + n);
    }
    if (!p[n])
        fail(d, p + n, "unexpected end of string");
    if (d->string.n)
        kvs_pack_bytes(&d->string, p, n);
    lua_pushlstring(d->string.L, d->string.n ? d->string.p : p, d->string.n ? d->string.n : n);
    return p + n + 1;
}

/* Pushes the number at `p`, and returns its end. JSON forbids a plus sign, leading zeros, hex, infinity and NaN. */
static const char *push_number(decoder *d, const char *p)
{
    char *end;
    const char *digits = p + (*p == '-');
    bool is_plain = *p == '-' || (*p >= '0' && *p <= '9');
    lua_Number number = strtod(p, &end);
    bool is_invalid =
        *p == '+' || (end > p && *digits > '9') || (*digits == '0' && digits[1] && strchr("0123456789xX", digits[1]));
    bool allows_invalid = json_settings_of(d->string.L)->decode_invalid_numbers == JSON_ON;
    if (!is_plain && !(is_invalid && allows_invalid))
        fail(d, p, "invalid token");
    if (end == p || (is_invalid && !allows_invalid))
        fail(d, p, "invalid number");
    lua_pushnumber(d->string.L, number);
    return end;
}

/* Reads and returns a token, which must be one of `allowed`. Pushes its value if it has one. */
static char read_token(decoder *d, const char *allowed, const char *expected)
{
    const char *p = d->p + strspn(d->p, " \t\r\n");
    char token = *p ? *p : '$';
    d->expected = expected;
    if (strchr("{}[]:,", *p)) {
        d->p = p + (*p != '\0');
    } else if (*p == '"') {
        token = 's', d->p = push_string(d, p);
    } else if (!strncmp(p, "true", 4) || !strncmp(p, "false", 5)) {
        token = 'b', d->p = p + (*p == 't' ? 4 : 5);
        lua_pushboolean(d->string.L, *p == 't');
    } else if (!strncmp(p, "null", 4)) {
        token = '0', d->p = p + 4;
        lua_pushlightuserdata(d->string.L, NULL);
    } else {
        token = 'n', d->p = push_number(d, p);
    }
    if (!strchr(allowed, token))
        fail(d, p, TOKEN_NAMES[strchr(TOKENS, token) - TOKENS]);
    return token;
}

/* Pushes the next value and returns true. Returns false for a closing bracket, if `allowed` includes that. */
static bool push_value(decoder *d, const char *allowed, int depth)
{
    lua_State *L = d->string.L;
    kvs_script_check(L);
    char token = read_token(d, allowed, "value");
    if (token != '{' && token != '[')
        return token != ']';
    if (depth > json_settings_of(L)->decode_max_depth || !lua_checkstack(L, 4))
        luaL_error(L, "Found too many nested data structures (%d) at character %d", depth, (int)(d->p - d->text));
    lua_newtable(L);
    for (int i = 1; token == '[' && push_value(d, i == 1 ? "]{[snb0" : "{[snb0", depth + 1); i++) {
        lua_rawseti(L, -2, i);
        if (read_token(d, ",]", "comma or array end") == ']')
            break;
    }
    for (int i = 1; token == '{' && read_token(d, i == 1 ? "s}" : "s", "object key string") == 's'; i++) {
        read_token(d, ":", "colon");
        push_value(d, "{[snb0", depth + 1);
        lua_rawset(L, -3);
        if (read_token(d, ",}", "comma or object end") == '}')
            break;
    }
    return true;
}

int kvs_script_decode_json(lua_State *L)
{
    char first[512];
    size_t n;
    luaL_argcheck(L, lua_gettop(L) == TEXT, 1, "expected 1 argument");
    const char *text = luaL_checklstring(L, TEXT, &n);
    if (n >= 2 && (!text[0] || !text[1]))
        luaL_error(L, "JSON parser does not support UTF-16 or UTF-32");
    decoder d = {{.L = L, .slot = BUFFER, .p = first, .capacity = sizeof first}, text, text, NULL};
    lua_pushnil(L);
    push_value(&d, "{[snb0", 1);
    read_token(&d, "$", "the end");
    return 1;
}
