/* Records when and how often keys are used, for eviction and OBJECT. These data differ between replicas, so no write
 * may depend on them.
 *
 * entry.accessed holds a time in 1/256 seconds, which wraps after 194 days. If entry.counted is set, a logarithmic
 * access counter (Morris 1978) takes the place of the fraction of a second. */
#pragma once

#include "entry.h"

#define ACCESS_TICKS_PER_S 256u

static inline bool counts_accesses(const fc_keyspace *k)
{
    return k->access.options.policy == FC_ALLKEYS_LFU || k->access.options.policy == FC_VOLATILE_LFU;
}

/* Does the work of record_access if accesses are counted or reported. */
void ks_track_access(fc_keyspace *k, entry *e);

static inline void record_access(fc_keyspace *k, entry *e)
{
    if (FC_UNLIKELY(k->access.tracked | e->counted))
        ks_track_access(k, e);
    else
        e->accessed = k->access.now;
}

/* Returns the time since the key's last use, in 1/256 seconds. */
uint32_t ks_idle_ticks(const fc_keyspace *k, const entry *e);
/* Returns the key's access counter, from 0 to 255, after its decay. */
uint8_t ks_frequency(const fc_keyspace *k, const entry *e);
/* These functions overwrite a key's access data, for RESTORE. */
void ks_set_idle_seconds(const fc_keyspace *k, entry *e, uint64_t seconds);
void ks_set_frequency(const fc_keyspace *k, entry *e, uint8_t frequency);
