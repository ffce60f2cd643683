/* Tests that comparing Merkle trees finds exactly the leaves that differ, regardless of the update history. */
#include <string.h>

#include "fc/kv/hashtree.h"
#include "test/support/check.h"

#define KEYS 3000u
#define LEVELS 3u
#define LEAVES 4096u

static const fc_hash_key SECRET = {3, 4};
static uint64_t rng;

typedef struct side {
    fc_hash_tree *tree;
    uint32_t states[KEYS]; /* 0 means that the key is absent. */
} side;

static fc_slice bytes_of(const uint32_t *number) { return (fc_slice){(const char *)number, *number ? 4 : 0}; }

static fc_slice name_of(const uint32_t *key) { return (fc_slice){(const char *)key, 4}; }

static void set(side *s, uint32_t key, uint32_t state)
{
    fc_hash_tree_change(s->tree, name_of(&key), bytes_of(&s->states[key]), bytes_of(&state));
    s->states[key] = state;
}

/* Mark the differing leaves below a node, and return the number of messages needed. */
static uint32_t descend(const side *a, const side *b, uint32_t level, uint32_t node, bool *found)
{
    uint64_t hashes[FC_HASH_TREE_CHILDREN];
    CHECK(fc_hash_tree_children(a->tree, level, node, hashes));
    uint32_t differ = fc_hash_tree_compare(b->tree, level, node, hashes), messages = 1;
    for (uint32_t i = 0; i < FC_HASH_TREE_CHILDREN; i++) {
        if (!(differ >> i & 1))
            continue;
        if (level + 1 == LEVELS)
            found[node * FC_HASH_TREE_CHILDREN + i] = true;
        else
            messages += descend(a, b, level + 1, node * FC_HASH_TREE_CHILDREN + i, found);
    }
    return messages;
}

static void check_found(const side *a, const side *b)
{
    static bool found[LEAVES], expected[LEAVES];
    memset(found, 0, sizeof found);
    memset(expected, 0, sizeof expected);
    uint32_t differing = 0;
    for (uint32_t key = 0; key < KEYS; key++) {
        if (a->states[key] == b->states[key])
            continue;
        differing++;
        expected[fc_hash_tree_leaf(a->tree, name_of(&key))] = true;
    }
    uint32_t messages = descend(a, b, 0, 0, found);
    CHECK(memcmp(found, expected, sizeof found) == 0);
    CHECK(messages <= 1 + 2 * differing);
    CHECK((fc_hash_tree_root(a->tree) == fc_hash_tree_root(b->tree)) == (differing == 0));
}

int main(void)
{
    rng = check_seed(7);
    static side a, b;
    a.tree = fc_hash_tree_new(LEVELS, SECRET);
    b.tree = fc_hash_tree_new(LEVELS, SECRET);
    CHECK(a.tree && b.tree);
    for (uint32_t key = 0; key < KEYS; key++) {
        set(&a, key, key + 1);
        set(&b, KEYS - 1 - key, KEYS - key);
    }
    check_found(&a, &b);
    for (int round = 0; round < 200; round++) {
        side *s = fc_hash_next(&rng) % 2 ? &a : &b;
        for (uint64_t i = fc_hash_next(&rng) % 20; i; i--) {
            uint32_t key = (uint32_t)(fc_hash_next(&rng) % KEYS);
            set(s, key, (uint32_t)(fc_hash_next(&rng) % 3));
        }
        check_found(&a, &b);
    }
    for (uint32_t key = 0; key < KEYS; key++)
        set(&a, key, b.states[key]);
    check_found(&a, &b);
    uint64_t hashes[FC_HASH_TREE_CHILDREN] = {0};
    CHECK(!fc_hash_tree_children(a.tree, LEVELS, 0, hashes) && !fc_hash_tree_children(a.tree, 1, 16, hashes));
    CHECK(fc_hash_tree_compare(a.tree, UINT32_MAX, UINT32_MAX, hashes) == 0);
    fc_hash_tree_free(a.tree);
    fc_hash_tree_free(b.tree);
    return check_done("hashtree");
}
