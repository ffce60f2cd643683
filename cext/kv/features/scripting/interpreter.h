/* The parts of scripting that use Lua 5.1. A build without that library omits every file that includes this header.
 *
 * interpreter.c the interpreter, its limits, and the execution of a script
 * compiler.c    compiles source text
 * eval.c        the script cache, and the commands EVAL and SCRIPT
 * functions.*   the stored libraries, the commands FUNCTION and FCALL, and the "#!lua" line
 * redis_api.c   the `redis` table
 * values.c      conversions between replies and Lua values
 * sandbox.*     the standard library that scripts see
 * read_only.c   read-only views of tables
 * wrappers.c    the functions of the standard library that are wrapped or replaced
 * patterns.c    string patterns that can be interrupted
 * lib_*.c       the libraries cjson, cmsgpack and struct */
#pragma once

#include <lauxlib.h>
#include <limits.h>

#include "effects.h"

#define SCRIPT_NAME_BYTES 41u /* Size of a SHA1 digest in hexadecimal, plus a NUL. */
#define OWN_CHUNK "=sandbox"  /* Chunk name of the server's own Lua code. */

/* Keys of the Lua registry. Our Lua files share that table with the C code, under the name `server`. */
#define ENVIRONMENT "environment" /* The read-only globals. */
#define GLOBALS "globals"         /* The real table behind ENVIRONMENT. */
#define SCRIPT_CACHE "scripts"

/* --- interpreter.c ------------------------------------------------------------------------------------------------ */

/* Calls `function` in Lua's protected mode with `arg` as its argument, and limits how much more memory it may allocate.
 * If it raises a message, replies with that as an ERR error and returns false. */
bool kvs_script_protect(server *s, lua_CFunction function, void *arg);
/* Raises a message as luaL_error does, but without the script's position. */
int kvs_script_raise(lua_State *L, const char *format, ...);
/* Pushes the function that `source` compiles to and returns true, or pushes an error message and returns false. */
bool kvs_script_compile(lua_State *L, fc_slice source, const char *chunk_name);
/* Returns the error reply for the Lua error on top of the stack. May push a value. */
const char *kvs_script_error_text(lua_State *L);
/* Sets call->keys from the request. Returns an error reply, or NULL. */
const char *kvs_script_parse_keys(script_call *call);
/* Calls the script or function on top of the stack, if its flags allow that, and replies with its result. */
void kvs_script_invoke(lua_State *L, script_call *call);
bool kvs_script_is_over_memory(const scripts *engine);
/* Empties the script cache. Libraries keep their state. */
int kvs_script_flush_cache(lua_State *L);
scripts *kvs_script_context(lua_State *L);
/* Returns whether the running script has been aborted, or is a library that has used up its time. */
bool kvs_script_must_stop(const scripts *engine);
/* Yields to the event loop if the time slice is used up, and raises a Lua error if the script was aborted. */
void kvs_script_check(lua_State *L);
/* Pushes an array of the strings. */
void kvs_script_push_strings(lua_State *L, const fc_slice *strings, uint32_t count);
void kvs_script_name(fc_slice text, char name[SCRIPT_NAME_BYTES]);

/* --- functions.c -------------------------------------------------------------------------------------------------- */

/* Runs FCALL or FUNCTION; see kvs_script_run. */
bool kvs_function_run(scripts *engine, const script_call *call);
extern const luaL_Reg kvs_function_natives[];

/* --- redis_api.c, sandbox.c. All of these may raise Lua errors. */

/* Creates the global table `redis`. */
int kvs_script_open_api(lua_State *L);
/* Loads the libraries, and creates the ENVIRONMENT. */
void kvs_script_open_sandbox(lua_State *L);
/* Pops two values, and makes them the globals KEYS and ARGV. */
void kvs_script_set_arguments(lua_State *L);

/* --- read_only.c, wrappers.c, patterns.c ------------------------------------------------------------------------- */

/* read_only(table, strict) returns a view of the table, and the view's hidden metatable. With `strict`, reading a
 * missing field is an error. */
int kvs_script_new_view(lua_State *L);
/* If the value at the positive `index` is a view, replaces it with the real table, which the script must not get. */
void kvs_script_unwrap_view(lua_State *L, int index);
/* Raises an error unless the argument at `index` is a table and not a view. */
void kvs_script_check_writable(lua_State *L, int index);
/* Replaces functions in the standard libraries and in `bit`, which must be open. */
int kvs_script_install_wrappers(lua_State *L);
extern const luaL_Reg kvs_script_pattern_functions[];

/* --- lib_*.c. Each kvs_script_open function creates the global table of its library. ------------------------------ */

int kvs_script_open_cjson(lua_State *L);
int kvs_script_open_cmsgpack(lua_State *L);
int kvs_script_open_struct(lua_State *L);

enum { JSON_OFF, JSON_ON, JSON_NULL };

/* The settings of one instance of cjson. The manual of lua-cjson describes them. */
typedef struct json_settings {
    int sparse_convert, sparse_ratio, sparse_safe;
    int encode_max_depth, encode_invalid_numbers, precision;
    int keep_buffer; /* Has no effect. */
    int decode_max_depth, decode_invalid_numbers;
} json_settings;

/* Returns the settings of the instance whose function is running. */
static inline json_settings *json_settings_of(lua_State *L) { return lua_touserdata(L, lua_upvalueindex(1)); }
/* Restores the default settings of the global instance. */
void kvs_script_reset_cjson(lua_State *L);
int kvs_script_encode_json(lua_State *L);
int kvs_script_decode_json(lua_State *L);

/* The output of an encoder. It grows into a userdata at stack index `slot`, which cannot leak after an error. */
typedef struct packer {
    lua_State *L;
    int slot;
    char *p;
    size_t n, capacity;
} packer;

void kvs_pack_bytes(packer *w, const void *p, size_t n);

/* --- values.c ----------------------------------------------------------------------------------------------------- */

/* Pushes the RESP reply at `p` onto the Lua stack as a value, and returns a pointer past the reply. */
const char *kvs_script_push_reply(lua_State *L, const char *p);
/* Pops a value from the Lua stack and writes it to `out` as a RESP reply. `depth` is its nesting level, initially 0. */
void kvs_script_put_value(lua_State *L, fc_resp_out *out, int depth);
/* Gets a string field of the table on top of the stack, ignoring metamethods. Returns false if there is none. */
bool kvs_script_string_field(lua_State *L, const char *name, fc_slice *value);
