/* The MULTI and WATCH state of clients. */
#pragma once

#include "kv/core/server.h"

/* Queues a command in the client's MULTI transaction, and replies with QUEUED or an error. Always returns true, which
 * tells the dispatcher that the request was handled. */
bool kvs_transaction_queue(client *c, const fc_command *command, const fc_slice *args, uint32_t argc);
/* Discards the commands that the client has queued since MULTI, and its watched keys. */
void kvs_transaction_end(client *c);
/* Aborts the next transaction of each client that watches the key, which was missing. */
void kvs_watch_on_key_created(server *s, uint8_t db, fc_slice key);
/* The same for all missing keys of a shard, because a snapshot that replaces its keyspace may have created any of them.
 */
void kvs_watch_on_snapshot(const shard *sh);
/* Returns whether the watched keys encoded at *p still have their recorded versions. Advances *p, or sets it to NULL if
 * the data is malformed. */
bool kvs_watches_unchanged(shard *sh, const char **p, const char *end, uint64_t now_ms);
