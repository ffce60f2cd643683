/* The roles: work that the core, the topologies or other features need, and that exactly one feature does. That feature
 * stores its functions in the server when it is initialized. A hook (feature.h), in contrast, is an event that any
 * number of features may observe. */
#pragma once

#include "client.h"

#define TOKEN_BYTES_MAX 512u

/* Executes wrapper commands (is_wrapper), which store the reply of the wrapped command for retries. */
typedef struct idempotency_role {
    /* Returns the error for a request, or NULL. May replace the token in `args`. */
    const char *(*prepare)(client *c, fc_slice *args, uint32_t argc);
    /* Runs a wrapped command that is not a script, and appends the reply to server.out. */
    void (*run)(shard *sh, const fc_slice *args, uint32_t argc, const fc_call *call);
    /* Replies with the stored result of an earlier request with the same token. Returns false if there is none. */
    bool (*put_stored_reply)(shard *sh, uint8_t db, const fc_slice *args, uint64_t now_ms);
    /* Returns the write that stores `reply`, and sets *argc. It is valid until the next call. */
    const fc_slice *(*storing_write)(server *s, const fc_slice *args, fc_slice reply, uint32_t *argc);
    fc_slice key_prefix; /* The stored replies have this prefix, and are never evicted. */
} idempotency_role;
