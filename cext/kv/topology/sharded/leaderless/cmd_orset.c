/* Set commands. Member lookup is a linear scan, since every operation reads the whole value anyway. */
#include "internal.h"

static uint32_t count_members(fc_slice state)
{
    uint32_t n = 0;
    fc_slice member;
    for (size_t at = 0; state.n && fc_members_next(state, &at, &member);)
        n++;
    return n;
}

static bool has_member(fc_slice state, fc_slice wanted)
{
    fc_slice member;
    for (size_t at = 0; state.n && fc_members_next(state, &at, &member);)
        if (member.n == wanted.n && (!wanted.n || memcmp(member.p, wanted.p, wanted.n) == 0))
            return true;
    return false;
}

/* Reply with the number of members that the delta adds or removes. `error` is the result of building the delta. */
static void reply_with_difference(command_call *call, int error)
{
    fc_grow after;
    fc_grow_init(&after, call->a->options.value_bytes);
    if (!error)
        error =
            fc_crdt_merge((fc_crdt_side){.state = call->local}, (fc_crdt_side){.state = slice_of(call->delta)}, &after);
    if (leaderless_reply_if_error(call, error)) {
        call->delta->len = 0; /* An empty delta means that nothing is written. */
    } else {
        int64_t difference = (int64_t)count_members(slice_of(&after)) - count_members(call->local);
        fc_resp_put_integer(call->out, llabs(difference));
    }
    fc_grow_reset(&after, 0);
}

static void run_sadd(command_call *call)
{
    uint32_t members = call->argc - 2;
    fc_stamp stamp = leaderless_next_stamp(call, members);
    int error = fc_set_add(call->local, stamp, call->args + 2, members, call->delta);
    reply_with_difference(call, error);
}

/* SREM: writes a delta only if the set has one of the members. */
static void run_srem(command_call *call)
{
    bool removes_any = false;
    for (uint32_t i = 2; i < call->argc && !removes_any; i++)
        removes_any = has_member(call->local, call->args[i]);
    if (!removes_any) {
        fc_resp_put_integer(call->out, 0);
        return;
    }
    int error = fc_set_remove(call->local, leaderless_next_stamp(call, /* count */ 1), call->args + 2, call->argc - 2,
                              call->delta);
    reply_with_difference(call, error);
}

static void run_smembers(command_call *call)
{
    fc_slice member;
    fc_resp_put_aggregate(call->out, FC_RESP_SET, count_members(call->local));
    for (size_t at = 0; call->local.n && fc_members_next(call->local, &at, &member);)
        fc_resp_put_blob(call->out, member.p, member.n);
}

static void run_sismember(command_call *call)
{
    fc_resp_put_integer(call->out, has_member(call->local, call->args[2]));
}

static void run_smismember(command_call *call)
{
    fc_resp_put_aggregate(call->out, FC_RESP_ARRAY, call->argc - 2);
    for (uint32_t i = 2; i < call->argc; i++)
        fc_resp_put_integer(call->out, has_member(call->local, call->args[i]));
}

static void run_scard(command_call *call) { fc_resp_put_integer(call->out, count_members(call->local)); }

const command_def leaderless_set_commands[] = {
    {"SADD", SET, CMD_WRITE, -3, run_sadd},
    {"SREM", SET, CMD_WRITE, -3, run_srem},
    {"SMEMBERS", SET, 0, 2, run_smembers},
    {"SISMEMBER", SET, 0, 3, run_sismember},
    {"SMISMEMBER", SET, 0, -3, run_smismember},
    {"SCARD", SET, 0, 2, run_scard},
    {0},
};
