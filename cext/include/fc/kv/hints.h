/* Queue of the writes that one unreachable replica has missed (hinted handoff; DeCandia et al., "Dynamo", 2007).
 *
 * Writes to the same key are merged into one hint, so a thousand increments of a counter cost as much as one. When the
 * replica reconnects, its hints are sent, and requeued if it does not acknowledge them:
 *
 *     while ((hint = fc_hints_pop(h, now_ms)))
 *         sent and acknowledged ? fc_hint_free(hint) : fc_hints_requeue(h, hint);
 *
 * Hints only speed up convergence; anti-entropy (fc/kv/hashtree.h) guarantees it. Beyond the size or age limit, the
 * oldest hints are dropped and counted in `missed`.
 *
 * Not thread-safe. */
#pragma once

#include "fc/base/hash.h"
#include "fc/kv/crdt.h"

typedef struct fc_hints fc_hints;

typedef struct fc_hints_options {
    uint64_t bytes_max; /* Memory limit for all hints, including overhead. */
    /* Maximum age of a hint, measured from the first of the missed writes that were merged into it. */
    uint64_t age_ms;
    fc_hash_key secret; /* Key for the hash table's hash function. */
} fc_hints_options;

typedef struct fc_hint {
    fc_slice key, state; /* Owned by the hint. */
    uint64_t since_ms;
} fc_hint;

typedef struct fc_hints_stats {
    uint64_t count, bytes;
    uint64_t missed; /* Total number of hints dropped. */
} fc_hints_stats;

/* Create an empty hint queue. Returns NULL if out of memory. */
fc_hints *fc_hints_new(const fc_hints_options *options);
void fc_hints_free(fc_hints *h);
/* Queue a copy of a CRDT delta or full state for `key`. A hint that does not fit is dropped and counted as missed. */
void fc_hints_add(fc_hints *h, uint64_t now_ms, fc_slice key, fc_slice state);
/* Remove and return the oldest hint, or NULL if there is none. The caller must free or requeue it. */
fc_hint *fc_hints_pop(fc_hints *h, uint64_t now_ms);
void fc_hints_requeue(fc_hints *h, fc_hint *hint);
void fc_hint_free(fc_hint *hint);
fc_hints_stats fc_hints_stats_of(const fc_hints *h);
