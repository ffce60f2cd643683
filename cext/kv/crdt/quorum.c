#include "fc/kv/quorum.h"

const char *fc_quorum_wrong(fc_quorum q)
{
    if (q.n == 0 || q.n > FC_QUORUM_REPLICAS)
        return "a key has 1 to 32 replicas";
    if (q.r == 0 || q.r > q.n)
        return "reads need the answers of 1 to all replicas";
    if (q.w == 0 || q.w > q.n)
        return "writes need the answers of 1 to all replicas";
    return NULL;
}

fc_verdict fc_quorum_verdict(uint32_t n, uint32_t needed, uint32_t yes, uint32_t no)
{
    if (yes >= needed)
        return FC_QUORUM_ENOUGH;
    return n < needed + no ? FC_QUORUM_FAILED : FC_QUORUM_WAIT;
}

/* What all answers know, with the latest horizon: together they know all that each does. */
static int merge_answers(const fc_crdt_side *answers, uint32_t count, fc_grow *merged, fc_grow *spare)
{
    uint64_t horizon = 0;
    for (uint32_t i = 0; i < count; i++) {
        spare->len = 0;
        int error = fc_crdt_merge((fc_crdt_side){{merged->p, merged->len}, horizon}, answers[i], spare);
        if (error < 0)
            return error;
        fc_grow swap = *merged;
        *merged = *spare;
        *spare = swap;
        horizon = answers[i].horizon > horizon ? answers[i].horizon : horizon;
    }
    return 0;
}

/* Would he have something else after merging it? A tombstone is nothing to who may forget it. */
static int lacks(fc_crdt_side answer, fc_slice merged, fc_grow *spare, bool *yes)
{
    spare->len = 0;
    int error = fc_crdt_merge(answer, (fc_crdt_side){merged, 0}, spare);
    *yes = (spare->len != answer.state.n || (spare->len && memcmp(spare->p, answer.state.p, spare->len) != 0)) &&
           (answer.state.n || !fc_crdt_forgettable(merged, answer.horizon));
    return error;
}

int fc_quorum_read(const fc_crdt_side *answers, uint32_t count, fc_grow *out, uint32_t *repair)
{
    fc_grow merged, spare;
    fc_grow_init(&merged, out->max);
    fc_grow_init(&spare, out->max);
    *repair = 0;
    int error = merge_answers(answers, count, &merged, &spare);
    for (uint32_t i = 0; i < count && !error; i++) {
        bool yes;
        error = lacks(answers[i], (fc_slice){merged.p, merged.len}, &spare, &yes);
        *repair |= (uint32_t)yes << i;
    }
    if (!error && !fc_grow_add(out, merged.p, merged.len))
        error = FC_CRDT_ENOMEM;
    fc_grow_reset(&merged, 0);
    fc_grow_reset(&spare, 0);
    return error;
}
