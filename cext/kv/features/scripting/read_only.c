/* Read-only views of tables. Scripts see the globals and the libraries only through these, so a script leaves nothing
 * behind for the next one. Redis patches the interpreter for that, which we cannot do with the system's library.
 *
 * A view is an empty table whose hidden metatable has the real table as __index. The functions that bypass metatables
 * are wrapped in wrappers.c. */
#include "interpreter.h"

static const char READ_ONLY[] = "Attempt to modify a readonly table";

static int refuse_write(lua_State *L) { return luaL_error(L, READ_ONLY); }

static int refuse_read(lua_State *L)
{
    if (!lua_isstring(L, 2))
        return luaL_error(L, "the name of a global variable must be a string or number");
    return luaL_error(L, "Script attempted to access nonexistent global variable '%s'", lua_tostring(L, 2));
}

/* Implements read_only(table, strict), which returns an empty table that reads from `table` and refuses writes, and its
 * hidden metatable. With `strict`, reading a missing field is an error. */
int kvs_script_new_view(lua_State *L)
{
    bool strict = lua_toboolean(L, 2);
    if (strict) {
        lua_createtable(L, 0, 1);
        lua_pushcfunction(L, refuse_read);
        lua_setfield(L, -2, "__index");
        lua_setmetatable(L, 1);
    }
    lua_newtable(L);          /* The view. */
    lua_createtable(L, 0, 3); /* Its metatable. */
    lua_pushvalue(L, 1);
    lua_setfield(L, -2, "__index");
    lua_pushcfunction(L, refuse_write);
    lua_setfield(L, -2, "__newindex");
    lua_pushboolean(L, false);
    lua_setfield(L, -2, "__metatable"); /* This keeps scripts from reading or replacing the metatable. */
    lua_pushvalue(L, -1);               /* lua_setmetatable pops this copy, and the original is returned. */
    lua_setmetatable(L, -3);
    return 2;
}

/* Returns whether the value at `index` is a read-only view, which its __newindex function identifies. */
static bool is_view(lua_State *L, int index)
{
    if (!lua_istable(L, index) || !luaL_getmetafield(L, index, "__newindex"))
        return false;
    bool found = lua_tocfunction(L, -1) == refuse_write;
    lua_pop(L, 1);
    return found;
}

void kvs_script_unwrap_view(lua_State *L, int index)
{
    if (is_view(L, index) && luaL_getmetafield(L, index, "__index"))
        lua_replace(L, index);
}

void kvs_script_check_writable(lua_State *L, int index)
{
    luaL_checktype(L, index, LUA_TTABLE);
    if (is_view(L, index))
        kvs_script_raise(L, READ_ONLY);
}
