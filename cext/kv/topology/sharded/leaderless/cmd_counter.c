/* Counter commands. An increment returns the locally known total, which may omit concurrent increments. */
#include "internal.h"

static void run_get(command_call *call)
{
    char digits[FC_RESP_INTEGER_MAX];
    if (fc_crdt_exists(call->local, call->a->wall_ms))
        fc_resp_put_blob(call->out, digits, fc_resp_format_integer(digits, fc_counter_read(call->local)));
    else
        fc_resp_put_null(call->out);
}

static void add(command_call *call, int64_t by)
{
    int64_t before = call->local.n ? fc_counter_read(call->local) : 0;
    int error = fc_counter_add(call->local, leaderless_next_stamp(call, /* count */ 1), by, call->delta);
    if (!leaderless_reply_if_error(call, error))
        fc_resp_put_integer(call->out, before + by);
}

static void run_incr(command_call *call) { add(call, 1); }
static void run_decr(command_call *call) { add(call, -1); }

/* Runs INCRBY or, if `negative`, DECRBY. */
static void add_argument(command_call *call, bool negative)
{
    int64_t by;
    if (!fc_arg_number(call->args[2], &by) || (negative && by == INT64_MIN)) /* Its negation would overflow. */
        PUT_ERROR(call->out, "ERR value is not an integer or out of range");
    else
        add(call, negative ? -by : by);
}

static void run_incrby(command_call *call) { add_argument(call, false); }
static void run_decrby(command_call *call) { add_argument(call, true); }

const command_def leaderless_counter_commands[] = {
    {"GET", COUNTER, 0, 2, run_get},
    {"INCR", COUNTER, CMD_WRITE, 2, run_incr},
    {"DECR", COUNTER, CMD_WRITE, 2, run_decr},
    {"INCRBY", COUNTER, CMD_WRITE, 3, run_incrby},
    {"DECRBY", COUNTER, CMD_WRITE, 3, run_decrby},
    {0},
};
