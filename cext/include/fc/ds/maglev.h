/* Weighted Maglev hashing (Eisenbud et al., NSDI 2016, section 3.4).
 *
 * A lookup is one table access. With 100 slots per node, shares are accurate to about 1%. Adding or removing a node
 * moves its own keys and under 1% of the others; use fc/ds/rendezvous.h if no other key may move.
 *
 * Invariants
 *   1. The table depends on its size, the IDs and the weights. Node order breaks ties, so callers that need identical
 *      tables must sort the nodes.
 *   2. Every slot holds a node of non-zero weight, or FC_MAGLEV_NONE if there is no such node.
 *
 * All functions are thread-safe. */
#pragma once

#include "fc/base/base.h"
#include "fc/base/hash.h"

#define FC_MAGLEV_NONE UINT16_MAX
#define FC_MAGLEV_NODES_MAX 65534u
/* Default table size, from the Maglev paper. It takes 128 KB and is enough for 100 slots per node with up to 655 nodes.
 * The table does not grow with the node count, because resizing would remap every key. */
#define FC_MAGLEV_SLOTS 65537u

typedef struct fc_maglev_node {
    uint32_t weight; /* A node of weight 0 gets no slots. */
    uint64_t id;     /* fc_hash of the node's name. All users of the mapping must use the same hash key. */
} fc_maglev_node;

/* Populate the lookup table for up to FC_MAGLEV_NODES_MAX nodes. `size` must be an odd prime, so that each node's
 * permutation visits every slot. Returns 0, or -1 if allocation fails. Takes 3 ms for 65,537 slots and 1,024 nodes, and
 * up to 100 times longer at a weight ratio of 65,535. */
int fc_maglev_fill(uint16_t *slots, uint32_t size, const fc_maglev_node *nodes, uint32_t n);

static inline uint32_t fc_maglev_slot(uint64_t key_hash, uint32_t size)
{
    return (uint32_t)(fc_hash_mix(key_hash) % size);
}
