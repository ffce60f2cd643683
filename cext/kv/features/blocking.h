/* Support for blocking commands such as BLPOP: a client waits on keys, and its command is retried when they get
 * data. */
#pragma once

#include "kv/core/server.h"

/* Returns whether the command blocks if it finds no data. XREAD and XREADGROUP do so only with BLOCK. */
bool kvs_may_block(const fc_command *command, const fc_slice *args, uint32_t argc);
/* Returns whether the command is a blocking write, such as BLPOP. */
static inline bool is_blocking_write(const fc_command *c)
{
    return (c->flags & (FC_COMMAND_WRITES | FC_COMMAND_BLOCKS)) == (FC_COMMAND_WRITES | FC_COMMAND_BLOCKS);
}
/* Return whether a command, or a request of a batch, may wait for data and then consume it. */
bool kvs_is_blocking_pop(const fc_command *command, const fc_slice *args, uint32_t argc);
bool kvs_request_is_blocking_pop(server *s, const batch *b, const item *request);
/* Closes the connections that wait in a blocking pop. One whose pop is already in the log first gets its element.
 *
 * Clients that follow the leader through Sentinel discovery may abandon such a connection without closing it, and would
 * lose what it pops later. So this precedes the moment at which they can learn of a new leader. */
void kvs_dismiss_consumers(shard *sh);
/* Blocks the client on the keys of a command that found no data. */
void kvs_block_client(client *c, shard *sh, const fc_command *command, fc_slice *args, uint32_t argc);
/* Returns whether a blocking write would find no data now. Such a command changes nothing and need not be logged. */
bool kvs_finds_nothing(client *c, shard *sh, const fc_command *command, const fc_slice *args, uint32_t argc);
/* Called after a blocked client's command (such as BLPOP) was retried; `served` is true if it found data. The client is
 * unblocked if it was served, or if its wait ended during the retry. */
void kvs_blocked_retry_done(client *c, bool served);
/* Unblocks the client and replies with `error`, or with the timeout reply if `error` is NULL. */
void kvs_unblock_client(client *c, const char *error);
void kvs_unblock_all(const shard *sh, const char *error);
void kvs_clear_blocked(client *c);
/* Queues retries for the clients that are blocked on the keys of a write that was just batched. The retries share the
 * write's log entry, which saves a second commit. */
void kvs_retry_blocked(server *s, uint8_t db, const fc_command *command, const fc_slice *args, uint32_t argc);
void kvs_on_key_ready(server *s, uint8_t db, fc_slice key);
/* Returns whether a retry of the client's blocking command is already in the log and will probably find data. */
bool kvs_is_being_served(const client *c);
/* Retries the blocked clients of all keys that have data. */
void kvs_retry_all_blocked(server *s);
/* Retries the clients of `key` whose turn has come after a client of another node
 * (kv/topology/replicated/shared_registry.h). */
void kvs_on_remote_waiter_changed(server *s, fc_slice key);
/* Serves the clients that have waited for settings.stall_ms for another node to serve its own. Called periodically. */
void kvs_blocked_stop_yielding(server *s);
