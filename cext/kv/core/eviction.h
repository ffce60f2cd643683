/* Keeps the keys within the memory limit (maxmemory), by rejecting writes or by evicting keys. */
#pragma once

#include "server.h"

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
