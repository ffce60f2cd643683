/* fc/kv/hints.h - what a replica that is away has missed (hinted handoff; DeCandia et al., "Dynamo", 2007).
 *
 * One of these for each such replica. Changes of the same key are merged into one hint, so a counter that a thousand
 * requests have changed costs as much as one. When he is back, hints are taken, sent, and given back if he did not say
 * that he has them:
 *
 *     while ((hint = fc_hints_take(h, now_ms)))
 *         sent and acknowledged ? fc_hint_free(hint) : fc_hints_give_back(h, hint);
 *
 * Hints only shorten the time until he is up to date; what makes him so is the comparison by fc/kv/hashtree.h. Beyond
 * their bounds the oldest are dropped and counted as missed, and then he is not up to date before he has been compared
 * with.
 *
 * Thread safety: one owner.
 */
#ifndef FC_KV_HINTS_H
#define FC_KV_HINTS_H

#include "fc/base/hash.h"
#include "fc/kv/crdt.h"

typedef struct fc_hints fc_hints;

typedef struct fc_hints_options {
    uint64_t bytes_max; /* of all hints, with what it takes to keep them */
    uint64_t age_ms;    /* since the first change a hint is about */
    fc_hash_key secret; /* of the table of keys */
} fc_hints_options;

typedef struct fc_hint {
    fc_slice key, state; /* the hint's own */
    uint64_t since_ms;
} fc_hint;

typedef struct fc_hints_stats {
    uint64_t count, bytes;
    uint64_t missed; /* ever */
} fc_hints_stats;

/* NULL: no memory. */
fc_hints *fc_hints_new(const fc_hints_options *options);
void fc_hints_free(fc_hints *h);
/* state: a delta, or a whole one. What there is no room or memory for counts as missed. */
void fc_hints_add(fc_hints *h, uint64_t now_ms, fc_slice key, fc_slice state);
/* The oldest, now the caller's. NULL: none. */
fc_hint *fc_hints_take(fc_hints *h, uint64_t now_ms);
void fc_hints_give_back(fc_hints *h, fc_hint *hint);
void fc_hint_free(fc_hint *hint);
fc_hints_stats fc_hints_stats_of(const fc_hints *h);

#endif
