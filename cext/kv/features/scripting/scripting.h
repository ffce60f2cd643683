/* The interface of Lua scripting to the rest of the server. */
#pragma once

#include "kv/core/server.h"

typedef struct scripts scripts;

extern const fc_command kvs_eval_command, kvs_evalsha_command, kvs_eval_ro_command, kvs_evalsha_ro_command,
    kvs_fcall_command, kvs_fcall_ro_command;
/* Starts running the batch `input`, which contains scripts, and records the results in `output`. Calls
 * kvs_shard_scripts_done on completion, possibly before returning. Returns false if out of memory. REQUIRES: all of the
 * shard's log entries are applied, no script is running, and the entry of `output` has been started. */
bool kvs_scripts_start(shard *sh, batch *input, batch *output);
/* Discards the shard's running scripts and their output, if there are any. */
void kvs_scripts_cancel(shard *sh);
/* Returns whether the command must wait while a script is running. Only a few, such as AUTH and SCRIPT KILL, need
 * not. */
bool kvs_script_blocks(const fc_command *command, const fc_slice *args, uint32_t argc);
/* Returns the BUSY error for a command that is waiting for the running script, or NULL if the command should keep
 * waiting. REQUIRES: a script is running (s->scripting or s->cluster.remote_script is set). */
const char *kvs_script_busy_error(const server *s);
/* Aborts the script that this node is running, if any, as SCRIPT KILL does. */
void kvs_script_stop(server *s);
/* If a script is executing, records a `keymiss` event among its messages and returns true. `x` may be NULL. */
bool kvs_script_defer_miss(scripts *x, uint8_t db, fc_slice key);
/* Frees the values that finished scripts have left behind. Does nothing while a script is running. */
void kvs_scripts_collect_garbage(server *s);
void kvs_scripts_free(scripts *x);
