/* Counter commands. An increment returns the locally known total, which may omit concurrent increments. */
#include "internal.h"

static void run_get(command_call *t)
{
    char digits[FC_RESP_INTEGER_MAX];
    if (fc_crdt_exists(t->local, t->a->wall_ms))
        fc_resp_put_blob(t->out, digits, fc_resp_format_integer(digits, fc_counter_read(t->local)));
    else
        fc_resp_put_null(t->out);
}

static void add(command_call *t, int64_t by)
{
    int64_t before = t->local.n ? fc_counter_read(t->local) : 0;
    if (!leaderless_reply_if_error(t, fc_counter_add(t->local, leaderless_next_stamp(t, 1), by, t->delta)))
        fc_resp_put_integer(t->out, before + by);
}

static void run_incr(command_call *t) { add(t, 1); }
static void run_decr(command_call *t) { add(t, -1); }

static void add_argument(command_call *t, bool negative)
{
    int64_t by;
    if (!fc_arg_number(t->args[2], &by) || (negative && by == INT64_MIN))
        PUT_ERROR(t->out, "ERR value is not an integer or out of range");
    else
        add(t, negative ? -by : by);
}

static void run_incrby(command_call *t) { add_argument(t, false); }
static void run_decrby(command_call *t) { add_argument(t, true); }

const command_def leaderless_counter_commands[] = {
    {"GET", COUNTER, 0, 2, run_get},
    {"INCR", COUNTER, CMD_WRITE, 2, run_incr},
    {"DECR", COUNTER, CMD_WRITE, 2, run_decr},
    {"INCRBY", COUNTER, CMD_WRITE, 3, run_incrby},
    {"DECRBY", COUNTER, CMD_WRITE, 3, run_decrby},
    {0},
};
