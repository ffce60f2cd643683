/* Read repair: a quorum read sends the merged state to every replica whose response was stale. */
#include "internal.h"

int leaderless_read_repair(leaderless *self, command *c)
{
    fc_crdt_side responses[FC_QUORUM_REPLICAS];
    uint64_t ids[FC_QUORUM_REPLICAS];
    uint32_t count = 0;
    uint32_t stale; /* A bitmask of the responses that differ from the merged state. */
    fc_grow merged;
    for (uint32_t i = 0; i < c->replicas_count; i++)
        if (c->acked >> i & 1) {
            responses[count] = (fc_crdt_side){slice_of(&c->states[i]), c->horizons[i]};
            ids[count++] = c->replicas[i];
        }
    if (count < 2) /* A single response has nothing to differ from. */
        return 0;
    fc_grow_init(&merged, self->options.value_bytes);
    int error = fc_quorum_read(responses, count, &merged, &stale);
    for (uint32_t i = 0; i < count && error >= 0; i++) {
        if (!(stale >> i & 1))
            continue;
        self->stats.read_repairs++;
        if (ids[i] == self->options.id)
            error = leaderless_merge(self, c->partition, c->args[1], (fc_crdt_side){.state = slice_of(&merged)});
        else
            leaderless_send_merge(self, ids[i], /* no acknowledgement */ 0, c->partition, c->args[1],
                                  slice_of(&merged));
    }
    fc_grow_reset(&merged, 0);
    return error < 0 ? error : 0;
}
