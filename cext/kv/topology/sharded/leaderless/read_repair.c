/* Read repair: a quorum read sends the merged state to every replica whose response was stale. */
#include "internal.h"

int leaderless_read_repair(leaderless *a, command *c)
{
    fc_crdt_side responses[FC_QUORUM_REPLICAS];
    uint64_t ids[FC_QUORUM_REPLICAS];
    uint32_t n = 0;
    uint32_t stale; /* A bitmask of the responses that differ from the merged state. */
    fc_grow merged;
    for (uint32_t i = 0; i < c->replicas_count; i++)
        if (c->acked >> i & 1) {
            responses[n] = (fc_crdt_side){slice_of(&c->states[i]), c->horizons[i]};
            ids[n++] = c->replicas[i];
        }
    if (n < 2)
        return 0;
    fc_grow_init(&merged, a->options.value_bytes);
    int error = fc_quorum_read(responses, n, &merged, &stale);
    for (uint32_t i = 0; i < n && error >= 0; i++) {
        if (!(stale >> i & 1))
            continue;
        a->stats.read_repairs++;
        if (ids[i] == a->options.id)
            error = leaderless_merge(a, c->partition, c->args[1], (fc_crdt_side){slice_of(&merged), 0});
        else
            leaderless_send_merge(a, ids[i], 0, c->partition, c->args[1], slice_of(&merged));
    }
    fc_grow_reset(&merged, 0);
    return error < 0 ? error : 0;
}
