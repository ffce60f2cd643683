/* Per-node load limits for fc/ds/ring.h and fc/ds/rendezvous.h (Mirrokni, Thorup, Zadimoghaddam: "Consistent hashing
 * with bounded loads", SODA 2018).
 *
 * A node's capacity is ceil(factor * (total + 1) * weight / weights), so at least one node can always accept an item.
 * Hot keys spill over to their next preferred node. While no node is full, placement equals that of plain hashing.
 *
 * Invariants
 *   1. Acquiring after fc_bounded_has_capacity keeps a node within its capacity. A release may leave other nodes above
 *      their capacity; they then accept nothing.
 *   2. Loads never drop below 0.
 *
 * Not thread-safe. */
#ifndef FC_DS_BOUNDED_H
#define FC_DS_BOUNDED_H

#include <math.h>

#include "fc/base/base.h"

typedef struct fc_bounded {
    double factor;        /* Maximum ratio of a node's load to its fair share; at least 1. */
    double weights;       /* Sum of all weights. */
    const double *weight; /* Positive weight of each node. */
    uint64_t *load;       /* Current load of each node. */
    uint64_t total;       /* Sum of all loads. */
} fc_bounded;

/* Return the maximum load that node `i` may have once one more item has been added to the total load. */
static inline double fc_bounded_capacity(const fc_bounded *b, uint32_t i)
{
    return ceil(b->factor * ((double)b->total + 1) * b->weight[i] / b->weights);
}

static inline bool fc_bounded_has_capacity(const fc_bounded *b, uint32_t i)
{
    return (double)b->load[i] < fc_bounded_capacity(b, i);
}

static inline void fc_bounded_acquire(fc_bounded *b, uint32_t i)
{
    b->load[i]++;
    b->total++;
}

static inline void fc_bounded_release(fc_bounded *b, uint32_t i)
{
    if (b->load[i] > 0) {
        b->load[i]--;
        b->total--;
    }
}

#endif
