/* Verifies the structure of a skip list. */
#pragma once

#include <stdlib.h>

#include "ds/skiplist/layout.h"
#include "fc/base/slice.h"

static const char *check_order(const fc_skiplist *l, const skip_block *b, uint32_t level)
{
    unsigned n = skip_count(b->order), slots = 0;
    if (b->level != level)
        return "a block is linked into the wrong level";
    if (n > SKIP_SLOTS || (n == 0 && (level > 0 || skip_head_of(l)->count > 0)))
        return "a block is empty or has too many keys";
    for (unsigned i = 0; i < SKIP_SLOTS; i++)
        slots |= 1u << skip_slot(b->order, i);
    if (slots != (1u << SKIP_SLOTS) - 1)
        return "a block's order word is not a permutation";
    return NULL;
}

static const char *check_leaves(const fc_skiplist *l)
{
    uint32_t before = 0;
    fc_slice last = {NULL, 0};
    for (uint32_t ref = skip_leftmost(l, 0); ref; before = ref, ref = skip_block_at(l, ref)->next) {
        const skip_block *b = skip_block_at(l, ref);
        const char *error = check_order(l, b, 0);
        if (error)
            return error;
        if (b->prev != before)
            return "a leaf's prev link is wrong";
        for (unsigned i = 0; i < skip_count(b->order); i++) {
            skip_slot_value v = skip_read_slot(b, i);
            skip_probe k = skip_probe_of_entry(l, v.ref);
            if (k.first != v.first || k.second != v.second || k.length != v.length)
                return "a slot's key prefix does not match its entry";
            fc_slice key = {k.p, k.n};
            if (last.p && fc_slice_compare(last, key) >= 0)
                return "keys are out of order";
            last = key;
        }
    }
    return NULL;
}

/* Verify that a level's children are exactly the blocks of the level below, with correct key counts and separators. */
static const char *check_level(const fc_skiplist *l, uint32_t level)
{
    uint32_t before = 0, child = skip_leftmost(l, level - 1);
    for (uint32_t ref = skip_leftmost(l, level); ref; before = ref, ref = skip_block_at(l, ref)->next) {
        const skip_block *b = skip_block_at(l, ref);
        const char *error = check_order(l, b, level);
        if (error)
            return error;
        if (b->prev != before)
            return "an inner block's prev link is wrong";
        for (unsigned i = 0; i < skip_count(b->order); i++) {
            skip_slot_value v = skip_read_slot(b, i);
            if (v.ref != child)
                return "a child is not the next block of its level";
            const skip_block *below = skip_block_at(l, child);
            skip_slot_value first = skip_read_slot(below, 0);
            if (v.count != skip_keys_in(below))
                return "a subtree's key count is wrong";
            if (i > 0 && (v.first > first.first || (v.first == first.first && v.second > first.second)))
                return "a child's first key is less than its separator";
            child = below->next;
        }
    }
    return child ? "a block has no parent" : NULL;
}

/* Returns NULL or a description of the violation, in O(n). Only the writer may call this. */
static const char *skiplist_check(const fc_skiplist *l)
{
    const skip_head *h = skip_head_of(l);
    const char *error = check_leaves(l);
    for (uint32_t level = 1; !error && level <= skip_block_at(l, h->root)->level; level++)
        error = check_level(l, level);
    if (error)
        return error;
    skip_marks m = {.bits = calloc(1, h->top / 8 + 1)};
    uint64_t keys = 0, begin = SKIP_HEAD_UNITS;
    if (!m.bits)
        return "out of memory during the consistency check";
    if (!skip_mark_leaves(l, &m, &keys) || !skip_mark_inners(l, &m))
        error = "two blocks or entries overlap";
    else if (keys != h->count)
        error = "the header's key count does not match the leaves";
    else if ((begin + m.units) * 8 != h->used)
        error = "the header's used byte count does not match the reachable memory";
    free(m.bits);
    return error;
}
