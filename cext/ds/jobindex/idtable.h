/* Partitioned hash table that maps 64-bit hashes to non-zero 32-bit references.
 *
 * It uses linear probing and backward-shift deletion. The top 10 bits of the hash select the partition. Each slot
 * stores the low 32 bits, so lookups rarely compare keys and resizing never does. Partitions grow independently, which
 * avoids the 100 ms pause of rehashing ten million slots at once.
 *
 * Not thread-safe. */
#pragma once

#include "fc/base/base.h"

#define IDTABLE_PARTS_BITS 10
#define IDTABLE_PARTS (1u << IDTABLE_PARTS_BITS)

typedef struct idtable_slot {
    uint32_t ref; /* 0 marks a free slot. */
    uint32_t hash;
} idtable_slot;

typedef struct idtable_part {
    idtable_slot *slots;
    uint32_t size; /* Number of slots: a power of two, or 0. */
    uint32_t count;
} idtable_part;

typedef struct idtable {
    uint64_t slots; /* Total slots in all partitions. */
    idtable_part parts[IDTABLE_PARTS];
} idtable;

/* Callback that returns whether the object identified by `ref` has the given key. */
typedef bool (*idtable_equal_fn)(const void *owner, uint32_t ref, const void *key);

void idtable_clear(idtable *t); /* Free all slots, leaving a zeroed (empty) table. */
/* Return the key's slot or NULL. The caller may update its ref. The pointer is valid until the table changes. */
idtable_slot *idtable_find(const idtable *t, uint64_t hash, idtable_equal_fn equal, const void *owner, const void *key);
/* Return the slot that holds `ref`, which must be in the table. */
idtable_slot *idtable_find_ref(const idtable *t, uint64_t hash, uint32_t ref);
/* Prefetch the first slot that a lookup of `hash` will probe. */
void idtable_prefetch(const idtable *t, uint64_t hash);
/* Ensure capacity for one more entry with this hash. Returns false if allocation fails. */
bool idtable_reserve(idtable *t, uint64_t hash);
/* Return the number of slots that idtable_reserve would add. */
uint64_t idtable_growth(const idtable *t, uint64_t hash);
/* Insert an entry that is not yet in the table. Call idtable_reserve first. */
void idtable_add(idtable *t, uint64_t hash, uint32_t ref);
/* Remove a slot that a lookup with the same hash returned. */
void idtable_remove(idtable *t, uint64_t hash, idtable_slot *slot);
