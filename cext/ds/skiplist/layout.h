/* Memory layout of the skip list (see fc/ds/skiplist.h).
 *
 * The header holds 128 bytes of state and the free lists. Blocks and entries follow in allocation order, up to `top`. A
 * ref is an offset in 8-byte units, and 0 is null.
 *
 * All data that readers can see is accessed word by word with acquire loads and release stores. These are plain moves
 * on x86, and they order the accesses between two version checks without fences, which ThreadSanitizer does not
 * support. */
#pragma once

#include <string.h>

#include "fc/base/bytes.h"
#include "fc/ds/skiplist.h"
#include "fc/shm/pidlock.h"

#define SKIP_MAGIC 0x31746c7069636600ull /* Written last, to mark the memory as initialized. */
#define SKIP_VERSION 1u
/* Keys per block. 14 slot indexes of 4 bits and an 8-bit count fill the 64-bit `order` field. */
#define SKIP_SLOTS 14u
/* Maximum number of levels. No list reaches this limit, because each added level takes about seven times as many
 * keys. */
#define SKIP_LEVELS 16u
#define SKIP_LONG 17u /* Length marker for keys longer than the 16-byte inline prefix. */
/* Free chunks of up to this many 8-byte units have one free list per size. */
#define SKIP_SMALL 64u
/* Number of free lists. Chunks larger than SKIP_SMALL have one per power of two. */
#define SKIP_CLASSES (SKIP_SMALL + 1 + 27)

typedef struct skip_head {
    uint64_t magic;
    uint32_t layout;
    fc_pidlock init_lock; /* Held while the list is initialized. */
    uint64_t tag, size;
    fc_pidlock writer;
    uint32_t dirty; /* Set while a writer holds the lock. If the next writer finds it set, the previous one crashed. */
    uint64_t pad[3];
    /* The second cache line holds the fields that every search reads. */
    uint32_t root, generation;
    uint64_t count;
    uint64_t used; /* Bytes in use, including the header. */
    uint32_t top;  /* Start of the unallocated memory. */
    uint32_t pad2[9];
    uint32_t free_entries[SKIP_CLASSES], free_leaves, free_inners;
} skip_head;

/* An inner or leaf block. Leaves are allocated without `counts`. */
typedef struct skip_block {
    /* The sort order: bits 4i..4i+3 hold the slot of the i-th smallest key, and the free slots follow. Bits 56..63 hold
     * the number of keys. */
    uint64_t order;
    uint32_t version;
    /* Neighbors on this level. `prev` may temporarily point too far left, but never too far right. */
    uint32_t next, prev;
    uint32_t level;
    uint64_t first[SKIP_SLOTS]; /* Key bytes 0..7, big-endian and zero-padded. */
    /* Offset of each slot's key-value entry (in a leaf) or child block (in an inner block). */
    uint32_t refs[SKIP_SLOTS];
    uint64_t second[SKIP_SLOTS]; /* Key bytes 8..15. */
    uint8_t length[SKIP_SLOTS];  /* Key length up to 16, or SKIP_LONG. */
    uint8_t last;                /* Slot of the latest insertion. Only the writer uses it. */
    uint8_t pad;
    uint32_t counts[SKIP_SLOTS]; /* Number of keys in each child's subtree. Only the writer uses it. */
} skip_block;

_Static_assert(offsetof(skip_head, root) == 64 && offsetof(skip_head, free_entries) == 128,
               "skip_head must match the documented layout");
_Static_assert(offsetof(skip_block, refs) % 8 == 0 && offsetof(skip_block, pad) + 1 == 320,
               "skip_block must match the documented layout");

/* Size of a cache line in 8-byte units. Blocks are aligned to cache lines. Searching a block reads three cache lines,
 * or five if keys must be compared beyond their first 8 bytes. */
#define SKIP_LINE_UNITS 8u
#define SKIP_HEAD_UNITS ((sizeof(skip_head) + 63) / 64 * SKIP_LINE_UNITS)
#define SKIP_LEAF_UNITS 40u
#define SKIP_INNER_UNITS 48u
_Static_assert(offsetof(skip_block, counts) == SKIP_LEAF_UNITS * 8, "SKIP_LEAF_UNITS must match the leaf size");
_Static_assert(sizeof(skip_block) <= SKIP_INNER_UNITS * 8, "an inner block must fit in SKIP_INNER_UNITS");

/* Prefetch the second to fifth cache lines of a block, so that the CPU loads them in parallel with the first. */
static inline void skip_prefetch(const skip_block *b)
{
    for (unsigned line = 1; line < 5; line++)
        __builtin_prefetch((const char *)b + line * 64);
}

/* An entry is one word with both lengths, then the key and the value, each zero-padded to whole words. */
#define SKIP_WORDS(n) (((uint64_t)(n) + 7) / 8)
#define SKIP_ENTRY_UNITS(key, value) (1 + SKIP_WORDS(key) + SKIP_WORDS(value))

#define LOAD(p) __atomic_load_n(p, __ATOMIC_ACQUIRE)
#define STORE(p, x) __atomic_store_n(p, x, __ATOMIC_RELEASE)

/* A search key with its 16-byte prefix precomputed. */
typedef struct skip_probe {
    uint64_t first, second;
    const char *p;
    uint32_t n;
    uint32_t length;
} skip_probe;

