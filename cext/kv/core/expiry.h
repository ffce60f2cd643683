/* How the node's time is recorded in the log to expire keys. */
#pragma once

#include "server.h"

/* Set the shard's time, against which TTLs are checked, to the timestamp of the log entry being applied. */
void kvs_shard_set_time(shard *sh, uint64_t now_ms);
/* Return the Unix time in milliseconds against which read commands check TTLs. */
uint64_t kvs_shard_read_time(shard *sh);
/* Return the execution context for a command that is not written to the log, such as a read. */
fc_call kvs_shard_call(shard *sh);
/* Return whether any key's TTL may have ended since the timestamp of the last log entry, so that its expiry is not
 * logged yet. */
bool kvs_shard_may_have_overdue_keys(shard *sh);
/* Return whether the command names a key whose TTL has ended since the timestamp of the last log entry. Such a command
 * must wait for a new entry, which makes the expiry permanent. */
bool kvs_has_overdue_key(shard *sh, uint8_t db, const fc_command *command, const fc_slice *args, uint32_t argc);
/* Returns whether keys are due to expire or the clock has moved back, so that the leader should log the time. */
bool kvs_shard_must_log_time(shard *sh);
