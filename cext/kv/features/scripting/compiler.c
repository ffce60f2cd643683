/* Compiles the source text of scripts, and guards against the known defects of Lua 5.1's parser. */
#include "interpreter.h"

#define PIECE_BYTES 1024u

/* Implements lua_Reader. The parser gets the source in small pieces, because some input takes quadratic time, during
 * which the script must be able to yield. The source of a script that has been stopped ends early. */
static const char *read_piece(lua_State *L, void *ctx, size_t *n)
{
    scripts *engine = kvs_script_context(L);
    fc_slice *rest = ctx;
    const char *piece = rest->p;
    kvs_script_yield_if_due(engine);
    if (kvs_script_must_stop(engine))
        return NULL;
    *n = rest->n < PIECE_BYTES ? rest->n : PIECE_BYTES;
    rest->p += *n;
    rest->n -= *n;
    return piece;
}

/* Bytecode is rejected because Lua does not verify it. The limit on the size keeps the lexer's counters from
 * overflowing (CVE-2025-46819). */
bool kvs_script_compile(lua_State *L, fc_slice source, const char *chunk_name)
{
    if ((source.n && source.p[0] == LUA_SIGNATURE[0]) || source.n > FC_STRING_MAX) {
        lua_pushliteral(L, "the script must be source text of at most 512 MB, not Lua bytecode");
        return false;
    }
    /* The chunk name stays on the stack, because the parser does not protect it from the garbage collector
     * (CVE-2025-49844). Lua interns strings, so this is the same object that the parser uses. */
    lua_pushstring(L, chunk_name);
    int error = lua_load(L, read_piece, &source, chunk_name);
    lua_remove(L, -2);
    kvs_script_check(L); /* A source that ended early may be valid, but must never be run or cached. */
    if (error)
        return false;
    lua_getfield(L, LUA_REGISTRYINDEX, ENVIRONMENT);
    lua_setfenv(L, -2);
    return true;
}
