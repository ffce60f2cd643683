/* fc/kv/hashtree.h - where two replicas of a keyspace differ: a hash tree (Merkle, 1987) that is kept up to date by
 * each change.
 *
 * A key belongs to a leaf by its hash. A node's number is made from all keys and states below it, by exclusive or: a
 * change costs two hashes and one word on each level, whatever the number of keys. Replicas begin at the root and go on
 * where numbers differ:
 *
 *     fc_hash_tree_children(t, 0, 0, numbers)             128 bytes, sent to the other
 *     fc_hash_tree_compare(t, 0, 0, numbers)              there: a bit for each child that differs
 *     ... the same one level down for each of those ...
 *     on the last level children are leaves: their keys are exchanged and merged
 *
 * With 4 levels and a million keys a leaf has 15, so one key that differs costs four messages and 15 states.
 *
 * The hash key is a secret that the replicas share: who does not know it cannot make differences that stay hidden, or
 * keys that fall into one leaf. By chance one difference in 2^64 is overlooked until the next change.
 *
 * Thread safety: one owner. Memory: 8 bytes a node, 0.6 MB with 4 levels.
 */
#ifndef FC_KV_HASHTREE_H
#define FC_KV_HASHTREE_H

#include "fc/base/hash.h"

#define FC_HASH_TREE_CHILDREN 16u
#define FC_HASH_TREE_LEVELS 6u

typedef struct fc_hash_tree fc_hash_tree;

/* levels: 1 to FC_HASH_TREE_LEVELS, with 16 to the power of it leaves; the same on all replicas. NULL: no memory. */
fc_hash_tree *fc_hash_tree_new(uint32_t levels, fc_hash_key secret);
void fc_hash_tree_free(fc_hash_tree *t);

/* A key had the state `before` and has `after`; of no bytes: it is not there. */
void fc_hash_tree_change(fc_hash_tree *t, fc_slice key, fc_slice before, fc_slice after);
/* Equal: so are the keyspaces. */
uint64_t fc_hash_tree_root(const fc_hash_tree *t);
/* Of a node: level 0 has one, the next 16. False: no such node. */
bool fc_hash_tree_children(const fc_hash_tree *t, uint32_t level, uint32_t node,
                           uint64_t numbers[FC_HASH_TREE_CHILDREN]);
/* Bit i: child i, node * 16 + i of the next level, differs. 0 also of no such node. */
uint32_t fc_hash_tree_compare(const fc_hash_tree *t, uint32_t level, uint32_t node,
                              const uint64_t theirs[FC_HASH_TREE_CHILDREN]);
/* The node of the last level whose keys this one is among. */
uint32_t fc_hash_tree_leaf(const fc_hash_tree *t, fc_slice key);

#endif
