/* Commands on keys that use leaderless replication (leaderless_keys.c), and rejection of key prefixes whose settings
 * differ between nodes (prefix_policy.c). */
#pragma once

#include "kv/core/server.h"

/* Replies to all pending commands and closes the store. Returns 0 or a disk error. */
int kvs_leaderless_stop(server *s);
/* Returns the store of leaderless keys, or NULL if it is not configured or is closed. */
fc_leaderless *kvs_leaderless_store(const server *s);
/* Returns whether a request names a key that uses leaderless replication. `command` is NULL for an unknown command. */
bool kvs_has_leaderless_key(const server *s, const fc_command *command, const fc_slice *args, uint32_t argc);
/* Runs a command on keys that use leaderless replication. Returns false without running it if the client's earlier
 * commands must finish first. */
bool kvs_leaderless_run(client *c, const fc_slice *args, uint32_t argc);
void kvs_leaderless_receive(server *s, uint64_t from, fc_slice message);

/* Returns the error reply if a key of the request has a prefix that fc_kvserver_set_prefixes disabled, or NULL.
 * `command` is NULL for an unknown command. */
const char *kvs_find_prefix_error(const server *s, const fc_command *command, const fc_slice *args, uint32_t argc);
