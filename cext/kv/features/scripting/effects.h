/* The state of scripting, and the trial that turns scripts into their effects. None of it needs Lua. */
#pragma once

#include <setjmp.h>
#include <string.h>

#include "block_cache.h"
#include "fiber.h"
#include "kv/core/server.h"

typedef struct scripts scripts;

extern feature kvs_scripting_feature;
extern const fc_command kvs_eval_command, kvs_evalsha_command, kvs_eval_ro_command, kvs_evalsha_ro_command,
    kvs_fcall_command, kvs_fcall_ro_command;
extern const script_role kvs_script_role;

#define NO_EFFECT " The script had no effect."

enum { /* The flags that a script or function declares, in the order of FLAGS in functions.lua. */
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
    struct lua_State *L;
    size_t used, limit;   /* Size of the Lua heap in bytes, and its limit. That is SIZE_MAX between requests. */
    uint32_t allocations; /* Counts the calls of the allocator, which yields at intervals. */
    block_cache blocks;   /* Free blocks of that heap. They do not count as used. */
    jmp_buf panic;        /* Where an error continues that no Lua handler can catch. */
    bool json_configured; /* A script may have changed the settings of cjson. */

    /* State of the batch of scripts that is currently running. server.scripting points to its shard. */
    fiber *fiber;
    fc_task resume;
    bool on_fiber, was_suspended;
    /* The trial has blocked the event loop for long enough to risk an election, or has made the server reply BUSY. */
    bool has_stalled;
    batch *input;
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
    uint8_t protocol;      /* The RESP version that redis.setresp has chosen. */
    script_call *function; /* The running FCALL or FUNCTION request, or NULL. */
    uint64_t random;       /* Generator state of math.random. */
    fc_resp_out reply;     /* The reply to the current redis.call. */

    /* The rate limit of redis.log: the start of the current second, and the number of messages in it. */
    uint64_t log_since_ns;
    uint32_t log_count;
};

/* Returns where the server keeps its scripting state, which is NULL until first use. */
static inline scripts **scripts_slot(const server *s) { return server_state(s, &kvs_scripting_feature); }
static inline scripts *existing_scripts(const server *s) { return *scripts_slot(s); }
/* Frees that state. */
void kvs_scripts_free(server *s);
/* If a script is executing, records a `keymiss` event among its messages and returns true. */
bool kvs_script_defer_miss(shard *sh, uint8_t db, fc_slice key);
/* Returns the server's scripting state, creating it on first use. Returns NULL if memory is exhausted. */
scripts *kvs_scripts_of(server *s);
/* Lets the event loop run if the time slice is used up. */
void kvs_script_yield_if_due(scripts *engine);
/* Executes a data command for redis.call and writes its reply to `out`, which must be empty. If the command changes
 * anything, it is also recorded for replication. */
void kvs_script_execute(scripts *engine, const fc_command *command, const fc_slice *args, uint32_t argc,
                        fc_resp_out *out);
/* Records a script's PUBLISH or SPUBLISH command. The message is sent after the script's writes are committed. */
void kvs_script_publish(scripts *engine, const fc_slice *args);
/* In replicated mode, logs a SCRIPT command that the other nodes must execute to keep their script caches equal. Does
 * nothing outside a trial, or if `engine` is NULL. */
void kvs_script_broadcast(scripts *engine, const fc_slice *args, uint32_t argc);
/* Replies to SCRIPT KILL or FUNCTION KILL. */
void kvs_script_kill(server *s, bool function);

/* Returns the bytes that scripts may add to the memory in use. */
int64_t kvs_script_room(server *s);

/* --- The interpreter's entry points, which commands.c replaces in a build without Lua. */

/* Runs EVAL, FCALL, FUNCTION or a variant, and adds the reply to the server's output. Returns false if the script never
 * started. */
bool kvs_script_run(scripts *engine, const fc_command *command, const fc_slice *args, uint32_t argc);
/* Runs SCRIPT. */
void kvs_script_command(client *c, const fc_slice *args, uint32_t argc);
void kvs_function_stats(server *s);
/* Implements script_role.collect_garbage. */
void kvs_scripts_collect_garbage(server *s);
/* Frees the interpreter and with it all compiled code. */
void kvs_script_close_interpreter(scripts *engine);
