/* State and functions shared by the implementation of Lua scripting.
 *
 * effects.c     runs the scripts of a batch and turns them into their effects; BUSY and SCRIPT KILL
 * interpreter.c the interpreter and its limits
 * eval.c        the script cache, the commands EVAL and SCRIPT, and the command table
 * functions.c   the stored libraries, and the commands FUNCTION and FCALL
 * library.c     runs a library's code to register its functions
 * header.c      the "#!lua" line of scripts and libraries
 * redis_api.c   the `redis` table
 * values.c      conversions between replies and Lua values
 * sandbox.c     the standard library that scripts see
 * patterns.c    interruptible pattern matching
 * lib_*.c       the libraries cjson, cmsgpack and struct */
#ifndef FC_KV_SCRIPTING_INTERPRETER_H
#define FC_KV_SCRIPTING_INTERPRETER_H

#include <lua5.1/lauxlib.h>
#include <setjmp.h>
#include <string.h>

#include "fiber.h"
#include "kv/server/server.h"
#include "scripting.h"

#define SCRIPT_NAME_BYTES 41u /* Size of a SHA1 digest in hexadecimal, plus a NUL. */
#define OWN_CHUNK "=sandbox"  /* Chunk name of the server's own Lua code. */

/* Keys of the Lua registry. */
#define ENVIRONMENT "environment" /* The read-only globals. */
#define GLOBALS "globals"         /* The real table behind ENVIRONMENT. */
#define SCRIPT_CACHE "scripts"
#define LIBRARY_CACHE "libraries"

enum { /* The flags that a script or function declares, in the order of kvs_script_flag_names. */
       SCRIPT_NO_WRITES = 1,
       SCRIPT_ALLOW_OOM = 2,
       SCRIPT_ALLOW_STALE = 4, /* Has no effect: the client's read level decides whether data may be stale. */
       SCRIPT_NO_CLUSTER = 8,
       SCRIPT_CROSS_SLOT = 16,
       SCRIPT_UNDECLARED = 32, /* The script has no "#!lua" line. */
};

/* A request that needs the interpreter. */
typedef struct script_call {
    const fc_command *command;
    const fc_slice *args;
    uint32_t argc, keys;
    const char *name; /* The script's digest or the function's name. */
    uint32_t flags;
    bool is_function, started;
} script_call;

struct scripts {
    server *s;

    /* The Lua interpreter, or NULL until first use. Its registry caches compiled scripts and libraries. */
    lua_State *L;
    jmp_buf panic;
    size_t used, limit;
    /* Lua heap size in bytes at which the hook that interrupts scripts is reinstalled with a shorter interval. */
    size_t rehook_at;
    uint32_t allocations;
    uint64_t abort_at_ns; /* Time from which an aborted script's allocations fail; 0 until it has been noticed. */
    bool json_configured; /* A script may have changed the settings of cjson. */

    /* State of the batch of scripts that is currently running. server.scripting points to its shard. */
    fiber *fiber;
    fc_task resume;
    bool on_fiber, was_suspended;
    const batch *input;
    batch *output;
    uint32_t next_item; /* Index of the next item of `input`. */
    /* The shard's count of applied writes (shard.applied), plus the script writes recorded so far. */
    uint64_t applied;
    uint64_t yield_at_ns;
    uint64_t slices;     /* Number of time slices that scripts have used up. */
    uint64_t last_slice; /* The value of `slices` above which loading a library times out. */
    fc_memory_limits batch_memory;
    int64_t room; /* Bytes that the trial may add. */
    bool has_plain_reads;
    /* The script fiber's own reply and argument buffers (out, args, args_max). They are swapped with the server's while
     * the fiber runs. */
    fc_resp_out out;
    fc_slice *args;
    uint32_t args_max;

