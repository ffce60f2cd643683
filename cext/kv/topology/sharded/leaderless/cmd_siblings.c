/* Commands on multi-value registers, which keep concurrent values (siblings) until a client resolves them.
 *
 *     SIBLINGS key                   return the causal context, then each value
 *     SET key value SEEN context     replace the values that the context covers
 *     DELSEEN key context            delete the values that the context covers */
#include "internal.h"

/* GET: reply with the key's only value, with null if it has none, or with an error if it has several. */
static void run_get(command_call *call)
{
    fc_slice value = {0};
    fc_slice other;
    size_t at = 0;
    if (!call->local.n || !fc_members_next(call->local, &at, &value))
        fc_resp_put_null(call->out);
    else if (fc_members_next(call->local, &at, &other))
        PUT_ERROR(call->out, "CONFLICT The key has multiple concurrently written values; read them with SIBLINGS");
    else
        fc_resp_put_blob(call->out, value.p, value.n);
}

/* SIBLINGS: reply with the causal context, followed by all concurrent values. */
static void run_siblings(command_call *call)
{
    uint64_t count = 0;
    fc_slice seen = fc_siblings_context(call->local);
    fc_slice value;
    for (size_t at = 0; call->local.n && fc_members_next(call->local, &at, &value);)
        count++;
    fc_resp_put_aggregate(call->out, FC_RESP_ARRAY, count + 1);
    fc_resp_put_blob(call->out, seen.p, seen.n);
    for (size_t at = 0; call->local.n && fc_members_next(call->local, &at, &value);)
        fc_resp_put_blob(call->out, value.p, value.n);
}

/* Advance this node's clock past the timestamps in the client's causal context `seen`. If they are too far in the
 * future, reply with an error and return false. */
static bool observe(command_call *call, fc_slice seen)
{
    int error = fc_hlc_observe(&call->a->clock, call->a->wall_ms, fc_siblings_latest(seen));
    return !leaderless_reply_if_error(call, error ? FC_CRDT_EFUTURE : 0);
}

/* SET key value [SEEN context]: add a value that replaces those that the context covers. */
static void run_set(command_call *call)
{
    fc_slice seen = {0};
    if (call->argc == 5 && fc_arg_is(call->args[3], "SEEN")) {
        seen = call->args[4];
    } else if (call->argc != 3) {
        PUT_ERROR(call->out, "ERR syntax error: expected SET key value [SEEN context]");
        return;
    }
    if (!observe(call, seen))
        return;
    fc_stamp stamp = leaderless_next_stamp(call, /* count */ 1);
    int error = fc_siblings_write(call->local, seen, stamp, call->args[2], call->space->siblings_max, call->delta);
    if (!leaderless_reply_if_error(call, error))
        PUT_OK(call->out);
}

/* DELSEEN key context: delete the values that the context covers, and reply whether the key existed. */
static void run_delseen(command_call *call)
{
    bool existed = fc_crdt_exists(call->local, call->a->wall_ms);
    fc_slice seen = call->args[2];
    if (!observe(call, seen))
        return;
    int error = fc_siblings_delete(call->local, seen, leaderless_next_stamp(call, /* count */ 1), call->delta);
    if (!leaderless_reply_if_error(call, error))
        fc_resp_put_integer(call->out, existed);
}

const command_def leaderless_siblings_commands[] = {
    {"GET", SIBLINGS, 0, 2, run_get},
    {"SIBLINGS", SIBLINGS, 0, 2, run_siblings},
    {"SET", SIBLINGS, CMD_WRITE, -3, run_set},
    {"DELSEEN", SIBLINGS, CMD_WRITE, 3, run_delseen},
    {0},
};
