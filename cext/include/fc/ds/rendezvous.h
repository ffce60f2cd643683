/* Rendezvous (highest random weight) hashing (Thaler and Ravishankar 1996), with weights (Schindelhauer and Schomaker
 * 2005).
 *
 * Each node gets a pseudo-random score for the key, and the highest score wins. Shares are proportional to weights, and
 * adding or removing a node moves only its own keys. Lower ranks are spread as evenly, which suits replica placement. A
 * lookup costs 1 to 2 ns per node.
 *
 * Invariants
 *   1. If IDs are distinct, the result depends only on the key and the set of (id, weight), not on node order.
 *   2. With equal weights, only integers are compared, so all machines agree. Unequal weights use log(), whose last
 *      bit may differ between C libraries. That affects about one key in 10^15.
 *
 * All functions are thread-safe. */
#pragma once

#include <math.h>

#include "fc/base/hash.h"

typedef struct fc_rendezvous_nodes {
    const uint64_t *id;   /* fc_hash of each node's name. All users must use the same hash key. */
    const double *weight; /* Positive weight of each node. */
    uint32_t n;
    bool equal; /* True if all weights are equal. */
} fc_rendezvous_nodes;

typedef struct fc_rendezvous_pick {
    double score;
    uint64_t draw;
    uint32_t node;
} fc_rendezvous_pick;

static inline uint64_t fc_rendezvous_draw(uint64_t key_hash, uint64_t id) { return fc_hash_mix(key_hash ^ id); }

/* Map a 64-bit hash to a uniform value in the open interval (0, 1). */
static inline double fc_rendezvous_uniform(uint64_t draw) { return ((double)(draw >> 11) + 0.5) * 0x1p-53; }

/* Return a node's score for a key, given `draw`, the hash of both. With this formula, a node's probability of having
 * the highest score is proportional to its weight. */
static inline double fc_rendezvous_score(uint64_t draw, double weight)
{
    return -weight / log(fc_rendezvous_uniform(draw));
}

/* Return the index of the highest-scoring node, or nodes->n if there is none. */
uint32_t fc_rendezvous_find(const fc_rendezvous_nodes *nodes, uint64_t key_hash);

/* Write the best `max_count` nodes to `out` in descending order, and return their number. Skips the node `excluded`;
 * pass nodes->n to skip none. */
uint32_t fc_rendezvous_find_n(const fc_rendezvous_nodes *nodes, uint64_t key_hash, uint32_t excluded,
                              fc_rendezvous_pick *out, uint32_t max_count);
