/* ONCE token milliseconds command ...: makes a write idempotent. The first request with a token executes the command,
 * and later ones receive the stored reply. A client can therefore safely retry after UNKNOWN or a lost connection.
 *
 * The reply is stored as an expiring key in the same group and database as the command's keys, so it is logged,
 * replicated and lost together with them (compare client sessions in the Raft thesis, section 6.3). */
#include <stdlib.h>
#include <string.h>

#include "blocking.h"
#include "kv/commands/rows.h"
#include "kv/core/dispatch.h"
#include "kv/core/reply.h"
#include "kv/topology/sharded/leaderless_keys.h"
#include "once.h"

#define REPLY_MAX (64u << 20)

int kvs_command_keys(const fc_command *c, const fc_slice *args, uint32_t argc, uint32_t *at, uint32_t capacity)
{
    if (FC_LIKELY(c != &kvs_once_command))
        return fc_command_keys(c, args, argc, at, capacity);
    const fc_command *inner = kvs_command_find(args[ONCE_INNER]);
    int n = inner && inner->run ? fc_command_keys(inner, args + ONCE_INNER, argc - ONCE_INNER, at, capacity) : 0;
    for (int i = 0; i < n; i++)
        at[i] += ONCE_INNER;
    return n;
}

const char *kvs_once_validate(const server *s, const fc_slice *args, uint32_t argc)
{
    const fc_command *inner = kvs_command_find(args[ONCE_INNER]);
    int64_t ms;
    if (!args[1].n || args[1].n > ONCE_TOKEN_MAX)
        return "ERR the ONCE token must have 1 to 512 bytes";
    if (!arg_number(args[2], &ms) || ms <= 0 || ms > INT64_MAX / 2)
        return "ERR the time to keep the reply of ONCE must be a positive number of milliseconds below 2^62";
    if (!inner || !is_logged(inner) || inner == &kvs_once_command || (inner->flags & FC_COMMAND_ALL) ||
        kvs_may_block(inner, args + ONCE_INNER, argc - ONCE_INNER))
        return "ERR ONCE must wrap a non-blocking command that writes specific keys";
    if (s->leaderless && kvs_has_leaderless_key(s, inner, args + ONCE_INNER, argc - ONCE_INNER))
        return "ERR Leaderless keys cannot be used with ONCE";
    return fc_command_check(inner, argc - ONCE_INNER);
}

void kvs_once_record_reply(once_record *record, const fc_slice *args, fc_slice reply)
{
    size_t prefix = sizeof ONCE_PREFIX - 1;
    const fc_slice set[] = {{"set", 3}, {record->key, prefix + args[1].n}, reply, {"px", 2}, args[2]};
    memcpy(record->key, ONCE_PREFIX, prefix);
    memcpy(record->key + prefix, args[1].p, args[1].n);
    memcpy(record->args, set, sizeof set);
}

bool kvs_once_put_stored_reply(shard *sh, uint8_t db, const fc_slice *args, uint64_t now_ms)
{
    once_record record;
    fc_slice reply = {NULL, 0};
    kvs_once_record_reply(&record, args, reply);
    /* Check the version first, so that a new token does not count as a miss. */
    if (!fc_keyspace_version(sh->keyspace, db, record.args[1], now_ms) ||
        fc_keyspace_get(sh->keyspace, db, record.args[1], now_ms, &reply) < 0)
        return false;
    fc_resp_put_raw(&sh->s->out, reply.p, reply.n);
    return true;
}

static void store_reply(shard *sh, const fc_slice *args, fc_slice reply, fc_call call)
{
    fc_resp_out ignored = fc_resp_out_growing(1024, 2);
    once_record set;
    kvs_once_record_reply(&set, args, reply);
    /* Ignore the memory limits: the command has run, and a retry would run it again unless its reply is stored. */
    call.memory = (fc_memory_limits){0, 0};
    fc_keyspace_run(sh->keyspace, fc_command_find(set.args[0]), set.args, FC_ARRAY_LEN(set.args), &call, &ignored);
    fc_resp_out_free(&ignored);
}

void kvs_once_run(shard *sh, const fc_slice *args, uint32_t argc, const fc_call *call)
{
    fc_resp_out *out = &sh->s->out;
    if (kvs_once_put_stored_reply(sh, call->db, args, call->now_ms))
        return;
    /* Capture the reply in a separate RESP2 buffer. The reply is stored for retries, so it must not depend on this
     * client's protocol version or on the output buffer limit. */
    fc_resp_out clients = *out;
    *out = fc_resp_out_growing(REPLY_MAX, 2);
    kvs_run_command(sh, kvs_command_find(args[ONCE_INNER]), args + ONCE_INNER, argc - ONCE_INNER, call);
    fc_resp_out reply = *out;
    *out = clients;
    if (reply.failed) {
        reply.failed = false;
        reply.n = 0;
        PUT_ERROR(&reply, "ERR the command was executed, but its reply exceeded ONCE's 64 MB limit and was discarded");
    }
    if (!is_oom_error(&reply)) /* An OOM error is not stored, so that the client can retry with the same token. */
        store_reply(sh, args, (fc_slice){reply.p, reply.n}, *call);
    fc_resp_put_raw(out, reply.p, reply.n);
    fc_resp_out_free(&reply);
}

/* Placeholder for fc_command.run, which must not be NULL for a write. It is never called: kvs_run_command executes ONCE
 * with kvs_once_run. */
static int once(fc_keyspace *k, const fc_slice *args, uint32_t argc, const fc_call *call, fc_resp_out *out) { abort(); }

const fc_command kvs_once_command = {.name = "once",
                                     .arity = -5,
                                     .flags = GROWS | NOSCRIPT,
                                     .keys = {UNKNOWN_KEYS(UPDATES | KEY_ACCESS)},
                                     .run = once,
                                     .summary = "Executes a command at most once per token.",
                                     .syntax = "token milliseconds command [arg...]",
                                     .group = "generic",
                                     .since = "fastcore"};

static const fc_command *const keyed_commands[] = {&kvs_once_command, NULL};

feature kvs_once_feature = {
    .keyed_commands = keyed_commands,
};
