/* Internal memtable structures. */
#pragma once

#include "fc/ds/skiplist.h"
#include "fc/storage/memtable.h"

#define LOAD(p) __atomic_load_n(p, __ATOMIC_ACQUIRE)
#define STORE(p, x) __atomic_store_n(p, x, __ATOMIC_RELEASE)

/* One version of a key, immutable once published. References are arena offsets in 8-byte units; 0 is null. */
typedef struct mem_version {
    uint64_t tag;
    /* `older` is the key's previous version. `jump` can lead further back, to speed up searches. In the oldest version,
     * `jump` refers to that version itself. */
    uint32_t older, jump;
    uint32_t depth; /* Number of older versions. */
    uint32_t value_n;
    char value[];
} mem_version;

/* An immutable list of range tombstone sets, largest first. */
typedef struct mem_ranges {
    size_t n, ranges;
    fc_range_set set[];
} mem_ranges;

struct fc_memtable {
    fc_skiplist list;
    char *arena;
    uint64_t bytes_max, arena_size;
    /* Hash index. Each slot has 32 bits of a key's hash (high half) and the offset of its skip list value (low half),
     * or is 0 if empty. */
    uint64_t *slots;
    uint64_t slot_mask;
    uint32_t index_full; /* Set once the hash index is full. Later keys are only in the skip list. */
    fc_hash_key hash_key;
    const mem_ranges *ranges;
    /* Only the writer updates these fields. Other threads read them for statistics. */
    uint64_t arena_used, indexed;
    fc_memtable_stats stats;
};

/* Decode a key's head word, its value in the skip list: the low 32 bits refer to the key's newest version, and the high
 * 32 bits are the key's length. */
static inline uint32_t mem_newest(uint64_t head) { return (uint32_t)head; }
static inline uint32_t mem_key_n(uint64_t head) { return (uint32_t)(head >> 32); }

static inline uint64_t *mem_head(fc_slice list_value) { return (uint64_t *)(void *)(uintptr_t)list_value.p; }

static inline const mem_version *mem_at(const fc_memtable *m, uint32_t ref)
{
    return (const mem_version *)(const void *)(m->arena + (uint64_t)ref * 8);
}

/* Starting at the version `ref` of a key, return the newest version whose tag (sequence number and type) is <= `tag`,
 * or 0. */
static inline uint32_t mem_version_at(const fc_memtable *m, uint32_t ref, uint64_t tag)
{
    while (ref) {
        const mem_version *v = mem_at(m, ref);
        if (v->tag <= tag)
            break;
        ref = v->depth && mem_at(m, v->jump)->tag > tag ? v->jump : v->older;
    }
    return ref;
}

/* Return the version that has exactly `depth` older versions. */
static inline uint32_t mem_version_of_depth(const fc_memtable *m, uint32_t ref, uint32_t depth)
{
    for (const mem_version *v; (v = mem_at(m, ref))->depth > depth;)
        ref = mem_at(m, v->jump)->depth >= depth ? v->jump : v->older;
    return ref;
}
