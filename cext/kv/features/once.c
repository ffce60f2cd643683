/* ONCE token milliseconds command ...: makes a write idempotent. The first request with a token executes the command,
 * and later ones receive the stored reply. A client can therefore safely retry after UNKNOWN or a lost connection.
 *
 * The reply is stored as an expiring key in the same group and database as the command's keys, so it is logged,
 * replicated and lost together with them (compare client sessions in the Raft thesis, section 6.3). */
#include <stdlib.h>
#include <string.h>

#include "kv/commands/rows.h"
#include "kv/core/apply.h"
#include "kv/core/dispatch.h"
#include "kv/core/reply.h"
#include "kv/core/routing.h"

#define REPLY_MAX (64u << 20)
#define ONCE_PREFIX "fastcore:once:"

enum { TOKEN_AT = 1, TTL_AT = 2 }; /* Positions in the arguments of ONCE. */

/* The SET command that saves the reply of a ONCE request under its idempotency token. */
typedef struct once_record {
    char key[sizeof ONCE_PREFIX + TOKEN_BYTES_MAX];
    fc_slice args[5];
} once_record;

extern feature kvs_once_feature;

static bool can_wrap(const fc_command *inner, const fc_slice *args, uint32_t argc)
{
    if (!inner || !is_logged(inner) || is_wrapper(inner))
        return false;
    return !(inner->flags & FC_COMMAND_ALL) && !kvs_may_block(inner, args, argc);
}

/* Returns the error for an invalid ONCE request, or NULL. */
static const char *validate(const server *s, const fc_slice *args, uint32_t argc)
{
    const fc_command *inner = kvs_command_find(args[WRAPPED_AT]);
    int64_t ms;
    if (!args[TOKEN_AT].n || args[TOKEN_AT].n > TOKEN_BYTES_MAX)
        return "ERR the ONCE token must have 1 to 512 bytes";
    /* The upper limit leaves room to add the current time without overflow. */
    if (!arg_number(args[TTL_AT], &ms) || ms <= 0 || ms > INT64_MAX / 2)
        return "ERR the time to keep the reply of ONCE must be a positive number of milliseconds below 2^62";
    if (!can_wrap(inner, args + WRAPPED_AT, argc - WRAPPED_AT))
        return "ERR ONCE must wrap a non-blocking command that writes specific keys";
    if (has_intercepted_key(s, inner, args + WRAPPED_AT, argc - WRAPPED_AT))
        return "ERR Leaderless keys cannot be used with ONCE";
    return fc_command_check(inner, argc - WRAPPED_AT);
}

/* Fills `record` with the command `SET <prefix><token> reply PX ttl` for the ONCE request in `args`. */
static void record_reply(once_record *record, const fc_slice *args, fc_slice reply)
{
    size_t prefix = sizeof ONCE_PREFIX - 1;
    const fc_slice set[] = {{"set", 3}, {record->key, prefix + args[TOKEN_AT].n}, reply, {"px", 2}, args[TTL_AT]};
    memcpy(record->key, ONCE_PREFIX, prefix);
    memcpy(record->key + prefix, args[TOKEN_AT].p, args[TOKEN_AT].n);
    memcpy(record->args, set, sizeof set);
}

/* Writes the reply that is stored under the request's token. Returns false if there is none. */
static bool put_stored_reply(shard *sh, uint8_t db, const fc_slice *args, uint64_t now_ms)
{
    once_record record;
    fc_slice reply = {NULL, 0};
    /* Build the SET command that would store a reply, only to obtain the key under which it is stored. */
    record_reply(&record, args, reply);
    fc_slice key = record.args[1];
    /* Check the version first, so that a new token does not count as a miss. */
    if (!fc_keyspace_version(sh->keyspace, db, key, now_ms) ||
        fc_keyspace_get(sh->keyspace, db, key, now_ms, &reply) < 0)
        return false;
    fc_resp_put_raw(&sh->s->out, reply.p, reply.n);
    return true;
}

static void store_reply(shard *sh, const fc_slice *args, fc_slice reply, fc_call call)
{
    fc_resp_out ignored = fc_resp_out_growing(/*max=*/1024, /*protocol=*/2);
    once_record set;
    record_reply(&set, args, reply);
    /* Ignore the memory limits: the command has run, and a retry would run it again unless its reply is stored. */
    call.memory = (fc_memory_limits){0, 0};
    fc_keyspace_run(sh->keyspace, fc_command_find(set.args[0]), set.args, FC_ARRAY_LEN(set.args), &call, &ignored);
    fc_resp_out_free(&ignored);
}

/* Implements ONCE: repeats the stored reply if the token is known, and otherwise runs the wrapped command and stores
 * its reply. */
static void run(shard *sh, const fc_slice *args, uint32_t argc, const fc_call *call)
{
    fc_resp_out *out = &sh->s->out;
    if (put_stored_reply(sh, call->db, args, call->now_ms))
        return;
    /* Capture the reply in a separate RESP2 buffer. The reply is stored for retries, so it must not depend on this
     * client's protocol version or on the output buffer limit. */
    fc_resp_out client_out = *out;
    *out = fc_resp_out_growing(REPLY_MAX, /*protocol=*/2);
    kvs_run_command(sh, kvs_command_find(args[WRAPPED_AT]), args + WRAPPED_AT, argc - WRAPPED_AT, call);
    fc_resp_out reply = *out;
    *out = client_out;
    if (reply.failed) { /* The reply did not fit, so an error replaces it. */
        reply.failed = false;
        reply.n = 0;
        PUT_ERROR(&reply, "ERR the command was executed, but its reply exceeded ONCE's 64 MB limit and was discarded");
    }
    if (!is_oom_error(&reply)) /* An OOM error is not stored, so that the client can retry with the same token. */
        store_reply(sh, args, (fc_slice){reply.p, reply.n}, *call);
    fc_resp_put_raw(out, reply.p, reply.n);
    fc_resp_out_free(&reply);
}

static const char *prepare(client *c, fc_slice *args, uint32_t argc)
{
    const char *error = validate(c->s, args, argc);
    if (!error)
        args[TOKEN_AT] = c->s->access->scope_token(c, args[TOKEN_AT]);
    return error;
}

static const fc_slice *storing_write(server *s, const fc_slice *args, fc_slice reply, uint32_t *argc)
{
    once_record *record = server_state(s, &kvs_once_feature);
    record_reply(record, args, reply);
    *argc = FC_ARRAY_LEN(record->args);
    return record->args;
}

static const idempotency_role role = {
    .prepare = prepare,
    .run = run,
    .put_stored_reply = put_stored_reply,
    .storing_write = storing_write,
    .key_prefix = {ONCE_PREFIX, sizeof ONCE_PREFIX - 1},
};

static void init(server *s) { s->idempotency = &role; }

static const fc_command once_command = {.name = "once",
                                        .arity = -5,
                                        .flags = GROWS | NOSCRIPT,
                                        .keys = {UNKNOWN_KEYS(UPDATES | KEY_ACCESS)},
                                        .run = kvs_wrapper_placeholder,
                                        .summary = "Executes a command at most once per token.",
                                        .syntax = "token milliseconds command [arg...]",
                                        .group = "generic",
                                        .since = "fastcore"};

static const fc_command *const keyed_commands[] = {&once_command, NULL};

feature kvs_once_feature = {
    .keyed_commands = keyed_commands,
    .server_bytes = sizeof(once_record),
    .init = init,
};
