/* Requests that fail after they were queued. */
#pragma once

#include "server.h"

/* Handles the log's refusal of the oldest waiting batch. Its requests that can still succeed remain queued. */
void kvs_shard_on_refused(shard *sh, int error);
/* Records an error of the log, and returns the reply for the requests that it fails. */
const char *kvs_note_log_error(server *s, int error);
/* Fails the requests of a batch that the log has refused. Its reads remain. With `may_retry`, so do the writes that a
 * full disk still accepts, such as deletions. */
void kvs_fail_refused(shard *sh, batch *b, int error, bool may_retry);
/* Checks the requests again if the users have changed since they were admitted. */
void kvs_check_permissions(shard *sh, batch *b);
