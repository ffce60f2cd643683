/* Compiles the Lua 5.1 of Redis with LuaJIT, whose dialect differs slightly. */
#include "interpreter.h"
#include "kv/server/reply.h"

#define NAME_BYTES "abcdefghijklmnopqrstuvwxyzABCDEFGHIJKLMNOPQRSTUVWXYZ0123456789_"

/* Returns the length of the long string, such as [=[text]=], that starts at `p`, or 0. */
static size_t long_string_length(const char *p, const char *end)
{
    size_t level = *p == '[' ? strspn(p + 1, "=") : 0;
    if (*p != '[' || p[1 + level] != '[')
        return 0;
    for (const char *q = p + level + 2; q < end; q++)
        if (*q == ']' && strspn(q + 1, "=") == level && q[1 + level] == ']')
            return (size_t)(q - p) + level + 2;
    return (size_t)(end - p);
}

/* Copies the quoted string at `p`, and returns its end. Lua 5.1 ignores the backslash of an unknown escape sequence,
 * such as "\.", which LuaJIT would reject. */
static const char *copy_quoted(luaL_Buffer *out, const char *p, const char *end)
{
    char quote = *p;
    luaL_addchar(out, *p++);
    for (bool closed = false; p < end && !closed; p++) {
        closed = *p == quote;
        if (*p == '\\' && p + 1 < end && *++p && strchr("abfnrtv0123456789\\\"'\r\n", *p))
            luaL_addchar(out, '\\');
        luaL_addchar(out, *p);
    }
    return p;
}

static bool returns_fallible_call(fc_slice code)
{
    static const char API[] = "return redis.";
    if (fc_arg_starts_with(code, API))
        return code.p[strlen(API) + strspn(code.p + strlen(API), NAME_BYTES)] == '(';
    return fc_arg_starts_with(code, "return cjson.decode(") || fc_arg_starts_with(code, "return cjson.encode(");
}

/* Pushes the source with its escape sequences translated. It also puts the commonest calls that can fail into
 * parentheses after `return`: LuaJIT would make them tail calls, whose errors have no line number. */
static void push_translated(lua_State *L, fc_slice source)
{
    lua_pushlstring(L, source.p, source.n); /* Appends a NUL, at which looking ahead stops. */
    const char *p = lua_tostring(L, -1), *end = p + source.n;
    int open = -1; /* Unclosed parentheses of the call that is being enclosed, or -1. */
    luaL_Buffer out;
    luaL_buffinit(L, &out);
    while (p < end) {
        size_t n = long_string_length(p, end);
        if (*p == '"' || *p == '\'') {
            p = copy_quoted(&out, p, end);
        } else if (p[0] == '-' && p[1] == '-') {
            n = 2 + long_string_length(p + 2, end);
            for (bool is_line = n == 2; is_line && p + n < end && p[n] != '\n' && p[n] != '\r';)
                n++;
        } else if (open < 0 && returns_fallible_call((fc_slice){p, (size_t)(end - p)})) {
            luaL_addstring(&out, "return(");
            p += strlen("return ");
            open = 0;
        } else if (!n) {
            n = strspn(p, NAME_BYTES) ?: 1;
            open += open >= 0 && *p == '(';
            if (open > 0 && *p == ')' && !--open) {
                luaL_addchar(&out, ')');
                open = -1;
            }
        }
        luaL_addlstring(&out, p, n);
        p += n;
    }
    luaL_pushresult(&out);
    lua_remove(L, -2);
}

/* LuaJIT's lexer loads the FFI for a number such as 1LL or 1i. Such code never runs, and the interpreter is replaced.
 */
static bool has_loaded_ffi(lua_State *L)
{
    lua_getfield(L, LUA_REGISTRYINDEX, "_LOADED");
    lua_getfield(L, -1, "ffi");
    kvs_script_context(L)->must_close |= !lua_isnil(L, -1);
    lua_pop(L, 2);
    return kvs_script_context(L)->must_close;
}

/* Bytecode is rejected because LuaJIT does not verify it. */
bool kvs_script_compile(lua_State *L, fc_slice source, const char *chunk_name)
{
    if ((source.n && source.p[0] == LUA_SIGNATURE[0]) || source.n > FC_STRING_MAX) {
        lua_pushliteral(L, "the script must be source text of at most 512 MB, not Lua bytecode");
        return false;
    }
    push_translated(L, source);
    int error = luaL_loadbufferx(L, lua_tostring(L, -1), lua_objlen(L, -1), chunk_name, "t");
    lua_remove(L, -2);
    if (has_loaded_ffi(L) && !error) {
        lua_pop(L, 1);
        lua_pushliteral(L, "malformed number: the suffixes LL, ULL and i are not part of Lua 5.1");
        return false;
    }
    if (!error) {
        lua_getfield(L, LUA_REGISTRYINDEX, ENVIRONMENT);
        lua_setfenv(L, -2);
    }
    return !error;
}
