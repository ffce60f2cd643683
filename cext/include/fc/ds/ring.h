/* Consistent hash ring (Karger et al. 1997). A key belongs to the node that owns the next point clockwise.
 *
 * Placement modes
 *   - FC_RING_SIPHASH uses keyed 64-bit hashes and `points` * weight points per node. Adding or removing a node moves
 *     only its own keys.
 *   - FC_RING_KETAMA is compatible with libketama and uhashring. Each of n nodes gets 40 * n * weight / total weight
 *     MD5 digests of "<node>-<i>", with four 32-bit points per digest. With unequal weights, a membership change
 *     slightly alters every node's point count.
 *
 * An index on the top bits of the position narrows a lookup to one or two points, regardless of ring size. A binary
 * search over 160,000 points was slower, with 17 mostly mispredicted branches. Each point takes 20 bytes. With k points
 * per node, a node's share has a relative standard deviation of about 1 / sqrt(k): 8% for 160 points and 3% for 1,000.
 *
 * Invariants
 *   1. The ring does not depend on node order. If points collide, the name that sorts first bytewise wins.
 *   2. Lookups return only nodes of the ring, and fc_ring_find_n returns no duplicates.
 *
 * A ring is immutable and therefore thread-safe. Create a new one to change the nodes. */
#ifndef FC_DS_RING_H
#define FC_DS_RING_H

#include "fc/base/base.h"
#include "fc/base/hash.h"
#include "fc/ds/bounded.h"

#define FC_RING_NODES_MAX 65534u
/* Maximum number of points (80 MB), enough for 10,000 nodes with 400 points each. */
#define FC_RING_POINTS_MAX (1u << 22)
#define FC_RING_NAME_MAX 1024u
#define FC_RING_NONE UINT32_MAX

typedef enum fc_ring_placement { FC_RING_SIPHASH = 0, FC_RING_KETAMA, FC_RING_PLACEMENT_COUNT } fc_ring_placement;

typedef struct fc_ring_options {
    fc_ring_placement placement;
    uint32_t points; /* Points per unit of weight (FC_RING_SIPHASH only). */
    /* Hash key for FC_RING_SIPHASH. All users of the ring must share it, and it must be random if keys are
     * untrusted. */
    fc_hash_key key;
} fc_ring_options;

typedef struct fc_ring_node {
    fc_slice name; /* Unique, and at most FC_RING_NAME_MAX bytes. */
    uint32_t weight;
} fc_ring_node;

typedef struct fc_ring fc_ring;

/* Return the total number of points that a ring of these nodes would have. */
uint64_t fc_ring_points_for(const fc_ring_options *options, const fc_ring_node *nodes, uint32_t n);

/* Build a ring; the names are not retained. Returns NULL if a limit is exceeded, a name is duplicated or allocation
 * fails. */
fc_ring *fc_ring_new(const fc_ring_options *options, const fc_ring_node *nodes, uint32_t n);
void fc_ring_free(fc_ring *ring);

/* Hash a key to its position on the ring. */
uint64_t fc_ring_position(const fc_ring *ring, const char *key, size_t n);

/* Return the index of the first node at or after `position` that is below its load limit in `bounds`, or FC_RING_NONE.
 * Pass NULL for `bounds` to ignore load. */
uint32_t fc_ring_find(const fc_ring *ring, uint64_t position, const fc_bounded *bounds);

/* Write up to `max_count` distinct nodes to `out`, clockwise from `position`, and return their number. */
uint32_t fc_ring_find_n(const fc_ring *ring, uint64_t position, uint32_t *out, uint32_t max_count);

uint32_t fc_ring_points(const fc_ring *ring);
/* Return the position of the i-th lowest point and store its owner in `*node`. Ketama positions use the upper 32
 * bits. */
uint64_t fc_ring_point(const fc_ring *ring, uint32_t i, uint32_t *node);
size_t fc_ring_bytes(const fc_ring *ring);
/* Write each node's fraction of the ring to `shares`. The fractions sum to 1 unless the ring is empty. */
void fc_ring_shares(const fc_ring *ring, double *shares);

#endif
