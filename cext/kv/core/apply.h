/* The execution of commands, batches and log entries. */
#pragma once

#include "server.h"

/* Runs a command as fc_keyspace_run does, but also supports wrappers. Appends
 * the reply to server.out. */
int kvs_run_command(shard *sh, const fc_command *command, const fc_slice *args, uint32_t argc, const fc_call *call);
/* Executes a batch and replies to its clients. */
void kvs_batch_run(shard *sh, batch *b);
/* Executes a batch that consists of one transaction of the current client. The reply is left in server.out. */
void kvs_batch_run_transaction(shard *sh, const batch *b);
/* Returns whether the watched keys encoded at *p still have their recorded versions. Advances *p, or sets it to NULL if
 * the data is malformed. */
bool kvs_watches_unchanged(shard *sh, const char **p, const char *end, uint64_t now_ms);
/* Applies a log entry for which no local client is waiting. Returns 0, or -1 if it is malformed. */
int kvs_batch_replay(shard *sh, fc_slice entry);
/* Fails all keyspace commands of a batch with `reason`; server commands still run. A NULL `reason` means that nothing
 * was logged, so the clients are redirected to another node. */
void kvs_batch_reject(shard *sh, batch *b, const char *reason);
/* Applies a log entry. While it runs, the entry's ID is recorded in settings.progress, so that an entry that crashes
 * the server can be identified. */
int kvs_shard_replay(shard *sh, uint64_t position, uint64_t term, fc_slice entry);
