/* Siblings: strings whose concurrent values stay side by side until somebody who has seen them writes again.
 *
 *     SIBLINGS key                  what has been seen, then each value
 *     SET key value SEEN seen       in place of these
 *     DELSEEN key seen              delete these */
#include "internal.h"

static void run_get(act *t)
{
    fc_slice value = {0}, other;
    size_t at = 0;
    if (!t->mine.n || !fc_members_next(t->mine, &at, &value))
        fc_resp_put_null(t->out);
    else if (fc_members_next(t->mine, &at, &other))
        PUT_ERROR(t->out, "CONFLICT The key has several values, of writes that did not know of each other: SIBLINGS "
                          "gives them");
    else
        fc_resp_put_blob(t->out, value.p, value.n);
}

static void run_siblings(act *t)
{
    uint64_t count = 0;
    fc_slice value, seen = fc_siblings_seen(t->mine);
    for (size_t at = 0; t->mine.n && fc_members_next(t->mine, &at, &value);)
        count++;
    fc_resp_put_aggregate(t->out, FC_RESP_ARRAY, count + 1);
    fc_resp_put_blob(t->out, seen.p, seen.n);
    for (size_t at = 0; t->mine.n && fc_members_next(t->mine, &at, &value);)
        fc_resp_put_blob(t->out, value.p, value.n);
}

/* What the client has seen may be later than this node's clock. False: no clock can have said that. */
static bool observe(act *t, fc_slice seen)
{
    int error = fc_hlc_observe(&t->a->clock, t->a->wall_ms, fc_siblings_latest(seen));
    return !has_failed(t, error ? FC_CRDT_EFUTURE : 0);
}

static void run_set(act *t)
{
    fc_slice seen = {0};
    if (t->argc == 5 && fc_arg_is(t->args[3], "SEEN"))
        seen = t->args[4];
    else if (t->argc != 3) {
        PUT_ERROR(t->out, "ERR syntax error: SET key value, or SET key value SEEN seen");
        return;
    }
    if (observe(t, seen) && !has_failed(t, fc_siblings_write(t->mine, seen, take_stamp(t, 1), t->args[2],
                                                             t->space->siblings_max, t->delta)))
        PUT_OK(t->out);
}

static void run_delseen(act *t)
{
    bool there = fc_crdt_exists(t->mine, t->a->wall_ms);
    if (observe(t, t->args[2]) && !has_failed(t, fc_siblings_delete(t->mine, t->args[2], take_stamp(t, 1), t->delta)))
        fc_resp_put_integer(t->out, there);
}

const verb siblings_verbs[] = {
    {"GET", SIBLINGS, 0, 2, run_get},
    {"SIBLINGS", SIBLINGS, 0, 2, run_siblings},
    {"SET", SIBLINGS, WRITES_IT, -3, run_set},
    {"DELSEEN", SIBLINGS, WRITES_IT, 3, run_delseen},
    {0},
};
