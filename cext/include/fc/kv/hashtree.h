/* An incrementally updated Merkle tree (Merkle, 1987), with which anti-entropy finds the keys that differ between two
 * replicas.
 *
 * A key's hash selects its leaf. A node's hash is the XOR of the hashes of all keys and states below it, so an update
 * changes one word per level, regardless of the number of keys. Replicas descend from the root where hashes differ:
 *
 *     fc_hash_tree_children(t, 0, 0, hashes)      on one replica: 128 bytes to send
 *     fc_hash_tree_compare(t, 0, 0, hashes)       on the other: one bit per differing child
 *     repeat for each differing child, then exchange and merge the keys of the differing leaves
 *
 * With 4 levels and a million keys, a leaf holds 15 keys, so one differing key costs four messages and 15 states.
 *
 * Hashes are keyed with a shared secret, so clients cannot craft hidden differences or force keys into one leaf. A
 * difference is missed, until the next update, with probability 2^-64.
 *
 * Not thread-safe. Uses 8 bytes per node, or 0.6 MB with 4 levels. */
#pragma once

#include "fc/base/hash.h"

#define FC_HASH_TREE_CHILDREN 16u
#define FC_HASH_TREE_LEVELS 6u

typedef struct fc_hash_tree fc_hash_tree;

/* Create a tree with 16^levels leaves. `levels` must be 1 to FC_HASH_TREE_LEVELS, and equal on all replicas. Returns
 * NULL if out of memory. */
fc_hash_tree *fc_hash_tree_new(uint32_t levels, fc_hash_key secret);
void fc_hash_tree_free(fc_hash_tree *t);

/* Update the tree for a key whose state changed from `before` to `after`. An empty state means that the key is
 * absent. */
void fc_hash_tree_change(fc_hash_tree *t, fc_slice key, fc_slice before, fc_slice after);
/* Return the root hash. Replicas with equal root hashes have the same contents. */
uint64_t fc_hash_tree_root(const fc_hash_tree *t);
/* Get the hashes of a node's children; the root is node 0 of level 0. Returns false if there is no such inner node. */
bool fc_hash_tree_children(const fc_hash_tree *t, uint32_t level, uint32_t node,
                           uint64_t hashes[FC_HASH_TREE_CHILDREN]);
/* Compare a node's child hashes with `remote`. Returns a mask in which bit i is set if child i (node * 16 + i on the
 * next level) differs, or 0 if there is no such inner node. */
uint32_t fc_hash_tree_compare(const fc_hash_tree *t, uint32_t level, uint32_t node,
                              const uint64_t remote[FC_HASH_TREE_CHILDREN]);
/* Return the index of the leaf that `key` belongs to. */
uint32_t fc_hash_tree_leaf(const fc_hash_tree *t, fc_slice key);
