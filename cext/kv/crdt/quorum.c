#include "fc/kv/quorum.h"

const char *fc_quorum_validate(fc_quorum q)
{
    if (q.n == 0 || q.n > FC_QUORUM_REPLICAS)
        return "the number of replicas must be between 1 and 32";
    if (q.r == 0 || q.r > q.n)
        return "the read quorum must be between 1 and the number of replicas";
    if (q.w == 0 || q.w > q.n)
        return "the write quorum must be between 1 and the number of replicas";
    return NULL;
}

fc_quorum_status fc_quorum_tally(uint32_t n, uint32_t needed, uint32_t yes, uint32_t no)
{
    if (yes >= needed)
        return FC_QUORUM_REACHED;
    return n < needed + no ? FC_QUORUM_FAILED : FC_QUORUM_WAIT;
}

/* Merge the CRDT states of all `responses` into `merged`, using `spare` as scratch space. Returns 0 or an FC_CRDT_E*
 * code. */
static int merge_responses(const fc_crdt_side *responses, uint32_t count, fc_grow *merged, fc_grow *spare)
{
    uint64_t horizon = 0;
    for (uint32_t i = 0; i < count; i++) {
        spare->len = 0;
        int error = fc_crdt_merge((fc_crdt_side){{merged->p, merged->len}, horizon}, responses[i], spare);
        if (error < 0)
            return error;
        fc_grow swap = *merged;
        *merged = *spare;
        *spare = swap;
        /* The merged state has seen all updates that any of its inputs has. */
        horizon = responses[i].horizon > horizon ? responses[i].horizon : horizon;
    }
    return 0;
}

/* Set *stale if the replica that sent `response` needs read repair, because `merged` would change its state. A missing
 * tombstone that is old enough to purge needs no repair. */
static int needs_repair(fc_crdt_side response, fc_slice merged, fc_grow *spare, bool *stale)
{
    spare->len = 0;
    int error = fc_crdt_merge(response, (fc_crdt_side){.state = merged, .horizon = 0}, spare);
    bool changes =
        spare->len != response.state.n || (spare->len && memcmp(spare->p, response.state.p, spare->len) != 0);
    bool lacks_key = response.state.n == 0;
    if (changes && lacks_key)
        *stale = !fc_crdt_purgeable(merged, response.horizon);
    else
        *stale = changes;
    return error;
}

/* Merge the replicas' responses into `out`, and set bit i of *repair if replica i needs read repair. Returns 0 or an
 * FC_CRDT_E* code. */
int fc_quorum_read(const fc_crdt_side *responses, uint32_t count, fc_grow *out, uint32_t *repair)
{
    fc_grow merged, spare;
    fc_grow_init(&merged, out->max);
    fc_grow_init(&spare, out->max);
    *repair = 0;
    int error = merge_responses(responses, count, &merged, &spare);
    for (uint32_t i = 0; i < count && !error; i++) {
        bool stale;
        error = needs_repair(responses[i], (fc_slice){merged.p, merged.len}, &spare, &stale);
        *repair |= (uint32_t)stale << i;
    }
    if (!error && !fc_grow_add(out, merged.p, merged.len))
        error = FC_CRDT_ENOMEM;
    fc_grow_reset(&merged, 0);
    fc_grow_reset(&spare, 0);
    return error;
}
