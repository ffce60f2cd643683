/* Keeps the keys within the memory limit (maxmemory), by rejecting writes or by evicting keys. */
#pragma once

#include "batch.h"

/* The expected effect on memory use of the log entries up to `position` that no earlier record covers. */
typedef struct memory_change {
    uint64_t position, added, freed;
} memory_change;

typedef struct shard_eviction {
    memory_change changes[64]; /* Entries that are proposed but not applied yet, oldest first. */
    uint32_t count;
    bool exhausted; /* The last search found no key to evict. */
} shard_eviction;

typedef struct node_eviction {
    uint64_t used;   /* Memory used by all shards at the last measurement. */
    uint64_t floor;  /* The lowest memory use since the limit or the policy last changed. */
    uint64_t credit; /* Bytes of requests that may be admitted without another measurement. */
} node_eviction;

typedef enum memory_verdict { MEMORY_AVAILABLE, MEMORY_WAIT, MEMORY_FULL } memory_verdict;

/* Passes the eviction settings to the keyspaces. Call it periodically, because roles and keyspaces change. */
void kvs_eviction_configure(server *s);
/* Applies a new limit or policy. */
void kvs_eviction_reset(server *s);
/* Returns whether the policy allows the eviction of some key on this node. */
bool kvs_can_evict(const server *s);
/* Returns the memory that the keys of all shards use, and updates the records of its peak. */
uint64_t kvs_measure_memory(server *s);
/* Decides about a request whose command has FC_COMMAND_GROWS. After MEMORY_WAIT, the client must be held
 * (HELD_RETRY). */
memory_verdict kvs_admit_growth(server *s, const fc_command *command, const fc_slice *args, uint32_t argc);

/* Returns whether the shard has keys that should be evicted, or evictions that are not applied yet. */
bool kvs_eviction_is_active(shard *sh);
/* Returns the bytes by which pending writes may take memory use above the limit. */
uint64_t kvs_eviction_margin(const server *s);
/* Returns whether memory use is beyond that margin, so that the shard must evict before it logs more growth. This
 * happens when writes need more memory than their size suggests. */
bool kvs_eviction_is_behind(shard *sh);
/* Fills the empty batch `b` with evictions, to make room for the writes that are in the log and for `next`, which may
 * be NULL. A `background` call evicts more keys at once. Returns false if none are needed or possible. */
bool kvs_eviction_fill(shard *sh, batch *b, const batch *next, bool background);
/* Records that `b` is in the log. */
void kvs_eviction_on_proposed(shard *sh, const batch *b);
