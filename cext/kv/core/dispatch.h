/* The admission of requests, and their execution or queueing. */
#pragma once

#include "server.h"

/* Returns whether some part of the server implements the request. `command` is its result of kvs_command_find. */
bool kvs_is_known_request(const server *s, const fc_command *command, const fc_slice *args, uint32_t argc);
/* Replies with the error `reason` or, if it is NULL, with that for an unknown command or a wrong number of arguments.
 * Returns false if the client's pending commands must run first, because they may remove the cause. */
bool kvs_reject(client *c, const fc_command *command, const char *reason, const fc_slice *args, uint32_t argc);
/* Runs or queues a keyspace command. `mode` is EXEC_LOCAL or EXEC_VIA_LOG. Returns false if it must wait. */
bool kvs_run_in_shard(client *c, shard *sh, exec_mode mode, fc_kv_write write, const fc_command *command,
                      fc_slice *args, uint32_t argc);
/* Runs a server command in order with the client's pending commands. Returns false if it must wait. */
bool kvs_run_server_command(client *c, const server_command *handler, const fc_slice *args, uint32_t argc);
/* Handles the request that was parsed last. Returns false if it must wait, in which case it is not consumed. */
bool kvs_handle_request(client *c);
/* Adds a command to the shard's open batch, or replies with an OOM error. Returns false if the command must be retried
 * because too much work is pending. */
bool kvs_enqueue_command(client *c, shard *sh, const fc_command *command, item_kind kind, const fc_slice *args,
                         uint32_t argc, fc_kv_write write);

/* Calls `each` for the keys of a command, unless it is a write. If memory is exhausted, closes the client instead,
 * because it would keep a stale value in its cache. */
void kvs_each_read_key(client *c, const fc_command *command, const fc_slice *args, uint32_t argc,
                       void (*each)(client *c, fc_slice key));

/* These end an `admit` hook: by holding the client for a HELD_* reason, or as kvs_reject does. */
static inline admission admit_later(client *c, uint8_t reason)
{
    kvs_client_hold(c, reason);
    return ADMIT_LATER;
}
static inline admission refuse_request(client *c, const fc_command *command, const char *reason, const fc_slice *args,
                                       uint32_t argc)
{
    return kvs_reject(c, command, reason, args, argc) ? ADMIT_REFUSED : ADMIT_LATER;
}
