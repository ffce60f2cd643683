#include "fc/kv/hashtree.h"

#include <stdlib.h>

struct fc_hash_tree {
    fc_hash_key secret;
    uint32_t levels;
    uint64_t *level[FC_HASH_TREE_LEVELS + 1]; /* Start of each level in `nodes`. */
    uint64_t nodes[];
};

/* Return the number of nodes on a level: 16^level. */
static uint32_t width(uint32_t level) { return 1u << (4 * level); }

/* Allocate a tree whose levels, from the root to the leaves, lie one after another in one array. */
fc_hash_tree *fc_hash_tree_new(uint32_t levels, fc_hash_key secret)
{
    size_t count = 0;
    for (uint32_t level = 0; level <= levels; level++)
        count += width(level);
    fc_hash_tree *t = calloc(1, sizeof *t + count * sizeof *t->nodes);
    if (t == NULL)
        return NULL;
    t->secret = secret;
    t->levels = levels;
    t->level[0] = t->nodes;
    for (uint32_t level = 1; level <= levels; level++)
        t->level[level] = t->level[level - 1] + width(level - 1);
    return t;
}

void fc_hash_tree_free(fc_hash_tree *t) { free(t); }

/* Hash a key's state. An absent key hashes to 0. */
static uint64_t hash_state(const fc_hash_tree *t, uint64_t key, fc_slice state)
{
    const fc_hash_key hash_key = {t->secret.k0 ^ key, t->secret.k1};
    return state.n ? fc_hash(&hash_key, state.p, state.n) : 0;
}

/* Update the key's leaf and its ancestors. A node is the XOR of the hashes of all states below it, so one XOR replaces
 * the old state with the new. */
void fc_hash_tree_change(fc_hash_tree *t, fc_slice key, fc_slice before, fc_slice after)
{
    uint64_t hash = fc_hash(&t->secret, key.p, key.n);
    uint64_t change = hash_state(t, hash, before) ^ hash_state(t, hash, after);
    uint32_t node = (uint32_t)hash & (width(t->levels) - 1);
    for (int level = (int)t->levels; level >= 0; level--) {
        t->level[level][node] ^= change;
        node /= FC_HASH_TREE_CHILDREN;
    }
}

uint64_t fc_hash_tree_root(const fc_hash_tree *t) { return t->nodes[0]; }

bool fc_hash_tree_children(const fc_hash_tree *t, uint32_t level, uint32_t node, uint64_t hashes[FC_HASH_TREE_CHILDREN])
{
    if (level >= t->levels || node >= width(level))
        return false;
    for (uint32_t i = 0; i < FC_HASH_TREE_CHILDREN; i++)
        hashes[i] = t->level[level + 1][node * FC_HASH_TREE_CHILDREN + i];
    return true;
}

/* Return a mask in which bit i is set if child i of the node differs from remote[i]. */
uint32_t fc_hash_tree_compare(const fc_hash_tree *t, uint32_t level, uint32_t node,
                              const uint64_t remote[FC_HASH_TREE_CHILDREN])
{
    uint64_t local[FC_HASH_TREE_CHILDREN];
    uint32_t differ = 0;
    if (fc_hash_tree_children(t, level, node, local))
        for (uint32_t i = 0; i < FC_HASH_TREE_CHILDREN; i++)
            differ |= (uint32_t)(local[i] != remote[i]) << i;
    return differ;
}

uint32_t fc_hash_tree_leaf(const fc_hash_tree *t, fc_slice key)
{
    return (uint32_t)fc_hash(&t->secret, key.p, key.n) & (width(t->levels) - 1);
}
