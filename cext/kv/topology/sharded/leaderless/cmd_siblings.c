/* Commands on multi-value registers, which keep concurrent values (siblings) until a client resolves them.
 *
 *     SIBLINGS key                   return the causal context, then each value
 *     SET key value SEEN context     replace the values that the context covers
 *     DELSEEN key context            delete the values that the context covers */
#include "internal.h"

static void run_get(command_call *t)
{
    fc_slice value = {0}, other;
    size_t at = 0;
    if (!t->local.n || !fc_members_next(t->local, &at, &value))
        fc_resp_put_null(t->out);
    else if (fc_members_next(t->local, &at, &other))
        PUT_ERROR(t->out, "CONFLICT The key has multiple concurrently written values; read them with SIBLINGS");
    else
        fc_resp_put_blob(t->out, value.p, value.n);
}

static void run_siblings(command_call *t)
{
    uint64_t count = 0;
    fc_slice value, seen = fc_siblings_context(t->local);
    for (size_t at = 0; t->local.n && fc_members_next(t->local, &at, &value);)
        count++;
    fc_resp_put_aggregate(t->out, FC_RESP_ARRAY, count + 1);
    fc_resp_put_blob(t->out, seen.p, seen.n);
    for (size_t at = 0; t->local.n && fc_members_next(t->local, &at, &value);)
        fc_resp_put_blob(t->out, value.p, value.n);
}

/* Advance this node's clock past the timestamps in the client's causal context `seen`. If they are too far in the
 * future, reply with an error and return false. */
static bool observe(command_call *t, fc_slice seen)
{
    int error = fc_hlc_observe(&t->a->clock, t->a->wall_ms, fc_siblings_latest(seen));
    return !leaderless_reply_if_error(t, error ? FC_CRDT_EFUTURE : 0);
}

static void run_set(command_call *t)
{
    fc_slice seen = {0};
    if (t->argc == 5 && fc_arg_is(t->args[3], "SEEN"))
        seen = t->args[4];
    else if (t->argc != 3) {
        PUT_ERROR(t->out, "ERR syntax error: expected SET key value [SEEN context]");
        return;
    }
    if (observe(t, seen) &&
        !leaderless_reply_if_error(t, fc_siblings_write(t->local, seen, leaderless_next_stamp(t, 1), t->args[2],
                                                        t->space->siblings_max, t->delta)))
        PUT_OK(t->out);
}

static void run_delseen(command_call *t)
{
    bool existed = fc_crdt_exists(t->local, t->a->wall_ms);
    if (observe(t, t->args[2]) &&
        !leaderless_reply_if_error(t, fc_siblings_delete(t->local, t->args[2], leaderless_next_stamp(t, 1), t->delta)))
        fc_resp_put_integer(t->out, existed);
}

const command_def leaderless_siblings_commands[] = {
    {"GET", SIBLINGS, 0, 2, run_get},
    {"SIBLINGS", SIBLINGS, 0, 2, run_siblings},
    {"SET", SIBLINGS, CMD_WRITE, -3, run_set},
    {"DELSEEN", SIBLINGS, CMD_WRITE, 3, run_delseen},
    {0},
};
