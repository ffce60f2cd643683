/* The ONCE command, which wraps a write to make it idempotent, and helpers that inspect the wrapped command. */
#pragma once

#include "kv/core/dispatch.h"

extern const fc_command kvs_once_command;
/* Finds a command's keys as fc_command_keys does, and also looks inside ONCE, the wrapper that makes a command
 * idempotent. */
int kvs_command_keys(const fc_command *c, const fc_slice *args, uint32_t argc, uint32_t *at, uint32_t capacity);
/* Returns whether the command has at most one key, always at the position fc_command_first_key. */
static inline bool has_fixed_key(const fc_command *c)
{
    return c->keys[0].search == FC_SEARCH_RANGE && c->keys[0].last == 0 && !c->keys[1].flags;
}
/* Validates the arguments of a ONCE command. Returns the error reply, or NULL if they are valid. */
const char *kvs_once_validate(const server *s, const fc_slice *args, uint32_t argc);
void kvs_once_run(shard *sh, const fc_slice *args, uint32_t argc, const fc_call *call);

#define ONCE_INNER 3u /* Index of the wrapped command's name in `ONCE token milliseconds command ...`. */
#define ONCE_PREFIX "fastcore:once:"
#define ONCE_TOKEN_MAX 512u

/* The SET command that saves the reply of a ONCE request under its idempotency token. */
typedef struct once_record {
    char key[sizeof ONCE_PREFIX + ONCE_TOKEN_MAX];
    fc_slice args[5];
} once_record;

void kvs_once_record_reply(once_record *record, const fc_slice *args, fc_slice reply);
/* Replies with the result that an earlier ONCE request saved under the same idempotency token. Returns false if there
 * is none. */
bool kvs_once_put_stored_reply(shard *sh, uint8_t db, const fc_slice *args, uint64_t now_ms);

/* Returns whether the command is a script, which runs before it is logged so that its effects are logged instead. */
static inline bool needs_interpreter(const fc_command *c, const fc_slice *args)
{
    if (FC_UNLIKELY(c == &kvs_once_command))
        c = kvs_command_find(args[ONCE_INNER]);
    return c && (c->flags & FC_COMMAND_SCRIPT);
}