static inline skip_head *skip_head_of(const fc_skiplist *l) { return (skip_head *)(void *)l->base; }

static inline uint64_t *skip_at(const fc_skiplist *l, uint32_t ref)
{
    return (uint64_t *)(void *)(l->base + (uint64_t)ref * 8);
}

static inline skip_block *skip_block_at(const fc_skiplist *l, uint32_t ref)
{
    return (skip_block *)(void *)skip_at(l, ref);
}

static inline uint64_t skip_entry_units(const fc_skiplist *l, uint32_t ref)
{
    uint64_t lengths = *skip_at(l, ref);
    return SKIP_ENTRY_UNITS((uint32_t)lengths, lengths >> 32);
}

static inline unsigned skip_count(uint64_t order) { return (unsigned)(order >> 56); }
static inline unsigned skip_slot(uint64_t order, unsigned rank) { return (unsigned)(order >> (4 * rank)) & 15; }

static inline uint64_t skip_word(const char *p, size_t n)
{
    uint64_t word = 0;
    memcpy(&word, p, n < 8 ? n : 8);
    return fc_be64(word);
}

static inline uint64_t skip_key_word(const char *p, size_t n, size_t i)
{
    return 8 * i < n ? skip_word(p + 8 * i, n - 8 * i) : 0;
}

static inline skip_probe skip_probe_of(fc_slice key)
{
    return (skip_probe){.first = skip_key_word(key.p, key.n, 0),
                        .second = skip_key_word(key.p, key.n, 1),
                        .p = key.p,
                        .n = (uint32_t)key.n,
                        .length = key.n <= 16 ? (uint32_t)key.n : SKIP_LONG};
}

/* Return the number of keys in the block that are less than `k`, and set `*exact` if the next key equals it. Terminates
 * and stays in bounds even if the memory changes concurrently. */
unsigned skip_search(const fc_skiplist *l, const skip_block *b, uint64_t order, const skip_probe *k, bool *exact);
/* Return the sorted position of the child of `b` in which to search for `k`. This is the last child whose separator key
 * is <= k, or the first child if there is none. The first child's separator is not kept up to date, so it is
 * ignored. */
static inline unsigned skip_child(const fc_skiplist *l, const skip_block *b, uint64_t order, const skip_probe *k)
{
    bool exact;
    uint64_t others = (order & ((1ull << 56) - 1)) >> 4 | (uint64_t)(skip_count(order) - 1) << 56;
    unsigned rank = skip_search(l, b, others, k, &exact);
    return rank + exact;
}

/* Return whether `units` words at `ref` lie within the list's data area. */
static inline bool skip_in_bounds(const fc_skiplist *l, uint32_t ref, uint64_t units)
{
    return ref >= sizeof(skip_head) / 8 && ref + units <= l->size / 8;
}

/* --- memory.c --- */

/* Allocate `units` 8-byte words and return their offset in words, or 0 if the list is full. The list may move in
 * memory, which changes l->base. */
uint32_t skip_alloc(fc_skiplist *l, uint64_t units);
void skip_free(fc_skiplist *l, uint32_t ref, uint64_t units);
uint32_t skip_alloc_block(fc_skiplist *l, uint32_t level);
void skip_free_block(fc_skiplist *l, uint32_t ref);
/* Put the `units` 8-byte words at offset `ref` on the free list for their size. They may be overwritten at once, so
 * concurrent readers must no longer depend on their contents. */
void skip_release(fc_skiplist *l, uint32_t ref, uint64_t units);
void skip_reset_free_lists(fc_skiplist *l);

/* --- slot.c --- */

/* A copy of the fields that a block stores for one key, used to insert keys and to move them between blocks. */
typedef struct skip_slot_value {
    uint64_t first, second;
    uint32_t ref, count;
    uint8_t length;
} skip_slot_value;

skip_slot_value skip_read_slot(const skip_block *b, unsigned rank);
/* Insert `v` at sorted position `rank` of a block that is not full. Readers see the new key only once its slot is
 * completely written. */
void skip_insert_slot(skip_block *b, unsigned rank, const skip_slot_value *v);
void skip_remove_slot(skip_block *b, unsigned rank);
void skip_keep_first(skip_block *b, unsigned n);
/* Increment the block's version. Call this after a removal, before the slot or the memory it referred to is reused. */
void skip_bump_version(skip_block *b);
/* Return the number of keys in the block's subtree. */
uint32_t skip_keys_in(const skip_block *b);
/* Unlink a block from its level and free it. It must already be detached from its parent. */
void skip_unlink(fc_skiplist *l, uint32_t ref);

/* --- recover.c --- */

/* Mark-and-sweep bitmap with one bit per 8-byte unit. */
typedef struct skip_marks {
    unsigned char *bits;
    uint64_t units; /* Amount of memory that is marked as reachable, in 8-byte units. */
} skip_marks;

skip_probe skip_probe_of_entry(const fc_skiplist *l, uint32_t ref);
/* Return the leftmost block of a level. */
uint32_t skip_leftmost(const fc_skiplist *l, uint32_t level);
/* These mark the reachable memory, and return false if two blocks or entries overlap. */
bool skip_mark_leaves(const fc_skiplist *l, skip_marks *m, uint64_t *keys);
bool skip_mark_inners(const fc_skiplist *l, skip_marks *m);
int skip_recover(fc_skiplist *l);