    /* The following fields describe the running request, which is a script or a transaction. */
    uint64_t started_ns;
    uint64_t applied_before; /* The value of `applied` when it started. */
    /* Bytes in the output batch that hold replies or belong to earlier requests. Subtracting them from the batch's size
     * gives the bytes that count against the running request's size limit. */
    size_t output_before;
    size_t replied;          /* Total size of the replies of the request's scripts so far. */
    fc_memory_limits memory; /* Limits for the request's next write. */
    /* If not NULL, the running request is being aborted: its writes are discarded, and its client receives this
     * error. */
    const char *stop;
    bool reported_busy;
    bool follows_client_command; /* The transaction has a CLIENT command, which runs later and may start tracking. */

    /* The following fields describe the running script. */
    client *client;
    uint32_t slot; /* In a cluster, the hash slot of the declared keys. */
    uint8_t db;    /* The selected database. A script's SELECT does not affect its client. */
    uint32_t flags;
    uint8_t protocol;            /* The RESP version that redis.setresp has chosen. */
    const script_call *function; /* The running FCALL or FUNCTION request, or NULL. */
    uint64_t random;             /* Generator state of math.random. */
    fc_resp_out reply;           /* The reply to the current redis.call. */

    /* The rate limit of redis.log: the start of the current second, and the number of messages in it. */
    uint64_t log_since_ns;
    uint32_t log_count;
};

/* --- effects.c ---------------------------------------------------------------------------------------------------- */

/* Returns the server's scripting state, creating it on first use. Returns NULL if memory is exhausted. */
scripts *kvs_scripts_of(server *s);
/* Lets the event loop run if the time slice is used up. */
void kvs_script_yield_if_due(scripts *x);
/* Executes a data command for redis.call and writes its reply to `out`, which must be empty. If the command changes
 * anything, it is also recorded for replication. */
void kvs_script_execute(scripts *x, const fc_command *command, const fc_slice *args, uint32_t argc, fc_resp_out *out);
/* Records a script's PUBLISH or SPUBLISH command. The message is sent after the script's writes are committed. */
void kvs_script_publish(scripts *x, const fc_slice *args);
/* In replicated mode, logs a SCRIPT command that the other nodes must execute to keep their script caches equal. Does
 * nothing outside a trial, or if `x` is NULL. */
void kvs_script_broadcast(scripts *x, const fc_slice *args, uint32_t argc);
/* Replies to SCRIPT KILL or FUNCTION KILL. */
void kvs_script_kill(server *s, bool function);

/* --- eval.c ------------------------------------------------------------------------------------------------------- */

/* Runs EVAL, FCALL, FUNCTION or a variant, and adds the reply to the server's output. Returns false if the script never
 * started. */
bool kvs_script_run(scripts *x, const fc_command *command, const fc_slice *args, uint32_t argc);

/* --- interpreter.c ------------------------------------------------------------------------------------------------ */

/* Calls `function` in Lua's protected mode with `arg` as its argument, and limits how much more memory it may allocate.
 * If it raises a message, replies with that as an ERR error and returns false. */
bool kvs_script_protect(server *s, lua_CFunction function, void *arg);
/* Raises a message as luaL_error does, but without the script's position. */
int kvs_script_raise(lua_State *L, const char *format, ...);
/* Pushes the function that `source` compiles to and returns true, or pushes an error message and returns false. */
bool kvs_script_compile(lua_State *L, fc_slice source, const char *chunk_name);
/* Runs untrusted code as lua_pcall does, with one result. */
int kvs_script_pcall(lua_State *L, int argc, int handler);
/* Returns the error reply for the Lua error on top of the stack. May push a value. */
const char *kvs_script_error_text(lua_State *L);
/* Sets call->keys from the request. Returns an error reply, or NULL. */
const char *kvs_script_parse_keys(script_call *call);
/* Calls the script or function on top of the stack, if its flags allow that, and replies with its result. */
void kvs_script_invoke(lua_State *L, script_call *call);
bool kvs_script_is_over_memory(const scripts *x);
/* Makes a new coroutine interruptible. */
void kvs_script_watch(lua_State *thread);
/* Empties the script cache. Libraries keep their state. */
int kvs_script_flush_cache(lua_State *L);
/* Frees the interpreter and with it all compiled code. */
void kvs_script_close_interpreter(scripts *x);
scripts *kvs_script_context(lua_State *L);
/* Yields to the event loop if the time slice is used up, and raises a Lua error if the script was aborted. Every C loop
 * whose length a script controls must call this. */
