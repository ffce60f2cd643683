/* Sets, whose members are found by walking them: as many as one reads and writes at once (fc/kv/crdt.h). */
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

/* How many members the change makes more or less. */
static uint32_t difference(act *t)
{
    fc_grow after;
    fc_grow_init(&after, t->a->options.value_bytes);
    int error = fc_crdt_merge((fc_crdt_side){t->mine, 0}, (fc_crdt_side){slice_of(t->delta), 0}, &after);
    uint32_t n = 0;
    if (!has_failed(t, error)) {
        uint32_t before = count(t->mine), now = count(slice_of(&after));
        n = now > before ? now - before : before - now;
    }
    fc_grow_reset(&after, 0);
    return n;
}

static void answer_difference(act *t, int error)
{
    uint32_t n = has_failed(t, error) ? 0 : difference(t);
    if (t->out->n)
        t->delta->len = 0;
    else
        fc_resp_put_integer(t->out, n);
}

static void run_sadd(act *t)
{
    uint32_t n = t->argc - 2;
    answer_difference(t, fc_set_add(t->mine, take_stamp(t, n), t->args + 2, n, t->delta));
}

static void run_srem(act *t)
{
    bool any = false;
    for (uint32_t i = 2; i < t->argc && !any; i++)
        any = has(t->mine, t->args[i]);
    if (any)
        answer_difference(t, fc_set_remove(t->mine, take_stamp(t, 1), t->args + 2, t->argc - 2, t->delta));
    else
        fc_resp_put_integer(t->out, 0);
}

static void run_smembers(act *t)
{
    fc_slice member;
    fc_resp_put_aggregate(t->out, FC_RESP_SET, count(t->mine));
    for (size_t at = 0; t->mine.n && fc_members_next(t->mine, &at, &member);)
        fc_resp_put_blob(t->out, member.p, member.n);
}

static void run_sismember(act *t) { fc_resp_put_integer(t->out, has(t->mine, t->args[2])); }

static void run_smismember(act *t)
{
    fc_resp_put_aggregate(t->out, FC_RESP_ARRAY, t->argc - 2);
    for (uint32_t i = 2; i < t->argc; i++)
        fc_resp_put_integer(t->out, has(t->mine, t->args[i]));
}

static void run_scard(act *t) { fc_resp_put_integer(t->out, count(t->mine)); }

const verb set_verbs[] = {
    {"SADD", SET, WRITES_IT, -3, run_sadd},
    {"SREM", SET, WRITES_IT, -3, run_srem},
    {"SMEMBERS", SET, 0, 2, run_smembers},
    {"SISMEMBER", SET, 0, 3, run_sismember},
    {"SMISMEMBER", SET, 0, -3, run_smismember},
    {"SCARD", SET, 0, 2, run_scard},
    {0},
};
