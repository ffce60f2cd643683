/* Counters: what an increment answers is the sum as far as this node knows; the sum of all is right. */
#include "internal.h"

static void run_get(act *t)
{
    char digits[FC_RESP_INTEGER_MAX];
    if (fc_crdt_exists(t->mine, t->a->wall_ms))
        fc_resp_put_blob(t->out, digits, fc_resp_format_integer(digits, fc_counter_read(t->mine)));
    else
        fc_resp_put_null(t->out);
}

static void add(act *t, int64_t by)
{
    int64_t before = t->mine.n ? fc_counter_read(t->mine) : 0;
    if (!has_failed(t, fc_counter_add(t->mine, take_stamp(t, 1), by, t->delta)))
        fc_resp_put_integer(t->out, before + by);
}

static void run_incr(act *t) { add(t, 1); }
static void run_decr(act *t) { add(t, -1); }

static void add_argument(act *t, bool negative)
{
    int64_t by;
    if (!fc_arg_number(t->args[2], &by) || (negative && by == INT64_MIN))
        PUT_ERROR(t->out, "ERR value is not an integer or out of range");
    else
        add(t, negative ? -by : by);
}

static void run_incrby(act *t) { add_argument(t, false); }
static void run_decrby(act *t) { add_argument(t, true); }

const verb counter_verbs[] = {
    {"GET", COUNTER, 0, 2, run_get},
    {"INCR", COUNTER, WRITES_IT, 2, run_incr},
    {"DECR", COUNTER, WRITES_IT, 2, run_decr},
    {"INCRBY", COUNTER, WRITES_IT, 3, run_incrby},
    {"DECRBY", COUNTER, WRITES_IT, 3, run_decrby},
    {0},
};
