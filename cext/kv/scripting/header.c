/* The first line of a script ("#!lua flags=no-writes") or library ("#!lua name=example"). */
#include "fc/base/slice.h"
#include "interpreter.h"
#include "kv/server/reply.h"

const char *const kvs_script_flag_names[] = {
    "no-writes", "allow-oom", "allow-stale", "no-cluster", "allow-cross-slot-keys", NULL};

/* Removes the first line from `source`, and returns it. The newline stays, so that line numbers do not change. */
static fc_slice take_line(lua_State *L, fc_slice *source, const char *error)
{
    const char *end = memchr(source->p, '\n', source->n);
    if (!end || memchr(source->p, 0, (size_t)(end - source->p)))
        kvs_script_raise(L, error);
    fc_slice line = {source->p, (size_t)(end - source->p)};
    *source = (fc_slice){end, source->n - line.n};
    return line;
}

/* Removes the next word from `line`, and replaces the top of the stack with it. Returns NULL if there is none. Quotes
 * are removed; no valid word needs an escape sequence. */
static const char *take_word(lua_State *L, fc_slice *line, const char *error)
{
    const char *end = line->p + line->n, *p = line->p + strspn(line->p, " \t\r");
    char quote = 0;
    luaL_Buffer word;
    if (p == end)
        return NULL;
    lua_pop(L, 1);
    for (luaL_buffinit(L, &word); p < end && (quote || !strchr(" \t\r", *p)); p++) {
        if (quote ? *p == quote : *p == '"' || *p == '\'')
            quote = quote ? 0 : *p;
        else
            luaL_addchar(&word, *p);
    }
    if (quote)
        kvs_script_raise(L, error);
    luaL_pushresult(&word);
    *line = (fc_slice){p, (size_t)(end - p)};
    return lua_tostring(L, -1);
}

static uint32_t parse_flags(lua_State *L, const char *list)
{
    uint32_t flags = 0;
    for (bool more = *list; more;) {
        fc_slice word = {list, strcspn(list, ",")};
        uint32_t i = 0;
        while (kvs_script_flag_names[i] &&
               !fc_slice_equal(word, (fc_slice){kvs_script_flag_names[i], strlen(kvs_script_flag_names[i])}))
            i++;
        if (!kvs_script_flag_names[i]) {
            lua_pushlstring(L, word.p, word.n);
            kvs_script_raise(L, "Unexpected flag in script shebang: %s", lua_tostring(L, -1));
        }
        flags |= 1u << i;
        more = list[word.n];
        list += word.n + 1;
    }
    return flags;
}

uint32_t kvs_script_parse_header(lua_State *L, fc_slice *source)
{
    static const char INVALID[] = "Invalid engine in script shebang";
    if (!fc_arg_starts_with(*source, "#!"))
        return SCRIPT_UNDECLARED;
    fc_slice line = take_line(L, source, "Invalid script shebang");
    uint32_t flags = 0;
    lua_pushnil(L);
    const char *word = take_word(L, &line, INVALID);
    if (strcmp(word, "#!lua"))
        kvs_script_raise(L, "Unexpected engine in script shebang: %s", word);
    while ((word = take_word(L, &line, INVALID))) {
        if (strncmp(word, "flags=", 6))
            kvs_script_raise(L, "Unknown lua shebang option: %s", word);
        flags |= parse_flags(L, word + 6);
    }
    lua_pop(L, 1);
    return flags;
}

void kvs_library_check_name(lua_State *L)
{
    size_t n;
    const char *name = lua_tolstring(L, -1, &n);
    if (!n || strspn(name, NAME_BYTES) != n)
        kvs_script_raise(L, "Library names can only contain letters, numbers, or underscores(_) and must be at least "
                            "one character long");
}

const char *kvs_library_parse_header(lua_State *L, fc_slice *source)
{
    static const char INVALID[] = "Invalid library metadata";
    if (!fc_arg_starts_with(*source, "#!"))
        kvs_script_raise(L, "Missing library metadata");
    fc_slice line = take_line(L, source, INVALID);
    lua_pushnil(L);
    const char *engine = take_word(L, &line, INVALID) + 2;
    int name = lua_gettop(L) + 1;
    lua_settop(L, name + 1);
    for (const char *word; (word = take_word(L, &line, INVALID));) {
        if (!fc_slice_starts_with_nocase((fc_slice){word, strlen(word)}, "name="))
            kvs_script_raise(L, "Invalid metadata value given: %s", word);
        if (!lua_isnil(L, name))
            kvs_script_raise(L, "Invalid metadata value, name argument was given multiple times");
        lua_pushstring(L, word + 5);
        lua_replace(L, name);
    }
    lua_settop(L, name);
    if (lua_isnil(L, name))
        kvs_script_raise(L, "Library name was not given");
    kvs_library_check_name(L);
    if (!fc_slice_is_nocase((fc_slice){engine, strlen(engine)}, "lua"))
        kvs_script_raise(L, "Engine '%s' not found", engine);
    lua_remove(L, -2);
    return lua_tostring(L, -1);
}
