/* The keyspace snapshot format. The first byte of each record is its kind:
 *
 *     'K'      header: format, now_ms, index
 *     'P'      part of a large value: 8-byte length, bytes
 *     0 ...    key of that kv_type: flags, version, [expiry], key length, key, 8-byte length, value
 *
 * Numbers are varints, except for lengths that are filled in afterwards. The value of a key with SNAPSHOT_IN_PARTS is
 * the concatenation of the parts since the previous such key. Checksums are left to the storage or transport layer. */
#ifndef FC_KV_KEYSPACE_SNAPSHOT_H
#define FC_KV_KEYSPACE_SNAPSHOT_H

#include "entry.h"
#include "fc/base/varint.h"

#define SNAPSHOT_HEADER 'K'
#define SNAPSHOT_FORMAT 1
#define SNAPSHOT_PART 'P'
/* Flag of a key record whose value is in the preceding SNAPSHOT_PART records. Must not overlap entry.flags. */
#define SNAPSHOT_IN_PARTS 128u

/* Returns whether the entry belongs in the snapshot and has not been written yet. */
static inline bool needs_snapshot(const fc_keyspace *k, const entry *e)
{
    return e->version <= k->snapshot.since && reversed(e->hash) >= k->snapshot.at;
}

/* Captures the current state of a large collection and queues it for incremental serialization. Returns false if memory
 * is exhausted. */
bool ks_queue_view(fc_keyspace *k, const entry *e);
void ks_end_first_view(fc_keyspace *k);

/* Hooks of checksum.c, which reuses the snapshot's table scan. */
void ks_checksum_before_change(fc_keyspace *k, const entry *e);
void ks_checksum_end(fc_keyspace *k);

#endif
