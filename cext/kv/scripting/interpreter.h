/* State and functions shared by the implementation of Lua scripting.
 *
 * effects.c     runs the scripts of a batch and turns them into their effects; BUSY and SCRIPT KILL
 * eval.c        the interpreter, the script cache, and the commands EVAL and SCRIPT
 * redis_api.c   the `redis` table
 * values.c      conversions between replies and Lua values
 * sandbox.c     the standard library that scripts see
 * patterns.c    interruptible pattern matching
 * lib_*.c       the libraries cjson, cmsgpack and struct */
#ifndef FC_KV_SCRIPTING_INTERPRETER_H
#define FC_KV_SCRIPTING_INTERPRETER_H

#include <lua5.1/lauxlib.h>
#include <string.h>

#include "fiber.h"
#include "kv/server/server.h"
#include "scripting.h"

#define SCRIPT_NAME_BYTES 41u /* Size of a SHA1 digest in hexadecimal, plus a NUL. */

struct scripts {
    server *s;

    /* The Lua interpreter, or NULL until first use. Its registry caches the compiled scripts by SHA1 digest. */
    lua_State *L;
    size_t used, limit;
    /* Lua heap size in bytes at which the hook that interrupts scripts is reinstalled with a shorter interval. */
    size_t rehook_at;
    uint32_t allocations;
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
    uint64_t slices; /* Number of time slices that scripts have used up. */
    fc_memory_limits batch_memory;
    bool has_plain_reads;
    /* The script fiber's own reply and argument buffers (out, args, args_max). They are swapped with the server's while
     * the fiber runs. */
    fc_resp_out out;
    fc_slice *args;
    uint32_t args_max;

    /* The following fields describe the running request, which is a script or a transaction. */
    uint64_t started_ns;
    uint64_t writes_ns; /* Time spent in the request's write commands. */
    /* Bytes in the output batch that hold replies or belong to earlier requests. Subtracting them from the batch's size
     * gives the bytes that count against the running request's size limit. */
    size_t output_before;
    int64_t memory_before;
    fc_memory_limits memory; /* Limits for the request's next write. */
    /* If not NULL, the running request is being aborted: its writes are discarded, and its client receives this
     * error. */
    const char *stop;
    bool reported_busy;

    /* The following fields describe the running script. */
    client *client;
    uint32_t slot; /* In a cluster, the hash slot of the declared keys. */
    uint8_t db;    /* The selected database. A script's SELECT does not affect its client. */
    bool read_only;
    uint64_t random;   /* Generator state of math.random. */
    fc_resp_out reply; /* The reply to the current redis.call. */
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
/* Replies to SCRIPT KILL. */
/* In replicated mode, logs a SCRIPT command that the other nodes must execute to keep their script caches equal. Does
 * nothing outside a trial, or if `x` is NULL. */
void kvs_script_broadcast(scripts *x, const fc_slice *args, uint32_t argc);
void kvs_script_kill(server *s);

/* --- eval.c ------------------------------------------------------------------------------------------------------- */

/* Runs EVAL or one of its variants, and adds the reply to the server's output. Returns false if the script never
 * started. */
bool kvs_script_run(scripts *x, const fc_command *command, const fc_slice *args, uint32_t argc);
/* Frees the interpreter and with it the script cache. */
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

/* --- redis_api.c, sandbox.c, patterns.c. All of these may raise Lua errors. */

/* Creates the global table `redis`. */
void kvs_script_open_api(lua_State *L);
/* Loads the libraries, and pushes the environment table of scripts. */
void kvs_script_open_sandbox(lua_State *L);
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