void kvs_script_check(lua_State *L);
/* Aborts the script because it exceeds scripting.memory. Does not return. */
void kvs_script_out_of_memory(lua_State *L);
/* Aborts the script unless its heap may grow by `bytes`. */
void kvs_script_require_memory(lua_State *L, uint64_t bytes);
void kvs_script_name(fc_slice text, char name[SCRIPT_NAME_BYTES]);

/* --- header.c, library.c, functions.c ----------------------------------------------------------------------------- */

extern const char *const kvs_script_flag_names[]; /* Ends with NULL. */
/* Removes the "#!lua" line from a script's source, and returns its flags. Raises an error if it is invalid. */
uint32_t kvs_script_parse_header(lua_State *L, fc_slice *source);
/* Removes the "#!lua" line from a library's source, and pushes and returns the name. Raises an error if it is
 * invalid. */
const char *kvs_library_parse_header(lua_State *L, fc_slice *source);
/* Raises an error unless the string on top of the stack is a valid name for a library or function. */
void kvs_library_check_name(lua_State *L);

/* Indexes of the Lua table that describes a registered function. */
enum { FUNCTION_NAME = 1, FUNCTION_CALLBACK, FUNCTION_DESCRIPTION, FUNCTION_FLAGS };
/* Runs a library's code, and pushes a table of its functions by lower-case name. Raises an error if the library is
 * invalid or, with `timed`, takes too long. */
void kvs_library_load(lua_State *L, fc_slice body, bool timed);
/* Pushes and returns `text` in lower case. */
const char *kvs_library_push_lower(lua_State *L, fc_slice text);

/* Runs FCALL or FUNCTION; see kvs_script_run. */
bool kvs_function_run(scripts *x, script_call *call);
void kvs_function_stats(server *s);

/* --- redis_api.c, sandbox.c, patterns.c. All of these may raise Lua errors. */

/* Creates the global table `redis`. */
void kvs_script_open_api(lua_State *L);
/* Adds the part of the `redis` table that a library can use while it loads to the table on top of the stack. */
void kvs_script_add_log_api(lua_State *L);
/* Loads the libraries, and creates the ENVIRONMENT. */
void kvs_script_open_sandbox(lua_State *L);
/* Pops two values, and makes them the globals KEYS and ARGV. */
void kvs_script_set_arguments(lua_State *L);
/* Replaces the table on top of the stack with a read-only view. With `strict`, reading a missing field is an error. */
void kvs_script_make_read_only(lua_State *L, bool strict);
/* The functions of the `string` table that match patterns. */
extern const luaL_Reg kvs_script_pattern_functions[];

/* --- lib_*.c. Each kvs_script_open function creates the global table of its library. ------------------------------ */

int kvs_script_open_cjson(lua_State *L);
int kvs_script_open_cmsgpack(lua_State *L);
int kvs_script_open_struct(lua_State *L);
/* Restores the default settings of cjson, so that those of one script do not affect the next. */
void kvs_script_reset_cjson(lua_State *L);

/* --- values.c ----------------------------------------------------------------------------------------------------- */

/* Pushes the RESP reply at `p` onto the Lua stack as a value, and returns a pointer past the reply. */
const char *kvs_script_push_reply(lua_State *L, const char *p);
/* Pops a value from the Lua stack and writes it to `out` as a RESP reply. `depth` is its nesting level, initially 0. */
void kvs_script_put_value(lua_State *L, fc_resp_out *out, int depth);
/* Gets a string field of the table on top of the stack, ignoring metamethods. Returns false if there is none. */
bool kvs_script_string_field(lua_State *L, const char *name, fc_slice *value);

#endif
