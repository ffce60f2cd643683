/* Set commands. Member lookup is a linear scan, since every operation reads the whole value anyway. */
#include "internal.h"

static uint32_t count(fc_slice state)
{
    uint32_t n = 0;
    fc_slice member;
    for (size_t at = 0; state.n && fc_members_next(state, &at, &member);)
        n++;
    return n;
}

static bool has(fc_slice state, fc_slice wanted)
{
    fc_slice member;
    for (size_t at = 0; state.n && fc_members_next(state, &at, &member);)
        if (member.n == wanted.n && (!wanted.n || memcmp(member.p, wanted.p, wanted.n) == 0))
            return true;
    return false;
}

/* Reply with the number of members that the delta adds or removes. `error` is the result of building the delta. */
static void reply_with_difference(command_call *t, int error)
{
    fc_grow after;
    fc_grow_init(&after, t->a->options.value_bytes);
    if (!error)
        error = fc_crdt_merge((fc_crdt_side){t->local, 0}, (fc_crdt_side){slice_of(t->delta), 0}, &after);
    if (leaderless_reply_if_error(t, error))
        t->delta->len = 0;
    else
        fc_resp_put_integer(t->out, llabs((int64_t)count(slice_of(&after)) - count(t->local)));
    fc_grow_reset(&after, 0);
}

static void run_sadd(command_call *t)
{
    uint32_t n = t->argc - 2;
    reply_with_difference(t, fc_set_add(t->local, leaderless_next_stamp(t, n), t->args + 2, n, t->delta));
}

static void run_srem(command_call *t)
{
    bool any = false;
    for (uint32_t i = 2; i < t->argc && !any; i++)
        any = has(t->local, t->args[i]);
    if (any)
        reply_with_difference(t,
                              fc_set_remove(t->local, leaderless_next_stamp(t, 1), t->args + 2, t->argc - 2, t->delta));
    else
        fc_resp_put_integer(t->out, 0);
}

static void run_smembers(command_call *t)
{
    fc_slice member;
    fc_resp_put_aggregate(t->out, FC_RESP_SET, count(t->local));
    for (size_t at = 0; t->local.n && fc_members_next(t->local, &at, &member);)
        fc_resp_put_blob(t->out, member.p, member.n);
}

static void run_sismember(command_call *t) { fc_resp_put_integer(t->out, has(t->local, t->args[2])); }

static void run_smismember(command_call *t)
{
    fc_resp_put_aggregate(t->out, FC_RESP_ARRAY, t->argc - 2);
    for (uint32_t i = 2; i < t->argc; i++)
        fc_resp_put_integer(t->out, has(t->local, t->args[i]));
}

static void run_scard(command_call *t) { fc_resp_put_integer(t->out, count(t->local)); }

const command_def leaderless_set_commands[] = {
    {"SADD", SET, CMD_WRITE, -3, run_sadd},
    {"SREM", SET, CMD_WRITE, -3, run_srem},
    {"SMEMBERS", SET, 0, 2, run_smembers},
    {"SISMEMBER", SET, 0, 3, run_sismember},
    {"SMISMEMBER", SET, 0, -3, run_smismember},
    {"SCARD", SET, 0, 2, run_scard},
    {0},
};
